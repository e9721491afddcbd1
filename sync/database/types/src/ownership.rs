//! Keeps the files that the agent creates for SQLite writable by an app that has another user.
//!
//! Everything works by path, because closing any descriptor of a file drops the process's locks on it.

use std::fs::{self, Metadata, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown};
use std::path::Path;

use basic_os::paths::{self, Intent, Place};

/// The write-ahead log, its index, and the agent's lock.
const SUFFIXES: [&str; 3] = ["-wal", "-shm", ".basic-agent-lock"];

/// Gives the files beside a database its owner, group and mode, as far as this process may. SQLite
/// creates them with the group of whichever process opens the database first.
pub fn share_sqlite_files(database: &Path) {
    let Ok(place) = paths::resolve(database, Intent::Write) else {
        return;
    };
    let Ok(model) = place.metadata() else {
        return;
    };
    for suffix in SUFFIXES {
        let mut name = place.name().to_owned();
        name.push(suffix);
        inherit(&place.parent().join(name), &model);
    }
}

/// Gives a database that the agent has just created to the owner or the group of its directory.
pub fn share_new_database(place: &Place) {
    if let Ok(directory) = place.parent().metadata() {
        inherit(&place.parent().join(place.name()), &directory);
    }
}

fn inherit(path: &Path, model: &Metadata) {
    let is_foreign = |own: &Metadata| {
        own.is_file() && own.nlink() == 1 && (own.uid(), own.gid()) != (model.uid(), model.gid())
    };
    if !path.symlink_metadata().is_ok_and(|own| is_foreign(&own)) {
        return;
    }
    // Only root can give a file away, and others can use only their own groups. `status` reports
    // an app that is locked out nevertheless.
    if lchown(path, Some(model.uid()), Some(model.gid())).is_err()
        && lchown(path, None, Some(model.gid())).is_ok()
    {
        let _ = fs::set_permissions(path, Permissions::from_mode(model.mode() & 0o666 | 0o600));
    }
}
