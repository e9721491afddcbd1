//! `sync status`.

use super::run;
use super::server::{Server, json};

fn status(body: &str) -> String {
    let server = Server::answering(json("200 OK", body));
    let shown = run(&["sync", "status", "--api", &server.url()]);
    assert_eq!((shown.code, shown.stderr.as_str()), (0, ""));
    assert_eq!(server.lines(), ["GET /v1/sync/peers"]);
    shown.stdout
}

#[test]
fn up_to_date_peers_are_shown_as_a_table_and_a_summary() {
    let shown = status(
        r#"{"self":"n1","written":7,"peers":[
            {"id":"n2","linked":true,"since":"2026-01-01T00:00:00Z","silent_ms":420,"behind":0,"behind_ms":null,
             "unacknowledged":0,"unacknowledged_ms":null,"queue":{"messages":0,"ring_bytes":0},"frames_lost":0},
            {"id":"n3","linked":true,"silent_ms":1250,"queue":{"messages":2,"ring_bytes":2048},"frames_lost":3}]}"#,
    );
    let lines: Vec<&str> = shown.lines().collect();
    assert!(
        lines[0].starts_with("PEER  LINK  FOR") && lines[0].ends_with("QUEUED               LOST"),
        "{shown}"
    );
    assert!(lines[1].starts_with("n2    up    "), "{shown}");
    assert!(
        lines[1].contains("420ms ago  0          -       0         -    -"),
        "{shown}"
    );
    assert!(lines[2].ends_with("2.0 KiB, 2 messages  3"), "{shown}");
    assert_eq!(
        lines[3..],
        ["", "n1: 2 peers, 2 linked; all replicas are up to date"]
    );
}

#[test]
fn replication_lag_is_described_in_words() {
    let shown = status(
        r#"{"self":"n1","peers":[
            {"id":"n2","linked":true,"silent_ms":9000,"unacknowledged":12,"unacknowledged_ms":8400},
            {"id":"n3","linked":false,"last_error":"connection refused","behind":40,"behind_ms":192000},
            {"id":"n4","linked":true,"silent_ms":10,"unacknowledged":2,"unacknowledged_ms":4}]}"#,
    );
    let words: Vec<&str> = shown.lines().skip(5).collect();
    assert_eq!(
        words,
        [
            "n1: 3 peers, 2 linked; 12 of its writes are not on every peer yet, 40 of theirs not here yet",
            "n2 is connected but last reported 9.0s ago: its agent is stopped, overloaded, or cannot send",
            "n2 lacks 12 writes of this node, the oldest of them made 8.4s ago",
            "n3 cannot be reached (connection refused); it will catch up once it is reachable",
            "this node lacks 40 writes that n3 has, and has been behind for 3m 12s",
        ],
        "{shown}"
    );
}

#[test]
fn origins_with_missing_writes_have_their_own_table() {
    let shown = status(
        r#"{"self":"n1","peers":[{"id":"n2","linked":true,"silent_ms":10,"behind":47,"behind_ms":192000}],
            "origins":[{"origin":"aabbccddeeff.1","node":"n3","lacking":40,"lacking_ms":192000},
                {"origin":"00112233445566.1","node":null,"lacking":7,"lacking_ms":350},
                {"origin":"99887766554433.1","node":"n1","lacking":0,"lacking_ms":null}]}"#,
    );
    let lines: Vec<&str> = shown.lines().skip(3).take(5).collect();
    assert_eq!(
        lines,
        [
            "WRITES OF  REPLICA   NOT HERE  FOR",
            "n3         aabbccdd  40        3m 12s",
            "-          00112233  7         350ms",
            "",
            "n1: 1 peer, 1 linked; 0 of its writes are not on every peer yet, 47 of theirs not here yet",
        ],
        "{shown}"
    );
}

#[test]
fn an_indirectly_reachable_peer_is_not_shown_as_down() {
    let shown = status(
        r#"{"self":"n1","peers":[
            {"id":"n2","near":true,"linked":true,"silent_ms":10},
            {"id":"n3","near":false,"linked":false},
            {"id":"n4","near":true,"linked":false}]}"#,
    );
    let lines: Vec<&str> = shown.lines().collect();
    assert!(lines[2].starts_with("n3    none"), "{shown}");
    assert_eq!(
        lines[5..],
        [
            "n1: 3 peers, 1 linked, 1 reached through others; 1 not replicating, so the lag is unknown",
            "n4 cannot be reached; it will catch up once it is reachable"
        ],
        "{shown}"
    );
}

#[test]
fn a_node_without_peers_reports_that_and_json_is_unchanged() {
    let alone = r#"{"self":"n1","peers":[]}"#;
    assert_eq!(
        status(alone),
        "n1: 0 peers, 0 linked; there are no peers to replicate with\n"
    );
    let server = Server::answering(json("200 OK", alone));
    let shown = run(&["sync", "status", "--json", "--api", &server.url()]);
    assert_eq!(shown.stdout, format!("{alone}\n"));
}

#[test]
fn replicas_trust_snapshots_and_quarantined_writes_are_reported() {
    let shown = status(
        r#"{"self":"n1","peers":[
            {"id":"n2","linked":true,"silent_ms":10,"trust":"full"},
            {"id":"n3","linked":true,"silent_ms":10,"trust":"stale"}],
            "filling":{"collection":"users","key":"u7"},"exported":3,
            "replicas":[{"replica":"aabbccddeeff","node":"n1","own":true,"fenced":false,"absent_ms":0},
                {"replica":"00112233445566","node":"n3","own":false,"fenced":true,"absent_ms":9500}]}"#,
    );
    for line in [
        "n1    aabbccdd (this one)  yes     -",
        "n3    00112233             fenced  9.5s",
        "this node is installing a snapshot, in key order: up to users/u7 so far",
        "3 writes are quarantined here and need a decision: `basic-agent sync exported` lists them",
    ] {
        assert!(shown.lines().any(|shown| shown == line), "{line}:\n{shown}");
    }
    assert!(
        shown.contains("not replicating from n3: it or this node"),
        "{shown}"
    );
    assert!(!shown.contains("not replicating from n2"), "{shown}");
}

#[test]
fn a_peer_that_does_not_replicate_is_not_up_to_date() {
    for peer in [
        r#"{"linked":false,"last_error":"incompatible"}"#,
        r#"{"linked":true}"#,
        r#"{"linked":true,"silent_ms":9000}"#,
        r#"{"linked":true,"silent_ms":10,"trust":"foreign"}"#,
    ] {
        let shown = status(&format!(r#"{{"self":"n1","peers":[{peer}]}}"#));
        assert!(shown.contains("the lag is unknown"), "{shown}");
    }
}
