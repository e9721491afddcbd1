//! Signals the process that a pid file names.

use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::process::{Pid, Signal, geteuid, kill_process};

const BYTES_MAX: u64 = 4096;

/// Root signals only a process that the file's owner could signal itself. It blocks.
pub(super) fn signal(path: &Path, signal: Signal) -> io::Result<()> {
    let file = basic_os::paths::open(path)?;
    let owner = file.metadata()?.uid();
    let text = io::read_to_string(file.take(BYTES_MAX))?;
    let first = text.split_whitespace().next();
    let pid = first.and_then(|pid| pid.parse::<i32>().ok());
    // Zero and negative numbers would signal whole groups.
    let pid = pid.filter(|pid| *pid > 0).and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| io::Error::other("not a process id"))?;
    if geteuid().is_root() && owner != 0 && user_of(pid).is_some_and(|user| user != owner) {
        return Err(io::Error::other(
            "the process belongs to another account than the file",
        ));
    }
    Ok(kill_process(pid, signal)?)
}

/// The real user of a process.
fn user_of(pid: Pid) -> Option<u32> {
    let status = std::fs::read(format!("/proc/{}/status", pid.as_raw_pid())).ok()?;
    let status = String::from_utf8_lossy(&status);
    let users = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
    users.split_whitespace().next()?.parse().ok()
}
