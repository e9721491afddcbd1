//! Stops processes that the agent has not launched.

use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::host::process::Process;

const STOP_MAX: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Asks them to end, and kills those that have not after 3 seconds. It blocks.
pub fn stop_all(processes: &[&Process]) {
    let deadline = Instant::now() + STOP_MAX;
    signal(processes, Signal::TERM);
    while processes.iter().any(|process| process.is_alive()) && Instant::now() < deadline {
        thread::sleep(POLL_INTERVAL);
    }
    signal(processes, Signal::KILL);
}

fn signal(processes: &[&Process], signal: Signal) {
    let alive = processes.iter().filter(|process| process.is_alive());
    for pid in alive.filter_map(|process| Pid::from_raw(process.pid.cast_signed())) {
        // The process may have ended meanwhile.
        let _ = kill_process(pid, signal);
    }
}
