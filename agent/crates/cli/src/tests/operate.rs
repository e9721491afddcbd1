//! Operator decisions and the audit log.

use clap::Parser as _;

use super::server::{Reply, Server, json};
use super::{Cli, run};

const DRAINED: &str = r#"{"drain":true,"failed":false,"weight":null,"removed":false}"#;

/// An agent that responds to a decision with this result, and then shows it in its member list.
fn deciding(result: &'static str, decision: &'static str, state: &'static str) -> Server {
    let mut flights = vec![0, 2];
    Server::start(move |request| {
        let body = match request.line.as_str() {
            "GET /v1/members" => format!(
                r#"{{"self":"n1","members":[{{"id":"n1","state":"active"}},{{"id":"n2","state":"{state}","decision":{decision}}}]}}"#
            ),
            "GET /v1/status" => format!(
                r#"{{"proxy":{{"endpoints":[{{"id":"n2","in_flight":{}}}]}}}}"#,
                flights.pop().unwrap_or_default()
            ),
            _ => format!(
                r#"{{"id":"n2","result":"{result}","state":"{state}","decision":{decision}}}"#
            ),
        };
        Reply::Bytes(json("200 OK", &body))
    })
}

#[test]
fn drain_waits_for_the_state_change_and_for_requests_in_flight() {
    let server = deciding("done", DRAINED, "draining");
    let drained = run(&[
        "drain",
        "n2",
        "--why",
        "a new disk",
        "--by",
        "liang",
        "--api",
        &server.url(),
    ]);
    assert_eq!(drained.code, 0, "{}", drained.stderr);
    assert_eq!(
        drained.stdout,
        "n2 gets no new requests; its state is draining\n"
    );
    assert_eq!(
        drained.stderr,
        "waiting for 2 requests to it through this agent's proxy to end\n"
    );
    let order = &server.requests()[0];
    assert_eq!(order.line, "POST /v1/members/n2/drain");
    assert!(order.head.contains("content-type: application/json"));
    let body: serde_json::Value = serde_json::from_str(&order.body).unwrap();
    assert_eq!(
        body,
        serde_json::json!({ "why": "a new disk", "by": "liang" })
    );
}

#[test]
fn an_operation_that_times_out_names_what_it_waited_for() {
    let server = Server::start(|request| {
        let body = match request.line.as_str() {
            "GET /v1/members" => {
                r#"{"self":"n1","members":[{"id":"n2","decision":{}}]}"#.to_owned()
            }
            _ => format!(r#"{{"id":"n2","decision":{DRAINED}}}"#),
        };
        Reply::Bytes(json("200 OK", &body))
    });
    let late = run(&["drain", "n2", "--timeout", "1ms", "--api", &server.url()]);
    assert_eq!(late.code, 1);
    assert!(late.stderr.contains("member list"), "{}", late.stderr);
    assert!(late.stderr.contains("is stored"), "{}", late.stderr);
}

#[test]
fn an_operation_that_changes_nothing_succeeds_and_reports_that() {
    let server = deciding("unchanged", r#"{"drain":false}"#, "active");
    let undrained = run(&["undrain", "n2", "--api", &server.url()]);
    assert_eq!(undrained.code, 0);
    assert_eq!(
        undrained.stdout,
        "nothing was changed: n2 accepts requests; its state is active\n"
    );
}

#[test]
fn a_weight_is_set_and_reset() {
    let server = deciding("done", r#"{"weight":300}"#, "active");
    let weighted = run(&["weight", "n2", "300", "--force", "--api", &server.url()]);
    assert_eq!(
        weighted.stdout,
        "n2 has the weight 300; its state is active\n"
    );
    let order = &server.requests()[0];
    assert_eq!(order.line, "PUT /v1/members/n2/weight?force=true");
    assert!(order.body.contains("\"weight\":300"), "{}", order.body);
    run(&["weight", "n2", "default", "--api", &server.url()]);
    let orders = server.requests();
    let put = orders
        .iter()
        .rfind(|request| request.line.starts_with("PUT"));
    assert!(put.unwrap().body.contains("\"weight\":null"));
}

#[test]
fn removing_a_running_node_needs_confirmation() {
    let server = deciding("done", r#"{"removed":true}"#, "active");
    let unconfirmed = run(&["remove", "n2", "--api", &server.url()]);
    assert_eq!(unconfirmed.code, 2);
    assert!(
        unconfirmed.stderr.contains("--yes"),
        "{}",
        unconfirmed.stderr
    );
    assert_eq!(server.lines(), ["GET /v1/members", "GET /v1/addresses"]);

    let removed = run(&["remove", "n2", "--yes", "--api", &server.url()]);
    assert_eq!(removed.code, 0, "{}", removed.stderr);
    assert!(
        removed.stdout.starts_with("n2 is removed"),
        "{}",
        removed.stdout
    );
    assert!(server.lines().contains(&"DELETE /v1/members/n2".to_owned()));
}

#[test]
fn a_failed_node_is_removed_without_confirmation_and_the_local_node_never() {
    let server = deciding("done", r#"{"removed":true}"#, "failed");
    assert_eq!(run(&["remove", "n2", "--api", &server.url()]).code, 0);
    let own = run(&["remove", "n1", "--yes", "--api", &server.url()]);
    assert_eq!(own.code, 2);
    assert!(own.stderr.contains("basic-agent leave"), "{}", own.stderr);
}

#[test]
fn a_refusal_is_printed_with_the_agents_next_step() {
    let server = Server::answering(json(
        "409 Conflict",
        r#"{"title":"Conflict","detail":"n2 is the only node that takes requests now","next":"`basic-agent status` says why"}"#,
    ));
    let refused = run(&["fail", "n2", "--api", &server.url()]);
    assert_eq!(refused.code, 1);
    assert_eq!(
        refused.stderr,
        "error: n2 is the only node that takes requests now\n  next: `basic-agent status` says why"
    );
}

#[test]
fn the_audit_log_is_a_table_of_who_changed_what() {
    let server = Server::answering(json(
        "200 OK",
        r#"{"items":[{"at":"2026-01-02T03:04:05.678Z","action":"weight","node":"n2","by":"liang","from":"127.0.0.1","on":"n1","why":"slow\u001b[2J",
            "before":{"drain":false,"weight":null},"after":{"drain":false,"weight":300}},
            {"at":"2026-01-02T03:04:04.000Z","action":"drain","node":"n2","by":"梁","from":"127.0.0.1","on":"n3",
            "before":{"drain":false},"after":{"drain":true}},
            {"at":"2026-01-02T03:04:03.000Z","action":"strategy","node":"*","by":"liang","from":"127.0.0.1","on":"n1",
            "before":{"path":"/search","strategy":null},"after":{"path":"/search","strategy":"latency"}},
            {"at":"2026-01-02T03:04:02.000Z","action":"restore","node":"n1","by":"liang","from":"127.0.0.1","on":"n1",
            "before":null,"after":{"restore":"ended","taken_in":3}}]}"#,
    ));
    let audit = run(&["audit", "--node", "n2", "--api", &server.url()]);
    let lines: Vec<&str> = audit.stdout.lines().collect();
    assert!(lines[0].starts_with("AT "), "{}", audit.stdout);
    assert!(lines[1].contains("weight none -> 300"), "{}", audit.stdout);
    assert!(!lines[1].contains('\u{1b}'));
    assert!(lines[2].contains("drain no -> yes"), "{}", audit.stdout);
    let of_path = "/search: strategy none -> latency";
    assert!(lines[3].contains(of_path), "{}", audit.stdout);
    let done = "restore ended, taken_in 3 ";
    assert!(lines[4].contains(done), "{}", audit.stdout);
    assert_eq!(server.lines(), ["GET /v1/audit?limit=100&node=n2"]);
    let empty = Server::answering(json("200 OK", r#"{"items":[]}"#));
    assert_eq!(
        run(&["audit", "--api", &empty.url()]).stdout,
        "no decision is recorded\n"
    );
}

#[test]
fn proxy_shows_who_set_the_strategy_and_which_servers_are_ejected() {
    let server = Server::start(|_| {
        let body = r#"{"listen":"127.0.0.1:9402","strategy":"latency",
            "decision":{"strategy":"latency","by":"liang","why":"a slow disk"},
            "endpoints":[
              {"id":"n1","target":"10.0.0.1:80","admission":"accepting","weight":100,
               "share_percent":35,"latency_ms":1.25,"in_flight":2,"requests":10,"errors":1,"failures":0},
              {"id":"n2","target":"10.0.0.2:80","admission":"accepting","weight":100,
               "ejected":true,"ejected_because":"stalled","ejected_for_ms":1500}],
            "routes":[{"path":"/search","strategy":null,"answers":7,"errors":1}]}"#;
        Reply::Bytes(json("200 OK", body))
    });
    let shown = run(&["proxy", "--api", &server.url()]);
    assert_eq!(shown.code, 0, "{}", shown.stderr);
    let lines: Vec<&str> = shown.stdout.lines().collect();
    assert_eq!(
        lines[0],
        "127.0.0.1:9402, latency, set by liang: a slow disk"
    );
    assert!(lines[2].contains("100, slow start at 35 %"), "{}", lines[2]);
    assert!(
        lines[3].contains("ejected, stalled, retry in 2 s"),
        "{}",
        lines[3]
    );
    let route: Vec<&str> = lines[6].split_whitespace().collect();
    assert_eq!(route, ["/search", "inherited", "7", "1"]);
}

#[test]
fn strategy_accepts_only_a_known_name_or_default() {
    let server = Server::start(|_| {
        Reply::Bytes(json("200 OK", r#"{"strategy":"latency","result":"done"}"#))
    });
    let order = |strategy| {
        let arguments = [
            "strategy",
            strategy,
            "--by",
            "liang",
            "--api",
            &server.url(),
        ];
        run(&arguments)
    };
    assert_eq!(
        order("latency").stdout,
        "all proxies choose servers by latency\n"
    );
    assert!(order("default").stdout.ends_with("this one uses latency\n"));
    let bodies: Vec<String> = server.requests().into_iter().map(|r| r.body).collect();
    assert!(bodies[0].contains(r#""strategy":"latency""#), "{bodies:?}");
    assert!(bodies[1].contains(r#""strategy":null"#), "{bodies:?}");
    let url = server.url();
    let only = run(&["strategy", "latency", "--path", "/search", "--api", &url]);
    assert_eq!(
        only.stdout,
        "all proxies choose servers for requests to /search by latency\n"
    );
    let body = server.requests().pop().unwrap().body;
    assert!(body.contains(r#""path":"/search""#), "{body}");
    let lifted = run(&["strategy", "default", "--path", "/search", "--api", &url]);
    assert_eq!(
        lifted.stdout,
        "there is no override for requests to /search; this proxy uses latency\n"
    );
    let hash = ["--hash", "header:X-Tenant", "--api", &url];
    let hashed = run(&[&["strategy", "ip-hash"], &hash[..]].concat());
    assert_eq!(
        hashed.stdout,
        "all proxies choose servers by ip-hash, hash header:X-Tenant\n"
    );
    let body = server.requests().pop().unwrap().body;
    assert!(body.contains(r#""hash":"header:X-Tenant""#), "{body}");
    for (arguments, hint) in [
        ("psychic", "least-connections"),
        ("ip-hash --hash tenant", "header:NAME"),
        ("latency --prefer rack", "zone"),
        ("latency --prefer zone --path /a", "--path"),
        ("--path /a", "STRATEGY"),
    ] {
        let line = format!("basic-agent strategy {arguments}");
        let refused = Cli::try_parse_from(line.split(' ')).unwrap_err();
        assert!(refused.to_string().contains(hint), "{refused}");
    }
}

#[test]
fn strategy_without_an_argument_lists_the_overrides_and_their_authors() {
    let server = Server::answering(json(
        "200 OK",
        r#"{"strategy":"round-robin","hash":"client","prefer":"zone","decision":null,"routes":[
            {"path":"/pay","strategy":null,"hash":null,"decision":null,"answers":7,"errors":1},
            {"path":"/search","strategy":"ip-hash","hash":"header:X-Tenant","answers":null,"errors":null,
             "decision":{"strategy":"ip-hash","hash":"header:X-Tenant","by":"liang","why":"warm caches"}}]}"#,
    ));
    let listed = run(&["strategy", "--api", &server.url()]);
    assert_eq!(
        listed.stdout,
        "REQUESTS    STRATEGY     HASH             PREFER     BY     WHY\n\
         /pay        inherited    inherited        inherited  -      -\n\
         /search     ip-hash      header:X-Tenant  inherited  liang  warm caches\n\
         all others  round-robin  client           zone       -      -\n"
    );
    assert_eq!(server.lines(), ["GET /v1/proxy"]);
}
