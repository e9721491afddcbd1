//! `down`: agents leave gracefully, then the servers stop; or all are killed.

use std::path::Path;
use std::time::{Duration, Instant};

use basic_tests::harness::process::{ProcessId, Signal};

use crate::disturb::KILL_LIMIT;
use crate::failure::Failure;
use crate::output;
use crate::state::State;

/// How long agents may take to leave and drain after SIGTERM.
const AGENT_GRACE: Duration = Duration::from_secs(15);
/// How long servers may take to finish their requests.
const APP_GRACE: Duration = Duration::from_secs(8);
/// How long database servers may take to shut down.
const DATABASE_GRACE: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Stops the cluster and its standby and deletes their state files. Logs and data are kept.
pub(crate) async fn down(directory: &Path, kill: bool) -> Result<(), Failure> {
    if let Some(standby) = State::find_standby(directory)? {
        down_one(standby.layout.directory(), kill).await?;
    }
    down_one(directory, kill).await
}

async fn down_one(directory: &Path, kill: bool) -> Result<(), Failure> {
    let (state, _lock) = State::load_locked(directory)?;
    match kill {
        true => kill_all(&state).await,
        false => stop_all(&state).await,
    }
    state.delete()?;
    output::line(format!(
        "stopped {} nodes; logs and data stay in {}",
        state.layout.len(),
        directory.display()
    ));
    Ok(())
}

async fn kill_all(state: &State) {
    let nodes = state.layout.iter();
    let processes: Vec<_> = nodes
        .flat_map(|node| state.processes(&node).alive())
        .collect();
    for process in &processes {
        send(*process, Signal::KILL);
    }
    gone(&processes, KILL_LIMIT).await;
}

/// Stops all processes gracefully, agents first. If a server stopped before its agent, the other
/// nodes would see a failure.
pub(crate) async fn stop_all(state: &State) {
    let processes: Vec<_> = state
        .layout
        .iter()
        .map(|node| state.processes(&node))
        .collect();
    let agents: Vec<_> = processes.iter().filter_map(|node| node.agent).collect();
    let apps: Vec<_> = processes
        .iter()
        .flat_map(|node| [node.app, node.services])
        .flatten()
        .collect();
    terminate("agent", &agents, AGENT_GRACE).await;
    terminate("server", &apps, APP_GRACE).await;
    let databases: Vec<_> = processes.iter().filter_map(|node| node.database).collect();
    terminate("database", &databases, DATABASE_GRACE).await;
}

async fn terminate(kind: &str, processes: &[ProcessId], grace: Duration) {
    for process in processes {
        send(*process, Signal::TERM);
        // A stopped process handles SIGTERM only after it resumes.
        send(*process, Signal::CONT);
    }
    if gone(processes, grace).await {
        return;
    }
    for process in processes.iter().filter(|process| process.is_alive()) {
        let seconds = grace.as_secs();
        output::note(format!(
            "the {kind} with pid {} did not stop within {seconds} s; killing it",
            process.pid
        ));
        send(*process, Signal::KILL);
    }
    gone(processes, grace).await;
}

fn send(process: ProcessId, signal: Signal) {
    if let Err(error) = process.signal(signal) {
        output::note(format!(
            "cannot signal the process {}: {error}",
            process.pid
        ));
    }
}

/// Waits for all processes to exit. Returns false if one is still alive after `limit`.
pub(crate) async fn gone(processes: &[ProcessId], limit: Duration) -> bool {
    let start = Instant::now();
    while processes.iter().any(|process| process.is_alive()) {
        if start.elapsed() >= limit {
            return false;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    true
}
