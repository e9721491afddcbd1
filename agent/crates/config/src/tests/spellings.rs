//! Settings as people type them.

use super::Given;

#[test]
fn unambiguous_spellings_mean_the_same_in_every_source() {
    for (key, typed, canonical) in [
        ("proxy.strategy", "weighted", "round-robin"),
        ("proxy.strategy", "Round_Robin", "round-robin"),
        ("proxy.strategy", "least_conn", "least-connections"),
        ("log.format", "JSON", "json"),
        ("api.listen", "localhost:9501", "127.0.0.1:9501"),
        ("proxy.listen", ":9502", "0.0.0.0:9502"),
        ("app.url", "localhost:8080", "http://localhost:8080"),
        ("app.health", "up", "/up"),
        ("app.http2", "Yes", "true"),
        ("app.probe_statuses", "2xx", "200-299"),
        ("peer.seeds", "127.0.0.2,[::1]", "127.0.0.2:9400,[::1]:9400"),
        ("proxy.queue_max", "12", "12"),
    ] {
        let flag = |value| Given::nothing().flag("--set", &format!("{key}={value}"));
        let variable = format!("BASIC_AGENT_{}", key.replace('.', "_").to_uppercase());
        for given in [
            flag(typed),
            Given::nothing().file(format!("{key} = {typed:?}")),
            Given::nothing().environment(&[(&variable, typed)]),
        ] {
            assert_eq!(given.config(), flag(canonical).config(), "{key}");
        }
    }
}

#[test]
fn a_no_break_space_is_named() {
    for line in [
        "weight\u{a0}= 1",
        "weight =\u{a0}1",
        "\u{a0}weight = 1",
        "health = '/up\u{a0}'",
    ] {
        let problems = Given::nothing().file(format!("[app]\n{line}")).problems();
        assert!(problems[0].contains("no-break space"), "{problems:?}");
    }
}

#[test]
fn variables_of_any_kubernetes_service_are_ignored() {
    let variables = [
        ("BASIC_AGENT_PROXY_PORT", "tcp://10.0.0.1:80"),
        ("BASIC_AGENT_PROXY_PORT_80_TCP_PROTO", "tcp"),
        ("BASIC_AGENT_PROXY_SERVICE_HOST", "10.0.0.1"),
    ];
    assert_eq!(
        Given::nothing().environment(&variables).config(),
        Given::nothing().config()
    );
    assert_eq!(
        Given::nothing()
            .environment(&variables[..1])
            .problems()
            .len(),
        1
    );
}

#[test]
fn shutdown_waits_for_the_longest_response_timeout_by_default() {
    let seconds = |file: &str| {
        Given::nothing()
            .file(file)
            .config()
            .shutdown_timeout()
            .as_secs()
    };
    assert_eq!(seconds(""), 60);
    assert_eq!(seconds("[routes.'/a']\nresponse_timeout = '5m'"), 300);
    assert_eq!(seconds("proxy.shutdown_timeout = '2s'"), 2);
}

#[test]
fn the_value_of_a_probe_header_is_not_shown() {
    let loaded = Given::nothing()
        .file("app.probe_headers = ['Authorization: XYZ']")
        .load()
        .unwrap();
    assert!(!format!("{loaded:?} {}", loaded.to_toml(true)).contains("XYZ"));
    assert!(loaded.to_file().contains("authorization: XYZ"));
}
