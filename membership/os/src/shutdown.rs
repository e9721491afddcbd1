//! Keeps systemd from stopping the app's units at a shutdown of the host before the agent has drained them.
//!
//! systemd stops units in parallel unless they are ordered. The agent's own unit cannot be ordered after the app's: one
//! with `After=multi-user.target` would form a cycle, and the agent could not stop any of them during its own stop.
//!
//! So the agent starts a transient unit, the guard, which is ordered after the app's units and therefore stops before
//! them. When systemd begins to stop the guard, its `ExecStop=` signals the agent. Its process ignores systemd's own
//! signal, and ends only when the agent releases it or exits.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::timeout;

use crate::program::Program;
use crate::timer::Timer;
use crate::unit;

/// A process that does not handle it ignores it, so it cannot harm an agent that is just starting.
const SIGNAL: &str = "SIGURG";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest delay of a shutdown by an agent that hangs.
const STOP_TIMEOUT: &str = "90s";

/// The guard of this process.
#[derive(Debug)]
pub struct ShutdownGuard {
    unit: String,
    signal: Signal,
}

impl ShutdownGuard {
    /// `None` if there are no units to protect, or this process is not in a service.
    pub async fn start(units: &[&str]) -> io::Result<Option<Self>> {
        if units.is_empty() {
            return Ok(None);
        }
        let cgroups = std::fs::read_to_string("/proc/self/cgroup")?;
        let Some(own) = service_in(&cgroups) else {
            return Ok(None);
        };
        let mut guarded = Vec::from_iter(units.iter().map(|&unit| unit.to_owned()));
        for timer in units.iter().filter(|unit| unit.ends_with(".timer")) {
            guarded.push(Timer::read(timer).await?.service);
        }
        let signal = signal(SignalKind::from_raw(rustix::process::Signal::URG.as_raw()))?;
        let pid = std::process::id();
        let unit = format!("basic-agent-drain-{pid}.service");
        let mut run = Program::new("systemd-run");
        run.args([
            "--no-ask-password",
            "--quiet",
            "--no-block",
            "--collect",
            "--unit",
            &unit,
        ]);
        for property in [
            "Description=Basic Agent drains the app before the host stops it".to_owned(),
            format!(
                "After={}",
                guarded
                    .iter()
                    .map(|unit| with_suffix(unit))
                    .collect::<Vec<_>>()
                    .join(" ")
            ),
            format!("ExecStop=-systemctl kill --kill-who=main --signal={SIGNAL} {own}"),
            format!("KillSignal={SIGNAL}"),
            format!("TimeoutStopSec={STOP_TIMEOUT}"),
        ] {
            run.args(["--property", &property]);
        }
        run.args(["tail", &format!("--pid={pid}"), "--follow", "/dev/null"]);
        output(&run).await?;
        Ok(Some(Self { unit, signal }))
    }

    /// Returns once the host is shutting down.
    pub async fn shutdown(&mut self) {
        // The guard of an earlier process sends the signal too, when it ends.
        while self.signal.recv().await.is_some() {
            let state = systemctl(&["show", "--value", "--property", "SystemState"]).await;
            if state.is_ok_and(|state| state.trim() == "stopping") {
                return;
            }
        }
        std::future::pending::<()>().await;
    }

    /// Lets systemd stop the app's units. Until then, a request to stop one waits during a shutdown.
    pub async fn release(&self) -> io::Result<()> {
        systemctl(&[
            "kill",
            "--kill-who=main",
            "--signal=SIGTERM",
            "--",
            &self.unit,
        ])
        .await
        .map(drop)
    }
}

/// The service in the content of `/proc/self/cgroup`.
fn service_in(cgroups: &str) -> Option<&str> {
    let is_systemds = |line: &&str| line.starts_with("0::") || line.contains(":name=systemd:");
    let mut names = cgroups
        .lines()
        .filter(is_systemds)
        .filter_map(|line| line.rsplit('/').next());
    names.find(|name| name.ends_with(".service"))
}

/// `systemctl` completes a name without a type, but a dependency must have one.
fn with_suffix(unit: &str) -> String {
    let has_type = [".service", ".socket", ".timer", ".target"]
        .iter()
        .any(|suffix| unit.ends_with(suffix));
    if has_type {
        unit.to_owned()
    } else {
        format!("{unit}.service")
    }
}

async fn systemctl(arguments: &[&str]) -> io::Result<String> {
    output(&unit::systemctl(arguments)).await
}

async fn output(program: &Program) -> io::Result<String> {
    let running = program.spawn(Stdio::null(), Stdio::piped())?;
    Ok(timeout(RESPONSE_TIMEOUT, running.finish()).await??)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_service_is_found_in_either_cgroup_hierarchy() {
        assert_eq!(
            service_in("0::/system.slice/agent.service\n"),
            Some("agent.service")
        );
        let hybrid = "3:cpu:/other.service\n1:name=systemd:/system.slice/agent.service\n0::/\n";
        assert_eq!(service_in(hybrid), Some("agent.service"));
        assert_eq!(service_in("0::/user.slice/session-3.scope\n"), None);
    }
}
