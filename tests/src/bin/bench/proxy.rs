//! The proxy benchmark, with minimal backends.
//!
//! Each load has its own table. All contestants use the same backends and alternate in each round,
//! so background noise affects them equally; comparisons are made within a round. The `direct` row
//! sends the load straight to a backend and is the baseline.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use basic_tests::harness::http::Client;
use basic_tests::harness::wait::wait_until;

use crate::agents::{Agents, Settings};
use crate::arguments::Arguments;
use crate::backend::Backend;
use crate::goals::{Bound, Goal};
use crate::load::{End, Load};
use crate::peers::{Program, haproxy, nginx};
use crate::progress;
use crate::results::Results;
use crate::service::Contestant;
use crate::table::{Column, Figures, OURS, Quartile, Summary, Table, Unit, microseconds};
use crate::workspace::Workspace;

pub(crate) const BACKENDS: u16 = 3;
const READY_MAX: Duration = Duration::from_secs(20);
/// What each contestant gets of a load before the first round.
const WARM_UP: Duration = Duration::from_millis(250);

const LOADS: [Load; 7] = [
    kept(64, 1 << 10),
    kept(256, 1 << 10),
    kept(64, 16 << 10),
    kept(8, 1 << 20),
    Load {
        is_kept: false,
        ..kept(64, 1 << 10)
    },
    // What each can carry: who carries more than another has its requests wait for the rest of the machine.
    Load {
        rate: Some(8000),
        ..kept(256, 1 << 10)
    },
    // A rate that none has trouble with: how long does a request take while nobody waits in line?
    Load {
        rate: Some(2000),
        ..kept(8, 1 << 10)
    },
];

const RATE: &str = "requests_per_second";
const PROCESSOR: &str = "processor_us_per_request";
const P50: &str = "p50_us";
const P99: &str = "p99_us";

const COLUMNS: &[Column] = &[
    Column {
        key: RATE,
        heading: "requests",
        unit: Unit::PerSecond,
        summary: Summary::ByRound(RATE, Quartile::Median),
    },
    Column {
        key: PROCESSOR,
        heading: "CPU/request",
        unit: Unit::Microseconds,
        summary: Summary::ByRound(PROCESSOR, Quartile::Median),
    },
    Column {
        key: "processor_us_lower_quartile",
        heading: "lower quartile",
        unit: Unit::Microseconds,
        summary: Summary::ByRound(PROCESSOR, Quartile::Lower),
    },
    Column {
        key: "processor_us_upper_quartile",
        heading: "upper quartile",
        unit: Unit::Microseconds,
        summary: Summary::ByRound(PROCESSOR, Quartile::Upper),
    },
    Column {
        key: P50,
        heading: "p50",
        unit: Unit::Microseconds,
        summary: Summary::ByRound(P50, Quartile::Median),
    },
    Column {
        key: P99,
        heading: "p99",
        unit: Unit::Microseconds,
        summary: Summary::ByRound(P99, Quartile::Median),
    },
];

/// At a small and a middling body.
const SERVING: &[Goal] = &[
    Goal::beside(Program::Nginx, PROCESSOR, Bound::AtMost(0.9)),
    Goal::beside(Program::Nginx, P99, Bound::AtMost(1.0)),
];
const EQUAL_LOAD: &[Goal] = &[Goal::beside(Program::Nginx, P99, Bound::AtMost(1.0))];
const NEW_CONNECTIONS: &[Goal] = &[Goal::beside(Program::Nginx, PROCESSOR, Bound::AtMost(1.0))];

fn goals(load: Load) -> &'static [Goal] {
    match load {
        Load {
            rate: Some(_),
            connections: 256,
            ..
        } => EQUAL_LOAD,
        Load { rate: Some(_), .. } => &[],
        Load { is_kept: false, .. } => NEW_CONNECTIONS,
        Load { body_bytes, .. } if body_bytes > 16 << 10 => &[],
        _ => SERVING,
    }
}

const fn kept(connections: u32, body_bytes: usize) -> Load {
    Load {
        connections,
        is_kept: true,
        rate: None,
        body_bytes,
    }
}

/// One proxy, running, or none.
struct Lane<'a> {
    name: &'static str,
    version: String,
    target: SocketAddr,
    processor_time: Option<ProcessorTime<'a>>,
}

type ProcessorTime<'a> = Box<dyn Fn() -> anyhow::Result<Duration> + Send + Sync + 'a>;

/// Runs the bench.
pub(crate) async fn run(
    arguments: &Arguments,
    workspace: &Workspace,
    results: &mut Results,
) -> anyhow::Result<()> {
    let duration = match arguments.quick {
        true => Duration::from_millis(250),
        false => Duration::from_secs(2),
    };
    let rounds = arguments.rounds(9, 1);
    let backends = Backends::start(arguments, workspace).await?;
    let apps = &backends.addresses;
    let mut absent = Vec::new();
    let mut peers = Vec::new();
    for program in [Program::Nginx, Program::Haproxy] {
        match program.find() {
            _ if !arguments.wants_peer(program) => {}
            None => absent.push(program),
            Some(_) => {
                let (peer, target) = match program {
                    Program::Nginx => nginx::start(workspace, apps, arguments.workers)?,
                    _ => haproxy::start(workspace, apps, arguments.workers)?,
                };
                // It must listen before the next one looks for a free port.
                wait_ready(program, &peer, target).await?;
                peers.push((program, peer, target));
            }
        }
    }

    let mut lanes = Vec::new();
    if let Some(agents) = &backends.agents {
        lanes.push(Lane {
            name: OURS,
            version: Agents::version()?,
            target: agents.proxy()?,
            processor_time: Some(Box::new(|| agents.first_processor_time())),
        });
    }
    for (program, peer, target) in &peers {
        lanes.push(Lane {
            name: program.name(),
            version: program.version(),
            target: *target,
            processor_time: Some(Box::new(|| peer.processor_time())),
        });
    }
    lanes.push(Lane {
        name: "direct",
        version: "no proxy".to_owned(),
        target: *apps.first().context("there are backends")?,
        processor_time: None,
    });

    let workers = match arguments.workers {
        None => "as many workers as cores".to_owned(),
        Some(1) => "1 worker".to_owned(),
        Some(workers) => format!("{workers} workers"),
    };
    for load in LOADS {
        results.add_table(&Table {
            bench: "proxy",
            work: format!("{load}; {BACKENDS} backends on loopback, {workers} in each proxy"),
            nodes: BACKENDS,
            columns: COLUMNS,
            contestants: take_turns(&lanes, load, duration, rounds).await?,
            absent: absent.clone(),
            goals: goals(load),
            notes: vec![
                "CPU/request is the processor time of the proxy alone; load and backends share \
                 the machine with it. Ours is divided by a peer's round by round."
                    .to_owned(),
            ],
        })?;
    }
    Ok(())
}

async fn take_turns(
    lanes: &[Lane<'_>],
    load: Load,
    duration: Duration,
    rounds: u16,
) -> anyhow::Result<Vec<Figures>> {
    let figures = lanes.iter().map(|l| Figures::new(l.name, &*l.version));
    let mut figures: Vec<_> = figures.collect();
    for lane in lanes {
        lane.measure(load, WARM_UP, &mut Figures::new(lane.name, ""))
            .await?;
    }
    for round in 1..=rounds {
        progress(format!("proxy: {load}: round {round} of {rounds}"));
        for (lane, figures) in lanes.iter().zip(&mut figures) {
            lane.measure(load, duration, figures).await?;
        }
    }
    Ok(figures)
}

impl Lane<'_> {
    /// One round.
    async fn measure(
        &self,
        load: Load,
        duration: Duration,
        figures: &mut Figures,
    ) -> anyhow::Result<()> {
        let processor_time = || self.processor_time.as_ref().map(|read| read()).transpose();
        let before = processor_time()?;
        let outcome = load.run(self.target, End::After(duration)).await;
        let outcome = outcome.with_context(|| format!("{}: {load}", self.name))?;
        if let (Some(before), Some(after)) = (before, processor_time()?) {
            let spent = microseconds(after.saturating_sub(before));
            figures.add(PROCESSOR, spent / outcome.requests().max(1) as f64);
        }
        figures.add(RATE, outcome.per_second());
        figures.add(P50, microseconds(outcome.latency(0.5)));
        figures.add(P99, microseconds(outcome.latency(0.99)));
        figures.rounds += 1;
        Ok(())
    }
}

/// The backends, with agents beside them if ours is measured.
pub(crate) struct Backends {
    pub(crate) agents: Option<Agents>,
    /// Those that no agent has brought with it.
    _servers: Vec<Backend>,
    pub(crate) addresses: Vec<SocketAddr>,
}

impl Backends {
    pub(crate) async fn start(
        arguments: &Arguments,
        workspace: &Workspace,
    ) -> anyhow::Result<Backends> {
        if arguments.wants_ours() {
            let settings = Settings {
                proxy_workers: arguments.workers,
                ..Settings::default()
            };
            let agents = Agents::start_with(workspace, "agents", BACKENDS, settings).await?;
            return Ok(Backends {
                addresses: agents.apps(),
                agents: Some(agents),
                _servers: Vec::new(),
            });
        }
        let layout = workspace.layout("backends", BACKENDS)?;
        let addresses: Vec<_> = layout.iter().map(|node| node.app()).collect();
        let mut servers = Vec::new();
        for address in &addresses {
            servers.push(Backend::start(*address).await?);
        }
        Ok(Backends {
            agents: None,
            _servers: servers,
            addresses,
        })
    }
}

/// Waits until a peer answers.
pub(crate) async fn wait_ready(
    program: Program,
    peer: &Contestant,
    target: SocketAddr,
) -> anyhow::Result<()> {
    let client = Client::default();
    let url = format!("http://{target}/");
    wait_until(
        format!("{} to answer", program.name()),
        READY_MAX,
        || async {
            peer.check_alive(program.name())?;
            let answer = client.get(&url).await?;
            anyhow::ensure!(answer.status == 200, "it answers {}", answer.status);
            Ok(())
        },
    )
    .await?;
    Ok(())
}
