//! A small tmpfs that a test can fill completely.
//!
//! Each mount is named after its process, so the next run can identify and remove the mounts of a
//! crashed run.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{DiskError, run};
use crate::harness::process::ProcessId;

/// The prefix of each mount's name. The pid follows it.
const PREFIX: &str = "basic-tests-";
/// The file that consumes the free space.
const FILLER: &str = "filler";
/// The file system's allocation unit, in bytes.
const BLOCK: usize = 4096;

/// A mounted tmpfs. Dropping it unmounts it and discards its contents.
#[derive(Debug)]
pub struct SmallDisk {
    path: PathBuf,
}

impl SmallDisk {
    /// Mounts a tmpfs of size `bytes` at `at`, creating the directory if necessary.
    ///
    /// # Errors
    /// When this process is not permitted to mount, or `mount` is not installed.
    pub fn mount(at: &Path, bytes: u64) -> Result<Self, DiskError> {
        remove_leftovers();
        fs::create_dir_all(at).map_err(|source| DiskError::Io {
            attempt: "cannot make the directory to mount at",
            source,
        })?;
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={bytes},mode=0700")]);
        mount.arg(format!("{PREFIX}{}", std::process::id()));
        run("mount", "mount", mount.arg(at))?;
        Ok(Self {
            path: at.to_owned(),
        })
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Consumes all free space. Returns the size of the filler file in bytes.
    ///
    /// # Errors
    /// On any I/O error other than a write's `ENOSPC`.
    pub fn fill(&self) -> io::Result<u64> {
        let path = self.path.join(FILLER);
        let mut filler = File::options().create(true).append(true).open(&path)?;
        loop {
            match filler.write_all(&[0; BLOCK]) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::StorageFull => break,
                Err(error) => return Err(error),
            }
        }
        Ok(filler.metadata()?.len())
    }

    /// Frees the space that [`fill`](Self::fill) consumed.
    ///
    /// # Errors
    /// When the filler file cannot be removed.
    pub fn make_room(&self) -> io::Result<()> {
        fs::remove_file(self.path.join(FILLER))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A lazy unmount succeeds even while a process has files open. If it fails, the next run
        // cleans up.
        let _ = Command::new("umount").arg("-l").arg(&self.path).output();
    }
}

/// Unmounts the disks of processes that have exited.
fn remove_leftovers() {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    for (maker, path) in mounts.lines().filter_map(ours) {
        if !ProcessId::of(maker).is_some_and(ProcessId::is_alive) {
            // A failure only wastes a few megabytes of memory.
            let _ = Command::new("umount").arg("-l").arg(path).output();
        }
    }
}

/// Parses a line of `/proc/self/mounts`. Returns the owner's pid and the mount point if the harness
/// created the mount.
fn ours(line: &str) -> Option<(u32, &str)> {
    let (name, rest) = line.split_once(' ')?;
    let maker = name.strip_prefix(PREFIX)?.parse().ok()?;
    Some((maker, rest.split(' ').next()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_harness_mount_identifies_its_creator() {
        let line = "basic-tests-12 /a/node-1/data tmpfs rw,relatime,size=4096k 0 0";
        assert_eq!(ours(line), Some((12, "/a/node-1/data")));
        assert_eq!(ours("tmpfs /tmp tmpfs rw 0 0"), None);
    }

    #[test]
    fn a_full_disk_accepts_writes_after_space_is_freed() {
        let directory = tempfile::tempdir().unwrap();
        let place = directory.path().join("disk");
        let disk = match SmallDisk::mount(&place, 1 << 20) {
            Ok(disk) => disk,
            Err(error) if std::env::var_os("CI").is_none() => {
                return eprintln!("skipped: no small disk: {error}");
            }
            Err(error) => panic!("no small disk, and in CI a skip is a failure: {error}"),
        };
        assert!((1..=1 << 20).contains(&disk.fill().unwrap()));
        let refused = fs::write(disk.path().join("more"), [1; BLOCK]).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::StorageFull);
        disk.make_room().unwrap();
        fs::write(disk.path().join("more"), [1; BLOCK]).unwrap();
        drop(disk);
        assert!(!place.join("more").exists(), "it is unmounted");
    }
}
