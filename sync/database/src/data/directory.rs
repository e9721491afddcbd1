//! The server's data directory: who owns it, the agent's file in it, and its replacement by a copy.

use std::ffi::OsString;
use std::fs::DirBuilder;
use std::io::{self, Read as _, Write as _};
use std::num::NonZeroU64;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, fchown, lchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use basic_database_types::{Code, Error};
use basic_os::paths::{self, Draft, Intent};
use basic_os::{atomic, saved};
use basic_writer::Node;
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

use crate::Result;
use crate::data::history::Lineage;

const MEMBERSHIP_FILE: &str = "basic-agent.json";
const FORMAT: u32 = 1;
/// Begins the name of a directory that the agent has made for PostgreSQL's log on another disk.
pub(crate) const OWN_LOG: &str = "basic-agent-wal-";
/// How long the log that a rewind has undone is kept.
const DIVERGED_LOG_AGE: Duration = Duration::from_secs(24 * 3600);
/// With less free space than this, a node reports a full disk and gives up the writer's role.
const FREE_MIN: u64 = 64 << 20;

/// The record that makes a data directory part of a cluster. The record is stored in that
/// directory, so it stays with the data.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Member {
    format: u32,
    node: Claim,
    pub(crate) lineage: Lineage,
    /// The data still has all that its server has confirmed to a writer.
    pub(crate) intact: bool,
    /// The data was the writer's, and has followed no other since.
    pub(crate) led: bool,
    /// A crash may have left changes in the tables that are not in the log.
    #[serde(default)]
    pub(crate) has_unlogged_changes: bool,
}

/// The last role of some data. Of all nodes' data, the greatest has every acknowledged write if it was the writer's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Former {
    pub(crate) term: u64,
    pub(crate) was_writer: bool,
}

/// The voter to which a database belongs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "u64", into = "u64")]
enum Claim {
    /// The database is incomplete, so only a new copy makes it count again.
    #[default]
    Nobody,
    Voter(NonZeroU64),
}

/// The contents of a directory that is replaced, which decide whether it is kept.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Previous {
    /// The directory may have the only copy of some rows, so it is saved and reported.
    Unique,
    /// The directory may have acknowledged writes that an override has left behind, so it is saved and reported as an error.
    Displaced,
    /// The copy lacks only commits that were never acknowledged. The directory is saved until the node is in sync.
    Unacknowledged,
    /// The directory has at most accounts and settings, and is saved.
    WithoutTables,
    /// The directory has nothing that the copy lacks, and is deleted with the staging directory.
    Redundant,
}

/// The account under which the server and its tools run.
#[derive(Clone, Copy, Debug)]
pub struct Owner {
    pub user: u32,
    pub group: u32,
}

#[derive(Clone, Debug)]
pub struct Directory {
    /// The path is absolute, and has no symbolic links.
    pub path: PathBuf,
    pub owner: Owner,
}

impl Member {
    pub(crate) fn new(node: u64, lineage: Lineage) -> Self {
        Self {
            format: FORMAT,
            node: node.into(),
            lineage,
            ..Self::default()
        }
    }

    pub(crate) fn belongs_to(&self, node: &Node) -> bool {
        matches!(self.node, Claim::Voter(id) if id.get() == node.id)
    }

    /// Makes the data belong to no node.
    pub(crate) fn disown(&mut self) {
        self.node = Claim::Nobody;
    }

    /// The data's last role, if that was under another id than that of `node`.
    pub(crate) fn former(&self, node: &Node) -> Option<Former> {
        let is_orphan = self.node != Claim::Nobody && !self.belongs_to(node);
        Some(Former {
            term: self.lineage.last_term().filter(|_| is_orphan)?,
            was_writer: self.led,
        })
    }
}

impl From<u64> for Claim {
    fn from(id: u64) -> Self {
        NonZeroU64::new(id).map_or(Self::Nobody, Self::Voter)
    }
}

impl From<Claim> for u64 {
    fn from(claim: Claim) -> Self {
        match claim {
            Claim::Nobody => 0,
            Claim::Voter(id) => id.get(),
        }
    }
}

impl Directory {
    /// A directory that does not exist yet belongs to its parent's owner.
    pub fn open(path: &Path) -> Result<Self> {
        let path = std::path::absolute(path).map_err(failed(path))?;
        let (existing, name) = match path.parent().filter(|_| !path.exists()) {
            Some(parent) => (parent, path.file_name()),
            None => (path.as_path(), None),
        };
        let mut path = paths::canonicalize(existing, Intent::Write).map_err(failed(existing))?;
        let metadata = paths::metadata(&path).map_err(failed(existing))?;
        path.extend(name);
        let user = metadata.uid();
        let group = metadata.gid();
        let own = rustix::process::geteuid();
        if !own.is_root() && own.as_raw() != user {
            let message = format!(
                "{} belongs to user {user}, not to the agent's",
                existing.display()
            );
            return Err(Error::new(Code::Privilege, message)
                .next("run the agent as root or as that user, or correct the directory's owner"));
        }
        let owner = Owner { user, group };
        Ok(Self { path, owner })
    }

    /// A directory with an unknown owner, which is only for reading it and its siblings.
    pub(crate) fn unchecked(path: &Path) -> Self {
        let path = std::path::absolute(path).unwrap_or_default();
        Self {
            path,
            owner: Owner { user: 0, group: 0 },
        }
    }

    pub fn join(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// A directory inside this one, which need not exist.
    pub fn child(&self, name: &str) -> Self {
        Self {
            path: self.join(name),
            owner: self.owner,
        }
    }

    pub fn parent(&self) -> Self {
        Self {
            path: self.path.parent().unwrap_or(&self.path).to_owned(),
            owner: self.owner,
        }
    }

    /// The names of the entries. A missing directory has none.
    pub fn names(&self) -> Result<Vec<String>> {
        let text = |name: &OsString| name.to_string_lossy().into_owned();
        match paths::names(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            names => Ok(names
                .map_err(failed(&self.path))?
                .iter()
                .map(text)
                .collect()),
        }
    }

    pub fn create(&self) -> Result<()> {
        let Owner { user, group } = self.owner;
        let create = || {
            let parent = paths::directory(atomic::directory_of(&self.path), Intent::Write)?;
            let path = parent.join(self.path.file_name().unwrap_or_default());
            DirBuilder::new().mode(0o700).create(&path)?;
            lchown(&path, Some(user), Some(group))
        };
        create().map_err(failed(&self.path))
    }

    /// Returns `None` if the file does not exist. A link is refused, because the owner could point it at the agent's secrets.
    pub fn read(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let path = self.join(name);
        let mut content = Vec::new();
        let opened = paths::open_with(&path, OFlags::NOFOLLOW, 0);
        match opened.and_then(|mut file| file.read_to_end(&mut content)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            outcome => outcome.map(|_| Some(content)).map_err(failed(&path)),
        }
    }

    /// Replaces a file atomically and durably. Only the owner can read it.
    pub fn write(&self, name: &str, content: &[u8]) -> Result<()> {
        let write = || {
            let draft = Draft::new_in(&self.path, ".tmp")?;
            let mut file = draft.as_file();
            fchown(file, Some(self.owner.user), Some(self.owner.group))?;
            file.write_all(content)?;
            draft.persist(name)
        };
        write().map_err(failed(&self.join(name)))
    }

    pub fn remove(&self, name: &str) -> Result<()> {
        ignore_not_found(paths::remove_file(self.join(name))).map_err(failed(&self.join(name)))
    }

    pub(crate) fn member(&self) -> Result<Option<Member>> {
        let path = self.join(MEMBERSHIP_FILE);
        let Some(json) = self.read(MEMBERSHIP_FILE)? else {
            return Ok(None);
        };
        // pg_rewind empties each file some time before it fetches the source's, and may be interrupted in between.
        if json.is_empty()
            && let Some(member) = self.rewinding().member()?
        {
            return Ok(Some(member));
        }
        let member = serde_json::from_slice::<Member>(&json).ok();
        let unreadable = || {
            Error::new(
                Code::Invalid,
                format!("{} is corrupt, or from a newer agent", path.display()),
            )
            .next("upgrade the agent, or remove that file and run `basic-agent database adopt`")
        };
        member
            .filter(|member| member.format <= FORMAT)
            .map(Some)
            .ok_or_else(unreadable)
    }

    pub(crate) fn set_member(&self, member: Option<&Member>) -> Result<()> {
        match member {
            Some(member) => self.write(MEMBERSHIP_FILE, &serde_json::to_vec(member)?),
            None => self.remove(MEMBERSHIP_FILE),
        }
    }

    /// The directory beside this one in which a copy is prepared.
    pub(crate) fn staging(&self) -> Result<Self> {
        let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
        if self.path.exists() && device(&self.path) != self.path.parent().and_then(device) {
            let message = format!(
                "{} is a mount point, so a copy cannot replace it",
                self.path.display()
            );
            return Err(Error::new(Code::Invalid, message).next(
                "move the data to a directory inside it, and set [database] data_dir to that",
            ));
        }
        Ok(self.sibling(".copy"))
    }

    /// Puts `copy`, which is in the staging directory, in this directory's place.
    pub(crate) fn replace(&self, copy: &Self, previous: Previous) -> Result<()> {
        debug_assert_eq!(
            copy.parent().path,
            self.sibling(".copy").path,
            "only a staged copy replaces data"
        );
        let time = saved::timestamp();
        let moved = match previous {
            Previous::Unique => Self {
                path: saved::path(&self.path),
                owner: self.owner,
            },
            Previous::Displaced => Self {
                path: saved::displaced_path(&self.path),
                owner: self.owner,
            },
            Previous::Unacknowledged => self.diverged(),
            Previous::WithoutTables => self.sibling(&format!(".empty-{time}")),
            Previous::Redundant => copy.parent().child("previous"),
        };
        ignore_not_found(paths::rename(&self.path, &moved.path))
            .and_then(|()| paths::rename(&copy.path, &self.path))
            .and_then(|()| atomic::sync_parent(&self.path))
            .map_err(failed(&self.path))
    }

    /// Swaps this directory's contents with a sibling's, atomically if the file system can.
    pub(crate) fn exchange(&self, other: &Self) -> Result<()> {
        let by_renames = |_| {
            let aside = other.sibling(".exchanged").path;
            paths::rename(&self.path, &aside)?;
            if let Err(error) = paths::rename(&other.path, &self.path) {
                return paths::rename(&aside, &self.path).and(Err(error));
            }
            paths::rename(&aside, &other.path)
        };
        let parent = paths::directory(self.parent().path, Intent::Write);
        let parent = parent.map_err(failed(&self.path))?;
        let [own, others] = [self, other].map(|it| it.path.file_name().unwrap_or_default());
        let flags = rustix::fs::RenameFlags::EXCHANGE;
        rustix::fs::renameat_with(&parent, own, &parent, others, flags)
            .or_else(by_renames)
            .and_then(|()| atomic::sync_parent(&self.path))
            .map_err(failed(&self.path))
    }

    /// Where [`Previous::Unacknowledged`] is saved.
    pub(crate) fn diverged(&self) -> Self {
        self.sibling(".diverged")
    }

    /// Where MariaDB and MySQL keep a base copy until a continuous backup has stored it.
    pub(crate) fn base_copy(&self) -> Self {
        self.sibling(".base-copy")
    }

    /// Where a rewind saves the log that it undoes.
    pub(crate) fn diverged_log(&self) -> Self {
        self.sibling(".diverged-log")
    }

    /// A mark that exists from the start of a rewind until the data is usable again. It has a copy of the disowned [`Member`].
    pub(crate) fn rewinding(&self) -> Self {
        self.sibling(".rewinding")
    }

    /// Removes the mark of a rewind that a crash has left before the rewind began or after it ended. The mark would
    /// later make this data count as unacknowledged, whatever it has received since.
    pub(crate) fn forget_rewind(&self, member: &Member, node: &Node) -> Result<()> {
        if member.belongs_to(node) {
            self.rewinding().delete()?;
        }
        Ok(())
    }

    /// The saved data that a node which is in sync no longer keeps.
    pub(crate) fn expired(&self) -> Option<Self> {
        let age = |saved: &Self| saved.path.metadata().ok()?.modified().ok()?.elapsed().ok();
        let log = Some(self.diverged_log()).filter(|log| age(log) > Some(DIVERGED_LOG_AGE));
        log.or(Some(self.diverged()).filter(|saved| saved.path.exists()))
    }

    /// Deletes the directory, and PostgreSQL's log on another disk if this or a staged directory links to one.
    pub(crate) fn delete(&self) -> Result<()> {
        for link in ["pg_wal", "data/pg_wal", "previous/pg_wal"].map(|name| self.join(name)) {
            let log = paths::canonicalize(&link, Intent::Write);
            if let Some(log) = log.ok().filter(|_| link.is_symlink()) {
                delete_log(&log).map_err(failed(&log))?;
            }
        }
        ignore_not_found(paths::remove_dir_all(&self.path)).map_err(failed(&self.path))
    }

    /// The directories that copies have replaced, oldest first.
    pub(crate) fn saved(&self) -> Vec<String> {
        saved::copies([self.path.clone()])
    }

    pub fn is_full(&self) -> bool {
        !self.has_space(0)
    }

    /// Whether the disk can take this many more bytes without being full.
    pub(crate) fn has_space(&self, bytes: u64) -> bool {
        !rustix::fs::statvfs(&self.path).is_ok_and(|disk| {
            let free = disk.f_bavail.saturating_mul(disk.f_frsize);
            disk.f_blocks > 0 && free < FREE_MIN.saturating_add(bytes)
        })
    }

    /// The directory whose name is this one's with a suffix.
    pub(crate) fn sibling(&self, suffix: &str) -> Self {
        let mut path = self.path.clone().into_os_string();
        path.push(suffix);
        Self {
            path: path.into(),
            owner: self.owner,
        }
    }
}

/// Deletes PostgreSQL's log. An operator's directory stays, with all that is not a log file.
fn delete_log(directory: &Path) -> io::Result<()> {
    let name = |path: &Path| path.file_name().unwrap_or_default().display().to_string();
    if name(directory).starts_with(OWN_LOG) {
        return paths::remove_dir_all(directory);
    }
    for entry in paths::names(directory)? {
        let path = directory.join(entry);
        if name(&path).len() == 24 && name(&path).bytes().all(|it| it.is_ascii_hexdigit()) {
            paths::remove_file(path)?;
        }
    }
    Ok(())
}

fn failed(path: &Path) -> impl Fn(io::Error) -> Error + use<> {
    let path = path.to_owned();
    move |error| {
        let message = format!("cannot use {}: {error}", path.display());
        match error.kind() {
            io::ErrorKind::StorageFull => Error::new(Code::Full, message),
            _ => Error::new(Code::Server, message)
                .next("check [database] data_dir; the agent must be able to write to it and to its parent"),
        }
    }
}

fn ignore_not_found(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mark_of_a_rewind_stays_only_while_the_data_is_not_this_nodes() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = Directory::open(&scratch.path().join("data")).unwrap();
        let keeps_mark = |voter| {
            let member = Member::new(voter, Lineage::default());
            directory
                .forget_rewind(&member, &Node::new("a", 1))
                .unwrap();
            directory.rewinding().path.exists()
        };
        directory.rewinding().create().unwrap();
        assert!(keeps_mark(0), "the rewind has disowned the data");
        assert!(keeps_mark(2), "pg_rewind has copied the source's file");
        assert!(!keeps_mark(1));
    }

    #[test]
    fn a_member_file_that_a_rewind_has_emptied_is_not_corrupt() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = Directory::open(&scratch.path().join("data")).unwrap();
        directory.create().unwrap();
        directory.write(MEMBERSHIP_FILE, b"").unwrap();
        assert!(directory.member().is_err(), "no rewind explains it");

        let disowned = Member::new(0, Lineage::default());
        directory.rewinding().create().unwrap();
        directory.rewinding().set_member(Some(&disowned)).unwrap();
        assert!(directory.member().unwrap() == Some(disowned));
    }
}
