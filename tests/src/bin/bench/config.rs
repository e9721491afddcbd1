//! Shared configuration: latency from publication to listeners on all nodes, and memory usage with
//! many files.

use std::net::SocketAddr;
use std::time::Instant;

use anyhow::Context;
use basic_tests::harness::load::quantile;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::Method;

use crate::agents::Agents;
use crate::arguments::Arguments;
use crate::exchange::Connections;
use crate::goals::{Bound, Goal};
use crate::lines::Lines;
use crate::peers::Program;
use crate::peers::etcd::Etcd;
use crate::progress;
use crate::replication::Store;
use crate::sightings::{Sightings, Watch};
use crate::table::{Column, Figures, OURS, Summary, Table, Unit, milliseconds};
use crate::workspace::Workspace;

const FILE_BYTES: usize = 4096;
const WRITERS: usize = 16;

const COLUMNS: &[Column] = &[
    column("delivered_p50_ms", "delivered p50", Unit::Milliseconds),
    column("delivered_p99_ms", "delivered p99", Unit::Milliseconds),
    column("resident_mib", "memory", Unit::Mebibytes),
];

const GOALS: &[Goal] = &[
    Goal::beside(Program::Etcd, "delivered_p99_ms", Bound::AtMost(1.0)),
    Goal::ours("delivered_p99_ms", Bound::AtMost(100.0)),
    Goal::ours("resident_mib", Bound::AtMost(150.0)),
];

pub(crate) async fn run(
    arguments: &Arguments,
    nodes: u16,
    workspace: &Workspace,
) -> anyhow::Result<Table> {
    let (versions, files) = if arguments.quick {
        (100, 1000)
    } else {
        (500, 10_000)
    };
    let rounds = arguments.rounds(3, 1);
    let (mut contestants, mut absent) = (Vec::new(), Vec::new());
    if arguments.wants_ours() {
        progress(format!("config: {OURS}"));
        let mut figures = Figures::new(OURS, Agents::version()?);
        let agents = Agents::start(workspace, "agents", nodes).await?;
        let (api, connections) = (agents.api(0)?, Connections::default());
        for round in 0..rounds {
            let path = format!("/v1/config/bench/round-{round}.txt");
            let watch = async |node| {
                Ok(Watch {
                    node,
                    lines: listen(agents.api(node)?, &path).await?,
                    keys,
                })
            };
            let put = async |key: &str| connections.send(api, "PUT", &path, &content(key)).await;
            figures.add_round(COLUMNS, &latency(nodes, versions, watch, put).await?);
        }
        figures.add("resident_mib", memory(&agents, files).await?);
        contestants.push(figures);
    }
    match Program::Etcd.find() {
        _ if !arguments.wants_peer(Program::Etcd) => {}
        None => absent.push(Program::Etcd),
        Some(_) => {
            progress("config: etcd");
            let mut figures = Figures::new("etcd", Program::Etcd.version());
            let etcd = Etcd::start(workspace, "etcd", nodes).await?;
            for _ in 0..rounds {
                let put = async |key: &str| etcd.put(0, key, content(key)).await;
                figures.add_round(
                    COLUMNS,
                    &latency(nodes, versions, async |node| etcd.watch(node).await, put).await?,
                );
            }
            contestants.push(figures);
        }
    }
    Ok(Table {
        bench: "config",
        work: format!(
            "{nodes} nodes on loopback, {versions} publications of {FILE_BYTES} bytes, a listener on every node"
        ),
        nodes,
        columns: COLUMNS,
        contestants,
        absent,
        goals: GOALS,
        notes: vec![format!(
            "Memory is that of the agent that took {files} files and serves {} listeners.",
            files / 10
        )],
    })
}

/// The median and 99th percentile, in milliseconds.
async fn latency(
    nodes: u16,
    versions: usize,
    watch: impl AsyncFn(usize) -> anyhow::Result<Watch>,
    put: impl AsyncFn(&str) -> anyhow::Result<()>,
) -> anyhow::Result<[f64; 2]> {
    let watches = stream::iter(0..nodes.into()).then(|node| watch(node));
    let sightings = Sightings::start(watches.try_collect().await?);
    let mut times = Vec::new();
    for key in (0..versions).map(|number| number.to_string()) {
        let start = Instant::now();
        put(&key).await?;
        times.push(sightings.wait_for(&key).await? - start);
    }
    times.sort_unstable();
    Ok([0.5, 0.99].map(|share| milliseconds(quantile(&times, share))))
}

async fn memory(agents: &Agents, files: usize) -> anyhow::Result<f64> {
    let (api, connections) = (agents.api(0)?, &Connections::default());
    let paths = (0..files).map(|number| format!("/v1/config/bench/{number}.txt"));
    let put =
        |path: String| async move { connections.send(api, "PUT", &path, &content(&path)).await };
    stream::iter(paths.clone().map(Ok))
        .try_for_each_concurrent(WRITERS, put)
        .await?;
    let mut listeners = Vec::new();
    for path in paths.step_by(10) {
        listeners.push(listen(api, &path).await?);
    }
    Ok(agents.resident(0)? as f64 / f64::from(1 << 20))
}

async fn listen(api: SocketAddr, path: &str) -> anyhow::Result<Lines> {
    let mut lines = Lines::open(api, Method::GET, &format!("{path}/watch"), String::new()).await?;
    lines
        .next()
        .await?
        .context("the stream has no first event")?;
    Ok(lines)
}

fn content(key: &str) -> String {
    format!("{key:FILE_BYTES$}")
}

/// The key in the content of an event.
fn keys(line: &[u8]) -> anyhow::Result<Vec<String>> {
    let event: serde_json::Value =
        serde_json::from_slice(line.strip_prefix(b"data:").unwrap_or(b"null"))?;
    Ok(Vec::from_iter(
        event["content"].as_str().map(|text| text.trim().to_owned()),
    ))
}

const fn column(key: &'static str, heading: &'static str, unit: Unit) -> Column {
    Column {
        key,
        heading,
        unit,
        summary: Summary::Median,
    }
}
