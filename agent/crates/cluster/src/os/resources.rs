//! Host resources that limit the agent.
//!
//! Free space on the data disk ([`DiskSpace`]) and the file descriptor limit ([`OpenFiles`]) are read on demand.
//! The rules in [`crate::checks`] apply the thresholds defined here. [`Usage`] is for metrics. Each reading takes one or two
//! system calls, has no side effects, and fails only if the system does not provide the value.

mod threads;
mod usage;

use std::fmt;
use std::fs;
use std::io;
use std::path::Path;

use rustix::process::{Resource, Rlimit};

pub use threads::thread_readings;
pub use usage::Usage;

/// Space on the file system that holds a directory, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Space available to this process.
    pub free: u64,
    /// The size of the file system.
    pub total: u64,
}

/// The process's file descriptor limits and usage. Connections count too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenFiles {
    /// The soft limit; `None` if unlimited.
    pub soft: Option<u64>,
    /// The hard limit; `None` if unlimited.
    pub hard: Option<u64>,
    /// The number of open descriptors; `None` if the system does not report it.
    pub open: Option<u64>,
}

impl DiskSpace {
    /// A disk with fewer free bytes is nearly full, whatever its size.
    pub const FREE_MIN: u64 = 256 << 20;
    /// A disk with less than `1 / FREE_PART` of its space free is nearly full, whatever its size.
    pub const FREE_PART: u64 = 20;
    /// With fewer free bytes, writes may be refused at any moment.
    pub const FREE_CRITICAL: u64 = 32 << 20;

    /// Measures the file system at `path`, which must exist.
    ///
    /// # Errors
    /// The operating system's error.
    pub fn at(path: &Path) -> io::Result<Self> {
        let found = rustix::fs::statvfs(path)?;
        Ok(Self {
            free: found.f_bavail.saturating_mul(found.f_frsize),
            total: found.f_blocks.saturating_mul(found.f_frsize),
        })
    }

    /// Whether free space is below the warning threshold.
    pub fn is_nearly_full(self) -> bool {
        self.free < Self::FREE_MIN || self.free < self.total / Self::FREE_PART
    }

    /// Whether free space is below the critical threshold.
    pub fn is_critical(self) -> bool {
        self.free < Self::FREE_CRITICAL
    }
}

impl fmt::Display for DiskSpace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} are free", bytes(self.free), bytes(self.total))
    }
}

impl OpenFiles {
    /// The lowest usable limit: peers, clients, upstream servers and the store all share it.
    pub const SOFT_MIN: u64 = 1024;
    /// A limit sufficient for a few thousand clients. Each needs two descriptors: its own
    /// connection and one to a server.
    pub const SOFT_AMPLE: u64 = 8192;

    /// The descriptors that the agent needs besides the proxy's.
    const RESERVE_MIN: u64 = 384;

    /// The highest limit to request, because some programs size their own tables by it. macOS
    /// rejects more than its `OPEN_MAX`.
    const RAISED_MAX: u64 = if cfg!(target_os = "macos") {
        10_240
    } else {
        1 << 20
    };

    /// Raises the soft limit as far as allowed, so that thousands of watchers and clients work
    /// without tuning. Returns the new limits, which child processes inherit.
    ///
    /// # Errors
    /// The operating system's error; the limit is unchanged.
    pub fn raise() -> io::Result<Self> {
        let here = Self::of_this_process();
        let raised = here.raised();
        if raised.soft != here.soft {
            let limit = Rlimit {
                current: raised.soft,
                maximum: raised.hard,
            };
            rustix::process::setrlimit(Resource::Nofile, limit)?;
        }
        Ok(raised)
    }

    /// The limits that [`OpenFiles::raise`] would set.
    pub fn raised(self) -> Self {
        let most = self
            .hard
            .map_or(Self::RAISED_MAX, |hard| hard.min(Self::RAISED_MAX));
        Self {
            soft: self.soft.map(|soft| soft.max(most)),
            ..self
        }
    }

    /// The limits of this process, and how much of them it uses.
    pub fn of_this_process() -> Self {
        let limit = rustix::process::getrlimit(Resource::Nofile);
        let open = fs::read_dir(if cfg!(target_os = "linux") {
            "/proc/self/fd"
        } else {
            "/dev/fd"
        })
        .map(|entries| entries.count() as u64);
        Self {
            soft: limit.current,
            hard: limit.maximum,
            open: open.ok(),
        }
    }

    /// Whether new connections are about to be refused: four fifths are in use.
    pub fn is_nearly_exhausted(self) -> bool {
        match (self.soft, self.open) {
            (Some(soft), Some(open)) => open >= soft - soft / 5,
            _ => false,
        }
    }

    /// The approximate number of concurrent proxy clients that a limit allows.
    pub fn clients(soft: u64) -> u64 {
        Self::share_of_proxy(soft) / 2
    }

    /// How many descriptors the proxy may use under the current limit.
    pub fn proxy_budget() -> usize {
        let soft = rustix::process::getrlimit(Resource::Nofile).current;
        let budget = soft.and_then(|soft| usize::try_from(Self::share_of_proxy(soft)).ok());
        budget.unwrap_or(usize::MAX)
    }

    /// The rest is reserved for gossip, the writer, replication and the API: a quarter, and more of a low limit.
    fn share_of_proxy(soft: u64) -> u64 {
        soft - (soft / 4).max(Self::RESERVE_MIN.min(soft / 2))
    }
}

/// The path itself if it exists, or else the directory in which it would be created.
pub fn nearest_existing(path: &Path) -> &Path {
    let found = path.ancestors().find(|ancestor| ancestor.exists());
    found.unwrap_or(Path::new("."))
}

/// Formats a byte count for display, such as `1.4 GiB`.
pub fn bytes(count: u64) -> String {
    bytesize::ByteSize::b(count).display().iec().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn a_disk_is_nearly_full_by_percentage_or_by_bytes() {
        let space = |free, total| DiskSpace { free, total };
        assert!(!space(6 * GIB, 100 * GIB).is_nearly_full());
        assert!(space(4 * GIB, 100 * GIB).is_nearly_full(), "4 %");
        assert!(space(GIB / 8, GIB).is_nearly_full(), "128 MiB");
        assert!(!space(GIB / 8, GIB).is_critical());
        assert!(space(GIB / 64, GIB).is_critical(), "16 MiB");
        assert!(space(0, 0).is_nearly_full());
    }

    #[test]
    fn file_descriptors_are_nearly_exhausted_at_four_fifths_of_the_limit() {
        let files = |soft, open| OpenFiles {
            soft,
            hard: soft,
            open,
        };
        assert!(!files(Some(1000), Some(799)).is_nearly_exhausted());
        assert!(files(Some(1000), Some(800)).is_nearly_exhausted());
        assert!(!files(None, Some(1_000_000)).is_nearly_exhausted());
        assert!(!files(Some(1000), None).is_nearly_exhausted());
    }

    #[test]
    fn the_file_limit_is_raised_to_its_maximum_and_never_lowered() {
        let raised = |soft, hard| {
            let open = None;
            OpenFiles { soft, hard, open }.raised().soft
        };
        assert_eq!(raised(Some(1024), Some(524_288)), Some(524_288));
        assert_eq!(raised(Some(1024), Some(1 << 30)), Some(1 << 20));
        assert_eq!(raised(Some(1024), None), Some(1 << 20));
        assert_eq!(raised(Some(1 << 21), Some(1 << 30)), Some(1 << 21));
        assert_eq!(raised(None, None), None);
        let now = OpenFiles::raise().unwrap();
        assert_eq!(OpenFiles::of_this_process().soft, now.soft);
    }

    #[test]
    fn the_resources_of_this_host_can_be_read() {
        let directory = tempfile::tempdir().unwrap();
        let space = DiskSpace::at(directory.path()).unwrap();
        assert!(space.total > 0 && space.free <= space.total);
        assert!(DiskSpace::at(&directory.path().join("nowhere")).is_err());
        let before = OpenFiles::of_this_process().open.unwrap();
        let _file = tempfile::tempfile().unwrap();
        assert!(OpenFiles::of_this_process().open.unwrap() > before);
    }

    #[test]
    fn bytes_are_formatted_with_a_suitable_unit() {
        assert_eq!(bytes(0), "0 B");
        assert_eq!(bytes(3 << 29), "1.5 GiB");
    }
}
