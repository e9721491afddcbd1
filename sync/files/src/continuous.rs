//! The directories' part of a continuous backup: their feeds, with the content of each version. Blocking.
//!
//! The stream is [`Change`]s in frames of [`crate::codec`]. A file's content follows its item as a transfer,
//! unless it is in a chunk store: see [`crate::chunked`].

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, BufRead, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Component, Path, PathBuf};

use basic_os::paths::{self, Intent};
use bincode::{Decode, Encode};
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

use crate::archive::{Item, ROLLBACK_VERSION};
use crate::entry::{Content, Entry, Key};
use crate::tree::Tree;
use crate::{Directories, codec, transfer};

const OMITTED_MAX: usize = 20;

/// Where a stream of [`Directories::write_references`] ends.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct FeedCursor {
    /// The id of each directory's feed, and the position in it.
    feeds: BTreeMap<String, (u64, u64)>,
    /// Descriptions of what the stream omits.
    pub omitted: Vec<String>,
}

/// The directories as they were at the end of a stream.
#[derive(Debug)]
pub struct ReplayedFiles {
    /// By directory and path, each with the file that holds its content.
    files: BTreeMap<(String, Key), (Entry, Option<PathBuf>)>,
    databases: BTreeMap<(String, Key), (Entry, Option<PathBuf>)>,
    /// The directories that the stream has, also the empty ones.
    names: BTreeSet<String>,
    /// How many contents were read. It numbers their files.
    count: u64,
}

#[derive(Encode, Decode)]
pub(crate) enum Change {
    /// The directory of this name is empty. All of its paths follow.
    Clear(String),
    Put(Item),
    /// Like `Put`, with the ids of the chunks that hold the transfer.
    Stored(Item, Vec<[u8; 32]>),
    /// The transfer that follows extends the file's previous content.
    Append(Item),
}

/// A version that a stream lacks.
pub(crate) struct Version<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) key: Key,
    pub(crate) entry: Entry,
    /// It is part of the list of all paths that follows a [`Change::Clear`].
    pub(crate) is_listed: bool,
}

impl FeedCursor {
    pub(crate) fn feed_ids(&self) -> Vec<u64> {
        self.feeds.values().map(|(id, _)| *id).collect()
    }
}

impl Directories {
    pub(crate) fn write_versions<W: Write>(
        &self,
        cursor: &mut FeedCursor,
        mut to: W,
        mut write: impl FnMut(Version<'_>, &mut W) -> io::Result<()>,
    ) -> io::Result<()> {
        cursor.omitted = Vec::from_iter(self.0.archiving.ignored_files());
        let trees = self.trees();
        let is_released = |name: &String| trees.iter().all(|tree| tree.name != *name);
        // The mirror has a released path again, and a recovery must not put these older files over its own.
        for (name, _) in cursor.feeds.extract_if(.., |name, _| is_released(name)) {
            codec::write(&mut to, &Change::Clear(name))?;
        }
        for tree in trees.iter() {
            tree.require_backup_source()?;
            let (feed, head) = {
                let index = tree.index();
                (index.summary.feed, index.summary.head)
            };
            let known = cursor.feeds.get(&tree.name).filter(|(id, _)| *id == feed);
            let mut position = known.map_or(0, |(_, position)| *position);
            let is_listed = known.is_none();
            if is_listed {
                codec::write(&mut to, &Change::Clear(tree.name.clone()))?;
            }
            while position < head {
                let (records, end) = tree.index().after(position)?;
                for (key, record) in records {
                    if !tree.ignore.covers(&key) {
                        let version = Version {
                            tree,
                            key,
                            entry: record.entry,
                            is_listed,
                        };
                        write(version, &mut to)?;
                    }
                }
                position = end;
            }
            if tree.index().summary.feed != feed {
                return Err(io::Error::other("a directory was wiped during the backup"));
            }
            cursor.feeds.insert(tree.name.clone(), (feed, position));
            let sqlite = self.0.archiving.sqlite().ok();
            let names = tree.databases.found().into_iter();
            let names = names.map(|key| format!("{}/{}", tree.name, String::from_utf8_lossy(&key)));
            let local = names.filter(|name| sqlite.is_none_or(|it| !it.is_replicated(name)));
            let local =
                local.map(|name| format!("the SQLite file {name}, which is not replicated"));
            cursor.omitted.extend(local.take(OMITTED_MAX));
        }
        Ok(())
    }
}

impl ReplayedFiles {
    /// Keeps the contents in the directory `scratch`. `databases` has copies of SQLite files, by a directory's name, a
    /// slash and a path.
    ///
    /// # Errors
    /// The stream is corrupt, or `scratch` cannot be written.
    pub fn read(
        stream: impl BufRead,
        databases: BTreeMap<String, PathBuf>,
        scratch: &Path,
    ) -> io::Result<Self> {
        let mut this = Self {
            files: BTreeMap::new(),
            databases: BTreeMap::new(),
            names: BTreeSet::new(),
            count: 0,
        };
        this.apply(stream, scratch)?;
        this.set_databases(databases)?;
        Ok(this)
    }

    /// Reads a later part of the stream.
    ///
    /// # Errors
    /// As [`Self::read`]. The files are then in between two states.
    pub fn apply(&mut self, mut stream: impl BufRead, scratch: &Path) -> io::Result<()> {
        let files = &mut self.files;
        while !stream.fill_buf()?.is_empty() {
            let replaced = match codec::read(&mut stream)? {
                Change::Clear(name) => {
                    self.names.insert(name.clone());
                    let old = files.extract_if(.., |(directory, _), _| *directory == name);
                    old.map(|(_, old)| old).collect()
                }
                Change::Put(item) if item.entry.content == Content::Deleted => {
                    Vec::from_iter(files.remove(&(item.directory, item.key)))
                }
                Change::Put(item) => {
                    self.count += 1;
                    let is_file = matches!(item.entry.content, Content::File { .. });
                    let path = is_file.then(|| scratch.join(format!("file-{}", self.count)));
                    if let Some(path) = &path {
                        transfer::receive_plain(&mut stream, &mut File::create_new(path)?)?;
                    }
                    Vec::from_iter(files.insert((item.directory, item.key), (item.entry, path)))
                }
                Change::Append(item) => {
                    let Some((entry, Some(path))) = files.get_mut(&(item.directory, item.key))
                    else {
                        return Err(codec::corrupt());
                    };
                    let mut file = File::options().append(true).open(path)?;
                    transfer::receive_plain(&mut stream, &mut file)?;
                    *entry = item.entry;
                    Vec::new()
                }
                Change::Stored(..) => return Err(codec::corrupt()),
            };
            let mut unused = replaced.into_iter().filter_map(|(_, path)| path);
            unused.try_for_each(fs::remove_file)?;
        }
        Ok(())
    }

    /// Adds the copies of SQLite files, once the stream has ended.
    ///
    /// # Errors
    /// A name is malformed, or a copy is missing.
    pub fn set_databases(&mut self, databases: BTreeMap<String, PathBuf>) -> io::Result<()> {
        let database = |(name, path): (String, PathBuf)| {
            let (directory, key) = name.split_once('/').ok_or_else(codec::corrupt)?;
            let entry = Entry {
                content: Content::File {
                    size: 0,
                    hash: [0; 32],
                },
                mode: path.metadata()?.mode() & 0o777,
                modified: crate::entry::now().cast_signed(),
                ..Entry::default()
            };
            io::Result::Ok(((directory.to_owned(), key.into()), (entry, Some(path))))
        };
        self.databases = (databases.into_iter().map(database)).collect::<io::Result<_>>()?;
        let databases = &self.databases;
        self.files.retain(|path, _| !databases.contains_key(path));
        Ok(())
    }

    /// The sum of the files' sizes.
    pub fn bytes(&self) -> u64 {
        let all = self.files.values().chain(self.databases.values());
        let size = |(_, content): &(Entry, Option<PathBuf>)| {
            Some(content.as_ref()?.metadata().ok()?.len())
        };
        all.filter_map(size).sum()
    }

    /// The name of each path's directory.
    pub fn directories(&self) -> impl Iterator<Item = &String> {
        (self.files.keys().chain(self.databases.keys())).map(|(directory, _)| directory)
    }

    /// Writes what [`Directories::restore`] reads. With `overwrite`, that also deletes the newer paths.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub fn write_archive(&self, mut to: impl Write) -> io::Result<()> {
        codec::write(&mut to, &ROLLBACK_VERSION)?;
        codec::write(&mut to, &Vec::from_iter(&self.names))?;
        for section in [&self.files, &self.databases] {
            // Directories come after their contents.
            for ((directory, key), (entry, content)) in section.iter().rev() {
                let item = Item {
                    directory: directory.clone(),
                    key: key.clone(),
                    entry: entry.clone(),
                };
                codec::write(&mut to, &Some(item))?;
                if let Some(path) = content {
                    transfer::send(&mut to, File::open(path), &[])??;
                }
            }
            codec::write(&mut to, &None::<Item>)?;
        }
        to.flush()
    }

    /// The entry and the content of each ordinary file.
    pub(crate) fn contents(&self) -> impl Iterator<Item = (&Entry, &PathBuf)> {
        (self.files.values()).filter_map(|(entry, content)| Some((entry, content.as_ref()?)))
    }

    /// Copies the files to `target/DIRECTORY/PATH`. They belong to the caller.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn copy_to(mut self, target: &Path) -> io::Result<()> {
        self.files.append(&mut self.databases);
        // A link is created after all that is below its path, so no write follows one. A directory gets its mode
        // after its contents too.
        for ((directory, key), (entry, content)) in self.files.into_iter().rev() {
            let relative = Path::new(&directory).join(OsStr::from_bytes(&key));
            if !(relative.components()).all(|part| matches!(part, Component::Normal(_))) {
                return Err(codec::corrupt());
            }
            let path = target.join(relative);
            let parent = path.parent().unwrap_or(target);
            paths::create_dir_all(parent, 0o777)?;
            match (&entry.content, content) {
                (Content::Link(to), _) => {
                    let parent = paths::directory(parent, Intent::Write)?;
                    let name = path.file_name().unwrap_or_default();
                    symlink(OsStr::from_bytes(to), parent.join(name))?;
                }
                (_, Some(content)) => {
                    let mut file = paths::create_new(&path, 0o600)?;
                    io::copy(&mut File::open(content)?, &mut file)?;
                    file.set_permissions(Permissions::from_mode(entry.mode & 0o777))?;
                }
                (_, None) => {
                    paths::create_dir_all(&path, 0o700)?;
                    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW;
                    let mode = Permissions::from_mode(entry.mode & 0o3777);
                    paths::open_with(&path, flags, 0)?.set_permissions(mode)?;
                }
            }
        }
        Ok(())
    }
}
