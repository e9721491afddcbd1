//! Resource usage of this process.

use std::fs;
use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use procfs_core::FromRead as _;
use procfs_core::process::Stat;

/// Memory and CPU time of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// CPU time, user and system.
    pub processor: Duration,
    /// Resident memory in bytes.
    pub resident: u64,
    /// Virtual memory size in bytes.
    pub address_space: u64,
    /// The start time, accurate to about a second; `None` if the system does not report it.
    pub began: Option<SystemTime>,
}

impl Usage {
    /// Reads the usage of this process.
    ///
    /// # Errors
    /// `/proc` cannot be read or parsed.
    pub fn of_this_process() -> io::Result<Self> {
        let stat = Stat::from_file("/proc/self/stat").map_err(io::Error::other)?;
        let machine = fs::read_to_string("/proc/stat").unwrap_or_default();
        let boot = machine.lines().find_map(|line| line.strip_prefix("btime "));
        let boot = boot.and_then(|seconds| seconds.trim().parse().ok());
        Ok(Self::new(&stat, boot.map(Duration::from_secs)))
    }

    /// `boot` is the time of the boot since the Unix epoch.
    pub(super) fn new(stat: &Stat, boot: Option<Duration>) -> Self {
        let ticks_per_second =
            u32::try_from(rustix::param::clock_ticks_per_second()).unwrap_or(u32::MAX);
        let time = |ticks| Duration::from_secs(ticks) / ticks_per_second.max(1);
        let began = boot.and_then(|boot| boot.checked_add(time(stat.starttime)));
        Self {
            processor: time(stat.utime.saturating_add(stat.stime)),
            address_space: stat.vsize,
            resident: stat.rss.saturating_mul(rustix::param::page_size() as u64),
            began: began.and_then(|began| UNIX_EPOCH.checked_add(began)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stat_line_is_parsed_whatever_the_program_name() {
        let line = "7 (a ) S 1 (b) S 1 7 7 0 -1 4194560 1 0 0 0 150 50 0 0 20 0 9 0 250 8192 3 184467 0 0 0 0 0 0 0 0 0 0 0 0";
        let stat = Stat::from_read(line.as_bytes()).unwrap();
        let usage = Usage::new(&stat, Some(Duration::from_secs(1_000)));
        assert_eq!(usage.processor, Duration::from_secs(2));
        assert_eq!(usage.address_space, 8192);
        assert_eq!(usage.resident, 3 * rustix::param::page_size() as u64);
        let began = UNIX_EPOCH + Duration::from_millis(1_002_500);
        assert_eq!(usage.began, Some(began));
        assert_eq!(Usage::new(&stat, None).began, None);
    }

    #[test]
    fn this_process_has_a_start_time_and_resident_memory() {
        let usage = Usage::of_this_process().unwrap();
        assert!(usage.resident > 0 && usage.address_space >= usage.resident);
        let age = SystemTime::now().duration_since(usage.began.unwrap());
        assert!(
            age.is_ok_and(|age| age < Duration::from_secs(24 * 3600)),
            "{usage:?}"
        );
    }
}
