//! Notices that the file system of a directory takes no new files, before an upload fails.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{StatVfsMountFlags, stat, statvfs};

use crate::Directories;
use crate::report::ProblemKind;
use crate::tree::Tree;

/// Other programs free a little now and then, which does not help an upload.
const FREE_BYTES_MIN: u64 = 64 << 10;
const FREE_INODES_MIN: u64 = 16;

/// What is known about the file system of a directory.
#[derive(Default)]
pub(crate) struct Storage {
    /// Why it takes no new file.
    fault: Option<String>,
    /// The mounts within the directory that took no files at the first check, and so are not meant to.
    closed_mounts: Option<BTreeSet<PathBuf>>,
    /// It has refused a peer's file during such a fault, and that file has not been stored since.
    has_refused: bool,
}

impl Tree {
    /// Blocks. After an error the last result stands, and the scanner reports the directory as unavailable.
    pub(crate) fn check_storage(&self) -> io::Result<()> {
        let root = self.root.path.canonicalize()?;
        let own = fault_at(&root)?;
        let is_replicated = |point: &PathBuf| {
            let key = point
                .strip_prefix(&root)
                .map(|key| key.as_os_str().as_bytes());
            key.is_ok_and(|key| !key.is_empty() && !self.ignore.covers(key))
        };
        let mut faults = Vec::new();
        for point in mount_points()?
            .into_iter()
            .filter(is_replicated)
            .filter(|point| point.is_dir())
        {
            faults.extend(fault_at(&point)?.map(|fault| (point, fault)));
        }
        let lacks_files = self.has_problem(ProblemKind::Unwritable);
        let mut storage = self.storage.lock();
        let closed = storage
            .closed_mounts
            .get_or_insert_with(|| faults.iter().map(|(point, _)| point.clone()).collect());
        let within = faults
            .into_iter()
            .find(|(point, _)| !closed.contains(point));
        let fault = own.or(within.map(|(_, fault)| fault));
        storage.has_refused = lacks_files && (fault.is_some() || storage.has_refused);
        storage.fault = fault;
        Ok(())
    }
}

impl Directories {
    /// Why the app cannot create files in one of the directories.
    pub fn unwritable(&self) -> Option<String> {
        self.trees()
            .iter()
            .find_map(|tree| tree.storage.lock().fault.clone())
    }

    /// Whether this node lacks other nodes' files because a file system has not taken them. Trouble with a single path
    /// does not count.
    pub fn lacks_storage(&self) -> bool {
        self.trees()
            .iter()
            .any(|tree| tree.has_problem(ProblemKind::Full) || tree.storage.lock().has_refused)
    }
}

/// Why the file system at `path` takes no new file.
fn fault_at(path: &Path) -> io::Result<Option<String>> {
    let disk = statvfs(path)?;
    let fault = if disk.f_flag.contains(StatVfsMountFlags::RDONLY)
        || is_read_only_on_host(path, &stat(path)?)
    {
        "is mounted read-only"
    } else if disk.f_files > 0 && disk.f_favail < FREE_INODES_MIN {
        "has no free inodes"
    } else if disk.f_blocks > 0 && disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN {
        "has no free space"
    } else {
        return Ok(None);
    };
    Ok(Some(format!(
        "the file system of {} {fault}",
        path.display()
    )))
}

/// The second field of each line of fstab(5).
fn mount_points() -> io::Result<Vec<PathBuf>> {
    let table = std::fs::read("/proc/self/mounts")?;
    let point = |line: &str| Some(line.split(' ').nth(1)?.replace("\\040", " ").into());
    Ok(String::from_utf8_lossy(&table)
        .lines()
        .filter_map(point)
        .collect())
}

/// The agent's unit has mounts of its own, which a read-only bind mount on the host does not change. An agent that may
/// not look at the host's mounts goes by its own.
fn is_read_only_on_host(path: &Path, own: &rustix::fs::Stat) -> bool {
    let path = Path::new("/proc/1/root").join(path.strip_prefix("/").unwrap_or(path));
    stat(&path).is_ok_and(|found| found.st_dev == own.st_dev && found.st_ino == own.st_ino)
        && statvfs(&path).is_ok_and(|disk| disk.f_flag.contains(StatVfsMountFlags::RDONLY))
}
