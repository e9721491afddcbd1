//! Links: a primary and a standby cluster, joined through a [`Relay`].
//!
//! A round writes to three new primaries, so that none inherits another's data: one without a link,
//! one whose link is up, and one whose link is down. The last then sends its backlog. A round
//! counts only if both clusters hold the same documents afterwards.

use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_tests::harness::http::Client;
use basic_tests::harness::link::{End, STANDBY_CLUSTER};
use basic_tests::harness::load::quantile;
use basic_tests::harness::wait::wait_until;
use futures_util::future::try_join_all;

use crate::agents::{Agents, COLLECTION, Settings};
use crate::arguments::Arguments;
use crate::database::column;
use crate::documents::{Documents, MEBIBYTE};
use crate::goals::{Bound, Goal};
use crate::progress;
use crate::relay::{DELAY, Relay};
use crate::replication::{Store, VALUE_BYTES, write_at_once};
use crate::sightings::Sightings;
use crate::table::{Column, Figures, OURS, Table, Unit, milliseconds};
use crate::workspace::Workspace;

const DOCUMENTS: Documents = Documents {
    collection: COLLECTION,
    value_bytes: VALUE_BYTES,
};
/// Marks the end of the backlog: it is written last and sorts last.
const LAST_KEY: &str = "z";
/// The time between the writes whose lag is measured.
const PACE: Duration = Duration::from_millis(10);
const DRAIN_MAX: Duration = Duration::from_secs(120);

const COLUMNS: &[Column] = &[
    column("lag_p50_ms", "lag p50", Unit::Milliseconds),
    column("lag_p99_ms", "lag p99", Unit::Milliseconds),
    column("drained_per_second", "drain", Unit::PerSecond),
    column("writes_per_second", "no link", Unit::PerSecond),
    column("writes_per_second_up", "link up", Unit::PerSecond),
    column("writes_per_second_down", "link down", Unit::PerSecond),
    column("slower_up_percent", "slower up", Unit::Percent),
    column("slower_down_percent", "slower down", Unit::Percent),
    column("extra_cpu_up_percent", "extra CPU", Unit::Percent),
    column("extra_outage_mib", "extra memory", Unit::Mebibytes),
];

const GOALS: &[Goal] = &[
    Goal::ours("lag_p99_ms", Bound::AtMost(DELAY.as_millis() as f64 + 20.0)),
    Goal::ours("drained_per_second", Bound::AtLeast(10_000.0)),
    Goal::ours("slower_up_percent", Bound::AtMost(10.0)),
    Goal::ours("slower_down_percent", Bound::AtMost(10.0)),
    Goal::ours("extra_outage_mib", Bound::AtMost(100.0)),
];

pub(crate) async fn run(
    arguments: &Arguments,
    nodes: u16,
    workspace: &Workspace,
) -> anyhow::Result<Table> {
    let (samples, seconds, backlog) = match arguments.quick {
        true => (500, 2, 50_000),
        false => (2000, 8, 300_000),
    };
    let round = Round {
        workspace,
        nodes,
        samples,
        writing: Duration::from_secs(seconds),
        backlog,
    };
    let mut contestants = Vec::new();
    if arguments.wants_ours() {
        let mut figures = Figures::new(OURS, Agents::version()?);
        for number in 1..=arguments.rounds(3, 1) {
            figures.add_round(COLUMNS, &round.run(number).await?);
        }
        contestants.push(figures);
    }
    let cores = std::thread::available_parallelism()?;
    Ok(Table {
        bench: "links",
        work: format!(
            "two clusters of {nodes} nodes on loopback, {DELAY:?} apart each way, compressible \
             values of {VALUE_BYTES} bytes, written on one node"
        ),
        nodes,
        columns: COLUMNS,
        contestants,
        absent: Vec::new(),
        goals: GOALS,
        notes: vec![
            format!(
                "Lag is from the acknowledgement until every standby node shows the write; \
                 {samples} writes, {PACE:?} apart."
            ),
            format!(
                "Drain is a backlog of over {backlog} changes, from `link resume` until every \
                 standby node has it; it is not a sustained rate."
            ),
            format!(
                "Local writes come from 64 writers. Both clusters and the writers share {cores} \
                 cores and a disk, so the standby's work slows the primary."
            ),
            "Extra CPU is the primary cluster's own, per write, with the link up.".to_owned(),
            "Extra memory compares the largest primary agent after the outage with that of a \
             cluster without a link, after the same load."
                .to_owned(),
        ],
    })
}

/// The parameters of a round.
struct Round<'a> {
    workspace: &'a Workspace,
    nodes: u16,
    samples: u64,
    writing: Duration,
    /// Documents that are written in batches after the 64 writers have finished.
    backlog: u64,
}

/// Two linked clusters.
struct Pair {
    primary: Arc<Agents>,
    standby: Agents,
    /// The primary's end.
    link: End,
    relay: Relay,
}

/// The results of the 64 writers.
struct Writes {
    count: u64,
    per_second: f64,
    cpu_seconds_each: f64,
}

impl Round<'_> {
    /// Returns one value per column.
    async fn run(&self, number: u16) -> anyhow::Result<[f64; COLUMNS.len()]> {
        progress(format!("links: round {number}: no link"));
        let name = format!("alone-{number}");
        let agents = Arc::new(Agents::start(self.workspace, &name, self.nodes).await?);
        let alone = self.write(&agents).await?;
        let resident = self.fill(&agents).await?;
        drop(agents);

        progress(format!("links: round {number}: link up"));
        let pair = self.pair(&format!("up-{number}")).await?;
        let lags = self.lags(&pair).await?;
        let up = self.write(&pair.primary).await?;
        drop(pair);

        progress(format!("links: round {number}: link down"));
        let pair = self.pair(&format!("down-{number}")).await?;
        pair.relay.set_cut(true);
        pair.link.wait_for("disconnected").await?;
        let down = self.write(&pair.primary).await?;
        let extra = self.fill(&pair.primary).await? - resident;
        let drain = self.drain(&pair).await?;

        let slower = |writes: &Writes| 100.0 * (1.0 - writes.per_second / alone.per_second);
        Ok([
            milliseconds(quantile(&lags, 0.5)),
            milliseconds(quantile(&lags, 0.99)),
            (down.count + self.backlog) as f64 / drain.as_secs_f64(),
            alone.per_second,
            up.per_second,
            down.per_second,
            slower(&up),
            slower(&down),
            100.0 * (up.cpu_seconds_each / alone.cpu_seconds_each - 1.0),
            extra,
        ])
    }

    /// Each cluster knows only the other's relay addresses, so nothing bypasses the delay.
    async fn pair(&self, name: &str) -> anyhow::Result<Pair> {
        let primary = Arc::new(Agents::start(self.workspace, name, self.nodes).await?);
        let settings = Settings {
            cluster: Some(STANDBY_CLUSTER),
            ..Settings::default()
        };
        let name = format!("{name}-standby");
        let standby = Agents::start_with(self.workspace, &name, self.nodes, settings).await?;
        let mut relay = Relay::default();
        let mut end = async |agents: &Agents| {
            let mut end = End::direct(agents.api(0)?);
            for peer in agents.peers() {
                end.addresses.push(relay.expose(peer).await?);
            }
            anyhow::Ok(end)
        };
        let link = end(&primary).await?;
        link.link(&end(&standby).await?, false).await?;
        Ok(Pair {
            primary,
            standby,
            link,
            relay,
        })
    }

    /// The lag of paced writes, in ascending order.
    async fn lags(&self, pair: &Pair) -> anyhow::Result<Vec<Duration>> {
        let watches = (0..self.nodes.into()).map(|node| pair.standby.watch(node));
        let sightings = Sightings::start(try_join_all(watches).await?);
        let mut pace = tokio::time::interval(PACE);
        pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut acknowledged = Vec::new();
        for number in 0..self.samples {
            pace.tick().await;
            let key = format!("s{number}");
            pair.primary.put(0, &key, DOCUMENTS.value(number)).await?;
            acknowledged.push((key, Instant::now()));
        }
        let mut lags = Vec::new();
        for (key, at) in acknowledged {
            lags.push(sightings.wait_for(&key).await? - at);
        }
        lags.sort_unstable();
        Ok(lags)
    }

    async fn write(&self, agents: &Arc<Agents>) -> anyhow::Result<Writes> {
        let (cpu, start) = (agents.processor_time()?, Instant::now());
        let count = write_at_once(agents, "m", 1, self.writing).await?;
        Ok(Writes {
            count,
            per_second: count as f64 / start.elapsed().as_secs_f64(),
            cpu_seconds_each: (agents.processor_time()? - cpu).as_secs_f64() / count as f64,
        })
    }

    /// Writes the backlog. Returns the resident memory of the largest agent, in MiB.
    async fn fill(&self, agents: &Agents) -> anyhow::Result<f64> {
        let api = format!("http://{}", agents.api(0)?);
        DOCUMENTS.put(&api, 0..self.backlog).await?;
        agents.put(0, LAST_KEY, DOCUMENTS.value(0)).await?;
        self.wait_for_backlog(agents).await?;
        let mut largest = 0;
        for node in 0..self.nodes.into() {
            largest = agents.resident(node)?.max(largest);
        }
        Ok(largest as f64 / MEBIBYTE)
    }

    /// Ends the outage. The link reconnects while paused, so that its backoff is not timed.
    async fn drain(&self, pair: &Pair) -> anyhow::Result<Duration> {
        let status = pair.link.act("pause").await?;
        let is_down = status["state"] == "disconnected";
        anyhow::ensure!(is_down, "the link bypassed the relay: {status}");
        pair.relay.set_cut(false);
        pair.link.wait_for("paused").await?;
        let start = Instant::now();
        pair.link.act("resume").await?;
        self.wait_for_backlog(&pair.standby).await?;
        let elapsed = start.elapsed();
        let report = pair.link.act("verify").await?;
        anyhow::ensure!(
            report["consistent"] == true,
            "the clusters differ: {report}"
        );
        Ok(elapsed)
    }

    async fn wait_for_backlog(&self, agents: &Agents) -> anyhow::Result<()> {
        let client = Client::default();
        for node in 0..self.nodes.into() {
            let url = format!(
                "http://{}/v1/data/{COLLECTION}/{LAST_KEY}",
                agents.api(node)?
            );
            let arrived = || async {
                let status = client.get(&url).await?.status;
                anyhow::ensure!(status == 200, "{url} returned {status}");
                Ok(())
            };
            wait_until("the backlog to arrive", DRAIN_MAX, arrived).await?;
        }
        Ok(())
    }
}
