//! The directory in which a continuous backup is replayed. Its process holds a lock on it.

use std::fs::File;
use std::path::Path;

use basic_database_types::{Code, Error};
use basic_os::paths;

use crate::Result;
use crate::data::directory::{Directory, Owner};
use crate::reconciler::control_loop::random;

/// Follows the name of the server's directory, and precedes the workspace's id.
const INFIX: &str = ".replay-";

/// Dropping it deletes it.
pub(super) struct Workspace {
    pub(super) directory: Directory,
    /// Names it to the agent of the same host.
    pub(super) id: String,
    _lock: File,
}

impl Workspace {
    /// Creates one in `scratch`.
    pub(super) fn inside(scratch: &Path, owner: Option<Owner>) -> Result<Self> {
        let mut name = Directory::open(scratch)?.child("database");
        name.owner = owner.unwrap_or(name.owner);
        Self::beside(&name)
    }

    /// Creates one from which a rename can replace `data`, and deletes those that killed processes have left there.
    pub(super) fn beside(data: &Directory) -> Result<Self> {
        let parent = data.parent();
        let prefix = data.sibling(INFIX).path;
        let prefix = prefix.file_name().unwrap_or_default().to_string_lossy();
        for name in parent.names()?.iter().filter(|it| it.starts_with(&*prefix)) {
            let left = parent.child(name);
            if paths::open(&left.path).is_ok_and(|lock| lock.try_lock().is_ok()) {
                left.delete()?;
            }
        }
        let id = format!("{:016x}", random()?);
        let directory = Self::find(data, &id)?;
        directory.create()?;
        let lock = paths::open(&directory.path)?;
        lock.lock()?;
        Ok(Self {
            directory,
            id,
            _lock: lock,
        })
    }

    /// Where the one with this id would be.
    pub(super) fn find(data: &Directory, id: &str) -> Result<Directory> {
        if id.len() > 16 || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(Error::new(Code::Invalid, "that is not the id of a replay"));
        }
        Ok(data.sibling(&format!("{INFIX}{id}")))
    }

    pub(super) fn data(&self) -> Directory {
        self.directory.child("data")
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        // The agent must never take data that is partly deleted.
        let deleted = self.directory.sibling("-deleted");
        if paths::rename(&self.directory.path, &deleted.path).is_ok() {
            // The next replay deletes what remains.
            let _ = deleted.delete();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_workspace_without_a_process_is_deleted() {
        let scratch = tempfile::tempdir().unwrap();
        let data = Directory::open(&scratch.path().join("data")).unwrap();
        let left = Workspace::find(&data, "1f").unwrap();
        left.create().unwrap();
        let first = Workspace::beside(&data).unwrap();
        drop(Workspace::beside(&data).unwrap());
        assert_eq!(
            data.parent().names().unwrap(),
            [format!("data.replay-{}", first.id)]
        );
        assert!(Workspace::find(&data, "/../..").is_err());
    }
}
