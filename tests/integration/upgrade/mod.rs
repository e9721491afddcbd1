//! Compatibility with the released agent. See `agent/docs/reference/contributing.md`.

mod fixtures;
mod incompatible;
mod rolling;

use std::path::{Path, PathBuf};
use std::process::Command;

use basic_tests::harness::binaries::repository;
use basic_tests::harness::cluster::Cluster;
use basic_tests::harness::http::Client;
use basic_tests::harness::node::{Service, agent_command_with, app_command};

use crate::support::wait_for_document;

const SECRET: &str = "a secret for the upgrade tests only";

fn fixture(name: &str) -> PathBuf {
    repository().join("tests/fixtures/c17a9f7").join(name)
}

fn prepare(name: &str, nodes: u16) -> (Cluster, Vec<Service>) {
    let cluster = Cluster::prepare(name, nodes).unwrap();
    cluster.layout().write().unwrap();
    let apps = cluster.layout().iter().map(|node| {
        Service::start(&mut app_command(cluster.binaries(), &node), node.app_log()).unwrap()
    });
    let apps = apps.collect();
    (cluster, apps)
}

/// Starts an agent with the release's configuration file and flags. Node 1 is the seed.
fn spawn(cluster: &Cluster, number: u16, binary: &Path, secret: Option<&str>) -> Service {
    let node = cluster.node(number);
    let mut command = agent_command_with(binary, &fixture("agent.toml"));
    command
        .envs(secret.map(|secret| ("BASIC_AGENT_PEER_SECRET", secret)))
        .args(["--id", &node.id()])
        .args(["--seed", &cluster.node(1).peer().to_string()])
        .args(["--peer-listen", &node.peer().to_string()])
        .args(["--api-listen", &node.api().to_string()])
        .args(["--proxy-listen", &node.proxy().to_string()])
        .args(["--app-url", &cluster.app(number, "")])
        .arg("--data-dir")
        .arg(node.data_directory());
    Service::start(&mut command, node.agent_log()).unwrap()
}

/// Starts an agent and waits until it is ready.
async fn start(cluster: &Cluster, number: u16, binary: &Path, secret: Option<&str>) -> Service {
    let agent = spawn(cluster, number, binary, secret);
    wait_for_document(&Client::default(), &cluster.api(number, "/readyz")).await;
    agent
}

/// A subcommand of the current build, directed at one node.
fn cli(cluster: &Cluster, number: u16, words: &[&str]) -> Command {
    let mut command = Command::new(cluster.binaries().agent());
    command
        .args(words)
        .args(["--api", &cluster.api(number, "")]);
    command
}

async fn run(command: Command) {
    let output = tokio::process::Command::from(command)
        .output()
        .await
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}
