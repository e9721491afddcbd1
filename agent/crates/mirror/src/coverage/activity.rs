//! Tells whether the app's processes have done something that is worth another look at them.
//!
//! The kernel has no signal for a file or a connection that a process opens and keeps, but its count of descriptors
//! shows that. A short connection is seen only by chance, and so only in an app that is busy.

use std::thread;
use std::time::{Duration, Instant};

use basic_os::host::process::Process;

/// A health check's own connection is closed again after this time.
const CHECK_TIME: Duration = Duration::from_millis(300);
/// Shares of a core. Between these two, an app is busy at twice its lowest use, which is what its health checks cost.
const IDLE_SHARE: f64 = 0.01;
const BUSY_SHARE: f64 = 0.1;

#[derive(Debug)]
pub(crate) struct Activity {
    processes: Vec<Process>,
    descriptors: u64,
    cpu_time: Duration,
    measured: Instant,
    lowest_share: f64,
}

impl Activity {
    pub(crate) fn new() -> Self {
        Self {
            processes: Vec::new(),
            descriptors: 0,
            cpu_time: Duration::ZERO,
            measured: Instant::now(),
            lowest_share: BUSY_SHARE,
        }
    }

    /// Begins anew after a look. Returns whether the app has more or fewer processes than before, as while it starts.
    pub(crate) fn reset(&mut self, processes: Vec<Process>) -> bool {
        let has_changed =
            processes.len() != self.processes.len() || processes.first() != self.processes.first();
        self.processes = processes;
        self.descriptors = self.count_descriptors();
        self.measure_share();
        has_changed
    }

    /// It blocks.
    pub(crate) fn has_news(&mut self) -> bool {
        if !self.processes.iter().all(Process::is_alive) {
            return true;
        }
        let share = self.measure_share();
        self.lowest_share = self.lowest_share.min(share);
        if self.count_descriptors() > self.descriptors {
            thread::sleep(CHECK_TIME);
        }
        let count = self.count_descriptors();
        count > std::mem::replace(&mut self.descriptors, count)
            || share > (2.0 * self.lowest_share + IDLE_SHARE).min(BUSY_SHARE)
    }

    fn count_descriptors(&self) -> u64 {
        self.processes.iter().map(Process::descriptor_count).sum()
    }

    /// The share of a core that they have used since the last call.
    fn measure_share(&mut self) -> f64 {
        let before = std::mem::replace(
            &mut self.cpu_time,
            self.processes.iter().map(Process::cpu_time).sum(),
        );
        let time = std::mem::replace(&mut self.measured, Instant::now()).elapsed();
        self.cpu_time.saturating_sub(before).div_duration_f64(time)
    }
}
