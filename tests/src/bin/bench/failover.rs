//! The client-visible effects of server failures behind the proxy.
//!
//! A steady load of reads and writes goes through the first node's proxy while a fault is injected
//! on the other nodes and later reverted. Request ids let the servers detect duplicate writes.
//! Faults that affect only servers are then repeated with nginx in front of the same servers. nginx
//! is configured as in the proxy benchmark: it retries reads and has its own ejection rules.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Context;
use basic_tests::harness::cluster::Cluster;
use basic_tests::harness::http::Client;
use basic_tests::harness::load::{Load, Outcome, Report, quantile};
use basic_tests::harness::wait::wait_until;
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::agents::Agents;
use crate::arguments::Arguments;
use crate::goals::{Bound, Goal};
use crate::peers::{Program, nginx};
use crate::progress;
use crate::results::Results;
use crate::service::Contestant;
use crate::table::{Column, Figures, OURS, Summary, Table, Unit, milliseconds};
use crate::workspace::Workspace;

const SERVING: [u16; 3] = [1, 2, 3];
/// The nodes that are members only while the cluster is scaled up.
const NEWCOMERS: [u16; 2] = [4, 5];
const NODES: u16 = 5;
const READS_PER_SECOND: u32 = 1_600;
const WRITES_PER_SECOND: u32 = 400;
/// The phases of a round: before the fault, during it, and after it is reverted.
const BEFORE: Duration = Duration::from_secs(2);
const LASTS: Duration = Duration::from_secs(8);
const AFTER: Duration = Duration::from_secs(3);
const READY_MAX: Duration = Duration::from_secs(60);
/// Long enough for a drained server's in-flight requests to finish; each takes a millisecond.
const DRAINED: Duration = Duration::from_millis(500);

const READS: &str = "reads";
const READS_LOST: &str = "reads_lost";
const WRITES: &str = "writes";
const WRITES_LOST: &str = "writes_lost";
const WRITES_TWICE: &str = "writes_sent_twice";
const P99: &str = "read_p99_ms";
const WORST: &str = "read_worst_ms";

const fn count(key: &'static str, heading: &'static str) -> Column {
    Column {
        key,
        heading,
        unit: Unit::Count,
        summary: Summary::Sum,
    }
}

const COLUMNS: &[Column] = &[
    count(READS, "reads"),
    count(READS_LOST, "lost"),
    count(WRITES, "writes"),
    count(WRITES_LOST, "unanswered"),
    count(WRITES_TWICE, "sent twice"),
    Column {
        key: P99,
        heading: "read p99",
        unit: Unit::Milliseconds,
        summary: Summary::Median,
    },
    Column {
        key: WORST,
        heading: "worst",
        unit: Unit::Milliseconds,
        summary: Summary::WorstOf(WORST),
    },
];

const GOALS: &[Goal] = &[
    Goal::ours(READS_LOST, Bound::AtMost(0.0)),
    Goal::ours(WRITES_TWICE, Bound::AtMost(0.0)),
];

/// The fault or operation that a round injects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    ServerKilled,
    ServerStopped,
    AgentKilled,
    RollingRestart,
    Resized,
}

const EVENTS: [Event; 5] = [
    Event::ServerKilled,
    Event::ServerStopped,
    Event::AgentKilled,
    Event::RollingRestart,
    Event::Resized,
];

impl Event {
    fn description(self) -> &'static str {
        match self {
            Event::ServerKilled => "a server is killed, and started again",
            Event::ServerStopped => "a server is stopped (SIGSTOP), and goes on",
            Event::AgentKilled => "an agent is killed, and started again",
            Event::RollingRestart => "all servers are restarted in turn, each drained before",
            Event::Resized => "from three nodes to five, and to two",
        }
    }

    /// Whether the event also applies to a proxy without agents.
    fn concerns_servers(self) -> bool {
        matches!(self, Event::ServerKilled | Event::ServerStopped)
    }
}

pub(crate) async fn run(
    arguments: &Arguments,
    workspace: &Workspace,
    results: &mut Results,
) -> anyhow::Result<()> {
    let scene = Scene::start(arguments, workspace).await?;
    let rounds = arguments.rounds(1, 1);
    for event in EVENTS {
        let mut contestants = Vec::new();
        if arguments.wants_ours() {
            let mut figures = Figures::new(OURS, Agents::version()?);
            let proxy = scene.cluster.node(1).proxy();
            scene.measure(event, proxy, rounds, &mut figures).await?;
            contestants.push(figures);
        }
        if let (Some((_, proxy)), true) = (&scene.nginx, event.concerns_servers()) {
            let mut figures = Figures::new(Program::Nginx.name(), Program::Nginx.version());
            scene.measure(event, *proxy, rounds, &mut figures).await?;
            contestants.push(figures);
        }
        let is_absent = scene.nginx.is_none() && arguments.wants_peer(Program::Nginx);
        results.add_table(&Table {
            bench: "failover",
            work: format!(
                "{}; {READS_PER_SECOND} reads and {WRITES_PER_SECOND} writes a second",
                event.description()
            ),
            nodes: 3,
            columns: COLUMNS,
            contestants,
            absent: is_absent.then_some(Program::Nginx).into_iter().collect(),
            goals: GOALS,
            notes: vec![
                "Latency is that of reads from the moment it happens. A write that was under way \
                 at a server that died has no answer, and must not be sent to another."
                    .to_owned(),
            ],
        })?;
    }
    Ok(())
}

/// The cluster and, if it is measured, nginx in front of the same servers.
struct Scene {
    cluster: Cluster,
    client: Client,
    nginx: Option<(Contestant, SocketAddr)>,
}

impl Scene {
    async fn start(arguments: &Arguments, workspace: &Workspace) -> anyhow::Result<Scene> {
        let cluster = Cluster::up("bench-failover", NODES).await?;
        // Without this, reads in flight at a stopped server wait for it.
        let file = cluster.node(1).config_file();
        let route = "\n[routes.\"/count\"]\nretry_stalled = true\n";
        std::fs::write(&file, std::fs::read_to_string(&file)? + route)?;
        cluster.command(&["kill", "1"]).await?;
        cluster.command(&["restart", "1"]).await?;
        for number in NEWCOMERS {
            cluster.command(&["leave", &number.to_string()]).await?;
        }
        let apps = SERVING.map(|number| cluster.node(number).app());
        let nginx = match Program::Nginx.find() {
            Some(_) if arguments.wants_peer(Program::Nginx) => {
                Some(nginx::start(workspace, &apps, arguments.workers)?)
            }
            _ => None,
        };
        let scene = Scene {
            cluster,
            client: Client::default(),
            nginx,
        };
        scene.wait_all_serve(&SERVING).await?;
        Ok(scene)
    }

    async fn measure(
        &self,
        event: Event,
        proxy: SocketAddr,
        rounds: u16,
        figures: &mut Figures,
    ) -> anyhow::Result<()> {
        for round in 1..=rounds {
            progress(format!(
                "failover: {}: round {round} of {rounds}: {}",
                event.description(),
                figures.name
            ));
            let url = format!("http://{proxy}/count");
            let reads = Load::get(&url)?.per_second(READS_PER_SECOND).start();
            let writes = Load::post(&url)?.per_second(WRITES_PER_SECOND).start();
            let began = Instant::now();
            tokio::time::sleep(BEFORE).await;
            let happens = began.elapsed();
            self.let_happen(event).await?;
            tokio::time::sleep(AFTER).await;
            let (reads, writes) = tokio::join!(reads.stop(), writes.stop());
            let twice = self.sent_twice(&writes).await?;
            add(figures, &reads, &writes, twice, happens);
            self.wait_all_serve(&SERVING).await?;
        }
        Ok(())
    }

    async fn let_happen(&self, event: Event) -> anyhow::Result<()> {
        match event {
            Event::ServerKilled => self.lasting(&["kill", "2", "--app"], "restart").await,
            Event::ServerStopped => self.lasting(&["stop", "2", "--app"], "cont").await,
            Event::AgentKilled => self.lasting(&["kill", "2", "--agent"], "restart").await,
            Event::RollingRestart => {
                for number in SERVING {
                    self.restart_server(number).await?;
                }
                Ok(())
            }
            Event::Resized => self.resize().await,
        }
    }

    /// Runs a command that disrupts node 2, and runs `undo` after [`LASTS`].
    async fn lasting(&self, command: &[&str], undo: &str) -> anyhow::Result<()> {
        self.cluster.command(command).await?;
        tokio::time::sleep(LASTS).await;
        self.cluster.command(&[undo, "2"]).await?;
        Ok(())
    }

    async fn restart_server(&self, number: u16) -> anyhow::Result<()> {
        self.order(number, "drain").await?;
        let text = number.to_string();
        self.cluster.command(&["kill", &text, "--app"]).await?;
        self.cluster.command(&["restart", &text]).await?;
        self.order(number, "undrain").await?;
        self.wait_all_serve(&SERVING).await
    }

    /// Sends `drain` or `undrain` for a node to the first agent, and waits for it to take effect.
    async fn order(&self, number: u16, order: &str) -> anyhow::Result<()> {
        let id = self.cluster.node(number).id();
        let url = self.cluster.api(1, &format!("/v1/members/{id}/{order}"));
        let answer = self.client.post_json(&url, &serde_json::json!({})).await?;
        anyhow::ensure!(answer.status.is_success(), "{url}: {}", answer.text());
        tokio::time::sleep(DRAINED).await;
        Ok(())
    }

    async fn resize(&self) -> anyhow::Result<()> {
        for number in NEWCOMERS {
            let text = number.to_string();
            self.cluster.command(&["restart", &text]).await?;
        }
        self.wait_all_serve(&[1, 2, 3, 4, 5]).await?;
        for leaver in ["5", "4", "3"] {
            self.cluster.command(&["leave", leaver]).await?;
        }
        tokio::time::sleep(AFTER).await;
        self.cluster.command(&["restart", "3"]).await?;
        Ok(())
    }

    /// Waits until the first agent considers all these nodes active and healthy.
    async fn wait_all_serve(&self, numbers: &[u16]) -> anyhow::Result<()> {
        let url = self.cluster.api(1, "/v1/members");
        let all_serve = || async {
            let answer = self.client.get(&url).await?.json();
            for number in numbers {
                let id = self.cluster.node(*number).id();
                let members = answer["members"].as_array();
                let mut members = members.into_iter().flatten();
                let member = members.find(|member| member["id"] == id.as_str());
                let member = member.with_context(|| format!("{id} is not known"))?;
                let serves = member["state"] == "active" && member["app"]["healthy"] == true;
                anyhow::ensure!(serves, "{id} does not serve: {member}");
            }
            anyhow::Ok(())
        };
        wait_until("all nodes to serve", READY_MAX, all_serve).await?;
        Ok(())
    }

    /// The number of writes that arrived more than once, summed over all servers' counts.
    async fn sent_twice(&self, writes: &Report) -> anyhow::Result<usize> {
        let counts = stream::iter(&writes.outcomes).map(|outcome| self.arrivals(outcome));
        let counts = counts.buffer_unordered(16);
        let twice = counts.try_filter(|arrivals| std::future::ready(*arrivals > 1));
        Ok(twice.try_collect::<Vec<_>>().await?.len())
    }

    async fn arrivals(&self, outcome: &Outcome) -> anyhow::Result<u64> {
        let mut arrivals = 0;
        for number in 1..=NODES {
            let url = self.cluster.app(number, &format!("/count/{}", outcome.id));
            let count = self.client.get(&url).await?.json()["count"].as_u64();
            arrivals += count.with_context(|| format!("{url} tells no count"))?;
        }
        Ok(arrivals)
    }
}

fn add(figures: &mut Figures, reads: &Report, writes: &Report, twice: usize, happens: Duration) {
    let affected = reads.outcomes.iter().filter(|read| read.due >= happens);
    let mut latencies: Vec<_> = affected.map(|read| read.latency).collect();
    latencies.sort_unstable();
    figures.add_round(
        COLUMNS,
        &[
            reads.outcomes.len() as f64,
            reads.failures().len() as f64,
            writes.outcomes.len() as f64,
            writes.failures().len() as f64,
            twice as f64,
            milliseconds(quantile(&latencies, 0.99)),
            milliseconds(quantile(&latencies, 1.0)),
        ],
    );
    for (kind, report) in [(READS, reads), (WRITES, writes)] {
        if !report.failures().is_empty() {
            progress(format!("failover: {kind} ended so: {:?}", report.endings()));
        }
    }
}
