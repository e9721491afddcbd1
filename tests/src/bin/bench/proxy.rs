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
use tokio::net::TcpStream;

use crate::agents::{Agents, Settings};
use crate::arguments::Arguments;
use crate::backend::Backend;
use crate::goals::{Bound, Goal};
use crate::load::{End, Load};
use crate::peers::{Program, haproxy, nginx, tls};
use crate::progress;
use crate::replication::Store;
use crate::results::Results;
use crate::service::Contestant;
use crate::table::{Column, Figures, OURS, Quartile, Summary, Table, Unit, microseconds};
use crate::workspace::Workspace;

pub(crate) const BACKENDS: u16 = 3;
const READY_MAX: Duration = Duration::from_secs(20);
/// How long each contestant runs a load before the first round.
const WARM_UP: Duration = Duration::from_millis(250);

const DIRECT_LOADS: [Load; 7] = [
    kept(64, 1 << 10),
    kept(256, 1 << 10),
    kept(64, 16 << 10),
    kept(8, 1 << 20),
    Load {
        is_kept: false,
        ..kept(64, 1 << 10)
    },
    // A rate that all can sustain. At saturation, the proxy with the higher throughput loads the
    // rest of the machine more, which inflates its latency.
    Load {
        rate: Some(8000),
        ..kept(256, 1 << 10)
    },
    // A low rate, to measure latency without queueing.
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

/// The goals for small and medium bodies.
const SERVING: &[Goal] = &[
    Goal::beside(Program::Nginx, PROCESSOR, Bound::AtMost(0.9)),
    Goal::beside(Program::Nginx, P99, Bound::AtMost(1.0)),
];
const EQUAL_LOAD: &[Goal] = &[Goal::beside(Program::Nginx, P99, Bound::AtMost(1.0))];
const NEW_CONNECTIONS: &[Goal] = &[Goal::beside(Program::Nginx, PROCESSOR, Bound::AtMost(1.0))];

const CPU_SMALL_BODY: &[Goal] = &[Goal::beside(Program::Nginx, PROCESSOR, Bound::AtMost(0.8))];
const CPU_LARGE_BODY: &[Goal] = &[Goal::beside(Program::Nginx, PROCESSOR, Bound::AtMost(0.9))];

/// How the proxies are arranged.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Setup {
    /// One proxy per backend. The first reaches the other backends through their proxies, over TLS.
    BetweenHosts,
    /// One proxy that connects to every backend.
    Direct,
    /// Like `Direct`, but nginx and HAProxy have one worker, which minimizes their CPU per request.
    OneWorker,
}

impl Setup {
    fn name(self) -> &'static str {
        match self {
            Setup::BetweenHosts => "between hosts",
            Setup::Direct => "direct path",
            Setup::OneWorker => "against one worker",
        }
    }

    fn loads(self) -> Vec<(Load, &'static [Goal])> {
        let small = (kept(64, 1 << 10), CPU_SMALL_BODY);
        match self {
            Setup::BetweenHosts => vec![small, (kept(16, 256 << 10), CPU_LARGE_BODY)],
            Setup::Direct => DIRECT_LOADS.map(|load| (load, direct_goals(load))).to_vec(),
            Setup::OneWorker => vec![small],
        }
    }

    fn describe(self, load: Load, workers: Option<u16>) -> String {
        let workers = match workers {
            None => "as many workers as cores".to_owned(),
            Some(1) => "1 worker".to_owned(),
            Some(workers) => format!("{workers} workers"),
        };
        let proxies = match self {
            Setup::BetweenHosts => "each backend's proxy, TLS between the proxies",
            Setup::Direct => "each proxy",
            Setup::OneWorker => "the agent, 1 in nginx and HAProxy",
        };
        let name = self.name();
        format!("{name}, {load}; {BACKENDS} backends on loopback, {workers} in {proxies}")
    }

    /// Starts a peer's instances, and waits until they serve. The first takes the load.
    async fn start_peer(
        self,
        program: Program,
        workspace: &Workspace,
        apps: &[SocketAddr],
        workers: Option<u16>,
    ) -> anyhow::Result<Vec<(Contestant, SocketAddr)>> {
        let workers = (self == Setup::OneWorker).then_some(1).or(workers);
        let instances = match (self, program) {
            (Setup::BetweenHosts, _) => tls::start(program, workspace, apps, workers)?,
            (_, Program::Nginx) => vec![nginx::start(workspace, apps, workers)?],
            _ => vec![haproxy::start(workspace, apps, workers)?],
        };
        let ((front, target), remotes) = instances.split_first().context("no instance")?;
        for (remote, address) in remotes {
            let listens = || async {
                remote.check_alive(program.name())?;
                anyhow::Ok(TcpStream::connect(address).await?)
            };
            wait_until(format!("{address} to listen"), READY_MAX, listens).await?;
        }
        wait_ready(program, front, *target).await?;
        Ok(instances)
    }
}

fn direct_goals(load: Load) -> &'static [Goal] {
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

/// A contestant: a running proxy, or the direct path to a backend.
struct Lane<'a> {
    name: &'static str,
    version: String,
    target: SocketAddr,
    processor_time: Option<ProcessorTime<'a>>,
}

type ProcessorTime<'a> = Box<dyn Fn() -> anyhow::Result<Duration> + Send + Sync + 'a>;

pub(crate) async fn run(
    arguments: &Arguments,
    workspace: &Workspace,
    results: &mut Results,
) -> anyhow::Result<()> {
    let wanted = arguments.tables.as_deref().unwrap_or_default();
    let mut found = false;
    for setup in [Setup::BetweenHosts, Setup::Direct, Setup::OneWorker] {
        let mut loads = setup.loads();
        loads.retain(|(load, _)| setup.describe(*load, arguments.workers).contains(wanted));
        if !loads.is_empty() {
            found = true;
            run_setup(setup, loads, arguments, workspace, results).await?;
        }
    }
    anyhow::ensure!(found, "no table has {wanted:?} in its title");
    Ok(())
}

async fn run_setup(
    setup: Setup,
    loads: Vec<(Load, &'static [Goal])>,
    arguments: &Arguments,
    workspace: &Workspace,
    results: &mut Results,
) -> anyhow::Result<()> {
    let duration = match arguments.quick {
        true => Duration::from_millis(250),
        false => Duration::from_secs(2),
    };
    let rounds = arguments.rounds(9, 1);
    let backends = Backends::start_for(setup, arguments, workspace).await?;
    let apps = &backends.addresses;
    let mut absent = Vec::new();
    let mut peers = Vec::new();
    for program in [Program::Nginx, Program::Haproxy] {
        match program.find() {
            _ if !arguments.wants_peer(program) => {}
            None => absent.push(program),
            Some(_) => {
                let instances = setup.start_peer(program, workspace, apps, arguments.workers);
                peers.push((program, instances.await?));
            }
        }
    }

    let mut lanes = Vec::new();
    if let Some(agents) = &backends.agents {
        lanes.push(Lane {
            name: OURS,
            version: Agents::version()?,
            target: agents.proxy()?,
            processor_time: Some(Box::new(move || match setup {
                Setup::BetweenHosts => agents.processor_time(),
                Setup::Direct | Setup::OneWorker => agents.first_processor_time(),
            })),
        });
    }
    for (program, instances) in &peers {
        lanes.push(Lane {
            name: program.name(),
            version: program.version(),
            target: instances[0].1,
            processor_time: Some(Box::new(|| {
                instances
                    .iter()
                    .map(|(peer, _)| peer.processor_time())
                    .sum()
            })),
        });
    }
    lanes.push(Lane {
        name: "direct",
        version: "no proxy".to_owned(),
        target: *apps.first().context("there are backends")?,
        processor_time: None,
    });

    let measured = match setup {
        Setup::BetweenHosts => "all proxies together",
        Setup::Direct | Setup::OneWorker => "the proxy alone",
    };
    if setup == Setup::BetweenHosts {
        // Fills every worker's connection pool, so that the rounds do not measure TLS handshakes.
        for lane in &lanes {
            let filled = kept(256, 1 << 10).run(lane.target, End::Requests(20));
            filled.await.context(lane.name)?;
        }
    }
    for (load, goals) in loads {
        results.add_table(&Table {
            bench: "proxy",
            work: setup.describe(load, arguments.workers),
            nodes: BACKENDS,
            columns: COLUMNS,
            contestants: take_turns(&lanes, load, duration, rounds).await?,
            absent: absent.clone(),
            goals,
            notes: vec![format!(
                "CPU/request is the CPU time of {measured}; load and backends share the machine. \
                 Ours is divided by a peer's round by round."
            )],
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
    /// Runs one round and adds it to `figures`.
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

/// The backends, and their agents if the agent is measured.
pub(crate) struct Backends {
    pub(crate) agents: Option<Agents>,
    /// The standalone backends, used when there are no agents to own them.
    _servers: Vec<Backend>,
    pub(crate) addresses: Vec<SocketAddr>,
}

impl Backends {
    pub(crate) async fn start(
        arguments: &Arguments,
        workspace: &Workspace,
    ) -> anyhow::Result<Backends> {
        Backends::start_for(Setup::Direct, arguments, workspace).await
    }

    async fn start_for(
        setup: Setup,
        arguments: &Arguments,
        workspace: &Workspace,
    ) -> anyhow::Result<Backends> {
        if arguments.wants_ours() {
            let hides_apps = setup == Setup::BetweenHosts;
            let settings = Settings {
                hides_apps,
                proxy_workers: arguments.workers,
                ..Settings::default()
            };
            let name = format!("agents-{}", setup.name().replace(' ', "-"));
            let agents = Agents::start_with(workspace, &name, BACKENDS, settings).await?;
            // An app without an announced address can be reached only through its agent.
            let announced = agents.announced_apps().await?;
            anyhow::ensure!(
                announced == if hides_apps { 0 } else { BACKENDS.into() },
                "{}: {announced} agents announce an app address, so requests take the wrong path",
                setup.name()
            );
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

/// Waits until a peer responds with 200.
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
