//! The tables of the acceptance run: figures, goals and definitions.

use super::users::USERS;
use crate::agents::Agents;
use crate::database::NODES;
use crate::goals::Bound::{AtLeast, AtMost};
use crate::goals::Goal;
use crate::table::Unit::{Count, Mebibytes, Milliseconds, Percent, PrecisePercent};
use crate::table::{Column, Figures, OURS, Summary, Table, Unit};

/// In a shorter run, the store's 32 MiB cache is still filling during the first of the two compared
/// windows.
const FLATNESS_MINUTES_MIN: u32 = 60;

struct Section {
    title: &'static str,
    columns: &'static [Column],
    goals: &'static [Goal],
    notes: &'static [&'static str],
}

const REQUESTS: Section = Section {
    title: "requests",
    columns: &[
        worst("users", "users", Count),
        sum("requests", "requests"),
        sum("failed", "failed"),
        worst("availability_percent", "availability", PrecisePercent),
        worst("response_p50_ms", "p50", Milliseconds),
        worst("response_p99_ms", "p99", Milliseconds),
        worst("response_max_ms", "max", Milliseconds),
        worst("read_spread_percent", "read spread", Percent),
        worst("spread_percent", "with writes", Percent),
    ],
    goals: &[
        Goal::ours("users", AtLeast(1000.0)),
        Goal::ours("availability_percent", AtLeast(99.9)),
        Goal::ours("response_p99_ms", AtMost(200.0)),
        Goal::ours("read_spread_percent", AtMost(10.0)),
    ],
    notes: &[
        "Users is the median number of established proxy connections. Each sends a request every 2.5 s; one in ten is a write.",
        "A request fails unless it gets a 200 within 10 s. That includes requests in flight on a killed node; none is resent.",
        "A connection refused by the killed node is not a failure: the user moves to another node until its own is ready again.",
        "Spread is (max - min) / mean of the requests served per node while all are up and past their 10 s slow start, in the worst minute.",
        "Its goal applies to reads, because all writes go to the preferred writer by design.",
    ],
};

const REPLICATION: Section = Section {
    title: "replication",
    columns: &[
        worst("visible_p50_ms", "visible p50", Milliseconds),
        worst("visible_p99_ms", "p99", Milliseconds),
        worst("visible_max_ms", "max", Milliseconds),
        sum("acknowledged", "acknowledged writes"),
        worst("stored_percent", "on every node", PrecisePercent),
        worst("delivered_percent", "at the sink", PrecisePercent),
        worst("table_versions", "distinct tables", Count),
    ],
    goals: &[
        Goal::ours("visible_p99_ms", AtMost(100.0)),
        Goal::ours("stored_percent", AtLeast(100.0)),
        Goal::ours("delivered_percent", AtLeast(100.0)),
        Goal::ours("table_versions", AtMost(1.0)),
    ],
    notes: &[
        "Visible is the time from sending a write until it is acknowledged and SQL finds it on every live node.",
        "One probe measures it, with 200 ms between writes, also during failovers.",
        "Consistency is checked after the load stops. The plan asks for 99.99 %; the goals allow no lost write.",
    ],
};

const OPERATIONS: Section = Section {
    title: "operations",
    columns: &[
        sum("kills", "kills"),
        sum("writer_kills", "of the writer"),
        worst("failover_ms", "failover", Milliseconds),
        worst("rejoin_ms", "rejoin", Milliseconds),
        worst("deployment_ms", "deployment", Milliseconds),
        worst("config_ms", "config update", Milliseconds),
        worst("monitored_percent", "monitored", Percent),
        worst("automated_percent", "automated", Percent),
    ],
    goals: &[
        Goal::ours("failover_ms", AtMost(30_000.0)),
        Goal::ours("rejoin_ms", AtMost(30_000.0)),
        Goal::ours("deployment_ms", AtMost(600_000.0)),
        Goal::ours("config_ms", AtMost(60_000.0)),
        Goal::ours("monitored_percent", AtLeast(100.0)),
        Goal::ours("automated_percent", AtLeast(90.0)),
    ],
    notes: &[
        "A kill is SIGKILL of agent, server and MariaDB, which restart 10 s later. Times are the worst of the run.",
        "Failover lasts from the kill until a write succeeds through each live proxy; rejoin from the restart until /readyz succeeds.",
        "Deployment lasts from empty directories until all nodes are ready; a config update until all serve a new shared file.",
        "Monitored is the share of the alerts in `status --coverage` that are enabled.",
        "Automated is the share whose runbook command exists (it accepts --help); the runbooks are not executed.",
    ],
};

const RESOURCES: Section = Section {
    title: "resources",
    columns: &[
        worst("memory_mib", "memory", Mebibytes),
        worst("memory_growth_percent", "growth", Percent),
        worst("descriptors", "descriptors", Count),
        worst("descriptor_growth", "growth", Count),
        worst("outbox", "outbox", Count),
        worst("outbox_growth", "growth", Count),
        worst("backlog", "sink backlog", Count),
        worst("backlog_growth", "growth", Count),
    ],
    goals: &[
        Goal::ours("memory_growth_percent", AtMost(10.0)),
        Goal::ours("descriptor_growth", AtMost(20.0)),
        // About one second of writes.
        Goal::ours("outbox_growth", AtMost(50.0)),
        Goal::ours("backlog_growth", AtMost(50.0)),
    ],
    notes: &[
        "Figures are medians of the last fifth of the run, and growth is relative to the second fifth. Goals apply from 60 minutes.",
        "Memory (anonymous RSS) and descriptors are those of the agent that is never killed.",
        "Outbox is the rows in the live nodes' outbox tables; sink backlog is the acknowledged writes not yet received.",
    ],
};

/// Measurements by column key. A goal without a measurement counts as missed.
#[derive(Default)]
pub(super) struct Report(Vec<(&'static str, f64)>);

impl Report {
    pub(super) fn add(&mut self, key: &'static str, value: f64) {
        self.0.push((key, value));
    }

    pub(super) fn add_share(&mut self, key: &'static str, part: usize, total: usize) {
        if total > 0 {
            self.add(key, part as f64 / total as f64 * 100.0);
        }
    }

    pub(super) fn tables(&self, minutes: u32) -> anyhow::Result<[Table; 4]> {
        let version = Agents::version()?;
        let mut resources = RESOURCES;
        if minutes < FLATNESS_MINUTES_MIN {
            resources.goals = &[];
        }
        Ok([REQUESTS, REPLICATION, OPERATIONS, resources].map(|section| {
            let mut figures = Figures::new(OURS, &version);
            figures.rounds = 1;
            for &(key, value) in &self.0 {
                if section.columns.iter().any(|column| column.key == key) {
                    figures.add(key, value);
                }
            }
            Table {
                bench: "acceptance",
                work: format!(
                    "{}; {NODES} nodes with MariaDB and a sink, {USERS} users, {minutes} min with a kill in each",
                    section.title
                ),
                nodes: NODES,
                columns: section.columns,
                contestants: vec![figures],
                absent: Vec::new(),
                goals: section.goals,
                notes: section.notes.iter().map(|&note| note.to_owned()).collect(),
            }
        }))
    }
}

const fn worst(key: &'static str, heading: &'static str, unit: Unit) -> Column {
    Column {
        key,
        heading,
        unit,
        summary: Summary::WorstOf(key),
    }
}

const fn sum(key: &'static str, heading: &'static str) -> Column {
    Column {
        summary: Summary::Sum,
        ..worst(key, heading, Count)
    }
}
