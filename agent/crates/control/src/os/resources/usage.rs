//! Resource usage of this process.

use std::fs;
use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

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

/// The kernel's units for the values in `/proc`.
#[derive(Clone, Copy)]
struct Units {
    /// Clock ticks per second.
    ticks: u64,
    /// The page size in bytes.
    page: u64,
    /// The boot time in seconds since the Unix epoch.
    boot: Option<u64>,
}

impl Usage {
    /// Reads the usage of this process.
    ///
    /// # Errors
    /// `/proc` cannot be read or parsed.
    pub fn of_this_process() -> io::Result<Self> {
        let stat = fs::read_to_string("/proc/self/stat")?;
        let machine = fs::read_to_string("/proc/stat").unwrap_or_default();
        let boot = machine.lines().find_map(|line| line.strip_prefix("btime "));
        let units = Units {
            ticks: rustix::param::clock_ticks_per_second(),
            page: rustix::param::page_size() as u64,
            boot: boot.and_then(|seconds| seconds.trim().parse().ok()),
        };
        Self::read(&stat, units).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Parses a line in the format of proc_pid_stat(5).
    fn read(stat: &str, units: Units) -> Option<Self> {
        // The program name is in parentheses and may contain any character, including parentheses.
        let (_, after_name) = stat.rsplit_once(')')?;
        let fields: Vec<&str> = after_name.split_ascii_whitespace().collect();
        // The man page numbers fields from 1; the first one after the name is field 3.
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        let time = |ticks: u64| {
            let nanos = u128::from(ticks) * 1_000_000_000 / u128::from(units.ticks.max(1));
            u64::try_from(nanos).ok().map(Duration::from_nanos)
        };
        let boot = units.boot.map(Duration::from_secs);
        let began = boot.and_then(|boot| boot.checked_add(time(field(22)?)?));
        Some(Self {
            processor: time(field(14)?.checked_add(field(15)?)?)?,
            address_space: field(23)?,
            resident: field(24)?.checked_mul(units.page)?,
            began: began.and_then(|began| UNIX_EPOCH.checked_add(began)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNITS: Units = Units {
        ticks: 100,
        page: 4096,
        boot: Some(1_000),
    };

    #[test]
    fn a_stat_line_is_parsed_whatever_the_program_name() {
        let line =
            "7 (a ) S 1 (b) S 1 7 7 0 -1 4194560 1 0 0 0 150 50 0 0 20 0 9 0 250 8192 3 184467";
        let usage = Usage::read(line, UNITS).unwrap();
        assert_eq!(usage.processor, Duration::from_secs(2));
        assert_eq!((usage.address_space, usage.resident), (8192, 3 * 4096));
        let began = UNIX_EPOCH + Duration::from_millis(1_002_500);
        assert_eq!(usage.began, Some(began));
        let unknown = Units {
            boot: None,
            ..UNITS
        };
        assert_eq!(Usage::read(line, unknown).unwrap().began, None);
    }

    #[test]
    fn a_truncated_or_invalid_stat_line_yields_nothing() {
        for line in [
            "",
            "7 (a",
            "7 (a) S 1 7",
            "7 (a) S 1 7 7 0 -1 0 1 0 0 0 x 1 0 0 20 0 9 0 1 1 1",
        ] {
            assert_eq!(Usage::read(line, UNITS), None, "{line}");
        }
        let most = u64::MAX;
        let line =
            format!("7 (a) S 1 7 7 0 -1 0 1 0 0 0 {most} {most} 0 0 20 0 9 0 {most} 1 {most}");
        assert_eq!(Usage::read(&line, UNITS), None);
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
