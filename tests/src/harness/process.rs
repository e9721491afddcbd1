//! Starts detached processes, and identifies, signals and measures them.
//!
//! A pid may have been reused. A [`ProcessId`] therefore includes the start time, and [`boot_id`]
//! identifies the boot. A signal is sent only if all of them match. A zombie counts as gone
//! once it has no other thread left.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};
use serde::{Deserialize, Serialize};

/// A process that cannot be mistaken for a later one with the same pid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessId {
    /// The operating system's process id.
    pub pid: u32,
    /// The start time, in clock ticks since boot.
    pub started: u64,
}

/// The run state of a live process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// Running or sleeping.
    Running,
    /// Stopped by a signal, until it receives SIGCONT.
    Stopped,
}

/// A snapshot of a process's resource usage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The resident set size, in bytes.
    pub resident: u64,
    /// The anonymous part of the resident set (heap and stacks), in bytes.
    pub anonymous: u64,
    /// The CPU time of all threads since the process started.
    pub processor: Duration,
    /// The number of open file descriptors.
    pub open_files: usize,
}

impl ProcessId {
    /// The process that has this pid now; `None` if there is none.
    pub fn of(pid: u32) -> Option<Self> {
        let stat = Stat::read(pid)?;
        Some(Self {
            pid,
            started: stat.started,
        })
    }

    /// The run state; `None` once the process has exited.
    pub fn activity(self) -> Option<Activity> {
        let stat = Stat::read(self.pid)?;
        stat.activity().filter(|_| stat.started == self.started)
    }

    /// Whether the process has not exited. A stopped process is alive.
    pub fn is_alive(self) -> bool {
        self.activity().is_some()
    }

    /// Sends a signal. Returns whether there was a process to send it to.
    ///
    /// # Errors
    /// When the operating system does not permit it.
    pub fn signal(self, signal: Signal) -> io::Result<bool> {
        if !self.is_alive() {
            return Ok(false);
        }
        let Some(pid) = i32::try_from(self.pid).ok().and_then(Pid::from_raw) else {
            return Ok(false);
        };
        match kill_process(pid, signal) {
            Ok(()) => Ok(true),
            Err(rustix::io::Errno::SRCH) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// The current resource usage; `None` once the process has exited.
    pub fn usage(self) -> Option<Usage> {
        let stat = Stat::read(self.pid).filter(|stat| stat.started == self.started)?;
        let ticks_per_second = rustix::param::clock_ticks_per_second();
        let resident = stat.resident_pages * rustix::param::page_size() as u64;
        let processor = Duration::from_millis(stat.ticks * 1000 / ticks_per_second.max(1));
        let open_files = fs::read_dir(format!("/proc/{}/fd", self.pid)).ok()?.count();
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid)).ok()?;
        let kibibytes = status.split_once("RssAnon:")?.1.split_whitespace().next()?;
        Some(Usage {
            resident,
            anonymous: kibibytes.parse::<u64>().ok()? << 10,
            processor,
            open_files,
        })
    }
}

/// Starts a process that outlives this one.
///
/// It runs in its own process group, so that Ctrl-C at the terminal does not reach it. It has no
/// standard input and appends all its output to `log`.
///
/// # Errors
/// When the log cannot be opened or the process cannot be started.
pub fn spawn_detached(command: &mut Command, log: &Path) -> io::Result<ProcessId> {
    let log = OpenOptions::new().create(true).append(true).open(log)?;
    let child = command
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .process_group(0)
        .spawn()?;
    // An unreaped child always has an entry in /proc, even as a zombie.
    ProcessId::of(child.id()).ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))
}

/// Wraps `inner` in a launcher such as strace: appends its command line to `outer`, and copies its
/// environment and working directory.
pub fn around(mut outer: Command, inner: &Command) -> Command {
    outer.arg(inner.get_program()).args(inner.get_args());
    for (name, value) in inner.get_envs() {
        match value {
            Some(value) => outer.env(name, value),
            None => outer.env_remove(name),
        };
    }
    if let Some(directory) = inner.get_current_dir() {
        outer.current_dir(directory);
    }
    outer
}

/// The kernel's boot id, which changes at every boot.
///
/// # Errors
/// When the id cannot be read from `/proc`.
pub fn boot_id() -> io::Result<String> {
    let id = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    Ok(id.trim().to_owned())
}

/// The fields of /proc/PID/stat that are used here.
struct Stat {
    state: char,
    threads: u64,
    ticks: u64,
    started: u64,
    resident_pages: u64,
}

impl Stat {
    fn read(pid: u32) -> Option<Self> {
        Self::parse(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
    }

    fn activity(&self) -> Option<Activity> {
        match self.state {
            // The state is the first thread's. The process keeps its locks and ports until its last thread has exited.
            'Z' | 'X' if self.threads <= 1 => None,
            'T' | 't' => Some(Activity::Stopped),
            _ => Some(Activity::Running),
        }
    }

    /// Fields are numbered as in proc_pid_stat(5): the state is field 3.
    fn parse(line: &str) -> Option<Self> {
        // Field 2 is the name in parentheses. It may itself contain parentheses and spaces, so
        // fields are counted from the last `)`.
        let (_, after_name) = line.rsplit_once(')')?;
        let fields: Vec<&str> = after_name.split_ascii_whitespace().collect();
        let number = |field: usize| fields.get(field - 3)?.parse::<u64>().ok();
        Some(Self {
            state: fields.first()?.chars().next()?,
            threads: number(20)?,
            ticks: number(14)? + number(15)?,
            started: number(22)?,
            resident_pages: number(24)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::wait::wait_until;

    const LIMIT: Duration = Duration::from_secs(30);

    fn sleeper(directory: &tempfile::TempDir) -> ProcessId {
        let log = directory.path().join("log");
        spawn_detached(Command::new("sleep").arg("600"), &log).unwrap()
    }

    #[tokio::test]
    async fn a_stopped_process_continues_and_a_killed_one_is_gone() {
        let directory = tempfile::tempdir().unwrap();
        let process = sleeper(&directory);
        let becomes = |wanted| {
            wait_until(format!("{wanted:?}"), LIMIT, move || {
                let now = process.activity();
                std::future::ready(if now == wanted {
                    Ok(())
                } else {
                    Err(format!("{now:?}"))
                })
            })
        };
        assert!(process.signal(Signal::STOP).unwrap());
        becomes(Some(Activity::Stopped)).await.unwrap();
        assert!(process.signal(Signal::CONT).unwrap());
        becomes(Some(Activity::Running)).await.unwrap();
        assert!(process.signal(Signal::KILL).unwrap());
        becomes(None).await.unwrap();
        assert!(!process.signal(Signal::KILL).unwrap());
    }

    #[test]
    fn a_recycled_pid_is_never_signalled() {
        let directory = tempfile::tempdir().unwrap();
        let process = sleeper(&directory);
        let earlier = ProcessId {
            started: process.started - 1,
            ..process
        };
        assert!(!earlier.signal(Signal::KILL).unwrap());
        assert!(process.is_alive());
        assert!(process.signal(Signal::KILL).unwrap());
    }

    #[test]
    fn a_name_with_parentheses_does_not_shift_the_fields() {
        let line = "7 (a) b (c) T 1 2 3 4 5 6 7 8 9 10 40 2 13 14 15 16 17 18 99 20 33";
        let stat = Stat::parse(line).unwrap();
        assert_eq!(
            (stat.state, stat.ticks, stat.started, stat.resident_pages),
            ('T', 42, 99, 33)
        );
    }

    #[test]
    fn a_zombie_is_alive_until_its_last_thread_has_exited() {
        let activity = |threads: u32| {
            let line = format!("7 (a) Z 1 2 3 4 5 6 7 8 9 10 40 2 13 14 15 16 {threads} 0 99 0 0");
            Stat::parse(&line).unwrap().activity()
        };
        assert_eq!(activity(3), Some(Activity::Running));
        assert_eq!(activity(1), None);
    }

    #[test]
    fn this_process_uses_memory_and_files() {
        let usage = ProcessId::of(std::process::id()).unwrap().usage().unwrap();
        assert!(usage.resident > 0 && usage.open_files > 0);
    }
}
