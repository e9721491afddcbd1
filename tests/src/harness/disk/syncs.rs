//! Injects faults into `fsync` and `fdatasync` with strace.
//!
//! With `-D`, the spawned child is the traced process itself, so it can be signalled and waited for
//! like any other. The tracer exits with it. strace counts calls per thread and per system call, so
//! every thread that reaches its Nth call of one kind gets the fault.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use super::{DiskError, run};
use crate::harness::process::around;

/// A fault to inject into selected sync calls of a process.
#[derive(Clone, Debug)]
pub struct SyncFault {
    /// The system calls that are counted and can be affected.
    pub calls: Calls,
    /// The fault to inject.
    pub fault: Fault,
    /// Which of the counted calls are affected.
    pub when: When,
    /// If set, only calls on this file are counted.
    pub file: Option<PathBuf>,
}

/// System calls that make data durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Calls {
    /// fsync(2) and fdatasync(2).
    All,
    /// fdatasync(2) only, which logs and databases call after appending.
    Data,
}

/// The effect on a sync call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The process is killed before the call runs.
    Kill,
    /// The call is skipped and fails with `EIO`.
    Fail,
    /// The call is delayed by this duration.
    Delay(Duration),
}

/// Selects calls by number, counted from 1 per thread and per system call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// Only the Nth call.
    Nth(u32),
    /// Calls at a regular interval.
    Every {
        /// The number of the first affected call.
        first: u32,
        /// The interval, in calls.
        step: u32,
    },
}

impl SyncFault {
    /// Checks that fault injection works on this machine.
    ///
    /// # Errors
    /// When strace is not installed, or this process is not permitted to trace another.
    pub fn check() -> Result<(), DiskError> {
        let mut strace = Command::new("strace");
        strace.args(["-f", "-qq", "-o", "/dev/null", "true"]);
        run("strace", "strace", &mut strace)
    }

    /// Wraps `command` in an strace invocation that injects the fault.
    pub fn around(&self, command: &Command) -> Command {
        let calls = match self.calls {
            Calls::All => "fsync,fdatasync",
            Calls::Data => "fdatasync",
        };
        let fault = match self.fault {
            Fault::Kill => "signal=KILL".to_owned(),
            Fault::Fail => "error=EIO".to_owned(),
            Fault::Delay(delay) => format!("delay_enter={}", delay.as_micros()),
        };
        let when = match self.when {
            When::Nth(number) => number.to_string(),
            When::Every { first, step } => format!("{first}+{step}"),
        };
        let mut strace = Command::new("strace");
        strace.args(["-D", "-f", "-qq", "-o", "/dev/null"]);
        if self.fault != Fault::Kill {
            // With seccomp the tracee stops only at these calls, so others have almost no overhead.
            // However, a signal cannot be injected at a seccomp stop.
            strace.arg("--seccomp-bpf");
        }
        strace.args(["-e", &format!("trace={calls}")]);
        strace.args(["-e", &format!("inject={calls}:{fault}:when={when}")]);
        if let Some(file) = &self.file {
            strace.arg("-P").arg(file);
        }
        strace.arg("--");
        around(strace, command)
    }
}
