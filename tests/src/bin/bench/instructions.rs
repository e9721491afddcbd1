//! What a request costs a proxy in user-space instructions.
//!
//! Unlike a timing, this count is nearly identical in every run, and takes seconds to measure. Each
//! proxy runs under callgrind twice, with few and with many requests. The difference in
//! instructions is divided by the difference in requests, which cancels startup and shutdown. Only
//! the agent's proxy workers are counted; nginx is counted whole.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::Path;

use serde_json::{Value, json};

use crate::agents::Agents;
use crate::arguments::Arguments;
use crate::backend::BODY_BYTES;
use crate::callgrind::{Profile, counting};
use crate::goals::{Bound, Goal};
use crate::load::{End, Load};
use crate::peers::{Program, nginx};
use crate::progress;
use crate::proxy::{BACKENDS, Backends, wait_ready};
use crate::table::{Column, Figures, OURS, Summary, Table, Unit, write_aligned};
use crate::workspace::Workspace;

const CONNECTIONS: u32 = 32;
/// One load with keep-alive, and one with a new connection per request.
const LOADS: [Load; 2] = [load(true), load(false)];
/// The number of requests per connection in each of the two runs.
const REQUESTS: [u32; 2] = [16, 144];
/// The entry function of the agent's proxy worker threads.
const WORKER: &str = "basic_balancer::proxy::worker::run";

const KEPT: &str = "instructions_per_request";
const NEW: &str = "instructions_per_new_connection";
const TRACED: &str = "tracing_overhead_percent";

const GOALS: &[Goal] = &[
    Goal::ours(KEPT, Bound::AtMost(12_000.0)),
    Goal::ours(TRACED, Bound::AtMost(3.0)),
    Goal::beside(Program::Nginx, NEW, Bound::AtMost(1.0)),
];

const COLUMNS: &[Column] = &[
    Column {
        key: KEPT,
        heading: "instructions/request",
        unit: Unit::Count,
        summary: Summary::Median,
    },
    Column {
        key: NEW,
        heading: "on a new connection",
        unit: Unit::Count,
        summary: Summary::Median,
    },
    Column {
        key: TRACED,
        heading: "added by tracing 1 in 100",
        unit: Unit::Percent,
        summary: Summary::Median,
    },
];

/// The result table, with a breakdown of the agent's instructions.
pub(crate) struct Instructions {
    pub(crate) table: Table,
    /// The agent's instructions by crate, for each load.
    ours: [Cost; 2],
}

const fn load(is_kept: bool) -> Load {
    Load {
        connections: CONNECTIONS,
        is_kept,
        rate: None,
        body_bytes: BODY_BYTES,
    }
}

pub(crate) async fn run(
    arguments: &Arguments,
    workspace: &Workspace,
) -> anyhow::Result<Instructions> {
    let mut backends = Backends::start(arguments, workspace).await?;
    let mut contestants = Vec::new();
    let mut ours = <[Cost; 2]>::default();
    if let Some(agents) = &mut backends.agents {
        agents.stop(0).await?;
        for (load, cost) in LOADS.into_iter().zip(&mut ours) {
            *cost = of_agent(load, agents, workspace.path(), &[]).await?;
        }
        // The collector need not respond: the export runs outside the workers, and its queue holds
        // every span of a run.
        let collector = std::net::TcpListener::bind("127.0.0.1:0")?;
        let tracing = [
            (
                "BASIC_AGENT_TRACES_ENDPOINT",
                &*format!("http://{}", collector.local_addr()?),
            ),
            ("BASIC_AGENT_TRACES_SAMPLE", "0.01"),
        ];
        let traced = of_agent(LOADS[0], agents, workspace.path(), &tracing).await?;
        let ratio = traced.values().sum::<f64>() / ours[0].values().sum::<f64>();
        let mut figures = figures(OURS, Agents::version()?, &ours);
        figures.add(TRACED, (ratio - 1.0) * 100.0);
        contestants.push(figures);
    }
    let mut absent = Vec::new();
    match Program::Nginx.find() {
        _ if !arguments.wants_peer(Program::Nginx) => {}
        None => absent.push(Program::Nginx),
        Some(_) => {
            let mut costs = <[Cost; 2]>::default();
            for (load, cost) in LOADS.into_iter().zip(&mut costs) {
                *cost = of_nginx(load, workspace, &backends.addresses).await?;
            }
            let version = Program::Nginx.version();
            contestants.push(figures(Program::Nginx.name(), version, &costs));
        }
    }
    Ok(Instructions {
        table: Table {
            bench: "proxy",
            work: format!(
                "user-space instructions of a request, {CONNECTIONS} at once, {BACKENDS} backends"
            ),
            nodes: BACKENDS,
            columns: COLUMNS,
            contestants,
            absent,
            goals: GOALS,
            notes: Vec::new(),
        },
        ours,
    })
}

/// Instructions per request, by origin.
type Cost = BTreeMap<String, f64>;

fn figures(name: &str, version: String, costs: &[Cost; 2]) -> Figures {
    let mut figures = Figures::new(name, version);
    figures.add_round(COLUMNS, &costs.each_ref().map(|cost| cost.values().sum()));
    figures
}

async fn of_agent(
    load: Load,
    agents: &mut Agents,
    directory: &Path,
    environment: &[(&str, &str)],
) -> anyhow::Result<Cost> {
    let mut profiles = Vec::new();
    for requests in REQUESTS {
        announce(OURS, load, requests);
        let file = directory.join(format!("{OURS}-{requests}.callgrind"));
        agents.start_again_by(0, |agent| {
            let mut command = counting(&agent, &file, Some(WORKER));
            command.envs(environment.iter().copied());
            command
        })?;
        agents.wait_all_active().await?;
        load.run(agents.proxy()?, End::Requests(requests)).await?;
        agents.stop(0).await?;
        profiles.push(Profile::read(&file)?);
    }
    Ok(cost(&profiles))
}

async fn of_nginx(
    load: Load,
    workspace: &Workspace,
    backends: &[SocketAddr],
) -> anyhow::Result<Cost> {
    let mut profiles = Vec::new();
    for requests in REQUESTS {
        announce("nginx", load, requests);
        let file = workspace.path().join(format!("nginx-{requests}.callgrind"));
        let run_as = |nginx| counting(&nginx, &file, None);
        let (nginx, target) = nginx::start_alone(workspace, backends, run_as)?;
        wait_ready(Program::Nginx, &nginx, target).await?;
        load.run(target, End::Requests(requests)).await?;
        nginx.end("nginx").await?;
        profiles.push(Profile::read(&file)?);
    }
    Ok(cost(&profiles))
}

fn announce(name: &str, load: Load, requests: u32) {
    let requests = requests * CONNECTIONS;
    progress(format!(
        "proxy: {load}: counting {requests} requests: {name}"
    ));
}

/// The second run's additional instructions, divided by its additional requests.
fn cost(profiles: &[Profile]) -> Cost {
    let [few, many] = REQUESTS.map(|requests| f64::from(requests * CONNECTIONS));
    let mut cost = Cost::new();
    for (profile, sign) in profiles.iter().zip([-1.0, 1.0]) {
        for (origin, count) in &profile.instructions {
            *cost.entry(origin.clone()).or_default() += sign * *count as f64 / (many - few);
        }
    }
    cost
}

impl Instructions {
    pub(crate) fn to_json(&self) -> Value {
        let mut document = self.table.to_json();
        let [kept, new] = &self.ours;
        document["ours_by_crate"] = json!({KEPT: kept, NEW: new});
        document
    }
}

impl fmt::Display for Instructions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.table)?;
        let [kept, new] = &self.ours;
        let of = |cost: &Cost, origin| cost.get(origin).copied().unwrap_or_default();
        let mut lines: Vec<_> = new
            .keys()
            .map(|origin| (origin, of(kept, origin), of(new, origin)))
            // A cost that rounds to zero belongs to startup or shutdown.
            .filter(|(_, _, new)| *new >= 0.5)
            .collect();
        if lines.is_empty() {
            return Ok(());
        }
        lines.sort_by(|(_, _, one), (_, _, other)| other.total_cmp(one));
        let lines = lines.into_iter().map(|(origin, kept, new)| {
            vec![origin.clone(), format!("{kept:.0}"), format!("{new:.0}")]
        });
        writeln!(f, "\n{OURS} by the crate they were written in:\n")?;
        write_aligned(f, &lines.collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn startup_and_shutdown_are_excluded_from_the_request_cost() {
        let requests = REQUESTS.map(|requests| u64::from(requests * CONNECTIONS));
        let profiles = requests.map(|requests| Profile {
            instructions: BTreeMap::from([
                ("start".to_owned(), 1_000_000),
                ("tokio".to_owned(), 5000 + 300 * requests),
            ]),
        });
        let expected = [("start".to_owned(), 0.0), ("tokio".to_owned(), 300.0)];
        assert_eq!(cost(&profiles), Cost::from(expected));
    }
}
