//! A program under test, run as a child process and stopped gracefully.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Context;
use basic_tests::harness::node::Service;
use basic_tests::harness::process::{ProcessId, Signal};
use basic_tests::harness::wait::wait_until;

/// How long a dropped child may take to exit after SIGTERM.
const END_MAX: Duration = Duration::from_secs(10);
/// The timeout for a graceful shutdown in which the child has output to write first.
const END_IN_ORDER_MAX: Duration = Duration::from_secs(60);
/// SIGTERM is resent after this long. nginx misses a signal that arrives just before it starts
/// waiting for events, until another one arrives.
const REPEAT_AFTER: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A child process. Dropping it sends SIGTERM, so that it stops its own children (such as nginx's
/// workers), and then SIGKILL if it does not exit.
pub(crate) struct Contestant {
    service: Service,
}

impl Contestant {
    /// Starts the process with its output appended to `log`.
    pub(crate) fn start(command: &mut Command, log: &Path) -> anyhow::Result<Contestant> {
        let service = Service::start(command, log.to_owned())
            .with_context(|| format!("cannot start {}", command.get_program().display()))?;
        Ok(Contestant { service })
    }

    /// Sends SIGKILL. Returns the time just before it was sent.
    pub(crate) fn kill(&self) -> anyhow::Result<Instant> {
        self.signal(Signal::KILL)
    }

    /// The contents of the log so far.
    pub(crate) fn output(&self) -> String {
        self.service.output()
    }

    /// The contents of the log after the first `offset` bytes.
    pub(crate) fn output_from(&self, offset: u64) -> String {
        self.service.output_from(offset)
    }

    /// The current size of the log, in bytes.
    pub(crate) fn output_length(&self) -> u64 {
        self.service.output_length()
    }

    /// Sends a signal. Returns the time just before it was sent.
    pub(crate) fn signal(&self, signal: Signal) -> anyhow::Result<Instant> {
        let moment = Instant::now();
        self.service.signal(signal)?;
        Ok(moment)
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub(crate) async fn end(&self, name: &str) -> anyhow::Result<()> {
        let gone = || async {
            match self.service.id().is_alive() {
                true => Err("it is still there"),
                false => Ok(()),
            }
        };
        self.signal(Signal::TERM)?;
        let what = format!("{name} to end");
        if wait_until(&what, REPEAT_AFTER, gone).await.is_err() {
            self.signal(Signal::TERM)?;
            wait_until(&what, END_IN_ORDER_MAX, gone).await?;
        }
        Ok(())
    }

    /// The resident memory, in bytes. Fails if the process has exited.
    pub(crate) fn resident(&self) -> anyhow::Result<u64> {
        let usage = self.service.id().usage();
        Ok(usage
            .context("a process that is measured has ended")?
            .resident)
    }

    /// The peak resident memory since the process started, in bytes.
    pub(crate) fn peak_resident(&self) -> anyhow::Result<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.service.id().pid))?;
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let peak = peak.context("a process that is measured has ended")?;
        Ok(peak.trim_end_matches("kB").trim().parse::<u64>()? * 1024)
    }

    /// Fails with the end of the log if the process has exited.
    pub(crate) fn check_alive(&self, name: &str) -> anyhow::Result<()> {
        if self.service.id().is_alive() {
            return Ok(());
        }
        let output = self.output();
        let lines: Vec<&str> = output.lines().collect();
        let last = lines.iter().skip(lines.len().saturating_sub(10)).copied();
        anyhow::bail!("{name} has ended:\n{}", last.collect::<Vec<_>>().join("\n"))
    }

    /// The total CPU time of the process and its live children. Fails if it has exited.
    pub(crate) fn processor_time(&self) -> anyhow::Result<Duration> {
        let own = self.service.id();
        let usage = own
            .usage()
            .context("a process that is measured has ended")?;
        let children = children(own.pid).filter_map(ProcessId::usage);
        Ok(usage.processor + children.map(|usage| usage.processor).sum::<Duration>())
    }
}

impl Drop for Contestant {
    fn drop(&mut self) {
        let family: Vec<_> = children(self.service.id().pid).collect();
        // An error means that the process has already exited.
        let _ = self.service.signal(Signal::TERM);
        let start = Instant::now();
        while self.service.id().is_alive() && start.elapsed() < END_MAX {
            std::thread::sleep(POLL_INTERVAL);
        }
        // Kill any surviving children. `Service` kills the parent.
        for child in family {
            let _ = child.signal(Signal::KILL);
        }
    }
}

/// The children of all of a process's threads.
fn children(pid: u32) -> impl Iterator<Item = ProcessId> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten()
        .flatten();
    let lists =
        threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("children")).ok());
    let pids = lists.flat_map(|list| {
        list.split_ascii_whitespace()
            .filter_map(|pid| pid.parse().ok())
            .collect::<Vec<u32>>()
    });
    pids.filter_map(ProcessId::of)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stopping_a_contestant_stops_its_children() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("log");
        let mut command = Command::new("sh");
        command.args(["-c", "sleep 600 & echo started; wait"]);
        let contestant = Contestant::start(&mut command, &log).unwrap();
        let start = Instant::now();
        while !contestant.output().contains("started") {
            assert!(start.elapsed() < END_MAX, "it does not start");
            std::thread::sleep(POLL_INTERVAL);
        }
        let family: Vec<_> = children(contestant.service.id().pid).collect();
        assert_eq!(family.len(), 1);
        drop(contestant);
        while family[0].is_alive() {
            assert!(start.elapsed() < 2 * END_MAX, "the child goes on");
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    #[test]
    fn an_exited_contestant_is_reported_with_its_last_output() {
        let directory = tempfile::tempdir().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "echo no such port; exit 1"]);
        let contestant = Contestant::start(&mut command, &directory.path().join("log")).unwrap();
        let start = Instant::now();
        let error = loop {
            assert!(start.elapsed() < END_MAX, "it does not end");
            if let Err(error) = contestant.check_alive("sh") {
                break error;
            }
            std::thread::sleep(POLL_INTERVAL);
        };
        assert_eq!(error.to_string(), "sh has ended:\nno such port");
    }
}
