//! A cluster with a host for each node, and helpers to query it.
//!
//! Node `i` runs on host `i`. Nodes 1 and 2 are the seeds, as in every cluster of the harness.
//! Spare hosts are for nodes that join later.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use basic_tests::harness::binaries::Binaries;
use basic_tests::harness::http::Client;
use basic_tests::harness::layout::{Hosts, Layout, NodeLayout};
use basic_tests::harness::load::{Load, Report, RunningLoad};
use basic_tests::harness::network::{Family, Network};
use basic_tests::harness::node::Node;
use basic_tests::harness::process::Signal;
use basic_tests::harness::wait::wait_until;
use serde_json::{Value, json};
use tempfile::TempDir;

/// The timeout for any wait. It guards against hangs and is not a performance bound.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);
/// The hosts are private to the test, so any port is free.
const BASE_PORT: u16 = 9400;
/// The collection that tests write to.
const COLLECTION: &str = "chaos";

/// The cluster. Dropping it kills the processes, then removes the hosts.
pub(crate) struct World {
    pub(crate) network: Network,
    pub(crate) client: Client,
    nodes: BTreeMap<u16, Node>,
    layout: Layout,
    binaries: Binaries,
    directory: Option<TempDir>,
}

/// Creates the hosts. If that is not possible, prints the reason and returns `None`.
///
/// # Panics
/// If the hosts cannot be created and `CI` is set, because CI must not skip tests.
pub(crate) fn network(hosts: u16) -> Option<Network> {
    match Network::create(hosts) {
        Ok(network) => Some(network),
        Err(error) if std::env::var_os("CI").is_none() => {
            eprintln!("skipped: no hosts of our own: {error}");
            None
        }
        Err(error) => panic!("no hosts of our own, and in CI a skip is a failure: {error}"),
    }
}

impl World {
    /// Creates `hosts` hosts, starts nodes on the first `nodes` of them, and waits until all are
    /// active. Returns `None` if [`network`] does.
    ///
    /// # Panics
    /// If the cluster does not start.
    pub(crate) async fn up(family: Family, nodes: u16, hosts: u16) -> Option<Self> {
        let network = network(hosts)?;
        let directory = tempfile::tempdir().unwrap();
        let first = Hosts::Consecutive(network.address(family, 1));
        let layout = Layout::new(directory.path().to_owned(), BASE_PORT, hosts)
            .unwrap()
            .on(first);
        layout.write().unwrap();
        let mut world = Self {
            network,
            client: Client::with_timeout(Duration::from_secs(5)),
            nodes: BTreeMap::new(),
            layout,
            binaries: Binaries::locate().unwrap(),
            directory: Some(directory),
        };
        for number in 1..=nodes {
            world.start(number);
        }
        world.wait_all_active(&world.numbers()).await;
        Some(world)
    }

    /// Starts a node's agent and server, without waiting for readiness.
    pub(crate) fn start(&mut self, number: u16) {
        let node = Node::start_by(&self.binaries, self.layout(number), |command| {
            self.network.on_host(number, &command)
        });
        self.nodes.insert(number, node.unwrap());
    }

    /// Writes a node's configuration file with these seeds.
    pub(crate) fn configure<S: ToString>(&self, number: u16, seeds: &[S]) {
        let node = self.layout(number);
        let seeds: Vec<String> = seeds.iter().map(S::to_string).collect();
        let settings = node.settings(&self.layout.secret_file(), &seeds);
        fs::write(node.config_file(), settings).unwrap();
    }

    /// Makes a node's server listen only on loopback, from its next start.
    pub(crate) fn hide_app(&mut self, number: u16) {
        self.layout = self.layout.clone().with_hidden_app(number);
        self.configure(number, &self.layout.seeds());
    }

    pub(crate) fn signal_agent(&self, number: u16, signal: Signal) {
        assert!(self.nodes[&number].agent.signal(signal).unwrap());
    }

    /// Kills a node's server and leaves its agent running.
    pub(crate) fn kill_app(&self, number: u16) {
        assert!(self.nodes[&number].app.signal(Signal::KILL).unwrap());
    }

    /// Kills a node's agent and server.
    pub(crate) fn kill(&mut self, number: u16) {
        drop(self.nodes.remove(&number));
    }

    /// Sends a signal to the agent and the server of a node.
    pub(crate) fn signal(&self, number: u16, signal: Signal) {
        let node = &self.nodes[&number];
        for service in [&node.agent, &node.app] {
            assert!(service.signal(signal).unwrap(), "{signal:?}: it has ended");
        }
    }

    /// The nodes that were started and not killed.
    pub(crate) fn numbers(&self) -> Vec<u16> {
        self.nodes.keys().copied().collect()
    }

    /// A node's ports and files.
    pub(crate) fn layout(&self, number: u16) -> NodeLayout {
        self.layout.node(number).unwrap()
    }

    /// The base URL of a node's API.
    pub(crate) fn api(&self, number: u16) -> String {
        format!("http://{}", self.layout(number).api())
    }

    /// Starts a constant load of GETs through a node's proxy.
    pub(crate) fn gets(&self, number: u16, per_second: u32) -> RunningLoad {
        self.get_load(number).per_second(per_second).start()
    }

    /// Builds a load of GETs through a node's proxy, without starting it.
    pub(crate) fn get_load(&self, number: u16) -> Load {
        let url = format!("http://{}/whoami", self.layout(number).proxy());
        Load::get(&url).unwrap()
    }

    /// Waits until each of these nodes sees all of them `active`. Returns the time taken.
    pub(crate) async fn wait_all_active(&self, numbers: &[u16]) -> Duration {
        let start = Instant::now();
        for observer in numbers {
            for member in numbers {
                self.wait_for_state(*observer, *member, "active").await;
            }
        }
        start.elapsed()
    }

    /// Waits until a node sees another in this state.
    pub(crate) async fn wait_for_state(&self, observer: u16, member: u16, state: &str) {
        let awaited = format!("node {observer} to see n{member} {state}");
        let seen = || async {
            match self.state(observer, member).await {
                Ok(seen) if seen == state => Ok(()),
                Ok(seen) => Err(format!("it sees it {seen}")),
                Err(error) => Err(error),
            }
        };
        if let Err(error) = wait_until(awaited, LIMIT, seen).await {
            self.fail(&error.to_string(), observer);
        }
    }

    /// The state in which a node sees another.
    pub(crate) async fn state(&self, observer: u16, member: u16) -> Result<String, String> {
        let url = format!("{}/v1/members/n{member}", self.api(observer));
        let answer = self
            .client
            .get(&url)
            .await
            .map_err(|error| error.to_string())?;
        match answer.json()["state"].as_str() {
            Some(state) => Ok(state.to_owned()),
            None => Err(format!("{}: {}", answer.status, answer.text())),
        }
    }

    /// Writes a document on a node and asserts that it is acknowledged.
    pub(crate) async fn write(&self, number: u16, key: &str) {
        let (status, said) = self.try_write(number, key).await.unwrap();
        assert!(
            (200..300).contains(&status),
            "{key} on node {number}: {status}: {said}"
        );
    }

    /// Like [`World::write`], for a node that may reach no other.
    pub(crate) async fn write_locally(&self, number: u16, key: &str) {
        self.write(number, &format!("{key}?acks=local")).await;
    }

    /// Writes a document on a node, and returns the response's status and body. `key` may end with a query.
    pub(crate) async fn try_write(&self, number: u16, key: &str) -> Result<(u16, String), String> {
        let url = self.document(number, key);
        let document = json!({ "written_on": number });
        let answer = self.client.put_json(&url, &document).await;
        let answer = answer.map_err(|error| error.to_string())?;
        Ok((answer.status.as_u16(), answer.text()))
    }

    /// Waits until these nodes have all the documents and equal digests. Returns the time taken.
    pub(crate) async fn wait_converged(&self, numbers: &[u16], keys: &[String]) -> Duration {
        let start = Instant::now();
        for number in numbers {
            for key in keys {
                self.wait_for_document(*number, key).await;
            }
        }
        let same = || async {
            let mut digests = Vec::new();
            for number in numbers {
                let status = self.status(*number).await?;
                digests.push(status["sync"]["digest"].to_string());
            }
            let first = digests.first().ok_or("no nodes")?;
            match digests
                .iter()
                .all(|digest| digest == first && digest.len() > 2)
            {
                true => Ok(()),
                false => Err(format!("the digests are {digests:?}")),
            }
        };
        wait_until("equal digests", LIMIT, same).await.unwrap();
        start.elapsed()
    }

    pub(crate) async fn wait_for_document(&self, number: u16, key: &str) {
        let url = self.document(number, key);
        let there = || async {
            let answer = self.client.get(&url).await.map_err(|e| e.to_string())?;
            match answer.status.is_success() {
                true => Ok(()),
                false => Err(format!("{}: {}", answer.status, answer.text())),
            }
        };
        if let Err(error) = wait_until(format!("{key} on node {number}"), LIMIT, there).await {
            self.fail(&error.to_string(), number);
        }
    }

    /// A node's `/v1/status`.
    pub(crate) async fn status(&self, number: u16) -> Result<Value, String> {
        let url = format!("{}/v1/status", self.api(number));
        let answer = self.client.get(&url).await;
        Ok(answer.map_err(|error| error.to_string())?.json())
    }

    fn document(&self, number: u16, key: &str) -> String {
        format!("{}/v1/data/{COLLECTION}/{key}", self.api(number))
    }

    /// Fails the test with the last lines of a node's agent log.
    fn fail(&self, error: &str, number: u16) -> ! {
        let output = self
            .nodes
            .get(&number)
            .map(|node| node.agent.output())
            .unwrap_or_default();
        let lines: Vec<&str> = output.lines().collect();
        let last = lines[lines.len().saturating_sub(30)..].join("\n");
        panic!("{error}\nthe agent of node {number} said last:\n{last}");
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        if let Some(directory) = self.directory.take() {
            eprintln!("logs and data are kept in {}", directory.keep().display());
        }
    }
}

/// Asserts that requests were sent and that all succeeded.
pub(crate) fn assert_none_lost(name: &str, report: &Report) {
    eprintln!("{name}: {report}");
    let failures = report.failures();
    assert!(!report.outcomes.is_empty(), "{name}: nothing was sent");
    assert!(
        failures.is_empty(),
        "{name}: {} of {} requests were lost, the first of them {:?}",
        failures.len(),
        report.outcomes.len(),
        failures.first()
    );
}
