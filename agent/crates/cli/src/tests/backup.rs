//! `backup` and `restore` against servers that are not agents or that disconnect.

use std::fs;

use basic_sync::backup::Sealer;

use super::run;
use super::server::{Reply, Server, json};

/// A response whose body ends when the connection closes.
fn stream(body: &[u8]) -> Vec<u8> {
    let head = "HTTP/1.1 200 OK\r\ncontent-type: application/vnd.basic-agent.backup\r\nconnection: close\r\n\r\n";
    [head.as_bytes(), body].concat()
}

#[test]
fn a_truncated_backup_leaves_no_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("b.backup");
    let path = path.to_str().unwrap();
    let header = Sealer::plain().header();
    for (body, message) in [
        (&header[..], "truncated"),
        (&b"{\"items\":[]}"[..], "not a Basic Agent backup"),
        (&b""[..], "not a Basic Agent backup"),
    ] {
        let server = Server::answering(stream(body));
        let outcome = run(&["backup", "-o", path, "--api", &server.url()]);
        assert_eq!(outcome.code, 1, "{outcome:?}");
        assert!(outcome.stderr.contains(message), "{outcome:?}");
        assert_eq!(server.lines(), ["GET /v1/backup"]);
    }
    let busy = r#"{"detail":"2 backups or restores are under way on this node","next":"wait"}"#;
    let server = Server::answering(json("503 Service Unavailable", busy));
    let outcome = run(&["backup", "-o", path, "--api", &server.url()]);
    assert_eq!(outcome.code, 1, "{outcome:?}");
    assert!(outcome.stderr.contains("next: wait"), "{outcome:?}");
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[test]
fn the_selected_collections_are_sent_to_the_agent() {
    let there = r#"{"items":[{"name":"orders"},{"name":"users"}]}"#;
    let server = Server::start(|request| {
        Reply::Bytes(match request.line == "GET /v1/data" {
            true => json("200 OK", there),
            false => stream(b""),
        })
    });
    let names = ["--collection", "users", "--collection", "orders"];
    let backup = ["backup", "-o", "-", "--api", &server.url()];
    run(&[&backup[..], &names[..]].concat());
    let asked = ["GET /v1/data", "GET /v1/backup?collections=users%2Corders"];
    assert_eq!(server.lines(), asked);

    let mistyped = run(&[&backup[..], &["--collection", "usres"]].concat());
    assert_eq!(mistyped.code, 2, "{mistyped:?}");
    assert!(mistyped.stderr.contains("orders, users"), "{mistyped:?}");
    assert_eq!(server.lines().len(), 3, "no backup was asked for");
}

#[test]
fn readable_or_weak_keys_are_refused_before_any_request() {
    use std::os::unix::fs::PermissionsExt as _;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("key");
    let key = path.to_str().unwrap();
    for (text, mode, message) in [
        ("0123456789abcdef0123456789abcdef", 0o644, "chmod 600"),
        ("short", 0o600, "32 characters"),
        (&"x".repeat(5000), 0o600, "4096"),
    ] {
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        let server = Server::answering(stream(b""));
        let arguments = [
            "backup",
            "-o",
            "-",
            "--key-file",
            key,
            "--api",
            &server.url(),
        ];
        let outcome = run(&arguments);
        assert_eq!(outcome.code, 2, "{outcome:?}");
        assert!(outcome.stderr.contains(message), "{outcome:?}");
        assert!(server.requests().is_empty());
    }
}

#[test]
fn restoring_a_missing_file_sends_no_request() {
    let server = Server::answering(stream(b""));
    let outcome = run(&["restore", "/nonexistent/b.backup", "--api", &server.url()]);
    assert_eq!(outcome.code, 2, "{outcome:?}");
    assert!(server.requests().is_empty());
}
