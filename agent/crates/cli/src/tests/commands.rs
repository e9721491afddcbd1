//! `members`, `status` and `leave`.

use super::run;
use super::server::{Reply, Server, json};

const MEMBERS: &str = r#"{"self":"n1","members":[
 {"id":"n1","agent":true,"state":"active","incarnation":3,"addresses":{"peer":"127.0.0.1:9410","api":"127.0.0.1:9411","app":"127.0.0.1:9413"},
  "labels":{"zone":"a"},"weight":100,"app":{"healthy":true},"phi":0.2,"last_heartbeat_ms":12},
 {"id":"n2","state":"failed","live":false,"app":{"healthy":true}},
 {"id":"s1","agent":false,"state":"active","weight":7,"addresses":{"peer":null,"api":null,"app":"10.0.0.9:80"},
  "app":{"healthy":true,"by":"n1"}}]}"#;

/// An agent that has this status, and nothing to report on the other routes that `status` reads.
fn agent_with(status: &str) -> Server {
    const SAFETY: &str = r#"{"redundancy":"none","hosts_may_fail":0,"backups":"none","backup_is_offsite":false,"backup_omits":false}"#;
    const NO_STANDBY: &str = r#"{"code":"not-configured","detail":"no standby site"}"#;
    let status = status.to_owned();
    Server::start(move |request| {
        Reply::Bytes(match request.line.as_str() {
            "GET /v1/status" => json("200 OK", &status),
            "GET /v1/safety" => json("200 OK", SAFETY),
            "GET /v1/backups/standby" => json("409 Conflict", NO_STANDBY),
            _ => json("200 OK", "{}"),
        })
    })
}

#[test]
fn members_marks_this_node_and_leaves_unknown_values_blank() {
    let server = Server::answering(json("200 OK", MEMBERS));
    let listed = run(&["members", "--api", &server.url()]);
    assert_eq!(
        listed.stdout,
        "ID    KIND    STATE   FOR  APP               WEIGHT  PEER            API             APP ADDRESS     LABELS\n\
         n1 *  node    active  -    healthy           100     127.0.0.1:9410  127.0.0.1:9411  127.0.0.1:9413  zone=a\n\
         n2    node    failed  -    -                 0       -               -               -               -\n\
         s1    server  active  -    healthy, says n1  7       -               -               10.0.0.9:80     -\n"
    );
    assert_eq!(listed.code, 0);
    assert_eq!(server.lines(), ["GET /v1/members"]);
}

#[test]
fn members_filters_by_state_or_by_node() {
    let server = Server::answering(json("200 OK", r#"{"id":"n 2","state":"failed"}"#));
    let listed = run(&["members", "n 2", "--api", &server.url()]).stdout;
    assert!(listed.contains("\nn 2  node  failed"), "{listed}");
    let states = ["members", "--state", "suspect,failed", "--state", "left"];
    run(&[&states[..], &["--api", &server.url()]].concat());
    assert_eq!(
        server.lines(),
        [
            "GET /v1/members/n%202",
            "GET /v1/members?state=suspect%2Cfailed%2Cleft"
        ]
    );
}

#[test]
fn json_output_is_the_agents_response_unchanged() {
    let server = Server::answering(json("200 OK", MEMBERS));
    assert_eq!(
        run(&["members", "--json", "--api", &server.url()]).stdout,
        format!("{MEMBERS}\n")
    );
    assert_eq!(
        run(&["status", "--json", "--api", &server.url()]).stdout,
        format!("{MEMBERS}\n")
    );
}

#[test]
fn status_reports_a_healthy_cluster() {
    let server = agent_with(
        r#"{"cluster":"c1","self":"n1","state":"active","ready":true,"version":"0.1.0","uptime_seconds":192,
            "members":{"total":3,"active":2,"joining":1,"failed":0},
            "app":{"url":"http://127.0.0.1:9413","healthy":true,"reason":null},
            "proxy":{"listen":"127.0.0.1:9412","requests":120,"failed":0,"retried":2,
              "endpoints":[{"id":"n1","target":"127.0.0.1:9413","admission":"admitted","in_flight":0,"requests":40,"failures":0,"ejected":false}]},
            "sync":{"caught_up":true,"peers":[{"id":"n2","connected":true,"silent_ms":420,"behind":0,"unacknowledged":3,"unacknowledged_ms":4210},{"id":"n3","connected":false,"last_error":"timed out"}]},
            "findings":[]}"#,
    );
    let status = run(&["status", "--api", &server.url()]);
    assert_eq!(status.code, 0);
    assert_eq!(
        status.stdout,
        "data: no host may fail; no backups are scheduled\n\
         n1 in cluster c1: all is well.\n\n\
         members      3: 2 active, 1 joining\n\
         app          http://127.0.0.1:9413 is healthy\n\
         proxy        127.0.0.1:9412, 120 requests, 0 failed, 2 retried\n\
         \x20            n1 at 127.0.0.1:9413: admitted, 40 requests, 0 failures, 0 in flight\n\
         replication  caught up\n\
         \x20            n2: connected, 3 local changes not yet acknowledged (the oldest 4.2s old)\n\
         \x20            n3: not connected, last error: timed out\n\
         agent        version 0.1.0, up for 3m 12s\n"
    );
}

#[test]
fn status_begins_with_the_datas_safety_and_an_outage_with_its_cause() {
    for (facts, expected) in [
        (
            r#""redundancy":"automatic","hosts_may_fail":1,"backups":"scheduled","backup_taken":"2999-01-01T00:00:00Z""#,
            "data: 1 host may fail without losing a commit; the newest backup is 0s old (off-site); no drill has run yet\n",
        ),
        (
            r#""outage":"no majority","redundancy":"none","hosts_may_fail":0,"backups":"none""#,
            "data: OUTAGE: no majority; no host may fail; no backups are scheduled\n",
        ),
    ] {
        let body = format!(r#"{{{facts},"backup_is_offsite":true,"backup_omits":false}}"#);
        let server = Server::answering(json("200 OK", &body));
        let status = run(&["status", "--api", &server.url()]).stdout;
        assert!(status.starts_with(expected), "{status}");
    }
}

#[test]
fn status_names_what_it_could_not_find_out() {
    let server = Server::start(|request| {
        Reply::Bytes(match request.line.as_str() {
            "GET /v1/status" => json("200 OK", r#"{"ready":true,"app":{"url":"http://app"}}"#),
            "GET /v1/inspection" => json("403 Forbidden", r#"{"detail":"not allowed"}"#),
            _ => json("500 Internal Server Error", r#"{"detail":"it failed"}"#),
        })
    });
    let status = run(&["status", "--api", &server.url()]);
    assert!(
        status.stdout.starts_with("data: its safety is unknown\n"),
        "{status:?}"
    );
    for gap in [
        "cannot read the data's safety: ",
        "cannot read the other nodes' findings: ",
        "cannot read the site's addresses and stores: ",
        "cannot read the tests of the standbys: ",
        "cannot read the warnings about access: ",
        "lacks the permission: the app's unreplicated state\n",
    ] {
        assert!(status.stderr.contains(gap), "{gap}: {status:?}");
    }
}

#[test]
fn status_does_not_show_a_silent_peer_as_connected() {
    let server = Server::answering(json(
        "200 OK",
        r#"{"self":"n1","sync":{"caught_up":true,"peers":[
            {"id":"n2","connected":true,"silent_ms":12340,"unacknowledged":2,"unacknowledged_ms":11000},
            {"id":"n3","connected":false,"silent_ms":12340}]}}"#,
    ));
    let status = run(&["status", "--api", &server.url()]).stdout;
    let expected =
        "n2: no contact for 12.3s, 2 local changes not yet acknowledged (the oldest 11.0s old)\n";
    assert!(status.contains(expected), "{status}");
    assert!(status.contains("n3: not connected\n"), "{status}");
}

#[test]
fn status_shows_the_figures_of_a_healthy_cluster() {
    let server = agent_with(
        r#"{"cluster":"c1","self":"n1","ready":true,"members":{"total":3,"active":3},"findings":[],
            "gossip":{"advertised":"10.0.0.1:9400","tick_delay_max_ms":12,"last_inbound_ms":80,"heartbeat_age_max_ms":210,
              "phi_max":1.25,"phi_limit":8.0,"clock_offset_max_ms":-3},
            "disk":{"free_bytes":1073741824,"total_bytes":2147483648}}"#,
    );
    let status = run(&["status", "--api", &server.url()]);
    assert_eq!(
        status.stdout,
        "data: no host may fail; no backups are scheduled\n\
         n1 in cluster c1: all is well.\n\n\
         members      3: 3 active\n\
         gossip       every live member sent a heartbeat within 210 ms (phi at most 1.2, limit 8)\n\
         \x20            others reached this node at 10.0.0.1:9400 80 ms ago\n\
         \x20            clocks are within 3 ms\n\
         \x20            local ticks ran at most 12 ms late\n\
         disk         1.0 GiB of 2.0 GiB are free\n"
    );
}

#[test]
fn status_exits_with_1_on_errors_and_with_0_on_warnings() {
    for (severity, code) in [("error", 1), ("warning", 0)] {
        let body =
            format!(r#"{{"self":"n1","findings":[{{"severity":"{severity}","fact":"f"}}]}}"#);
        let server = agent_with(&body);
        for flags in [&[][..], &["--json"]] {
            let status = run(&[&["status", "--api", &server.url()], flags].concat());
            assert_eq!(status.code, code, "{status:?}");
            assert_eq!(status.stderr, "", "all of it was printed");
        }
    }
}

#[test]
fn members_shows_suspicion_and_an_unreachable_app() {
    let server = Server::answering(json(
        "200 OK",
        r#"{"self":"n1","members":[{"id":"n2","state":"suspect","phi":6.43,"app":{"healthy":true},"reachable":{"ok":false}}]}"#,
    ));
    let listed = run(&["members", "--api", &server.url()]).stdout;
    assert!(listed.contains("suspect, phi 6.4"), "{listed}");
    assert!(listed.contains("healthy, unreachable"), "{listed}");
}

#[test]
fn doctor_needs_no_agent_and_exits_with_1_if_a_check_fails() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let data = data.to_str().unwrap();
    let free = || {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.local_addr().unwrap().to_string()
    };
    // Bind all at once, so that no port is assigned twice.
    let listeners = [(); 3].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let [peer, api, proxy] = listeners.map(|listener| listener.local_addr().unwrap().to_string());
    let doctor = |app: &str, more: &[&str]| {
        let own = [
            "doctor",
            "--data-dir",
            data,
            "--peer-listen",
            &peer,
            "--api-listen",
            &api,
            "--proxy-listen",
            &proxy,
            "--app-url",
            app,
        ];
        run(&[&own[..], more].concat())
    };
    let app = Server::answering(json("200 OK", r#"{"status":"ok"}"#));
    let fine = doctor(&app.url(), &[]);
    assert_eq!(fine.code, 0, "{fine:?}");
    assert!(fine.stdout.contains(&format!("{peer} is free")), "{fine:?}");
    let down = doctor(&format!("http://{}", free()), &[]);
    assert_eq!(down.code, 1, "{down:?}");
    assert!(
        down.stdout.contains("the server is not running"),
        "{down:?}"
    );
    assert!(down.stdout.contains("1 failure"), "{down:?}");
    let as_json = doctor(&app.url(), &["--json"]);
    let report: serde_json::Value = serde_json::from_str(&as_json.stdout).unwrap();
    assert_ne!(report["verdict"], "failure", "{report}");
    assert!(report["checks"].as_array().unwrap().len() > 8, "{report}");
    assert!(!directory.path().join("data").exists(), "nothing was made");
}

#[test]
fn status_reports_each_finding_with_cause_evidence_and_next_command() {
    let server = agent_with(
        r#"{"cluster":"c1","self":"n1","ready":true,"members":{"total":2},"findings":[
            {"severity":"error","fact":"node n2 does not answer","cause":"its agent stopped","evidence":"no heartbeat","next":"scripts/cluster restart 2"},
            {"severity":"newer","code":"newer","newer":1,"fact":"the app is slow\u001b[2J"}]}"#,
    );
    assert_eq!(
        run(&["status", "--api", &server.url()]).stdout,
        "data: no host may fail; no backups are scheduled\n\
         n1 in cluster c1: 2 things need attention.\n\
         \n\
         error: node n2 does not answer\n\
         \x20 cause     its agent stopped\n\
         \x20 evidence  no heartbeat\n\
         \x20 next      scripts/cluster restart 2\n\
         \n\
         warning: the app is slow\\u{1b}[2J\n\
         \n\
         members      2\n"
    );
}

#[test]
fn status_does_not_call_an_app_healthy_that_is_still_starting() {
    for (node, expected) in [("n1", "is starting"), ("n2", "is healthy")] {
        let body = serde_json::json!({
            "self": "n1",
            "app": {"url": "http://127.0.0.1:9413", "healthy": true},
            "findings": [{"severity": "warning", "kind": "app-starting", "node": node, "fact": "late"}],
        });
        let server = Server::answering(json("200 OK", &body.to_string()));
        let status = run(&["status", "--api", &server.url()]).stdout;
        assert!(status.contains(&format!(":9413 {expected}\n")), "{status}");
    }
}

#[test]
fn status_shows_a_kind_that_only_a_newer_agent_knows() {
    let server = Server::answering(json(
        "200 OK",
        r#"{"findings":[{"code":"database","kind":"newer","fact":"it is slow"}]}"#,
    ));
    let shown = run(&["status", "--api", &server.url()]).stdout;
    assert!(
        shown.contains("warning: it is slow\n  kind      newer\n"),
        "{shown}"
    );
}

#[test]
fn status_reports_an_agent_that_is_not_ready() {
    let server = agent_with(r#"{"self":"n1","cluster":"c1","ready":false,"state":"catching-up"}"#);
    let status = run(&["status", "--api", &server.url()]);
    let verdict = status.stdout.lines().nth(1);
    assert_eq!(
        verdict,
        Some("n1 in cluster c1: nothing is wrong, but it is not ready yet (state catching-up).")
    );
}

#[test]
fn leave_sends_the_request_and_waits_until_the_agent_stops() {
    let mut looks = 0;
    let server = Server::start(move |request| match request.line.as_str() {
        "GET /v1/members" => Reply::Bytes(json("200 OK", r#"{"self":"node 1"}"#)),
        "GET /v1/status" => {
            looks += 1;
            let response = json("200 OK", r#"{"state":"draining"}"#);
            if looks == 3 {
                Reply::Last(response)
            } else {
                Reply::Bytes(response)
            }
        }
        _ => Reply::Bytes(json("202 Accepted", "{}")),
    });
    let left = run(&["leave", "--why", "new disk", "--api", &server.url()]);
    assert_eq!(left.code, 0, "{}", left.stderr);
    assert_eq!(
        left.stdout,
        "node 1 has left the cluster; its agent has stopped\n"
    );
    assert_eq!(
        left.stderr,
        "node 1 was asked to leave\nnode 1 is draining\n"
    );
    assert_eq!(
        server.lines()[..2],
        ["GET /v1/members", "DELETE /v1/members/node%201"]
    );
    let words: serde_json::Value = serde_json::from_str(&server.requests()[1].body).unwrap();
    assert!(words["by"].is_string(), "who asked is for the record");
    assert_eq!(words["why"], "new disk");
}

#[test]
fn leave_succeeds_if_the_agent_stops_during_its_response() {
    let server = Server::start(|request| match request.line.as_str() {
        "GET /v1/members" => Reply::Bytes(json("200 OK", r#"{"self":"n1"}"#)),
        _ => Reply::Last(b"HTTP/1.1 202 Accepted\r\ncontent-length: 10\r\n\r\n".to_vec()),
    });
    let left = run(&["leave", "--json", "--api", &server.url()]);
    assert_eq!(left.stdout, "{\"id\":\"n1\",\"left\":true}\n");
}

#[test]
fn leave_reports_an_agent_that_still_runs() {
    let server = Server::answering(json("200 OK", r#"{"self":"n1","state":"draining"}"#));
    let left = run(&["leave", "--timeout", "1ms", "--api", &server.url()]);
    assert_eq!(left.code, 1);
    assert!(
        left.stderr.ends_with("error: n1 accepted the leave request but was still running after 1ms; `basic-agent status` shows what it is waiting for"),
        "{}",
        left.stderr
    );
}

#[test]
fn a_refused_leave_exits_with_the_reason() {
    let server = Server::start(|request| match request.line.as_str() {
        "GET /v1/members" => Reply::Bytes(json("200 OK", r#"{"self":"n1"}"#)),
        _ => Reply::Bytes(json(
            "409 Conflict",
            r#"{"detail":"n1 is the last node","next":"stop the agent"}"#,
        )),
    });
    let left = run(&["leave", "--api", &server.url()]);
    assert_eq!(
        (left.code, left.stderr.as_str()),
        (1, "error: n1 is the last node\n  next: stop the agent")
    );
}

#[test]
fn leave_sends_nothing_if_the_agent_does_not_identify_itself() {
    let server = Server::answering(json("200 OK", "{}"));
    let left = run(&["leave", "--api", &server.url()]);
    assert_eq!(left.code, 1);
    assert!(
        left.stderr.contains("has no field \"self\""),
        "{}",
        left.stderr
    );
    assert_eq!(server.lines(), ["GET /v1/members"]);
}

#[test]
fn database_rows_keep_their_digits() {
    for number in [
        "18446744073709551615",
        "-9007199254740993",
        "0.30000000000000004",
        r#""12345678901234567890.1234567890""#,
    ] {
        let row = format!(r#"{{"n":{number}}}"#);
        let body = format!(r#"{{"id":"c","table":"t","key":{row},"reason":"unique","row":{row}}}"#);
        let server = Server::answering(json("200 OK", &body));
        let show = ["database", "conflicts", "show", "c", "--api", &server.url()];
        assert_eq!(run(&show).stdout.matches(number).count(), 2);
        assert_eq!(run(&[&show[..], &["--json"]].concat()).stdout, body + "\n");
    }
}
