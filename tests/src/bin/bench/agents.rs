//! The agents under test, each beside a minimal backend.

use std::fs::File;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use basic_tests::harness::binaries::Binaries;
use basic_tests::harness::http::Client;
use basic_tests::harness::layout::{Layout, NodeLayout};
use basic_tests::harness::load::Load;
use basic_tests::harness::node::agent_command;
use basic_tests::harness::wait::wait_until;
use http::Method;
use serde::Deserialize;

use crate::backend::Backend;
use crate::detection::{Group, Leave, Requests};
use crate::exchange::Connections;
use crate::lines::Lines;
use crate::replication::Store;
use crate::service::Contestant;
use crate::sightings::Watch;
use crate::table::OURS;
use crate::views::Views;
use crate::workspace::Workspace;

const READY_MAX: Duration = Duration::from_secs(60);
/// The total requests per second through the other nodes' proxies while a node leaves.
const LEAVE_LOAD: u32 = 2000;
/// How long the load runs before and after the leave.
const LEAVE_MARGIN: Duration = Duration::from_secs(1);
pub(crate) const COLLECTION: &str = "bench";

/// A running cluster of agents.
pub(crate) struct Agents {
    client: Arc<Client>,
    writes: Connections,
    apis: Vec<SocketAddr>,
    binaries: Binaries,
    layout: Layout,
    agents: Vec<Contestant>,
    proxy_workers: Option<u16>,
    hides_apps: bool,
    /// The query string of each write.
    write_query: String,
    cold_start: Duration,
    _backends: Vec<Backend>,
}

/// Optional settings for the agents, in addition to their addresses.
#[derive(Clone, Copy, Default)]
pub(crate) struct Settings<'a> {
    /// The cluster's name, if not the default.
    pub(crate) cluster: Option<&'static str>,
    /// TOML appended to the configuration.
    pub(crate) lines: &'a str,
    /// The number of worker threads per proxy, if not one per core.
    pub(crate) proxy_workers: Option<u16>,
    /// Whether other nodes reach each app through its agent's peer port, as between real hosts.
    pub(crate) hides_apps: bool,
    /// How many peers must sync each of the bench's writes before it is acknowledged, if not the default.
    pub(crate) acks: Option<u16>,
}

impl Agents {
    /// Starts a cluster and waits until every agent is ready and sees all members as active.
    pub(crate) async fn start(
        workspace: &Workspace,
        name: &str,
        nodes: u16,
    ) -> anyhow::Result<Agents> {
        Agents::start_with(workspace, name, nodes, Settings::default()).await
    }

    /// Like [`start`](Self::start), with `settings` applied to every agent.
    pub(crate) async fn start_with(
        workspace: &Workspace,
        name: &str,
        nodes: u16,
        settings: Settings<'_>,
    ) -> anyhow::Result<Agents> {
        let binaries = Binaries::locate()?;
        let mut layout = workspace.layout(name, nodes)?;
        if let Some(cluster) = settings.cluster {
            layout = layout.named(cluster);
        }
        layout
            .write()
            .context("cannot write the agents' configuration")?;
        let mut backends = Vec::new();
        for node in layout.iter() {
            let mut file = File::options().append(true).open(node.config_file())?;
            file.write_all(settings.lines.as_bytes())?;
            backends.push(Backend::start(node.app()).await?);
        }
        let began = Instant::now();
        let mut cluster = Agents {
            client: Arc::default(),
            writes: Connections::default(),
            apis: layout.iter().map(|node| node.api()).collect(),
            agents: Vec::new(),
            binaries,
            layout,
            proxy_workers: settings.proxy_workers,
            hides_apps: settings.hides_apps,
            write_query: settings
                .acks
                .map_or_else(String::new, |acks| format!("?acks={acks}")),
            cold_start: Duration::ZERO,
            _backends: backends,
        };
        for node in cluster.layout.iter() {
            let agent = cluster.start_agent(&node, |command| command)?;
            cluster.agents.push(agent);
        }
        cluster.wait_all_active().await?;
        cluster.cold_start = began.elapsed();
        Ok(cluster)
    }

    /// The version that `basic-agent --version` prints.
    pub(crate) fn version() -> anyhow::Result<String> {
        let agent = Binaries::locate()?.agent();
        let output = Command::new(&agent)
            .arg("--version")
            .output()
            .with_context(|| format!("cannot run {}", agent.display()))?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        Ok(text
            .split_whitespace()
            .next_back()
            .unwrap_or_default()
            .to_owned())
    }

    /// The address of the first node's proxy.
    pub(crate) fn proxy(&self) -> anyhow::Result<SocketAddr> {
        Ok(self.node(0)?.proxy())
    }

    pub(crate) fn apps(&self) -> Vec<SocketAddr> {
        self.layout.iter().map(|node| node.app()).collect()
    }

    pub(crate) fn peers(&self) -> Vec<SocketAddr> {
        self.layout.iter().map(|node| node.peer()).collect()
    }

    /// The CPU time of the first agent.
    pub(crate) fn first_processor_time(&self) -> anyhow::Result<Duration> {
        self.agents
            .first()
            .context("there is no agent")?
            .processor_time()
    }

    /// How many members announce an app address to the first agent.
    pub(crate) async fn announced_apps(&self) -> anyhow::Result<usize> {
        let url = format!("http://{}/v1/members", self.api(0)?);
        let response = self.client.get(&url).await?.json();
        let members = response["members"].as_array().context("no members")?;
        let addresses = members.iter().map(|member| &member["addresses"]["app"]);
        Ok(addresses.filter(|address| address.is_string()).count())
    }

    /// Waits until every agent is ready and sees all members as active.
    pub(crate) async fn wait_all_active(&self) -> anyhow::Result<()> {
        for (node, agent) in self.layout.iter().zip(&self.agents) {
            let (ready, members) = (
                format!("http://{}/readyz", node.api()),
                format!("http://{}/v1/members", node.api()),
            );
            let all_active = || async {
                agent.check_alive("basic-agent")?;
                let answer = self.client.get(&ready).await?;
                anyhow::ensure!(answer.status == 200, "{ready} answers {}", answer.status);
                let answer = self.client.get(&members).await?.json();
                let members = answer["members"].as_array();
                let members = members.into_iter().flatten();
                let active = members.filter(|member| member["state"] == "active").count();
                let all = self.agents.len();
                anyhow::ensure!(active == all, "{active} of {all} are active");
                anyhow::Ok(())
            };
            let awaited = format!("{} to see all active", node.id());
            wait_until(awaited, READY_MAX, all_active).await?;
        }
        Ok(())
    }

    /// Starts polling all other nodes until they report `node` in `state`.
    fn look(&self, node: usize, state: &'static str) -> anyhow::Result<Views> {
        let id = self.node(node)?.id();
        let others = self.layout.iter().filter(|other| other.id() != id);
        let urls = others.map(|other| format!("http://{}/v1/members/{id}", other.api()));
        Ok(Views::look(&self.client, urls.collect(), state))
    }

    /// Restarts a node's agent and waits until all members are active again.
    async fn restart(&mut self, node: usize) -> anyhow::Result<()> {
        self.start_again(node)?;
        self.wait_all_active().await
    }

    /// Stops a node's agent gracefully and waits for it to exit.
    pub(crate) async fn stop(&mut self, node: usize) -> anyhow::Result<()> {
        self.agents[node].end(OURS).await
    }

    /// Starts a node's agent after it has exited, without waiting for it to be ready.
    pub(crate) fn start_again(&mut self, node: usize) -> anyhow::Result<()> {
        self.start_again_by(node, |command| command)
    }

    /// Like [`start_again`](Self::start_again), but passes the command through `run_as`.
    pub(crate) fn start_again_by(
        &mut self,
        node: usize,
        run_as: impl FnOnce(Command) -> Command,
    ) -> anyhow::Result<()> {
        self.agents[node] = self.start_agent(&self.node(node)?, run_as)?;
        Ok(())
    }

    fn start_agent(
        &self,
        node: &NodeLayout,
        run_as: impl FnOnce(Command) -> Command,
    ) -> anyhow::Result<Contestant> {
        let mut command = agent_command(&self.binaries, node);
        if let Some(workers) = self.proxy_workers {
            command.env("BASIC_AGENT_PROXY_WORKERS", workers.to_string());
        }
        if self.hides_apps {
            // The IPv4-mapped form reaches the same socket, but the agent does not treat it as an
            // address that it shares with its peers, so it does not announce it.
            let app = node.app();
            let url = format!("http://[::ffff:{}]:{}", app.ip(), app.port());
            command.env("BASIC_AGENT_APP_URL", url);
        }
        Contestant::start(&mut run_as(command), &node.agent_log())
    }

    pub(crate) fn api(&self, node: usize) -> anyhow::Result<SocketAddr> {
        Ok(self.node(node)?.api())
    }

    pub(crate) fn data_directory(&self, node: usize) -> anyhow::Result<PathBuf> {
        Ok(self.node(node)?.data_directory())
    }

    /// The resident memory of a node's agent, in bytes.
    pub(crate) fn resident(&self, node: usize) -> anyhow::Result<u64> {
        self.agents[node].resident()
    }

    /// The CPU time of a node's agent since it started.
    pub(crate) fn processor_time_of(&self, node: usize) -> anyhow::Result<Duration> {
        self.agents[node].processor_time()
    }

    fn node(&self, index: usize) -> anyhow::Result<NodeLayout> {
        self.layout
            .iter()
            .nth(index)
            .context("there is no such node")
    }
}

impl Store for Agents {
    async fn put(&self, node: usize, key: &str, document: String) -> anyhow::Result<()> {
        let address = *self.apis.get(node).context("there is no such node")?;
        let target = format!("/v1/data/{COLLECTION}/{key}{}", self.write_query);
        self.writes.send(address, "PUT", &target, &document).await
    }

    async fn watch(&self, node: usize) -> anyhow::Result<Watch> {
        let target = format!("/v1/watch?collection={COLLECTION}");
        let lines = Lines::open(self.api(node)?, Method::GET, &target, String::new()).await?;
        Ok(Watch { node, lines, keys })
    }

    fn processor_time(&self) -> anyhow::Result<Duration> {
        self.agents.iter().map(Contestant::processor_time).sum()
    }
}

impl Group for Agents {
    fn cold_start(&self) -> Duration {
        self.cold_start
    }

    fn processes(&self) -> &[Contestant] {
        &self.agents
    }

    async fn crash(&mut self, node: usize) -> anyhow::Result<Vec<Duration>> {
        let killed = self.agents[node].kill()?;
        let noticed = self.look(node, "failed")?.since(killed).await?;
        self.restart(node).await?;
        Ok(noticed)
    }

    async fn leave(&mut self, node: usize) -> anyhow::Result<Leave> {
        let others = self.layout.iter().enumerate();
        let others = others.filter(|(index, _)| *index != node);
        let proxies: Vec<SocketAddr> = others.map(|(_, other)| other.proxy()).collect();
        let rate = LEAVE_LOAD / u32::try_from(proxies.len())?.max(1);
        let loads = proxies.iter().map(|proxy| {
            let load = Load::get(&format!("http://{proxy}/"))?;
            anyhow::Ok(load.per_second(rate).start())
        });
        let loads = loads.collect::<anyhow::Result<Vec<_>>>()?;
        tokio::time::sleep(LEAVE_MARGIN).await;

        let id = self.node(node)?.id();
        let looking = self.look(node, "left")?;
        let url = format!("http://{}/v1/members/{id}", self.node(node)?.api());
        let asked = Instant::now();
        let answer = self.client.delete(&url).await?;
        anyhow::ensure!(
            answer.status.is_success(),
            "{id} does not leave: {}",
            answer.text()
        );
        let seen = looking.since(asked).await?;

        tokio::time::sleep(LEAVE_MARGIN).await;
        let mut requests = Requests::default();
        for load in loads {
            let report = load.stop().await;
            requests.sent += report.outcomes.len();
            requests.lost += report.failures().len();
        }
        self.restart(node).await?;
        Ok(Leave {
            seen,
            requests: Some(requests),
        })
    }
}

impl Drop for Agents {
    fn drop(&mut self) {
        // Kill all at once. In a graceful shutdown, each would wait for its peers to see it leave.
        for agent in &self.agents {
            let _ = agent.kill();
        }
    }
}

/// Extracts the key from a `data:` line of a watch. Other lines yield no keys.
fn keys(line: &[u8]) -> anyhow::Result<Vec<String>> {
    let Some(data) = line.strip_prefix(b"data:") else {
        return Ok(Vec::new());
    };
    // The other fields are skipped, so that parsing does not distort the measurement.
    #[derive(Deserialize)]
    struct Event {
        key: String,
    }
    let event: Event = serde_json::from_slice(data)?;
    Ok(vec![event.key])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_is_read_from_the_data_of_an_event_only() {
        let line = br#"data: {"collection":"bench","key":"k1","version":"v","op":"put"}"#;
        assert_eq!(keys(line).unwrap(), ["k1"]);
        for line in [&b"id: 17"[..], b": keep-alive", b"event: data", b""] {
            assert!(keys(line).unwrap().is_empty());
        }
        assert!(keys(b"data: {}").is_err());
    }
}
