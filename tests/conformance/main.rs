//! The proxy between third-party clients and servers.
//!
//! Most tests are a Python script that contains a server and its clients; this suite starts a proxy
//! in front of the server. `scripts/test` installs the packages under the target directory. If they
//! are missing, a test prints `skipped` with the reason, or fails if `CI` is set.

#![forbid(unsafe_code)]

mod servers;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use basic_balancer::{Admission, Balancer, Config, Endpoint, Proxy, ProxyConfig};
use basic_tests::harness::binaries::{directory_of_this_build, repository};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;

/// The timeout for one script.
const PATIENCE: Duration = Duration::from_secs(240);

#[tokio::test]
async fn h11_parses_each_forwarded_message_as_one_request_and_one_response() {
    run("forwarding.py").await;
}

#[tokio::test]
async fn third_party_websockets_work_through_the_proxy() {
    run("websocket.py").await;
}

#[tokio::test]
async fn grpcio_calls_work_through_the_proxy() {
    run("calls.py").await;
}

#[tokio::test]
async fn h2load_succeeds_and_slowhttptest_blocks_no_client() {
    run("programs.py").await;
}

/// The directory of the Python packages, if they are installed.
fn packages() -> Option<PathBuf> {
    // `scripts/test` installs them next to `debug` or `release`.
    let build = directory_of_this_build().unwrap();
    let packages = build.with_file_name("tools").join("python");
    if !packages.exists() {
        let why = format!("the Python packages are not in {}", packages.display());
        assert!(std::env::var_os("CI").is_none(), "{why}");
        eprintln!("skipped: {why}: scripts/test installs them");
        return None;
    }
    Some(packages)
}

/// Runs a script with a proxy in front of its server, and asserts that it exits with 0.
async fn run(script: &str) {
    let Some(packages) = packages() else { return };
    let mut python = Command::new("python3")
        .arg(
            Path::new(&repository())
                .join("tests/conformance")
                .join(script),
        )
        .env("PYTHONPATH", packages)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut output = BufReader::new(python.stdout.take().unwrap());
    let mut port = String::new();
    output.read_line(&mut port).await.unwrap();
    let server = SocketAddr::from(([127, 0, 0, 1], port.trim().parse().expect("a port")));

    let balancer = Balancer::new(Config::default());
    balancer.set_endpoints(vec![Endpoint {
        id: "n1".into(),
        target: server.into(),
        weight: 100,
        local: true,
        near: false,
        admission: Admission::Accepting,
    }]);
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let proxy = Proxy::bind(any, balancer, ProxyConfig::new("n1")).unwrap();
    let proxy = proxy.run().unwrap();
    let address = format!("{}\n", proxy.local_addr());
    let mut input = python.stdin.take().unwrap();
    input.write_all(address.as_bytes()).await.unwrap();
    drop(input);

    let mut said = String::new();
    let end = async {
        output.read_to_string(&mut said).await.unwrap();
        python.wait().await.unwrap()
    };
    let status = tokio::time::timeout(PATIENCE, end).await.expect("an end");
    assert!(status.success(), "{script} ended with {status}");
    eprintln!("{script}: {said}");
}
