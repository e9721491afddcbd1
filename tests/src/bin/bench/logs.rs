//! An idle agent's memory, and the time to store and search many log lines on every node.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::time::{Duration, Instant};

use basic_tests::harness::http::Client;
use basic_tests::harness::wait::wait_until;

use crate::agents::{Agents, Settings};
use crate::arguments::Arguments;
use crate::goals::{Bound, Goal};
use crate::table::{Column, Figures, OURS, Summary, Table, Unit, milliseconds};
use crate::workspace::Workspace;

/// Long enough for the alert rules to be evaluated and the series to be sampled.
const IDLE: Duration = Duration::from_secs(25);
const STORE_TIMEOUT: Duration = Duration::from_secs(300);

const COLUMNS: &[Column] = &[
    column("idle_mib", "idle memory", Unit::Mebibytes),
    column("lines_per_second", "lines stored per node", Unit::PerSecond),
    column("literal_ms", "search for a word", Unit::Milliseconds),
    column("regex_ms", "search for a pattern", Unit::Milliseconds),
];

const GOALS: &[Goal] = &[
    Goal::ours("idle_mib", Bound::AtMost(35.0)),
    Goal::ours("literal_ms", Bound::AtMost(2000.0)),
    Goal::ours("regex_ms", Bound::AtMost(2000.0)),
];

const fn column(key: &'static str, heading: &'static str, unit: Unit) -> Column {
    Column {
        key,
        heading,
        unit,
        summary: Summary::Median,
    }
}

pub(crate) async fn run(
    arguments: &Arguments,
    nodes: u16,
    workspace: &Workspace,
) -> anyhow::Result<Table> {
    let count: u32 = if arguments.quick { 20_000 } else { 1_000_000 };
    let path = workspace.path().join("app.log");
    let mut file = BufWriter::new(File::create(&path)?);
    let lines = &format!("\n[log]\nfiles = [{path:?}]\n");
    let agents = Agents::start_with(
        workspace,
        OURS,
        nodes,
        Settings {
            lines,
            ..Settings::default()
        },
    )
    .await?;
    tokio::time::sleep(IDLE).await;
    let idle = agents.resident(0)? as f64 / f64::from(1 << 20);

    let began = Instant::now();
    writeln!(file, "ERROR deadlock in transaction 4711")?;
    for number in 2..count {
        writeln!(
            file,
            "2026-01-31T12:00:00Z INFO GET /api/v1/users/{number} status=200 duration={}ms client=192.0.2.7",
            number % 97
        )?;
    }
    writeln!(file, "finished")?;
    file.flush()?;
    let (client, api) = (Client::default(), agents.api(0)?);
    let search = async |query: &str| {
        let began = Instant::now();
        let page = client
            .get(&format!("http://{api}/v1/logs?source=app&{query}"))
            .await?
            .json();
        anyhow::Ok((
            page["lines"].as_array().cloned().unwrap_or_default(),
            milliseconds(began.elapsed()),
        ))
    };
    for node in 1..=nodes {
        let stored = || async {
            let (lines, _) = search(&format!("node=n{node}&limit=1")).await?;
            anyhow::ensure!(
                lines.iter().any(|line| line["text"] == "finished"),
                "at {lines:?}"
            );
            anyhow::Ok(())
        };
        wait_until("the last line to be stored", STORE_TIMEOUT, stored).await?;
    }
    let rate = f64::from(count) / began.elapsed().as_secs_f64();

    let mut figures = Figures::new(OURS, Agents::version()?);
    for _ in 0..arguments.rounds(5, 1) {
        let mut round = vec![idle, rate];
        // Only the oldest line matches, so every line is scanned.
        for grep in ["deadlock", "(?i)(timeout%7Cdead.ock).*%5Cd%2B$"] {
            let (lines, time) = search(&format!("all=true&grep={grep}")).await?;
            anyhow::ensure!(lines.len() == usize::from(nodes), "{grep} found {lines:?}");
            round.push(time);
        }
        figures.add_round(COLUMNS, &round);
    }
    Ok(Table {
        bench: "logs",
        work: format!("{count} log lines on each node, searched across the cluster"),
        nodes,
        columns: COLUMNS,
        contestants: vec![figures],
        absent: Vec::new(),
        goals: GOALS,
        notes: Vec::new(),
    })
}
