//! Notices that the file system of a directory takes no new files, before an upload fails.

use std::io;
use std::path::Path;

use rustix::fs::{StatVfsMountFlags, fstat, fstatvfs, stat, statvfs};

use crate::Directories;
use crate::report::ProblemKind;
use crate::tree::Tree;

/// Other programs free a little now and then, which does not help an upload.
const FREE_BYTES_MIN: u64 = 64 << 10;
const FREE_INODES_MIN: u64 = 16;

/// What is known about the file system of a directory.
#[derive(Default)]
pub(crate) struct Storage {
    /// Why it takes no new file, as the end of a sentence.
    fault: Option<&'static str>,
    /// It has refused a peer's file during such a fault, and that file has not been stored since.
    has_refused: bool,
}

impl Tree {
    /// Blocks. After an error the last result stands, and the scanner reports the directory as unavailable.
    pub(crate) fn check_storage(&self) -> io::Result<()> {
        let root = self.root.open()?;
        let disk = fstatvfs(&root)?;
        let fault = if disk.f_flag.contains(StatVfsMountFlags::RDONLY)
            || is_read_only_on_host(&self.root.path, &fstat(&root)?)
        {
            Some("is mounted read-only")
        } else if disk.f_files > 0 && disk.f_favail < FREE_INODES_MIN {
            Some("has no free inodes")
        } else if disk.f_blocks > 0 && disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN
        {
            Some("has no free space")
        } else {
            None
        };
        let lacks_files = self.has_problem(ProblemKind::Unwritable);
        let mut storage = self.storage.lock();
        storage.has_refused = lacks_files && (fault.is_some() || storage.has_refused);
        storage.fault = fault;
        Ok(())
    }
}

impl Directories {
    /// Why the app cannot create files in one of the directories.
    #[doc(hidden)]
    pub fn unwritable(&self) -> Option<String> {
        self.0.trees.iter().find_map(|tree| {
            let fault = tree.storage.lock().fault?;
            Some(format!(
                "the file system of {} {fault}",
                tree.root.path.display()
            ))
        })
    }

    /// Whether this node lacks other nodes' files because a file system has not taken them. Trouble with a single path
    /// does not count.
    #[doc(hidden)]
    pub fn lacks_storage(&self) -> bool {
        let mut trees = self.0.trees.iter();
        trees.any(|tree| tree.has_problem(ProblemKind::Full) || tree.storage.lock().has_refused)
    }
}

/// The agent's unit has mounts of its own, which a read-only bind mount on the host does not change. An agent that may
/// not look at the host's mounts goes by its own.
fn is_read_only_on_host(path: &Path, own: &rustix::fs::Stat) -> bool {
    let path = Path::new("/proc/1/root").join(path.strip_prefix("/").unwrap_or(path));
    stat(&path).is_ok_and(|found| found.st_dev == own.st_dev && found.st_ino == own.st_ino)
        && statvfs(&path).is_ok_and(|disk| disk.f_flag.contains(StatVfsMountFlags::RDONLY))
}
