//! The id and name of the process that holds a port or the store.
//!
//! `/proc/locks` gives the holder of a file lock. Files of processes in another namespace or of another user are
//! hidden; the holder is then unknown, which is not an error. Only the program name is read, because arguments may
//! contain secrets.

use std::fmt;
use std::fs;
use std::path::Path;

use basic_os::host::process::Process;

/// A process that holds a port or a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Holder {
    /// Its id.
    pub(super) pid: u32,
    /// The name of its program, cut off by the kernel after 15 bytes.
    pub(super) program: Option<String>,
}

impl Holder {
    /// Who holds a lock on the file at `path`, if that can be seen from here.
    pub(super) fn of_lock(path: &Path) -> Option<Self> {
        let metadata = rustix::fs::stat(path).ok()?;
        let device = metadata.st_dev;
        let file = format!(
            "{:02x}:{:02x}:{}",
            rustix::fs::major(device),
            rustix::fs::minor(device),
            metadata.st_ino
        );
        let locks = fs::read_to_string("/proc/locks").ok()?;
        lock_owner(&locks, &file).map(Self::of_process)
    }

    fn of_process(pid: u32) -> Self {
        Process::of(pid).map_or(Self { pid, program: None }, Self::from)
    }
}

impl From<Process> for Holder {
    fn from(process: Process) -> Self {
        Self {
            pid: process.pid,
            program: Some(process.name),
        }
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.program {
            Some(program) => write!(f, "process {} ({program})", self.pid),
            None => write!(f, "process {}", self.pid),
        }
    }
}

/// The owner of a lock of the kind that a store takes (flock(2)), in the text of `/proc/locks`.
fn lock_owner(locks: &str, file: &str) -> Option<u32> {
    locks.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        // A line that waits for a lock has an arrow in front.
        match fields.as_slice() {
            [_, "FLOCK", _, _, pid, on, ..] if *on == file => {
                pid.parse().ok().filter(|pid| *pid != 0)
            }
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    #[test]
    fn the_holder_of_a_lock_is_this_process() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("store");
        let file = File::create(&path).unwrap();
        assert_eq!(Holder::of_lock(&path), None);
        file.lock().unwrap();
        let line = fs::read_to_string("/proc/locks").unwrap_or_default();
        let own = format!(" {} ", std::process::id());
        // Where locks are not shown (some containers), the holder is not known.
        if line.contains(&own) {
            assert_eq!(Holder::of_lock(&path).unwrap().pid, std::process::id());
        }
    }

    #[test]
    fn a_lock_belongs_to_its_holder_and_not_to_a_waiter() {
        let locks = "1: FLOCK  ADVISORY  WRITE 19456 fe:00:5308500 0 EOF\n\
                     1: -> FLOCK  ADVISORY  WRITE 20000 fe:00:77 0 EOF\n\
                     2: OFDLCK ADVISORY  WRITE -1 fe:00:77 0 EOF\n\
                     3: FLOCK  ADVISORY  WRITE 0 fe:00:88 0 EOF\n";
        assert_eq!(lock_owner(locks, "fe:00:5308500"), Some(19456));
        assert_eq!(lock_owner(locks, "fe:00:77"), None);
        assert_eq!(lock_owner(locks, "fe:00:88"), None, "of another namespace");
    }
}
