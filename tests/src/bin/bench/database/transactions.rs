//! Transactions of several rows, until they are on every node: sysbench's, and one large UPDATE.

use std::time::Instant;

use anyhow::{Context, ensure};
use tokio::process::Command;

use super::cluster::Cluster;
use super::{Part, column, table, visible};
use crate::goals::{Bound, Goal};
use crate::peers::Program;
use crate::table::{Column, Table, Unit, milliseconds};

const THREADS: u32 = 8;
const OLTP: &[Column] = &[
    column("committed_per_second", "committed", Unit::PerSecond),
    column("replicated_per_second", "on every node", Unit::PerSecond),
];
const OLTP_GOALS: &[Goal] = &[Goal::beside(
    Program::Galera,
    "replicated_per_second",
    Bound::AtLeast(1.0),
)];
const REWRITE: &[Column] = &[column("replicated_ms", "on every node", Unit::Milliseconds)];
const REWRITE_GOALS: &[Goal] = &[Goal::beside(
    Program::Galera,
    "replicated_ms",
    Bound::AtMost(5.0),
)];

/// An empty result table for each part.
pub(super) fn tables(count: u32) -> [(Part, Table); 2] {
    let oltp = format!(
        "{} transactions of sysbench's oltp_write_only, {THREADS} threads",
        5 * count
    );
    let rewrite = format!("one UPDATE of {} rows", 100 * count);
    [
        (Part::Oltp, table(oltp, OLTP, OLTP_GOALS)),
        (Part::Rewrite, table(rewrite, REWRITE, REWRITE_GOALS)),
    ]
}

pub(super) async fn oltp(cluster: &Cluster, count: u32) -> anyhow::Result<Vec<f64>> {
    let (node, transactions) = (cluster.writer().await?, 5 * count);
    let sysbench = async |action: &str| {
        let port = cluster.nodes[node].database().port();
        let options = format!(
            "oltp_write_only --mysql-host=127.0.0.1 --mysql-port={port} --mysql-user=root --mysql-db=app \
            --table-size={} --auto-inc=off --threads={THREADS} --events={transactions} --time=0 {action}",
            10 * count
        );
        let output = Command::new("sysbench")
            .args(options.split(' '))
            .output()
            .await;
        let output = output.context("cannot run sysbench")?;
        ensure!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stdout)
        );
        Ok(())
    };
    sysbench("prepare").await?;
    catch_up(cluster, node).await?;
    let start = Instant::now();
    sysbench("run").await?;
    let committed = start.elapsed();
    catch_up(cluster, node).await?;
    let times = [committed, start.elapsed()];
    sysbench("cleanup").await?;
    Ok(times
        .map(|time| f64::from(transactions) / time.as_secs_f64())
        .into())
}

pub(super) async fn rewrite(cluster: &Cluster, count: u32) -> anyhow::Result<Vec<f64>> {
    let node = cluster.writer().await?;
    let mut writer = cluster.connect(node).await?;
    let create = format!(
        "CREATE TABLE IF NOT EXISTS stock (id INT PRIMARY KEY, amount INT NOT NULL, note VARCHAR(100) NOT NULL) \
        SELECT seq AS id, 0 AS amount, SHA2(seq, 256) AS note FROM seq_1_to_{}",
        100 * count
    );
    writer.query(&create, &[]).await?;
    catch_up(cluster, node).await?;
    let start = Instant::now();
    writer
        .query("UPDATE stock SET amount = amount + 1", &[])
        .await?;
    catch_up(cluster, node).await?;
    Ok(vec![milliseconds(start.elapsed())])
}

/// Waits for a later write, since both systems apply transactions in order.
async fn catch_up(cluster: &Cluster, node: usize) -> anyhow::Result<()> {
    let mut writer = cluster.connect(node).await?;
    writer
        .query("INSERT INTO items (amount, note) VALUES (0, 'marker')", &[])
        .await?;
    let id = writer
        .query("SELECT LAST_INSERT_ID()", &[])
        .await?
        .concat()
        .concat();
    visible(
        &mut cluster.replicas(node).await?,
        &format!("SELECT 1 FROM items WHERE id = {id}"),
    )
    .await
}
