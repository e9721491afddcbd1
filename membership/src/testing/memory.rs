//! The memory usage of this process, as reported by Linux.
//!
//! A test that asserts on it must have the process to itself, which is how
//! `cargo nextest` runs each test.

use std::fs;

/// Watches the peak of resident memory from one moment on.
pub(crate) struct PeakMemory {
    resident_before: u64,
}

impl PeakMemory {
    /// Resets the recorded peak.
    pub(crate) fn watch() -> PeakMemory {
        // See proc_pid_clear_refs(5): 5 resets the peak to what is resident now.
        fs::write("/proc/self/clear_refs", "5").unwrap();
        PeakMemory {
            resident_before: status("VmRSS:"),
        }
    }

    /// Prints the peak growth of resident memory and asserts that it is at most `bytes`.
    #[track_caller]
    pub(crate) fn assert_growth_below(&self, bytes: u64) {
        let growth = status("VmHWM:").saturating_sub(self.resident_before);
        eprintln!("resident memory grew by {} KiB at its peak", growth / 1024);
        assert!(growth <= bytes, "{growth} bytes");
    }
}

/// Reads a field of /proc/self/status and converts it from KiB to bytes.
fn status(field: &str) -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    let value = line.unwrap().split_whitespace().next().unwrap();
    value.parse::<u64>().unwrap() * 1024
}
