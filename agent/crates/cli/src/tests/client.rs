//! The client against servers that are down, unresponsive, or not agents.

use std::io::{self, Write};
use std::net::TcpListener;
use std::time::Duration;

use basic_agent_config::HttpUrl;

use super::super::CliError;
use super::super::client::{Client, ClientError, Target};
use super::super::output::Output;
use super::server::{Reply, Server, json};
use super::{run, run_in};

/// An address at which nobody listens.
fn free_address() -> String {
    TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .to_string()
}

#[test]
fn every_command_exits_with_3_and_advice_if_the_agent_is_unreachable() {
    let api = format!("http://{}", free_address());
    for command in [
        &["status"][..],
        &["members"],
        &["leave"],
        &["data", "get", "users", "u1"],
        &["data", "put", "users", "u1", "{}"],
        &["data", "delete", "users", "u1"],
        &["data", "list", "users"],
        &["data", "watch", "users"],
    ] {
        let outcome = run(&[command, &["--api", &api]].concat());
        assert_eq!(outcome.code, 3, "{command:?}");
        assert_eq!(
            outcome.stderr,
            format!(
                "error: no agent responds at {api}: connection refused. Is it running? Start it with `sudo systemctl start basic-agent` if it is a service, or else with `basic-agent run`. If it has another address, give that with --api"
            )
        );
    }
}

#[test]
fn the_api_address_comes_from_a_flag_a_variable_or_the_configuration() {
    let server = Server::answering(json("200 OK", "{}"));
    let nowhere = format!("http://{}", free_address());
    let address = server.url().replace("http://", "");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), format!("[api]\nlisten = \"{address}\"\n")).unwrap();
    let file = file.path().to_str().unwrap();

    assert_eq!(
        run_in(
            &[("BASIC_AGENT_API", &nowhere)],
            &["members", "--api", &server.url()]
        )
        .code,
        0
    );
    assert_eq!(
        run_in(
            &[("BASIC_AGENT_API", &server.url())],
            &["members", "--config", "missing"]
        )
        .code,
        2,
        "a flag goes before a variable"
    );
    assert_eq!(
        run_in(&[("BASIC_AGENT_API", &server.url())], &["members"]).code,
        0
    );
    let address = server.url().replace("http://", "");
    assert_eq!(run(&["members", "--api", &address]).code, 0);
    assert_eq!(run(&["members", "--config", file]).code, 0);
    assert_eq!(
        run_in(&[("BASIC_AGENT_CONFIG", file)], &["members"]).code,
        0
    );
    assert_eq!(
        run_in(&[("BASIC_AGENT_API_LISTEN", &address)], &["members"]).code,
        0
    );
    assert_eq!(run(&["members", "--config", "missing"]).code, 2);
}

#[test]
fn an_invalid_api_url_is_a_usage_error() {
    let outcome = run(&["members", "--api", "127.0.0.1:"]);
    assert_eq!(outcome.code, 2);
    assert_eq!(
        outcome.stderr,
        "error: the agent's address \"127.0.0.1:\" is not a URL such as \"http://127.0.0.1:8080\""
    );
    assert_eq!(
        run_in(&[("BASIC_AGENT_API", "ftp://127.0.0.1:1")], &["members"]).code,
        2
    );
}

#[test]
fn a_silent_agent_times_out() {
    let server = Server::start(|_| Reply::Silence);
    let url = HttpUrl::parse(&server.url()).unwrap();
    let client = Client::new(url).with_timeout(Duration::from_millis(100));
    // Dropped before the server, which waits for the connection to be closed.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let error = runtime
        .block_on(client.get(Target::new("/v1/status")))
        .unwrap_err();
    assert!(matches!(error, ClientError::Silent { .. }), "{error}");
    assert_eq!(CliError::from(error).code(), 3);
}

#[test]
fn a_server_that_does_not_speak_http_is_reported_as_such() {
    let server = Server::answering(b"SSH-2.0-OpenSSH_9.2\r\n".to_vec());
    let outcome = run(&["members", "--api", &server.url()]);
    assert_eq!(outcome.code, 3);
    assert!(
        outcome.stderr.starts_with(&format!(
            "error: the server at {} does not speak HTTP",
            server.url()
        )),
        "{}",
        outcome.stderr
    );
    assert!(
        outcome.stderr.contains("\n  because: "),
        "{}",
        outcome.stderr
    );
}

#[test]
fn an_error_without_a_body_is_reported_by_its_status() {
    for (status, expected) in [
        (
            "500 Internal Server Error",
            "error: the agent returned 500 Internal Server Error\n  next: see `basic-agent status` and the agent's log",
        ),
        (
            "301 Moved Permanently",
            "error: the agent returned 301 Moved Permanently",
        ),
    ] {
        let server = Server::answering(json(status, "<html>"));
        let outcome = run(&["members", "--api", &server.url()]);
        assert_eq!((outcome.code, outcome.stderr.as_str()), (1, expected));
    }
}

#[test]
fn a_server_without_the_members_route_is_not_an_agent() {
    let server = Server::answering(json("404 Not Found", "<html>"));
    let outcome = run(&["members", "--api", &server.url()]);
    assert_eq!(outcome.code, 3);
    let expected = format!("error: the server at {} is not an agent API", server.url());
    assert!(outcome.stderr.starts_with(&expected), "{}", outcome.stderr);
}

#[test]
fn a_bad_request_is_a_usage_error() {
    let server = Server::answering(json("400 Bad Request", r#"{"detail":"no such kind"}"#));
    let outcome = run(&["events", "--kind", "nope", "--api", &server.url()]);
    assert_eq!(outcome.code, 2);
    assert_eq!(outcome.stderr, "error: no such kind");
}

#[test]
fn an_error_response_of_any_size_is_reported() {
    let server = Server::answering(json("503 Service Unavailable", &"x".repeat(1 << 20)));
    let outcome = run(&["members", "--api", &server.url()]);
    assert!(
        outcome
            .stderr
            .starts_with("error: the agent returned 503 Service Unavailable"),
        "{}",
        outcome.stderr
    );
}

#[test]
fn escape_sequences_in_an_error_response_are_printed_escaped() {
    let server = Server::answering(json(
        "400 Bad Request",
        r#"{"detail":"no \u001b]0;title\u0007"}"#,
    ));
    let outcome = run(&["members", "--api", &server.url()]);
    assert_eq!(outcome.stderr, "error: no \\u{1b}]0;title\\u{7}");
}

#[test]
fn a_reader_that_closes_the_pipe_ends_a_command_quietly() {
    struct ClosedPipe;
    impl Write for ClosedPipe {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::ErrorKind::BrokenPipe.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let mut output = Output::to(ClosedPipe, Vec::new(), false);
    let error = output.text("x").unwrap_err();
    assert_eq!((error.code(), error.report()), (0, None));
}
