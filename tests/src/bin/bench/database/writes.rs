//! Single-row writes: latency, overhead, throughput and failover.

use std::time::{Duration, Instant};

use basic_tests::harness::wait::wait_until;
use basic_tests::sql::Connection;
use futures_util::future::try_join_all;

use super::cluster::{Cluster, ITEM_COLUMNS};
use super::{Part, column, table, visible};
use crate::goals::{Bound, Goal};
use crate::peers::Program;
use crate::table::{Column, Table, Unit, milliseconds};

const WRITERS: u32 = 16;
/// Replicated and plain inserts alternate in this many blocks, so that drift affects both.
const BLOCKS: u32 = 10;
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);
const INSERT: &str = "INSERT INTO items (amount, note) VALUES (0, REPEAT('x', 64))";

const LATENCY: &[Column] = &[
    column("http_p50_ms", "HTTP p50", Unit::Milliseconds),
    column("http_p99_ms", "HTTP p99", Unit::Milliseconds),
    column("sql_p50_ms", "SQL p50", Unit::Milliseconds),
    column("sql_p99_ms", "SQL p99", Unit::Milliseconds),
];
const LATENCY_GOALS: &[Goal] = &[
    Goal::beside(Program::Galera, "http_p50_ms", Bound::AtMost(2.5)),
    Goal::ours("http_p99_ms", Bound::AtMost(100.0)),
    Goal::beside(Program::Galera, "sql_p50_ms", Bound::AtMost(2.5)),
    Goal::ours("sql_p99_ms", Bound::AtMost(100.0)),
];
const OVERHEAD: &[Column] = &[
    column("plain_ms", "not replicated", Unit::Milliseconds),
    column("replicated_ms", "replicated", Unit::Milliseconds),
    column("slower_percent", "slower by", Unit::Percent),
];
const OVERHEAD_GOALS: &[Goal] = &[Goal::ours("slower_percent", Bound::AtMost(15.0))];
const THROUGHPUT: &[Column] = &[
    column("committed_per_second", "committed", Unit::PerSecond),
    column("replicated_per_second", "on every node", Unit::PerSecond),
];
const FAILOVER: &[Column] = &[column("failover_ms", "next write", Unit::Milliseconds)];
const FAILOVER_GOALS: &[Goal] = &[Goal::ours("failover_ms", Bound::AtMost(3000.0))];

/// An empty result table for each part.
pub(super) fn tables(count: u32) -> Vec<(Part, Table)> {
    let latency = format!(
        "{count} writes through the app (HTTP) and directly (SQL), each until readable on every node"
    );
    let insert = format!("median of {count} consecutive inserts, each synced to disk");
    let throughput = format!("{WRITERS} writers on one node, {count} inserts each");
    let failover = "all processes of the writing node are killed".to_owned();
    vec![
        (Part::Latency, table(latency, LATENCY, LATENCY_GOALS)),
        (Part::Insert, table(insert, OVERHEAD, OVERHEAD_GOALS)),
        (Part::Throughput, table(throughput, THROUGHPUT, &[])),
        (Part::Failover, table(failover, FAILOVER, FAILOVER_GOALS)),
    ]
}

/// The clients of one cluster. Each measurement returns one value per column of its table.
pub(super) struct Load<'a> {
    cluster: &'a Cluster,
    count: u32,
    node: usize,
    writer: Connection,
    replicas: Vec<Connection>,
    users: u32,
}

impl<'a> Load<'a> {
    pub(super) async fn new(cluster: &'a Cluster, count: u32) -> anyhow::Result<Self> {
        let node = cluster.writer().await?;
        Ok(Self {
            cluster,
            count,
            node,
            writer: cluster.connect(node).await?,
            replicas: cluster.replicas(node).await?,
            users: 0,
        })
    }

    pub(super) async fn galera_version(&mut self) -> anyhow::Result<String> {
        let query = "SHOW STATUS LIKE 'wsrep_provider_version'";
        Ok(self
            .writer
            .query(query, &[])
            .await?
            .concat()
            .pop()
            .unwrap_or_default())
    }

    pub(super) async fn latency(&mut self) -> anyhow::Result<Vec<f64>> {
        let mut figures = Vec::new();
        for through_app in [true, false] {
            let mut times = Vec::new();
            for _ in 0..self.count {
                let name = self.next_user();
                let start = Instant::now();
                if through_app {
                    self.cluster.register(self.node, &name).await?;
                } else {
                    let insert = "INSERT INTO users VALUES (NULL, ?, '', '', '', '')";
                    self.writer.query(insert, &[&name]).await?;
                }
                let query = format!("SELECT 1 FROM users WHERE username = '{name}'");
                visible(&mut self.replicas, &query).await?;
                times.push(start.elapsed());
            }
            figures.extend([percentile(&mut times, 50), percentile(&mut times, 99)]);
        }
        Ok(figures)
    }

    pub(super) async fn insert(&mut self) -> anyhow::Result<Vec<f64>> {
        let mut plain = self.cluster.connect(self.node).await?;
        if self.cluster.galera {
            plain.query("SET wsrep_on = OFF", &[]).await?;
        }
        let create = format!("CREATE TABLE IF NOT EXISTS items {ITEM_COLUMNS}");
        for sql in ["CREATE DATABASE IF NOT EXISTS plain", "USE plain", &create] {
            plain.query(sql, &[]).await?;
        }
        let (mut without, mut with) = (Vec::new(), Vec::new());
        for _ in 0..BLOCKS {
            without.extend(inserts(&mut plain, self.count / BLOCKS).await?);
            with.extend(inserts(&mut self.writer, self.count / BLOCKS).await?);
            self.catch_up().await?;
        }
        let (without, with) = (percentile(&mut without, 50), percentile(&mut with, 50));
        Ok(vec![without, with, (with / without - 1.0) * 100.0])
    }

    pub(super) async fn throughput(&mut self) -> anyhow::Result<Vec<f64>> {
        let mut writers =
            try_join_all((0..WRITERS).map(|_| self.cluster.connect(self.node))).await?;
        let total = f64::from(WRITERS * self.count);
        let start = Instant::now();
        try_join_all(writers.iter_mut().map(|writer| inserts(writer, self.count))).await?;
        let committed = total / start.elapsed().as_secs_f64();
        self.catch_up().await?;
        Ok(vec![committed, total / start.elapsed().as_secs_f64()])
    }

    pub(super) async fn failover(&mut self) -> anyhow::Result<Vec<f64>> {
        let cluster = self.cluster;
        let writer = cluster.writer().await?;
        let survivor = (writer + 1) % cluster.nodes.len();
        cluster.register(survivor, &self.next_user()).await?;
        let start = Instant::now();
        cluster.kill(writer)?;
        let write = || {
            let name = self.next_user();
            async move { cluster.register(survivor, &name).await }
        };
        wait_until("a successful write", FAILOVER_TIMEOUT, write).await?;
        Ok(vec![milliseconds(start.elapsed())])
    }

    async fn catch_up(&mut self) -> anyhow::Result<()> {
        let count = "SELECT COUNT(*) AS total FROM items";
        let total = self.writer.query(count, &[]).await?.concat().concat();
        visible(
            &mut self.replicas,
            &format!("{count} HAVING total = {total}"),
        )
        .await
    }

    fn next_user(&mut self) -> String {
        self.users += 1;
        format!("user-{}", self.users)
    }
}

async fn inserts(connection: &mut Connection, count: u32) -> anyhow::Result<Vec<Duration>> {
    let mut times = Vec::new();
    for _ in 0..count {
        let start = Instant::now();
        connection.query(INSERT, &[]).await?;
        times.push(start.elapsed());
    }
    Ok(times)
}

/// The nearest-rank percentile, in milliseconds.
fn percentile(times: &mut [Duration], percent: usize) -> f64 {
    times.sort_unstable();
    milliseconds(times[(times.len() * percent).div_ceil(100) - 1])
}
