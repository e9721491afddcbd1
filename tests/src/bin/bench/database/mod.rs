//! Database replication: agents on three MariaDB servers, beside three-node Galera.

mod bulk;
pub(crate) mod cluster;
mod transactions;
mod writes;

use std::time::{Duration, Instant};

use anyhow::ensure;
use basic_tests::sql::Connection;
use clap::ValueEnum;

use self::cluster::Cluster;
use crate::agents::Agents;
use crate::arguments::Arguments;
use crate::goals::Goal;
use crate::peers::Program;
use crate::progress;
use crate::results::Results;
use crate::table::{Column, Figures, OURS, Summary, Table, Unit};
use crate::workspace::Workspace;

pub(crate) const NODES: u16 = 3;
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(900);

/// The parts of the bench. Failover follows the other writes because it kills a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// Time from a write until it is readable on every node
    Latency,
    /// What replication adds to a single insert
    Insert,
    /// Inserts per second from 16 writers
    Throughput,
    /// Transactions per second of sysbench's oltp_write_only
    Oltp,
    /// Time until one large UPDATE is on every node
    Rewrite,
    /// Time without writes after the writer is killed
    Failover,
    /// Initial copy: rate, memory and disk
    Copy,
    /// One UPDATE of every row, after an initial copy: time and memory
    Update,
}

pub(crate) async fn run(
    arguments: &Arguments,
    workspace: &Workspace,
    results: &mut Results,
) -> anyhow::Result<()> {
    let wanted = |part: &Part| arguments.parts.is_empty() || arguments.parts.contains(part);
    let count = if arguments.quick { 100 } else { 1000 };
    let mut tables = writes::tables(count);
    tables.extend(transactions::tables(count));
    tables.sort_by_key(|(part, _)| *part == Part::Failover);
    tables.retain(|(part, _)| wanted(part));
    if arguments.wants_ours() && !tables.is_empty() {
        let mut cluster = Cluster::start(workspace.layout(OURS, NODES)?, false).await?;
        for _ in 0..NODES {
            cluster.add_agent().await?;
        }
        measure(arguments, &cluster, count, &mut tables).await?;
    }
    if arguments.wants_peer(Program::Galera) && !tables.is_empty() {
        if Program::Galera.find().is_some() {
            let cluster = Cluster::start(workspace.layout("galera", NODES)?, true).await?;
            measure(arguments, &cluster, count, &mut tables).await?;
        } else {
            for (_, table) in &mut tables {
                table.absent.push(Program::Galera);
            }
        }
    }
    for (_, table) in &tables {
        results.add_table(table)?;
    }
    if arguments.wants_ours() && (wanted(&Part::Copy) || wanted(&Part::Update)) {
        for (index, &rows) in arguments.rows().iter().enumerate() {
            progress(format!("database: {rows} rows"));
            let layout = workspace.layout(&format!("bulk-{index}"), NODES)?;
            let mut cluster = Cluster::start(layout, false).await?;
            results.add_table(&bulk::copy(&mut cluster, rows).await?)?;
            if wanted(&Part::Update) {
                results.add_table(&bulk::update(&cluster, rows).await?)?;
            }
        }
    }
    Ok(())
}

async fn measure(
    arguments: &Arguments,
    cluster: &Cluster,
    count: u32,
    tables: &mut [(Part, Table)],
) -> anyhow::Result<()> {
    let mut load = writes::Load::new(cluster, count).await?;
    for (part, table) in tables {
        let mut figures = match cluster.galera {
            true => Figures::new(Program::Galera.name(), load.galera_version().await?),
            false => Figures::new(OURS, Agents::version()?),
        };
        progress(format!("database: {part:?}, {}", figures.name));
        let rounds = if *part == Part::Failover {
            1
        } else {
            arguments.rounds(3, 1)
        };
        for _ in 0..rounds {
            let round = match part {
                Part::Latency => load.latency().await?,
                Part::Insert => load.insert().await?,
                Part::Throughput => load.throughput().await?,
                Part::Oltp => transactions::oltp(cluster, count).await?,
                Part::Rewrite => transactions::rewrite(cluster, count).await?,
                _ => load.failover().await?,
            };
            figures.add_round(table.columns, &round);
        }
        table.contestants.push(figures);
    }
    Ok(())
}

/// Polls until `query` returns a row on every connection.
async fn visible(connections: &mut [Connection], query: &str) -> anyhow::Result<()> {
    let start = Instant::now();
    for connection in connections {
        while connection.query(query, &[]).await?.is_empty() {
            ensure!(start.elapsed() < TIMEOUT, "not replicated: {query}");
            // Tokio's timer would round up to a millisecond, about the latency being measured.
            let backoff = (start.elapsed() / 20).min(POLL_INTERVAL_MAX);
            tokio::task::block_in_place(|| std::thread::sleep(backoff));
        }
    }
    Ok(())
}

pub(crate) const fn column(key: &'static str, heading: &'static str, unit: Unit) -> Column {
    Column {
        key,
        heading,
        unit,
        summary: Summary::Median,
    }
}

fn table(work: String, columns: &'static [Column], goals: &'static [Goal]) -> Table {
    Table {
        bench: "database",
        work,
        nodes: NODES,
        columns,
        contestants: Vec::new(),
        absent: Vec::new(),
        goals,
        notes: Vec::new(),
    }
}
