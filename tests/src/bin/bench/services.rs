//! Delivery through sinks, compared with direct POSTs to the same receiver.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Context;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use futures_util::future::try_join_all;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::agents::{Agents, Settings};
use crate::arguments::Arguments;
use crate::database::column;
use crate::documents::{Documents, MEBIBYTE};
use crate::exchange::Connections;
use crate::goals::{Bound, Goal};
use crate::progress;
use crate::table::{Column, Figures, OURS, Table, Unit};
use crate::workspace::Workspace;

const DATA: Documents = Documents {
    collection: "users",
    value_bytes: 100,
};
/// The sinks' defaults.
const BATCH: u64 = 100;
const CONCURRENCY: u64 = 5;
const TIMEOUT: Duration = Duration::from_secs(300);

const COLUMNS: &[Column] = &[
    column("arrival_p50_ms", "arrival p50", Unit::Milliseconds),
    column("arrival_p99_ms", "arrival p99", Unit::Milliseconds),
    column("batched_per_second", "in batches", Unit::PerSecond),
    column("backlog_mebibytes", "backlog memory", Unit::Mebibytes),
];
const GOALS: &[Goal] = &[
    Goal::ours("arrival_p99_ms", Bound::AtMost(20.0)),
    Goal::ours("batched_per_second", Bound::AtLeast(10_000.0)),
    Goal::ours("backlog_mebibytes", Bound::AtMost(50.0)),
];

#[derive(Deserialize)]
struct Body {
    tasks: Option<Vec<IgnoredAny>>,
}

struct Receiver {
    address: SocketAddr,
    /// The changes received; `None` while it responds with 503.
    count: watch::Sender<Option<u64>>,
    client: Connections,
    _server: JoinSet<std::io::Result<()>>,
}

pub(crate) async fn run(arguments: &Arguments, workspace: &Workspace) -> anyhow::Result<Table> {
    let (samples, backlog) = if arguments.quick {
        (200, 20_000)
    } else {
        (2000, 1_000_000)
    };
    let drained = backlog.min(200_000);
    let (mut ours, mut direct) = (
        Figures::new(OURS, Agents::version()?),
        Figures::new("direct", "POST"),
    );
    for round in 0..arguments.rounds(1, 1) {
        // Its client keeps connections, and each round has new agents on the same ports.
        let receiver = Receiver::start().await?;
        let sink = format!(
            "\n[sinks.user-service]\nurl = \"http://{}\"\nhealth_interval = \"100ms\"\n",
            receiver.address
        );
        let start = async |name: &str, nodes, lines: &str| {
            progress(format!("services: {name}"));
            Agents::start_with(
                workspace,
                &format!("{name}-{round}"),
                nodes,
                Settings {
                    lines,
                    ..Settings::default()
                },
            )
            .await
        };
        let fill = async |cluster: &Agents| {
            DATA.put(&format!("http://{}", cluster.api(0)?), 0..backlog)
                .await?;
            anyhow::Ok(cluster.resident(0)? as f64 / MEBIBYTE)
        };
        let [p50, p99] = {
            let cluster = start("realtime", 3, &sink).await?;
            receiver
                .latency(
                    &[cluster.api(0)?, cluster.api(1)?, cluster.api(2)?],
                    samples,
                )
                .await?
        };
        let baseline = fill(&start("baseline", 1, "").await?).await?;
        receiver.count.send_replace(None);
        let cluster = start(
            "batch",
            1,
            &format!("{sink}mode = \"batch\"\ninterval = \"100ms\"\n"),
        )
        .await?;
        let extra = fill(&cluster).await? - baseline;
        ours.add_round(COLUMNS, &[p50, p99, receiver.rate(drained).await?, extra]);
        drop(cluster);

        let [p50, p99] = receiver.latency(&[receiver.address], samples).await?;
        let (rate, ()) = tokio::try_join!(receiver.rate(drained), receiver.post_batches(drained))?;
        direct.add_round(COLUMNS, &[p50, p99, rate]);
    }
    Ok(Table {
        bench: "services",
        work: format!(
            "{samples} documents written on each node in turn; then {drained} of a backlog of {backlog}, from one node"
        ),
        nodes: 3,
        columns: COLUMNS,
        contestants: vec![ours, direct],
        absent: Vec::new(),
        goals: GOALS,
        notes: vec![
            "Arrival is measured from before the write, so it includes the commit.".to_owned(),
            "Backlog memory is relative to an agent with the same documents and no sink."
                .to_owned(),
        ],
    })
}

impl Receiver {
    async fn start() -> anyhow::Result<Self> {
        type Count = State<watch::Sender<Option<u64>>>;
        async fn status(State(count): Count) -> StatusCode {
            count
                .borrow()
                .map_or(StatusCode::SERVICE_UNAVAILABLE, |_| StatusCode::OK)
        }
        let receive = |count: Count, Json(body): Json<Body>| {
            let changes = body.tasks.map_or(1, |tasks| tasks.len() as u64);
            count.send_modify(|count| *count = count.map(|count| count + changes));
            status(count)
        };
        let (count, mut server) = (watch::Sender::new(Some(0)), JoinSet::new());
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let router = Router::new()
            .route("/health", get(status))
            .route("/{*path}", post(receive));
        server.spawn(axum::serve(listener, router.with_state(count.clone())).into_future());
        Ok(Self {
            address,
            count,
            client: Connections::default(),
            _server: server,
        })
    }

    async fn until(&self, wanted: u64) -> anyhow::Result<()> {
        let mut count = self.count.subscribe();
        timeout(TIMEOUT, count.wait_for(|count| *count >= Some(wanted)))
            .await
            .context("the changes did not arrive")??;
        Ok(())
    }

    /// The median and 99th percentile, in milliseconds. The first write waits for the sink to get
    /// an owner and is not counted.
    async fn latency(&self, addresses: &[SocketAddr], samples: usize) -> anyhow::Result<[f64; 2]> {
        let mut times = Vec::new();
        for (number, &address) in (0..).zip(addresses.iter().cycle()).take(samples + 1) {
            sleep(Duration::from_millis(1)).await;
            self.count.send_replace(Some(0));
            let (began, method) = (
                Instant::now(),
                if address == self.address {
                    "POST"
                } else {
                    "PUT"
                },
            );
            self.client
                .send(address, method, &DATA.path(number), &DATA.value(number))
                .await?;
            self.until(1).await?;
            times.extend((number > 0).then(|| began.elapsed()));
        }
        times.sort();
        Ok([50, 99].map(|percent| times[samples * percent / 100].as_secs_f64() * 1000.0))
    }

    /// Begins to accept changes, and measures their rate from the first.
    async fn rate(&self, changes: u64) -> anyhow::Result<f64> {
        self.count.send_replace(Some(0));
        self.until(1).await?;
        let began = Instant::now();
        self.until(changes).await?;
        Ok(changes as f64 / began.elapsed().as_secs_f64())
    }

    async fn post_batches(&self, changes: u64) -> anyhow::Result<()> {
        let task = |number| json!({ "task_id": DATA.path(number), "event_type": "user.created", "data": DATA.value(number) });
        let body = json!({ "tasks": (0..BATCH).map(task).collect::<Vec<_>>() }).to_string();
        let sender = async |_| {
            for _ in 0..changes / BATCH / CONCURRENCY {
                self.client
                    .send(self.address, "POST", "/batch", &body)
                    .await?;
            }
            anyhow::Ok(())
        };
        try_join_all((0..CONCURRENCY).map(sender)).await.map(drop)
    }
}
