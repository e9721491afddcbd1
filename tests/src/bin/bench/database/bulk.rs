//! Whole tables: the initial copy and one large UPDATE. Only agents are measured.

use std::time::Instant;

use super::cluster::Cluster;
use super::{column, table, visible};
use crate::agents::Agents;
use crate::documents::{MEBIBYTE, bytes_in};
use crate::goals::{Bound, Goal};
use crate::table::{Column, Figures, OURS, Table, Unit, milliseconds};

const MEMORY: Column = column("peak_mib", "agent peak RSS", Unit::Mebibytes);
const MEMORY_GOAL: Goal = Goal::ours("peak_mib", Bound::AtMost(250.0));
const COPY: &[Column] = &[
    column("scanned_per_second", "first scan", Unit::PerSecond),
    column("copied_per_second", "copy", Unit::PerSecond),
    MEMORY,
    column("tables_mib", "app's tables", Unit::Mebibytes),
    column(
        "database_overhead_mib",
        "added to database",
        Unit::Mebibytes,
    ),
    column("data_directory_mib", "data directory", Unit::Mebibytes),
];
const COPY_GOALS: &[Goal] = &[
    Goal::ours("copied_per_second", Bound::AtLeast(20_000.0)),
    MEMORY_GOAL,
];
const UPDATE: &[Column] = &[
    column("committed_ms", "committed", Unit::Milliseconds),
    column("replicated_ms", "on every node", Unit::Milliseconds),
    MEMORY,
];

/// Fills the first database, then starts the agents one by one.
pub(super) async fn copy(cluster: &mut Cluster, rows: u32) -> anyhow::Result<Table> {
    let mut source = cluster.connect(0).await?;
    let fill = format!("INSERT INTO items SELECT seq, 0, SHA2(seq, 256) FROM seq_1_to_{rows}");
    for sql in [&fill, "FLUSH TABLES items FOR EXPORT", "UNLOCK TABLES"] {
        source.query(sql, &[]).await?;
    }
    let files = cluster.nodes[0].directory().join("mariadb/data/app");
    let before = bytes_in(&files)?;
    let complete = format!("SELECT COUNT(*) AS total FROM items HAVING total = {rows}");
    let mut rates = Vec::new();
    for node in 0..cluster.nodes.len() {
        let start = Instant::now();
        cluster.add_agent().await?;
        visible(&mut [cluster.connect(node).await?], &complete).await?;
        rates.push(f64::from(rows) / start.elapsed().as_secs_f64());
    }
    let round = [
        rates[0],
        rates[1].min(rates[2]),
        peak_memory(cluster)?,
        before as f64 / MEBIBYTE,
        bytes_in(&files)?.saturating_sub(before) as f64 / MEBIBYTE,
        bytes_in(&cluster.nodes[0].data_directory())? as f64 / MEBIBYTE,
    ];
    let work =
        format!("initial copy of {rows} rows, agent start included; the slower of two nodes");
    with_round(table(work, COPY, COPY_GOALS), &round)
}

pub(super) async fn update(cluster: &Cluster, rows: u32) -> anyhow::Result<Table> {
    let node = cluster.writer().await?;
    let mut writer = cluster.connect(node).await?;
    let mut replicas = cluster.replicas(node).await?;
    let start = Instant::now();
    writer.query("UPDATE items SET amount = 1", &[]).await?;
    let committed = milliseconds(start.elapsed());
    let last = format!("SELECT 1 FROM items WHERE id = {rows} AND amount = 1");
    visible(&mut replicas, &last).await?;
    let all = format!("SELECT SUM(amount) AS total FROM items HAVING total = {rows}");
    visible(&mut replicas, &all).await?;
    let round = [
        committed,
        milliseconds(start.elapsed()),
        peak_memory(cluster)?,
    ];
    let work = format!("one UPDATE of {rows} rows; the peak includes the initial copy");
    with_round(table(work, UPDATE, &[MEMORY_GOAL]), &round)
}

fn peak_memory(cluster: &Cluster) -> anyhow::Result<f64> {
    let mut peak = 0;
    for agent in &cluster.agents {
        peak = agent.peak_resident()?.max(peak);
    }
    Ok(peak as f64 / MEBIBYTE)
}

fn with_round(mut table: Table, round: &[f64]) -> anyhow::Result<Table> {
    let mut figures = Figures::new(OURS, Agents::version()?);
    figures.add_round(table.columns, round);
    table.contestants.push(figures);
    Ok(table)
}
