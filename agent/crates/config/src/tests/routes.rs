//! `[routes."/PATH"]`: accepted values, rendering and errors.

use std::time::Duration;

use basic_balancer::{Access, HashKey, Repeat};

use super::super::*;
use super::Given;

const ROUTES: &str = r#"
[routes."/search"]
strategy = "ip-hash"
hash = "header:X-Tenant"
response_timeout = "5m"
repeat = "always"
access = "read"
retry_stalled = true
[routes."/"]
"#;

#[test]
fn a_route_is_read_and_shown_by_its_path() {
    let loaded = Given::nothing().file(ROUTES).load().unwrap();
    let rule = RouteSettings {
        strategy: Some(Strategy::IpHash),
        hash: Some(HashKey::Header("X-Tenant".to_owned())),
        response_timeout: Some(Duration::from_secs(300)),
        repeat: Repeat::Always,
        access: Some(Access::Read),
        retry_stalled: true,
        respond: None,
    };
    assert_eq!(loaded.config.routes["/search"], rule);
    assert_eq!(loaded.config.routes["/"].repeat, Repeat::Idempotent);
    let json = loaded.to_json(false);
    assert_eq!(json["routes"]["/search"]["hash"], "header:X-Tenant");
    for shown in [loaded.to_toml(true), loaded.to_file()] {
        assert_eq!(
            Given::nothing().file(&shown).config(),
            loaded.config,
            "{shown}"
        );
    }
}

#[test]
fn an_invalid_route_path_or_rule_is_refused() {
    for (file, problem) in [
        (
            "[routes.search]\n",
            "agent.toml:1:1: [routes]: \"search\" is not a path such as \"/health\"",
        ),
        (
            "[routes.\"/a?b\"]\n",
            "agent.toml:1:1: [routes]: \"/a?b\" is not a path such as \"/health\"",
        ),
        (
            "[routes.\"/a\"]\nhash = \"header\"\n",
            "agent.toml:2:1: [routes.\"/a\"] hash: \"header\" is not \"client\", \"path\", \"header:NAME\" or \"cookie:NAME\"",
        ),
        (
            "[routes.\"/a\"]\nagain = \"never\"\n",
            "agent.toml:2:1: [routes.\"/a\"] again: unknown key; [routes.\"/a\"] takes strategy, hash, response_timeout, repeat, access, retry_stalled, respond",
        ),
        (
            "[proxy]\ntrusted = [\"10.0.0.0/33\"]\n",
            "agent.toml:2:1: [proxy] trusted: \"10.0.0.0/33\" is not a network such as \"10.0.0.0/8\", or an address",
        ),
    ] {
        assert_eq!(Given::nothing().file(file).problems(), [problem], "{file}");
    }
    let given = Given::nothing().environment(&[("BASIC_AGENT_ROUTES_A", "x")]);
    let only = "routes are set in the configuration file only; write [routes.NAME] there";
    assert_eq!(
        given.problems(),
        [format!("environment BASIC_AGENT_ROUTES_A: {only}")]
    );
}

#[test]
fn the_proxy_responds_itself_only_where_a_route_says_so() {
    let file = format!("{ROUTES}[routes.\"/nodes\"]\nrespond = \"cluster-nodes\"\n");
    let loaded = Given::nothing().file(&file).load().unwrap();
    for (path, route) in &loaded.config.routes {
        let expected = (path == "/nodes").then_some(RouteResponse::ClusterNodes);
        assert_eq!(route.respond, expected, "{path}");
    }
    assert!(loaded.config.routes.contains_key("/nodes"));
}
