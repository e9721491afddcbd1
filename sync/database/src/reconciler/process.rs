//! What `/proc` says about the server's process.

use std::fs;
use std::time::{Duration, Instant};

use basic_os::paths;
use basic_writer::Node;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

use crate::TICK;
use crate::data::directory::Directory;
use crate::engine::{Engine, PID_FILE};

/// How long an orphaned server gets to stop. It was signalled when its agent ended, and a clean stop saves a recovery.
const STOP_MAX: Duration = Duration::from_secs(10);

pub(super) fn pid(directory: &Directory) -> Option<i32> {
    let text = paths::read_to_string(directory.join(PID_FILE)).ok()?;
    text.trim().parse().ok().filter(|pid| *pid > 0)
}

/// Whether the server's program has been replaced since it started.
pub(super) fn is_outdated(directory: &Directory) -> bool {
    let program = pid(directory).and_then(|pid| fs::read_link(format!("/proc/{pid}/exe")).ok());
    program.is_some_and(|program| program.to_string_lossy().ends_with(" (deleted)"))
}

/// How often the server's main thread, which accepts the connections, has given up the CPU. `None` if that is unknown, or if the
/// thread runs or waits for the CPU.
pub(super) fn wakeups_if_asleep(directory: &Directory) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", pid(directory)?)).ok()?;
    let field = |name| {
        status
            .lines()
            .find_map(|line| Some(line.strip_prefix(name)?.trim()))
    };
    let is_asleep = !field("State:")?.starts_with('R');
    field("voluntary_ctxt_switches:")?
        .parse()
        .ok()
        .filter(|_| is_asleep)
}

/// Ends a server that an earlier process of this agent has left behind. Only a process with this
/// node's id among its arguments is touched.
pub(super) async fn end_orphan(engine: &dyn Engine, node: &Node) {
    let Some(pid) = pid(engine.directory()) else {
        return;
    };
    let is_own = || {
        let words = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let signature = engine.signature(node);
        engine.is_in_use() && words.split(['\0', ' ']).any(|word| word == signature)
    };
    let began = Instant::now();
    while is_own() {
        if began.elapsed() >= STOP_MAX {
            tracing::warn!(pid, "killing the database server of an earlier agent");
            let path = format!("/proc/{pid}/task/{pid}/children");
            let children = fs::read_to_string(path).unwrap_or_default();
            let children = children
                .split_whitespace()
                .filter_map(|pid| pid.parse().ok());
            for process in children.chain([pid]).filter_map(Pid::from_raw) {
                let _ = kill_process(process, Signal::KILL);
            }
            return sleep(10 * TICK).await;
        }
        sleep(TICK).await;
    }
}
