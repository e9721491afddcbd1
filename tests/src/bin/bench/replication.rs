//! Replication: the time until a write on one node is visible on all others.
//!
//! Each round starts a new cluster with empty stores. First, one sequential writer measures the
//! time until a write is acknowledged, and until a watch on every other node reports it. Then 64
//! closed-loop writers measure throughput and the whole cluster's CPU time per write, first on one
//! node and then spread over all nodes. A round counts only if every acknowledged write was seen on
//! every other node.
//!
//! The agent's first row has its default, which waits for one peer. With three nodes that is a
//! majority, which is the durability of an etcd write. A larger cluster gets a row for its majority
//! too. The last row has `acks=local`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;
use basic_tests::harness::load::quantile;
use tokio::task::JoinSet;

use crate::agents::{Agents, Settings};
use crate::arguments::Arguments;
use crate::goals::{Bound, Goal};
use crate::peers::Program;
use crate::peers::etcd::Etcd;
use crate::progress;
use crate::sightings::{Sightings, Watch};
use crate::table::{Column, Figures, OURS, Summary, Table, Unit, microseconds, milliseconds};
use crate::workspace::Workspace;

pub(crate) const VALUE_BYTES: usize = 512;
const WRITERS: u64 = 64;
/// The maximum number of writes by the 64 writers together, regardless of the duration.
const WRITES_MAX: u64 = 200_000;

const COLUMNS: &[Column] = &[
    Column {
        key: "acknowledged_p50_ms",
        heading: "ack p50",
        unit: Unit::Milliseconds,
        summary: Summary::Median,
    },
    Column {
        key: "acknowledged_p99_ms",
        heading: "ack p99",
        unit: Unit::Milliseconds,
        summary: Summary::Median,
    },
    Column {
        key: "visible_p50_ms",
        heading: "visible p50",
        unit: Unit::Milliseconds,
        summary: Summary::Median,
    },
    Column {
        key: "visible_p99_ms",
        heading: "visible p99",
        unit: Unit::Milliseconds,
        summary: Summary::Median,
    },
    Column {
        key: "writes_per_second",
        heading: "64 writers",
        unit: Unit::PerSecond,
        summary: Summary::Median,
    },
    Column {
        key: "processor_us_per_write",
        heading: "CPU/write",
        unit: Unit::Microseconds,
        summary: Summary::Median,
    },
    Column {
        key: "writes_per_second_on_all",
        heading: "on all nodes",
        unit: Unit::PerSecond,
        summary: Summary::Median,
    },
    Column {
        key: "processor_us_per_write_on_all",
        heading: "CPU/write",
        unit: Unit::Microseconds,
        summary: Summary::Median,
    },
];

const GOALS: &[Goal] = &[
    Goal::beside(Program::Etcd, "visible_p50_ms", Bound::AtMost(0.5)),
    Goal::beside(Program::Etcd, "visible_p99_ms", Bound::AtMost(0.5)),
    Goal::beside(Program::Etcd, "writes_per_second", Bound::AtLeast(2.0)),
    Goal::beside(Program::Etcd, "processor_us_per_write", Bound::AtMost(0.25)),
    Goal::beside(
        Program::Etcd,
        "writes_per_second_on_all",
        Bound::AtLeast(2.0),
    ),
    Goal::beside(
        Program::Etcd,
        "processor_us_per_write_on_all",
        Bound::AtMost(0.25),
    ),
];

/// A cluster that replicates documents.
pub(crate) trait Store: Send + Sync + 'static {
    /// Writes a document on a node, counted from 0; returns when it is acknowledged.
    fn put(
        &self,
        node: usize,
        key: &str,
        document: String,
    ) -> impl Future<Output = anyhow::Result<()>> + Send;
    /// Opens a watch for future changes on a node, counted from 0.
    fn watch(&self, node: usize) -> impl Future<Output = anyhow::Result<Watch>> + Send;
    /// The total CPU time of the cluster's processes.
    fn processor_time(&self) -> anyhow::Result<Duration>;
}

pub(crate) async fn run(
    arguments: &Arguments,
    nodes: u16,
    workspace: &Workspace,
) -> anyhow::Result<Table> {
    let effort = Effort::of(arguments, nodes);
    let rounds = arguments.rounds(5, 1);
    let majority = format!("{OURS} acks={}", nodes / 2);
    let mut ours = Vec::new();
    if arguments.wants_ours() {
        ours.push((None, Figures::new(OURS, Agents::version()?)));
        if nodes / 2 > 1 {
            ours.push((Some(nodes / 2), Figures::new(&majority, Agents::version()?)));
        }
        let local = format!("{OURS} acks=local");
        ours.push((Some(0), Figures::new(&local, Agents::version()?)));
    }
    let mut theirs = None;
    let mut absent = Vec::new();
    match Program::Etcd.find() {
        _ if !arguments.wants_peer(Program::Etcd) => {}
        Some(_) => theirs = Some(Figures::new("etcd", Program::Etcd.version())),
        None => absent.push(Program::Etcd),
    }
    for round in 1..=rounds {
        for (acks, figures) in &mut ours {
            progress(format!(
                "replication: round {round} of {rounds}: {}",
                figures.name
            ));
            let settings = Settings {
                acks: *acks,
                ..Settings::default()
            };
            let acks = acks.map_or("default".to_owned(), |acks| acks.to_string());
            let name = format!("agents-{round}-acks-{acks}");
            let cluster = Agents::start_with(workspace, &name, nodes, settings).await?;
            let round = effort.spend(cluster).await.context(figures.name.clone())?;
            figures.add_round(COLUMNS, &round);
        }
        if let Some(figures) = &mut theirs {
            progress(format!("replication: round {round} of {rounds}: etcd"));
            let cluster = Etcd::start(workspace, &format!("etcd-{round}"), nodes).await?;
            let round = effort.spend(cluster).await.context("etcd")?;
            figures.add_round(COLUMNS, &round);
        }
    }
    let ours = ours.into_iter().map(|(_, figures)| figures);
    let mut table = Table {
        bench: "replication",
        work: format!(
            "{nodes} nodes on loopback, values of {VALUE_BYTES} bytes, written over HTTP/1.1 \
             (etcd: gRPC) on one node, and last on all, watched on all but the first"
        ),
        nodes,
        columns: COLUMNS,
        contestants: ours.chain(theirs).collect(),
        absent,
        goals: GOALS,
        notes: vec![
            format!(
                "Acknowledged means synced on two nodes ({OURS}), on a majority (etcd, acks=N) or on the receiving node (acks=local)."
            ),
            "CPU/write is the processor time of all nodes for a write of one of 64 writers."
                .to_owned(),
        ],
    };
    table.notes.extend(like_for_like(&table, &majority));
    Ok(table)
}

/// The agent's majority row divided by etcd's, if both were measured. The table itself computes
/// ratios only for the agent's first row.
fn like_for_like(table: &Table, majority: &str) -> Option<String> {
    let row = |name: &str| {
        table
            .contestants
            .iter()
            .position(|figures| figures.name == name)
    };
    let (ours, etcd) = (row(majority)?, row("etcd")?);
    let json = table.to_json();
    let figure = |row: usize, key: &str| json["contestants"][row]["figures"][key].as_f64();
    let ratios = COLUMNS.iter().map(|column| {
        let ratio = figure(ours, column.key)? / figure(etcd, column.key)?;
        Some(format!("{} {ratio:.2}", column.heading))
    });
    let ratios = ratios.collect::<Option<Vec<_>>>()?.join(", ");
    Some(format!("{majority} / etcd: {ratios}"))
}

/// The throughput and CPU time per write with concurrent writers.
struct ManyWriters {
    per_second: f64,
    processor_us: f64,
}

/// The parameters of a round.
#[derive(Clone, Copy)]
struct Effort {
    nodes: u64,
    warm_up: u64,
    single: u64,
    many: Duration,
}

impl Effort {
    fn of(arguments: &Arguments, nodes: u16) -> Effort {
        let nodes = u64::from(nodes);
        match arguments.quick {
            true => Effort {
                nodes,
                warm_up: 50,
                single: 300,
                many: Duration::from_secs(2),
            },
            false => Effort {
                nodes,
                warm_up: 200,
                single: 2000,
                many: Duration::from_secs(8),
            },
        }
    }

    /// Runs one round on a new cluster. Returns one value per column.
    async fn spend(self, store: impl Store) -> anyhow::Result<Vec<f64>> {
        let mut others = Vec::new();
        for node in 1..usize::try_from(self.nodes)? {
            others.push(store.watch(node).await?);
        }
        let sightings = Sightings::start(others);
        write_one_by_one("w", self.warm_up, &store, &sightings).await?;
        let (acknowledged, visible) =
            write_one_by_one("s", self.single, &store, &sightings).await?;

        let store = Arc::new(store);
        let one = self.many_writers(&store, &[&sightings], "m", 1).await?;
        // Writes on the other nodes must also become visible on the first.
        let first = Sightings::start(vec![store.watch(0).await?]);
        let all = self
            .many_writers(&store, &[&sightings, &first], "a", self.nodes)
            .await?;
        Ok(vec![
            milliseconds(quantile(&acknowledged, 0.5)),
            milliseconds(quantile(&acknowledged, 0.99)),
            milliseconds(quantile(&visible, 0.5)),
            milliseconds(quantile(&visible, 0.99)),
            one.per_second,
            one.processor_us,
            all.per_second,
            all.processor_us,
        ])
    }

    /// Runs concurrent writers spread over the first `nodes` nodes, and waits until every write is
    /// visible.
    async fn many_writers(
        &self,
        store: &Arc<impl Store>,
        sightings: &[&Sightings],
        prefix: &'static str,
        nodes: u64,
    ) -> anyhow::Result<ManyWriters> {
        let processor_before = store.processor_time()?;
        let start = Instant::now();
        let writes = write_at_once(store, prefix, nodes, self.many).await?;
        let elapsed = start.elapsed();
        for number in 0..writes {
            for sightings in sightings {
                sightings.wait_for(&key(prefix, number)).await?;
            }
        }
        let processor = store.processor_time()?.saturating_sub(processor_before);
        Ok(ManyWriters {
            per_second: writes as f64 / elapsed.as_secs_f64(),
            processor_us: microseconds(processor) / writes.max(1) as f64,
        })
    }
}

/// Writes documents sequentially. Returns the sorted latencies until acknowledgement, and until
/// visibility on all other nodes.
async fn write_one_by_one(
    prefix: &str,
    count: u64,
    store: &impl Store,
    sightings: &Sightings,
) -> anyhow::Result<(Vec<Duration>, Vec<Duration>)> {
    let mut acknowledged = Vec::new();
    let mut visible = Vec::new();
    for number in 0..count {
        let key = key(prefix, number);
        let start = Instant::now();
        store.put(0, &key, value(number)).await?;
        acknowledged.push(start.elapsed());
        let seen = sightings.wait_for(&key).await?;
        visible.push(seen.saturating_duration_since(start));
    }
    acknowledged.sort_unstable();
    visible.sort_unstable();
    Ok((acknowledged, visible))
}

/// Runs concurrent writers for `duration`. Returns the number of acknowledged writes. Each key
/// number below that count was written exactly once.
pub(crate) async fn write_at_once(
    store: &Arc<impl Store>,
    prefix: &'static str,
    nodes: u64,
    duration: Duration,
) -> anyhow::Result<u64> {
    let start = Instant::now();
    let next = Arc::new(AtomicU64::new(0));
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let node = usize::try_from(writer % nodes)?;
        let (store, next) = (store.clone(), next.clone());
        writers.spawn(async move {
            let mut written = 0_u64;
            while start.elapsed() < duration {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= WRITES_MAX {
                    break;
                }
                store.put(node, &key(prefix, number), value(number)).await?;
                written += 1;
            }
            anyhow::Ok(written)
        });
    }
    let mut written = 0;
    while let Some(finished) = writers.join_next().await {
        written += finished.context("a writer panicked")??;
    }
    Ok(written)
}

fn key(prefix: &str, number: u64) -> String {
    format!("{prefix}{number:08}")
}

/// A JSON document of [`VALUE_BYTES`] bytes, different for each number.
fn value(number: u64) -> String {
    const FRAME_BYTES: usize = r#"{"number":"00000000","text":""}"#.len();
    let text = &[b'x'; VALUE_BYTES - FRAME_BYTES];
    let text = std::str::from_utf8(text).unwrap_or_default();
    format!(r#"{{"number":"{number:08}","text":"{text}"}}"#)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_value_has_the_stated_size_and_differs_from_the_next() {
        for number in [0, WRITES_MAX] {
            assert_eq!(value(number).len(), VALUE_BYTES);
            serde_json::from_str::<serde_json::Value>(&value(number)).unwrap();
        }
        assert_ne!(value(1), value(2));
    }
}
