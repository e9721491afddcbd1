//! Starts a node's processes and waits until the node is ready.

use std::future::Future;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use basic_tests::harness::layout::NodeLayout;
use basic_tests::harness::node::{agent_command, app_command};
use basic_tests::harness::process::{Activity, spawn_detached};

use crate::failure::Failure;
use crate::output;
use crate::probe::Probe;
use crate::state::State;

/// The readiness timeout. It is extended for each node being started, because they share the CPUs.
/// Both values are generous, to allow for busy machines.
const READY_LIMIT: Duration = Duration::from_secs(60);
const READY_LIMIT_PER_NODE: Duration = Duration::from_secs(2);
/// How often a slow start reports what it is waiting for.
const EXPLAIN_EVERY: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The number of log lines shown when a process exits during startup.
const LAST_LINES: usize = 20;

/// `restart N`: starts whichever of agent and server is down.
pub(crate) async fn restart(directory: &Path, number: u16) -> Result<(), Failure> {
    let (mut state, lock) = State::load_locked(directory)?;
    let (node, before) = state.node(number)?;
    for (name, process) in [("agent", before.agent), ("server", before.app)] {
        if process.and_then(|process| process.activity()) == Some(Activity::Stopped) {
            return Err(Failure::Failed(anyhow!(
                "the {name} of node {number} is paused; resume it with `scripts/cluster cont {number}`"
            )));
        }
    }
    let start = Instant::now();
    let started = start_missing(&mut state, &node).await?;
    // Let other nodes start in the meantime: this one may need them to become ready.
    drop(lock);
    if started.is_empty() {
        output::line(format!(
            "node {number}: agent and server are already running"
        ));
        return Ok(());
    }
    let probe = Probe::new();
    let ready = || async {
        probe.ready(&node).await?;
        probe.answers(&node).await
    };
    wait(&state, std::slice::from_ref(&node), ready).await?;
    let took = start.elapsed().as_secs_f64();
    output::line(format!(
        "node {number}: {} started, ready in {took:.1} s",
        started.join(" and ")
    ));
    Ok(())
}

/// Starts a node's missing processes and saves the state. Returns the names of those it started.
pub(crate) async fn start_missing(
    state: &mut State,
    node: &NodeLayout,
) -> Result<Vec<&'static str>, Failure> {
    let mut started = Vec::new();
    if !state.is_primary && start_database(state, node).await? {
        started.push("database");
    }
    let mut processes = state.processes(node);
    if !processes.app.is_some_and(|process| process.is_alive()) {
        // The agent reports what changes in the app's working directory, so that must not be the checkout.
        let directory = node.directory().join("app");
        std::fs::create_dir_all(&directory)
            .with_context(|| format!("cannot create {}", directory.display()))?;
        let mut command = app_command(&state.binaries, node);
        command.current_dir(directory);
        command.args(
            state
                .engine
                .url(node)
                .map(|url| format!("--database={url}")),
        );
        let app = spawn_detached(&mut command, &node.app_log()).with_context(|| {
            format!("cannot start {}", state.binaries.sample_server().display())
        })?;
        processes.app = Some(app);
        started.push("server");
    }
    if !processes.agent.is_some_and(|process| process.is_alive()) {
        let mut command = agent_command(&state.binaries, node);
        let agent = spawn_detached(&mut command, &node.agent_log())
            .with_context(|| format!("cannot start {}", state.binaries.agent().display()))?;
        processes.agent = Some(agent);
        started.push("agent");
    }
    state.set_processes(node, processes);
    state.save()?;
    Ok(started)
}

/// Creates a node's database, starting its server if necessary. Returns whether it started one.
async fn start_database(state: &mut State, node: &NodeLayout) -> Result<bool, Failure> {
    let engine = state.engine;
    let mut processes = state.processes(node);
    if processes.database.is_some_and(|process| process.is_alive()) {
        return Ok(false);
    }
    let Some(mut command) = engine.server_command(node) else {
        engine.create(node).await?;
        return Ok(false);
    };
    // Otherwise the node would use whichever database listens there.
    std::net::TcpListener::bind(node.database()).with_context(|| {
        let (port, number) = (node.database().port(), node.number());
        format!("port {port} is taken: the database of node {number} needs it")
    })?;
    let server = spawn_detached(&mut command, &node.database_log());
    processes.database = Some(server.context("cannot run scripts/database-server")?);
    // `wait` would report processes that ended earlier as failed starts.
    processes.agent = processes.agent.filter(|process| process.is_alive());
    processes.app = processes.app.filter(|process| process.is_alive());
    state.set_processes(node, processes);
    state.save()?;
    let not_yet = |error| format!("the database of node {}: {error}", node.number());
    let created = || async { engine.create(node).await.map_err(not_yet) };
    wait(state, std::slice::from_ref(node), created).await?;
    Ok(true)
}

/// Waits until `ready` succeeds. If a process of `nodes` exits, fails immediately with the end of
/// its log.
pub(crate) async fn wait<F>(
    state: &State,
    nodes: &[NodeLayout],
    mut ready: impl FnMut() -> F,
) -> Result<(), Failure>
where
    F: Future<Output = Result<(), String>>,
{
    let start = Instant::now();
    let more = |limit, _: &NodeLayout| limit + READY_LIMIT_PER_NODE;
    let limit = nodes.iter().fold(READY_LIMIT, more);
    let mut explain_at = EXPLAIN_EVERY;
    loop {
        let Err(not_yet) = ready().await else {
            return Ok(());
        };
        check_alive(state, nodes)?;
        if start.elapsed() >= limit {
            return Err(Failure::Failed(anyhow!(
                "not ready after {} s: {not_yet}; see `scripts/cluster logs N`",
                limit.as_secs()
            )));
        }
        if start.elapsed() >= explain_at {
            output::note(format!("still waiting: {not_yet}"));
            explain_at += EXPLAIN_EVERY;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn check_alive(state: &State, nodes: &[NodeLayout]) -> Result<(), Failure> {
    for node in nodes {
        let processes = state.processes(node);
        let watched = [
            ("agent", processes.agent, node.agent_log()),
            ("server", processes.app, node.app_log()),
            ("database", processes.database, node.database_log()),
        ];
        for (name, process, log) in watched {
            if process.is_some_and(|process| !process.is_alive()) {
                return Err(Failure::Failed(anyhow!(
                    "the {name} of node {} exited during startup. The last lines of {}:\n{}",
                    node.number(),
                    log.display(),
                    last_lines(&log)
                )));
            }
        }
    }
    Ok(())
}

fn last_lines(log: &Path) -> String {
    let text = String::from_utf8_lossy(&std::fs::read(log).unwrap_or_default()).into_owned();
    let lines: Vec<&str> = text.lines().collect();
    let first = lines.len().saturating_sub(LAST_LINES);
    lines
        .iter()
        .skip(first)
        .map(|line| format!("  {line}"))
        .collect::<Vec<_>>()
        .join("\n")
}
