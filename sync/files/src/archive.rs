//! The directories as one stream, for backups.
//!
//! The stream is frames of [`crate::codec`]: the format's version, then an [`Item`] for each path, then `None`, and
//! then the same for the SQLite databases. A file's content follows its item as a transfer. Each file is as it was
//! when it was read; files are not a snapshot of one moment.
//!
//! In [`ROLLBACK_VERSION`], the names of directories follow the version. Their other paths are to be deleted.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufWriter, PipeReader, Read, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::entry::{Content, Entry, Key, display, now, parents};
use crate::install::Staged;
use crate::transfer::{self, Received};
use crate::tree::Tree;
use crate::{Config, Directories, codec};

/// Version 1 ends before the databases.
const VERSION: u32 = 2;
pub(crate) const ROLLBACK_VERSION: u32 = 3;
const FAILURES_LISTED: usize = 100;

/// The result of restoring the files of a backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct FilesRestored {
    /// Files and links that were written.
    pub restored: u64,
    /// The files that already matched the backup.
    pub unchanged: u64,
    /// The files that were changed or deleted since the backup, and were not restored.
    pub superseded: u64,
    /// The newer files and links that a rollback to a time has moved to the trash.
    pub deleted: u64,
    /// Paths that could not be restored.
    pub failed: u64,
    /// Up to 100 of those, each as `PATH: CAUSE`.
    pub failures: Vec<String>,
    /// The files to which SQLite databases were saved before they were replaced.
    #[schema(value_type = Vec<String>)]
    pub saved: Vec<PathBuf>,
    /// The names of the directories that have kept their newer files, although others were overwritten.
    pub not_rolled_back: Vec<String>,
}

/// Reads and writes SQLite databases that may be in use. Blocking.
pub trait SqliteAccess: Send + Sync {
    /// A copy of one committed state. `name` is the directory's name, a slash and the path in there.
    fn copy(&self, name: &str, path: &Path) -> io::Result<File>;
    /// Replaces a database in one transaction, and returns the file to which it was saved.
    fn replace(&self, path: &Path, new: &mut File) -> io::Result<PathBuf>;
    /// Runs `work` if this node may change the databases.
    fn change(&self, work: Box<dyn FnOnce() -> io::Result<()> + '_>) -> io::Result<()>;
    /// Whether the commits to a database reach the other nodes. It must not block.
    fn is_replicated(&self, _name: &str) -> bool {
        true
    }
    /// Reports that a database is missing because its directory was wiped, so its deletion must not be replicated.
    fn report_lost(&self, _name: &str) {}
}

pub(crate) struct Settings {
    ignored: Vec<String>,
    is_never_rolled_back: fn(&Path) -> io::Result<bool>,
    sqlite: Option<Box<dyn SqliteAccess>>,
}

#[derive(Encode, Decode)]
pub(crate) struct Item {
    pub(crate) directory: String,
    pub(crate) key: Key,
    pub(crate) entry: Entry,
}

/// Reads what a thread writes, and fails at the end if the thread did.
pub struct Archive {
    pipe: PipeReader,
    writer: Option<JoinHandle<io::Result<Vec<Gap>>>>,
    /// The names of the directories.
    pub directories: Vec<String>,
    /// Descriptions of what the archive omits. Known once it has been read to its end.
    pub omitted: Vec<String>,
    /// The same, with the reasons.
    pub gaps: Vec<Gap>,
}

/// Something that an archive omits.
#[derive(Clone, Debug)]
pub enum Gap {
    /// The operator has chosen to leave these files out.
    Ignored(String),
    Unreadable {
        what: String,
        cause: String,
    },
}

impl Settings {
    pub(crate) fn new(config: &Config, sqlite: Option<Box<dyn SqliteAccess>>) -> Self {
        Self {
            ignored: config.ignore.clone(),
            is_never_rolled_back: config.is_never_rolled_back,
            sqlite,
        }
    }

    /// Describes the files that no backup has, if there may be any.
    pub(crate) fn ignored_files(&self) -> Option<String> {
        // The set-up adds this pattern by itself. The lock holds no data, and a restored one would be stale.
        const CERTBOT_LOCK: &str = ".certbot.lock";

        let mut patterns = self.ignored.clone();
        patterns.retain(|pattern| pattern != CERTBOT_LOCK);
        (!patterns.is_empty())
            .then(|| format!("files that match [app] ignore: {}", patterns.join(", ")))
    }

    pub(crate) fn sqlite(&self) -> io::Result<&dyn SqliteAccess> {
        let access = self.sqlite.as_deref();
        access.ok_or_else(|| io::Error::other("SQLite is not available"))
    }
}

impl Tree {
    pub(crate) fn require_caught_up(&self) -> io::Result<()> {
        if self.is_scanned() && !*self.is_refilling.borrow() {
            return Ok(());
        }
        let message = format!("the directory {} has not caught up yet", self.name);
        Err(io::Error::other(message))
    }

    /// Like [`Tree::require_caught_up`], and also fails while the files may be a copy from before the directory was added.
    pub(crate) fn require_backup_source(&self) -> io::Result<()> {
        if self.addition.was_unsettled && !self.is_current() {
            return Err(io::Error::other(format!(
                "the directory {} is being added, and this node may not have the cluster's files yet",
                self.name
            )));
        }
        self.require_caught_up()
    }
}

impl Directories {
    /// Starts reading all files. Reading fails if a replicated file cannot be read.
    ///
    /// # Errors
    /// A directory is still being scanned, refilled or added to the cluster.
    pub fn archive(&self) -> io::Result<Archive> {
        let this = self.clone();
        let trees = self.trees();
        trees
            .iter()
            .try_for_each(|tree| tree.require_backup_source())?;
        let (pipe, to) = io::pipe()?;
        let written = trees.clone();
        let writing = move || this.write(&written, BufWriter::new(to));
        let writer = std::thread::Builder::new().spawn(writing)?;
        Ok(Archive {
            pipe,
            writer: Some(writer),
            directories: trees.iter().map(|tree| tree.name.clone()).collect(),
            omitted: Vec::new(),
            gaps: Vec::new(),
        })
    }

    /// Restores the paths of an archive that the cluster knows nothing of, or with `overwrite` all of them. What is
    /// overwritten goes to the trash, or is saved if it is a database. Blocks.
    ///
    /// # Errors
    /// The archive is corrupt, truncated or too new. What was restored until then stays.
    pub fn restore(&self, archive: impl Read, overwrite: bool) -> io::Result<FilesRestored> {
        self.restore_after(Duration::ZERO, archive, overwrite)
    }

    /// Like [`Directories::restore`], as the last part of a rollback that has already taken `elapsed`.
    pub fn restore_after(
        &self,
        elapsed: Duration,
        mut archive: impl Read,
        overwrite: bool,
    ) -> io::Result<FilesRestored> {
        let began = now().saturating_sub(elapsed.as_nanos().try_into().unwrap_or(u64::MAX));
        let version = codec::read::<u32>(&mut archive)?;
        if version > ROLLBACK_VERSION {
            return Err(io::Error::other(
                "a newer agent wrote the files of this backup",
            ));
        }
        let mut complete: Vec<String> = match version {
            ROLLBACK_VERSION => codec::read(&mut archive)?,
            _ => Vec::new(),
        };
        let mut result = FilesRestored::default();
        for tree in self.trees().iter() {
            if overwrite && (self.0.archiving.is_never_rolled_back)(&tree.root.path)? {
                result.not_rolled_back.push(tree.name.clone());
            }
        }
        complete.retain(|name| overwrite && !result.not_rolled_back.contains(name));
        let mut restore = Restore {
            directories: self,
            overwrite,
            complete,
            seen: HashSet::new(),
            began,
            result,
        };
        restore.section(&mut archive, Restore::file)?;
        if version > 1 {
            restore.section(&mut archive, Restore::database)?;
        }
        for tree in self.trees().iter() {
            restore.delete_others(tree, b"")?;
        }
        Ok(restore.result)
    }

    /// Returns what it omits.
    fn write(&self, trees: &[Arc<Tree>], mut to: impl Write) -> io::Result<Vec<Gap>> {
        let (settings, mut omitted) = (&self.0.archiving, Vec::new());
        codec::write(&mut to, &VERSION)?;
        for tree in trees {
            write_tree(tree, &mut to)?;
        }
        codec::write(&mut to, &None::<Item>)?;
        for tree in trees {
            for key in tree.databases.found() {
                // Anything with SQLite's header gets here, and an upload must not stop all backups.
                match copy_database(tree, &key, settings) {
                    Ok((item, copy)) => {
                        codec::write(&mut to, &Some(item))?;
                        transfer::send(&mut to, Ok(copy), &[])??;
                    }
                    Err(error) => {
                        let (directory, path) = (&tree.name, display(&key));
                        omitted.push(Gap::Unreadable {
                            what: format!("the SQLite file {directory}/{path}"),
                            cause: error.to_string(),
                        });
                    }
                }
            }
        }
        codec::write(&mut to, &None::<Item>)?;
        omitted.extend(settings.ignored_files().map(Gap::Ignored));
        to.flush().map(|()| omitted)
    }
}

/// A restore in progress.
struct Restore<'a> {
    directories: &'a Directories,
    overwrite: bool,
    /// The directories whose other paths are deleted.
    complete: Vec<String>,
    /// The archive's paths in those, so far.
    seen: HashSet<blake3::Hash>,
    /// When the restore began. Later files stay, because the restored database may refer to them.
    began: u64,
    result: FilesRestored,
}

impl Restore<'_> {
    /// Passes each item up to the next `None` to `put`.
    fn section(
        &mut self,
        archive: &mut impl Read,
        put: impl Fn(&mut Self, &Tree, &[u8], Entry, Option<Staged>) -> io::Result<()>,
    ) -> io::Result<()> {
        while let Some(Item {
            directory,
            key,
            mut entry,
        }) = codec::read(archive)?
        {
            if self.complete.contains(&directory) {
                self.seen.insert(path_id(&directory, &key));
            }
            let found = self.directories.tree_for_backup(&directory);
            let tree = || {
                found
                    .as_ref()
                    .map_err(|error| io::Error::other(error.to_string()))
            };
            let mut staged = Ok(None);
            if matches!(entry.content, Content::File { .. }) {
                let file = tree().and_then(|tree| tree.stage());
                staged = match transfer::receive(archive, file, None)?.0 {
                    Received::Whole(file) => {
                        entry.content = file.content();
                        Ok(Some(*file))
                    }
                    Received::Aborted => return Err(codec::corrupt()),
                    Received::Unwritable(error) => Err(error),
                };
            }
            let restored = staged.and_then(|staged| {
                let tree = tree()?;
                tree.pace()?;
                self.clear_way(tree, &key, &entry)?;
                put(self, tree, &key, entry, staged)
            });
            if let Err(error) = restored {
                self.fail(&directory, &key, &error);
            }
        }
        Ok(())
    }

    fn overwrites(&self, tree: &Tree) -> bool {
        self.overwrite && !self.result.not_rolled_back.contains(&tree.name)
    }

    fn fail(&mut self, directory: &str, key: &[u8], error: &io::Error) {
        self.result.failed += 1;
        if self.result.failures.len() < FAILURES_LISTED {
            let failure = format!("{directory}/{}: {error}", display(key));
            self.result.failures.push(failure);
        }
    }

    /// In a rollback, deletes a file that has replaced a directory above `key`, and what is below a former file.
    fn clear_way(&mut self, tree: &Tree, key: &[u8], entry: &Entry) -> io::Result<()> {
        if !self.complete.contains(&tree.name) {
            return Ok(());
        }
        for parent in parents(key) {
            let record = tree.index().get(parent)?;
            if record.is_some_and(|it| it.entry.content.has_data()) {
                tree.put_back(parent, Entry::default(), None)?;
                self.result.deleted += 1;
            }
        }
        match entry.content.has_data() {
            true => self.delete_others(tree, key),
            false => Ok(()),
        }
    }

    /// In a rollback, moves the paths below `top` that the archive lacks to the trash.
    fn delete_others(&mut self, tree: &Tree, top: &[u8]) -> io::Result<()> {
        if !self.complete.contains(&tree.name) {
            return Ok(());
        }
        tree.each_below(top, |key, record| {
            let Entry { content, stamp, .. } = record.entry;
            if content == Content::Deleted
                || stamp.time >= self.began
                || self.seen.contains(&path_id(&tree.name, key))
            {
                return Ok(());
            }
            match tree.put_back(key, Entry::default(), None) {
                Ok(()) => self.result.deleted += u64::from(content.has_data()),
                // The directory contains a path that stays.
                Err(_) if content == Content::Directory => {}
                Err(error) => self.fail(&tree.name, key, &error),
            }
            Ok(())
        })
    }

    fn file(
        &mut self,
        tree: &Tree,
        key: &[u8],
        entry: Entry,
        staged: Option<Staged>,
    ) -> io::Result<()> {
        let count = u64::from(entry.content.has_data());
        let current = tree.index().get(key)?.map(|record| record.entry);
        match current {
            Some(it) if it.is_restored_as(&entry) => {
                self.result.unchanged += count;
            }
            // Directories come after their contents, which may have created them.
            Some(it) if !self.overwrites(tree) && it.stamp.time > 0 => {
                self.result.superseded += count;
            }
            _ => {
                tree.put_back(key, entry, staged)?;
                self.result.restored += count;
            }
        }
        Ok(())
    }

    fn database(
        &mut self,
        tree: &Tree,
        key: &[u8],
        entry: Entry,
        staged: Option<Staged>,
    ) -> io::Result<()> {
        let overwrites = self.overwrites(tree);
        let (staged, result) = (staged.ok_or_else(codec::corrupt)?, &mut self.result);
        let exists = tree.root.stat_of(key)?.is_some();
        if exists && !overwrites {
            result.superseded += 1;
            return Ok(());
        }
        let sqlite = self.directories.0.archiving.sqlite()?;
        sqlite.change(Box::new(|| {
            if exists {
                let saved = sqlite.replace(&path_of(tree, key), &mut staged.reopen()?)?;
                result.saved.push(saved);
            } else {
                tree.install_database(key, &entry, staged)?;
            }
            result.restored += 1;
            Ok(())
        }))
    }
}

impl Entry {
    /// Whether a backup's version has nothing to add to this one. A directory that was made for its contents has the owner of
    /// the directory above it, which may be the wrong one.
    pub(crate) fn is_restored_as(&self, other: &Self) -> bool {
        (&self.content, self.mode) == (&other.content, other.mode)
            && (self.content != Content::Directory || self.owner == other.owner)
    }
}

fn copy_database(tree: &Tree, key: &[u8], settings: &Settings) -> io::Result<(Item, File)> {
    let stat = tree.root.stat_of(key)?.ok_or(io::ErrorKind::NotFound)?;
    let name = format!("{}/{}", tree.name, String::from_utf8_lossy(key));
    let copy = settings.sqlite()?.copy(&name, &path_of(tree, key))?;
    let entry = Entry {
        // A restore computes both from the content.
        content: Content::File {
            size: 0,
            hash: [0; 32],
        },
        mode: tree.root.existing(key)?.version_mode(&stat)?,
        modified: stat.modified,
        owner: tree.owners.of(&stat, &tree.root.stat()),
        ..Entry::default()
    };
    let item = Item {
        directory: tree.name.clone(),
        key: key.to_vec(),
        entry,
    };
    Ok((item, copy))
}

fn path_id(directory: &str, key: &[u8]) -> blake3::Hash {
    blake3::hash(&[directory.as_bytes(), b"/", key].concat())
}

/// Only `key` can add symbolic links to it.
fn path_of(tree: &Tree, key: &[u8]) -> PathBuf {
    crate::resolve(&tree.root.path).join(OsStr::from_bytes(key))
}

fn write_tree(tree: &Tree, to: &mut impl Write) -> io::Result<()> {
    let feed = tree.index().summary.feed;
    tree.each_below(b"", |key, record| match record.entry.content {
        Content::Deleted => Ok(()),
        _ => write_version(tree, key, record.entry, Some, to),
    })?;
    match tree.index().summary.feed == feed {
        true => Ok(()),
        false => Err(io::Error::other("a directory was wiped during the backup")),
    }
}

/// Writes a path's item as `frame` makes it, and then a file's content. Skips a file that has just been deleted.
pub(crate) fn write_version<T: Encode>(
    tree: &Tree,
    key: &[u8],
    entry: Entry,
    frame: fn(Item) -> T,
    to: &mut impl Write,
) -> io::Result<()> {
    let at_path = |error: io::Error| {
        let root = tree.root.path.display();
        io::Error::other(format!("cannot read {root}/{}: {error}", display(key)))
    };
    let file = match entry.content {
        Content::File { .. } => match tree.open_copy(key) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            file => Some(file.map_err(at_path)?),
        },
        _ => None,
    };
    let item = Item {
        directory: tree.name.clone(),
        key: key.to_vec(),
        entry,
    };
    codec::write(to, &frame(item))?;
    if let Some(file) = file {
        let size = file.metadata()?.len();
        transfer::send(to, Ok(file.take(size)), &[])?.map_err(at_path)?;
    }
    Ok(())
}

impl Read for Archive {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let length = self.pipe.read(bytes)?;
        if let Some(writer) = self.writer.take_if(|_| length == 0 && !bytes.is_empty()) {
            self.gaps = (writer.join())
                .map_err(|_| io::Error::other("reading the directories failed"))??;
            let describe = |gap: &Gap| match gap {
                Gap::Ignored(what) => what.clone(),
                Gap::Unreadable { what, cause } => format!("{what}: {cause}"),
            };
            self.omitted = self.gaps.iter().map(describe).collect();
        }
        Ok(length)
    }
}
