//! `kill`, `stop`, `cont` and `leave`: commands that disrupt a node.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow};
use basic_tests::harness::process::{Activity, ProcessId, Signal};
use basic_tests::harness::wait::wait_until;

use crate::arguments::Target;
use crate::failure::Failure;
use crate::state::State;
use crate::{down, output};

/// A killed process exits immediately unless it is blocked on disk I/O.
pub(crate) const KILL_LIMIT: Duration = Duration::from_secs(10);
/// How long an agent may take to leave and drain.
const LEAVE_LIMIT: Duration = Duration::from_secs(30);

/// `kill N`: sends SIGKILL and waits for the processes to exit.
pub(crate) async fn kill(directory: &Path, target: &Target) -> Result<(), Failure> {
    let killed = signal(directory, target, Signal::KILL, "killed")?;
    if !down::gone(&killed, KILL_LIMIT).await {
        return Err(Failure::Failed(anyhow!(
            "a killed process is still running"
        )));
    }
    Ok(())
}

/// `stop N`: sends SIGSTOP and waits until it takes effect. A process's other threads keep running
/// until its main thread is scheduled.
pub(crate) async fn stop(directory: &Path, target: &Target) -> Result<(), Failure> {
    let paused = signal(directory, target, Signal::STOP, "paused")?;
    let is_running = |process: &ProcessId| process.activity() == Some(Activity::Running);
    let stopped = || async {
        match paused.iter().any(is_running) {
            true => Err("a process is still running"),
            false => Ok(()),
        }
    };
    let waited = wait_until("the pause", KILL_LIMIT, stopped).await;
    waited.map_err(|error| Failure::Failed(error.into()))
}

/// `cont N`: sends SIGCONT.
pub(crate) async fn cont(directory: &Path, target: &Target) -> Result<(), Failure> {
    signal(directory, target, Signal::CONT, "continued").map(drop)
}

/// `leave N`: makes the agent leave gracefully and waits for it to exit.
pub(crate) async fn leave(directory: &Path, number: u16) -> Result<(), Failure> {
    let (state, _lock) = State::load_locked(directory)?;
    let (node, processes) = state.node(number)?;
    let Some(agent) = processes.agent.filter(|agent| agent.is_alive()) else {
        return Err(Failure::NotRunning(format!(
            "the agent of node {number} is not running"
        )));
    };
    let status = tokio::process::Command::new(state.binaries.agent())
        .args(["leave", "--api", &format!("http://{}", node.api())])
        .status()
        .await
        .context("cannot run basic-agent leave")?;
    if !status.success() {
        return Err(Failure::Failed(anyhow!(
            "basic-agent leave ended with {status}"
        )));
    }
    if !down::gone(&[agent], LEAVE_LIMIT).await {
        return Err(Failure::Failed(anyhow!(
            "the agent of node {number} has left, but still runs after {} s",
            LEAVE_LIMIT.as_secs()
        )));
    }
    output::line(format!(
        "node {number}: left; `scripts/cluster restart {number}` brings it back"
    ));
    Ok(())
}

/// Signals the targeted processes that are alive, prints a line for each, and returns them.
fn signal(
    directory: &Path,
    target: &Target,
    signal: Signal,
    done: &str,
) -> Result<Vec<ProcessId>, Failure> {
    let (state, _lock) = State::load_locked(directory)?;
    let (node, processes) = state.node(target.node)?;
    let number = node.number();
    let mut reached = Vec::new();
    // The agent goes first. If its server died before it, peers would see two failures.
    for (name, process, meant) in [
        ("agent", processes.agent, !target.app),
        ("server", processes.app, !target.agent),
    ] {
        let Some(process) = process.filter(|_| meant) else {
            continue;
        };
        let sent = process
            .signal(signal)
            .with_context(|| format!("cannot signal the {name} of node {number}"))?;
        if sent {
            output::line(format!(
                "node {number}: {name} (pid {}) {done}",
                process.pid
            ));
            reached.push(process);
        }
    }
    if reached.is_empty() {
        return Err(Failure::NotRunning(format!(
            "no such process is running on node {number}; `scripts/cluster restart {number}` starts it"
        )));
    }
    Ok(reached)
}
