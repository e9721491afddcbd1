//! The disk and memory cost of documents and tombstones, and a check that garbage-collected
//! tombstones cost nothing.
//!
//! First, with default settings, many documents are written to one cluster, and as many are written
//! to another and deleted. The first node is measured once its store has absorbed them. Then a
//! cluster that keeps tombstones for a few seconds creates and deletes documents steadily for
//! several times that long; its tombstone count and disk usage must level off. A round counts only
//! if both nodes hold the same data at the end.

use std::time::{Duration, Instant};

use anyhow::Context;
use basic_tests::harness::http::Client;
use basic_tests::harness::wait::wait_until;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::agents::{Agents, Settings};
use crate::arguments::Arguments;
use crate::documents::{Documents, MEBIBYTE, bytes_in};
use crate::goals::{Bound, Goal};
use crate::progress;
use crate::table::{Column, Figures, OURS, Summary, Table, Unit};
use crate::workspace::Workspace;

const DOCUMENTS: u64 = 500_000;
const DOCUMENTS_QUICK: u64 = 100_000;
const VALUE_BYTES: usize = 1024;
/// The churn cluster's tombstone retention, and the number of such periods for which it runs. Its
/// change feed is full by the middle of the run.
const HORIZON: Duration = Duration::from_secs(10);
const HORIZONS: u32 = 16;
/// The number of documents created and deleted per tick.
const CHURN: u64 = 500;
const TICKS_PER_SECOND: u64 = 4;
const DELETIONS_PER_SECOND: u64 = CHURN * TICKS_PER_SECOND;
/// Long enough for all writes to be flushed to the store's file.
const SETTLE: Duration = Duration::from_secs(8);
const LIMIT: Duration = Duration::from_secs(120);

const KEPT: Documents = Documents {
    collection: "kept",
    value_bytes: VALUE_BYTES,
};
const DELETED: Documents = Documents {
    collection: "deleted",
    value_bytes: 31,
};

const COLUMNS: &[Column] = &[
    Column {
        key: "disk_bytes_per_document",
        heading: "disk/document",
        unit: Unit::Count,
        summary: Summary::Median,
    },
    Column {
        key: "memory_bytes_per_document",
        heading: "memory/document",
        unit: Unit::Count,
        summary: Summary::Median,
    },
    Column {
        key: "resident_mebibytes",
        heading: "memory in all",
        unit: Unit::Mebibytes,
        summary: Summary::Median,
    },
    Column {
        key: "disk_bytes_per_deletion",
        heading: "disk/deletion",
        unit: Unit::Count,
        summary: Summary::Median,
    },
    Column {
        key: "memory_bytes_per_deletion",
        heading: "memory/deletion",
        unit: Unit::Count,
        summary: Summary::Median,
    },
    Column {
        key: "resident_mebibytes_of_deletions",
        heading: "memory in all",
        unit: Unit::Mebibytes,
        summary: Summary::Median,
    },
    Column {
        key: "remembered_percent_of_horizon",
        heading: "remembered",
        unit: Unit::Percent,
        summary: Summary::Median,
    },
    Column {
        key: "disk_growth_percent",
        heading: "disk grows",
        unit: Unit::Percent,
        summary: Summary::Median,
    },
];

/// Tombstones older than the retention period must cost nothing, whether that period is seconds, as
/// here, or a day.
const GOALS: &[Goal] = &[
    // Allows one horizon of tombstones, plus those created until all nodes agree and have scanned
    // their stores, which takes a few rounds of 1/24 horizon each. Without garbage collection the
    // figure would be `HORIZONS` horizons, or 1600 %.
    Goal::ours("remembered_percent_of_horizon", Bound::AtMost(200.0)),
    // A per-deletion leak would grow by a third from 120 s to 160 s. Disk usage would grow less,
    // because it includes the journal and the feed, which are bounded and full by then.
    Goal::ours("disk_growth_percent", Bound::AtMost(10.0)),
];

pub(crate) async fn run(arguments: &Arguments, workspace: &Workspace) -> anyhow::Result<Table> {
    let documents = match arguments.quick {
        true => DOCUMENTS_QUICK,
        false => DOCUMENTS,
    };
    let rounds = arguments.rounds(1, 1);
    let mut figures = Figures::new(OURS, Agents::version()?);
    for round in 1..=rounds {
        progress(format!("storage: round {round} of {rounds}: {OURS}"));
        let sizes = |name: &'static str, deleted| async move {
            let name = format!("{name}-{round}");
            sizes(workspace, &name, documents, deleted)
                .await
                .context(OURS)
        };
        let mut row = Vec::new();
        row.extend(sizes("written", false).await?);
        row.extend(sizes("written-and-deleted", true).await?);
        row.extend(horizon(workspace, round).await.context(OURS)?);
        figures.add_round(COLUMNS, &row);
    }
    Ok(Table {
        bench: "storage",
        work: format!(
            "{documents} documents of {VALUE_BYTES} bytes, and as many small ones that are written and \
             deleted, each on 2 nodes; then {} deletions a second that are remembered for {} s",
            DELETIONS_PER_SECOND,
            HORIZON.as_secs()
        ),
        nodes: 2,
        columns: COLUMNS,
        contestants: vec![figures],
        absent: Vec::new(),
        goals: GOALS,
        notes: vec![
            "Of the first node, when all is in its store's file; keys came in random order. \
             Memory is what the agent has more than before."
                .to_owned(),
            format!(
                "Remembered: deletions that both nodes still hold after {HORIZONS} times as \
                 long, in hundredths of those of one such time. Disk grows: from the third quarter \
                 of that to the last, the most seen in each."
            ),
            "A day of as many deletions a second as you have takes 86,400 times disk/deletion."
                .to_owned(),
        ],
    })
}

/// Writes documents to a new cluster and, if `deleted`, deletes them. Returns the first node's disk
/// and memory bytes per document, and its total resident memory in MiB.
async fn sizes(
    workspace: &Workspace,
    name: &str,
    documents: u64,
    deleted: bool,
) -> anyhow::Result<[f64; 3]> {
    progress(format!("storage: {documents} documents are {name}"));
    let cluster = Agents::start(workspace, name, 2).await?;
    let api = format!("http://{}", cluster.api(0)?);
    let directory = cluster.data_directory(0)?;
    let before = (bytes_in(&directory)?, cluster.resident(0)?);
    match deleted {
        false => KEPT.put(&api, 0..documents).await?,
        true => {
            DELETED.put(&api, 0..documents).await?;
            DELETED.delete(&api, 0..documents).await?;
        }
    }
    wait_until_equal(&cluster).await?;
    sleep(SETTLE).await;
    let after = (bytes_in(&directory)?, cluster.resident(0)?);
    let each = |after: u64, before: u64| after.saturating_sub(before) as f64 / documents as f64;
    Ok([
        each(after.0, before.0),
        each(after.1, before.1),
        after.1 as f64 / MEBIBYTE,
    ])
}

/// Returns the retained tombstones as a percentage of one horizon's deletions, and the disk growth
/// in percent.
async fn horizon(workspace: &Workspace, round: u16) -> anyhow::Result<Vec<f64>> {
    progress(format!(
        "storage: {} deletions a second for {} s",
        DELETIONS_PER_SECOND,
        HORIZON.as_secs() * u64::from(HORIZONS)
    ));
    let lines = format!(
        "\n[replication]\ntombstone_age = \"{}s\"\nabsent_max = \"{}s\"\n",
        HORIZON.as_secs(),
        2 * HORIZON.as_secs()
    );
    let name = format!("horizon-{round}");
    let settings = Settings {
        lines: &lines,
        ..Settings::default()
    };
    let cluster = Agents::start_with(workspace, &name, 2, settings).await?;
    let api = format!("http://{}", cluster.api(0)?);
    let directory = cluster.data_directory(0)?;
    let began = Instant::now();
    let mut ticks = interval(Duration::from_millis(1000 / TICKS_PER_SECOND));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    // `third` and `last` are the peak disk usage in the third and last quarters of the run.
    let (mut made, mut third, mut last) = (0, 0, 0);
    while began.elapsed() < HORIZON * HORIZONS {
        ticks.tick().await;
        DELETED.put(&api, made..made + CHURN).await?;
        DELETED.delete(&api, made..made + CHURN).await?;
        made += CHURN;
        let bytes = bytes_in(&directory)?;
        match began.elapsed().div_duration_f64(HORIZON * HORIZONS) {
            part if part >= 0.75 => last = bytes.max(last),
            part if part >= 0.5 => third = bytes.max(third),
            _ => {}
        }
    }
    let rate = made as f64 / began.elapsed().as_secs_f64();
    let mut remembered: f64 = 0.0;
    for node in 0..2 {
        let stats = format!("http://{}/v1/sync/stats", cluster.api(node)?);
        let stats = Client::default().get(&stats).await?.json();
        let collected = stats["counters"]["collected"].as_u64();
        let collected = collected.with_context(|| format!("no count in {stats}"))?;
        remembered = remembered.max(made.saturating_sub(collected) as f64);
    }
    anyhow::ensure!(third > 0 && last > 0, "too slow");
    wait_until_equal(&cluster).await?;
    Ok(vec![
        100.0 * remembered / (rate * HORIZON.as_secs_f64()),
        100.0 * (last as f64 - third as f64) / third as f64,
    ])
}

/// Waits until both nodes hold the same data, ignoring garbage-collected tombstones.
async fn wait_until_equal(cluster: &Agents) -> anyhow::Result<()> {
    let url = format!("http://{}/v1/sync/verify", cluster.api(0)?);
    let client = Client::default();
    let equal = || async {
        let answer = client.post_json(&url, &serde_json::json!({})).await?;
        let report = answer.json();
        let is_equal = report["equal"] == true && report["in_flight"] == 0;
        anyhow::ensure!(is_equal, "{}", answer.text());
        anyhow::Ok(())
    };
    wait_until("both nodes to hold the same", LIMIT, equal).await?;
    Ok(())
}
