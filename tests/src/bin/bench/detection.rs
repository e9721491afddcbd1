//! Membership benchmarks: crash, leave, cold start and idle cost.
//!
//! Each contestant gets its own cluster. serf gets two: `lan` has its default timings and `local`
//! its fastest.
//!
//! *Cold start* is the time from starting all processes at once until each knows all others. *Idle*
//! is each process's resource usage without load. *Crash* is the time from a SIGKILL until each
//! other node reports the failure. Nodes are killed in turn and then restarted, and a random delay
//! spreads the kills over the failure detector's period. *Leave* is the time from requesting a
//! graceful leave until each other node reports it. Agents leave under a load through the other
//! nodes' proxies. Every node's view is a separate sample.

use std::time::Duration;

use anyhow::Context;

use crate::agents::Agents;
use crate::arguments::Arguments;
use crate::peers::Program;
use crate::peers::serf::Serf;
use crate::progress;
use crate::service::Contestant;
use crate::table::{Column, Figures, OURS, Summary, Table, Unit, milliseconds};
use crate::workspace::Workspace;

/// The maximum delay before a crash: one probe period of the slowest contestant.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The time allowed for startup activity to subside before idle usage is measured.
const SETTLE: Duration = Duration::from_secs(3);
/// Clusters beyond this size get fewer rounds: all their nodes share one machine.
const LARGE: u16 = 10;

const NOTICED: &str = "noticed_ms";
const LEFT: &str = "left_ms";
const LEFT_SPREAD: &str = "left_spread_ms";
const LOST: &str = "requests_lost";
const COLD_START: &str = "cold_start_ms";
const IDLE_PROCESSOR: &str = "idle_processor_percent";
const IDLE_RESIDENT: &str = "idle_resident_mib";

const COLUMNS: &[Column] = &[
    Column {
        key: "noticed_median_ms",
        heading: "crash p50",
        unit: Unit::Milliseconds,
        summary: Summary::MedianOf(NOTICED),
    },
    Column {
        key: "noticed_worst_ms",
        heading: "worst",
        unit: Unit::Milliseconds,
        summary: Summary::WorstOf(NOTICED),
    },
    Column {
        key: "left_median_ms",
        heading: "leave",
        unit: Unit::Milliseconds,
        summary: Summary::MedianOf(LEFT),
    },
    Column {
        key: "left_spread_worst_ms",
        heading: "spread",
        unit: Unit::Milliseconds,
        summary: Summary::WorstOf(LEFT_SPREAD),
    },
    Column {
        key: LOST,
        heading: "lost",
        unit: Unit::Count,
        summary: Summary::Sum,
    },
    Column {
        key: "cold_start_median_ms",
        heading: "cold start",
        unit: Unit::Milliseconds,
        summary: Summary::MedianOf(COLD_START),
    },
    Column {
        key: "idle_processor_median_percent",
        heading: "idle CPU",
        unit: Unit::Percent,
        summary: Summary::MedianOf(IDLE_PROCESSOR),
    },
    Column {
        key: "idle_resident_worst_mib",
        heading: "memory",
        unit: Unit::Mebibytes,
        summary: Summary::WorstOf(IDLE_RESIDENT),
    },
];

/// A cluster with membership and failure detection.
pub(crate) trait Group {
    /// The time from starting the first process until every node knew all others.
    fn cold_start(&self) -> Duration;
    fn processes(&self) -> &[Contestant];
    /// Kills a node and returns how long each other node took to report the failure. Restarts the
    /// node and waits for it to rejoin before returning.
    async fn crash(&mut self, node: usize) -> anyhow::Result<Vec<Duration>>;
    /// Makes a node leave gracefully, then restarts it and waits for it to rejoin.
    async fn leave(&mut self, node: usize) -> anyhow::Result<Leave>;
}

/// The measurements of one graceful leave.
pub(crate) struct Leave {
    /// The time from the leave request until each other node reported the leave.
    pub(crate) seen: Vec<Duration>,
    /// The requests sent during the leave; `None` if there was no load.
    pub(crate) requests: Option<Requests>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Requests {
    pub(crate) sent: usize,
    pub(crate) lost: usize,
}

/// The number of rounds of each kind, and the length of the idle measurement.
#[derive(Clone, Copy)]
struct Effort {
    crashes: u16,
    leaves: u16,
    starts: u16,
    idle: Duration,
}

pub(crate) async fn run(
    arguments: &Arguments,
    nodes: u16,
    workspace: &Workspace,
) -> anyhow::Result<Table> {
    let effort = Effort::of(arguments, nodes);
    let mut contestants = Vec::new();
    let mut absent = Vec::new();
    let mut notes = vec![
        "Crash and leave are until each other node says so, over all nodes and rounds; spread is \
         from the first node that says `left` to the last, at worst. The leave of an agent \
         includes that it drains first."
            .to_owned(),
    ];
    if arguments.wants_ours() {
        let mut figures = Figures::new(OURS, Agents::version()?);
        let start = async |name: String| Agents::start(workspace, &name, nodes).await;
        let sent = effort.spend(&mut figures, nodes, start).await?;
        notes.push(format!(
            "{OURS}: {sent} requests went through the proxies while nodes left."
        ));
        contestants.push(figures);
    }
    match Program::Serf.find() {
        _ if !arguments.wants_peer(Program::Serf) => {}
        None => absent.push(Program::Serf),
        Some(_) => {
            for profile in ["lan", "local"] {
                let mut figures = Figures::new(format!("serf {profile}"), Program::Serf.version());
                let start =
                    async |name: String| Serf::start(workspace, &name, profile, nodes).await;
                // If serf cannot keep up with a large cluster, keep its partial results and the
                // agent's instead of failing the bench.
                if let Err(error) = effort.spend(&mut figures, nodes, start).await {
                    notes.push(format!("Not all was measured: {error:#}."));
                }
                contestants.push(figures);
            }
        }
    }
    Ok(Table {
        bench: "detection",
        work: format!("{nodes} nodes on loopback that watch each other"),
        nodes,
        columns: COLUMNS,
        contestants,
        absent,
        goals: &[],
        notes,
    })
}

impl Effort {
    fn of(arguments: &Arguments, nodes: u16) -> Effort {
        let crashes = arguments.rounds(if nodes > LARGE { 6 } else { 15 }, 3);
        match arguments.quick {
            true => Effort {
                crashes,
                leaves: crashes.min(1),
                starts: crashes.min(1),
                idle: Duration::from_secs(5),
            },
            false => Effort {
                crashes,
                leaves: crashes.min(5),
                starts: crashes.min(3),
                idle: Duration::from_secs(20),
            },
        }
    }

    /// Measures a contestant and returns the number of requests sent to it. On an error, `figures`
    /// keeps the measurements made so far.
    async fn spend<G: Group>(
        self,
        figures: &mut Figures,
        nodes: u16,
        start: impl AsyncFn(String) -> anyhow::Result<G>,
    ) -> anyhow::Result<usize> {
        let name = figures.name.clone();
        let say = |what: &str, round: u16, rounds: u16| {
            progress(format!(
                "detection, n={nodes}: {what} {round} of {rounds}: {name}"
            ));
        };
        let mut group = None;
        for round in 1..=self.starts {
            say("cold start", round, self.starts);
            // Stop the previous cluster before starting the next.
            drop(group.take());
            let directory = format!("{}-{round}", name.replace(' ', "-"));
            let started = start(directory).await.with_context(|| name.clone())?;
            figures.add(COLD_START, milliseconds(started.cold_start()));
            group = Some(started);
        }
        let mut group = group.context("no cluster was started")?;

        progress(format!("detection, n={nodes}: idle: {name}"));
        self.idle(&group, figures).await?;
        for round in 1..=self.crashes {
            say("crash", round, self.crashes);
            tokio::time::sleep(random_pause()?).await;
            let node = usize::from(round % nodes);
            let noticed = group.crash(node).await.with_context(|| name.clone())?;
            for after in noticed {
                figures.add(NOTICED, milliseconds(after));
            }
            figures.rounds = round;
        }

        let mut sent = 0;
        for round in 1..=self.leaves {
            say("leave", round, self.leaves);
            let node = usize::from(round % nodes);
            let leave = group.leave(node).await.with_context(|| name.clone())?;
            for after in &leave.seen {
                figures.add(LEFT, milliseconds(*after));
            }
            let first = leave.seen.iter().min().copied().unwrap_or_default();
            let last = leave.seen.iter().max().copied().unwrap_or_default();
            figures.add(LEFT_SPREAD, milliseconds(last - first));
            if let Some(requests) = leave.requests {
                sent += requests.sent;
                figures.add(LOST, requests.lost as f64);
            }
        }
        Ok(sent)
    }

    /// Measures each process's idle CPU and memory usage.
    async fn idle(self, group: &impl Group, figures: &mut Figures) -> anyhow::Result<()> {
        tokio::time::sleep(SETTLE).await;
        let times = || {
            let processes = group.processes().iter();
            processes
                .map(Contestant::processor_time)
                .collect::<anyhow::Result<Vec<_>>>()
        };
        let before = times()?;
        tokio::time::sleep(self.idle).await;
        for (before, now) in before.into_iter().zip(times()?) {
            let busy = (now - before).as_secs_f64() / self.idle.as_secs_f64();
            figures.add(IDLE_PROCESSOR, busy * 100.0);
        }
        for process in group.processes() {
            let mebibyte = f64::from(1 << 20);
            figures.add(IDLE_RESIDENT, process.resident()? as f64 / mebibyte);
        }
        Ok(())
    }
}

fn random_pause() -> anyhow::Result<Duration> {
    let random = getrandom::u32().map_err(|error| anyhow::anyhow!("no randomness: {error}"))?;
    Ok(PAUSE_MAX.mul_f64(f64::from(random) / f64::from(u32::MAX)))
}
