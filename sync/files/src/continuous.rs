//! The directories' part of a continuous backup: their feeds, with the content of each version. Blocking.
//!
//! The stream is [`Change`]s in frames of [`crate::codec`]. A file's content follows its item as a transfer.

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

use crate::archive::{Item, ROLLBACK_VERSION, write_version};
use crate::entry::{Content, Entry, Key};
use crate::{Directories, codec, transfer};

const OMITTED_MAX: usize = 20;

/// Where a stream of [`Directories::write_changes`] ends.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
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
}

#[derive(Encode, Decode)]
enum Change {
    /// The directory of this name is empty. All of its paths follow.
    Clear(String),
    Put(Item),
}

impl Directories {
    /// Writes the versions after `cursor`, and advances it. For another node's cursor, that is all files.
    ///
    /// # Errors
    /// A directory has not caught up, or a file cannot be read. The output must then be discarded.
    pub fn write_changes(&self, cursor: &mut FeedCursor, mut to: impl Write) -> io::Result<()> {
        cursor.omitted = Vec::from_iter(self.0.archiving.ignored_files());
        for tree in &self.0.trees {
            tree.require_caught_up()?;
            let (feed, head) = {
                let index = tree.index();
                (index.summary.feed, index.summary.head)
            };
            let known = cursor.feeds.get(&tree.name).filter(|(id, _)| *id == feed);
            let mut position = known.map_or(0, |(_, position)| *position);
            if known.is_none() {
                codec::write(&mut to, &Change::Clear(tree.name.clone()))?;
            }
            while position < head {
                let (records, end) = tree.index().after(position)?;
                for (key, record) in records {
                    if !tree.ignore.covers(&key) {
                        write_version(tree, &key, record.entry, Change::Put, &mut to)?;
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
        mut stream: impl BufRead,
        databases: BTreeMap<String, PathBuf>,
        scratch: &Path,
    ) -> io::Result<Self> {
        let (mut files, mut count) = (
            BTreeMap::<(String, Key), (_, Option<PathBuf>)>::new(),
            0_u64,
        );
        let mut names = BTreeSet::new();
        while !stream.fill_buf()?.is_empty() {
            let replaced = match codec::read(&mut stream)? {
                Change::Clear(name) => {
                    names.insert(name.clone());
                    let old = files.extract_if(.., |(directory, _), _| *directory == name);
                    old.map(|(_, old)| old).collect()
                }
                Change::Put(item) if item.entry.content == Content::Deleted => {
                    Vec::from_iter(files.remove(&(item.directory, item.key)))
                }
                Change::Put(item) => {
                    count += 1;
                    let is_file = matches!(item.entry.content, Content::File { .. });
                    let path = is_file.then(|| scratch.join(format!("file-{count}")));
                    if let Some(path) = &path {
                        transfer::receive_plain(&mut stream, &mut File::create_new(path)?)?;
                    }
                    Vec::from_iter(files.insert((item.directory, item.key), (item.entry, path)))
                }
            };
            let mut unused = replaced.into_iter().filter_map(|(_, path)| path);
            unused.try_for_each(fs::remove_file)?;
        }
        let database = |(name, path): (String, PathBuf)| {
            let (directory, key) = name.split_once('/').ok_or_else(codec::corrupt)?;
            let (size, hash) = (0, [0; 32]);
            let entry = Entry {
                content: Content::File { size, hash },
                mode: path.metadata()?.mode() & 0o777,
                modified: crate::entry::now().cast_signed(),
                ..Entry::default()
            };
            Ok(((directory.to_owned(), key.into()), (entry, Some(path))))
        };
        let databases: io::Result<BTreeMap<_, _>> = databases.into_iter().map(database).collect();
        let databases = databases?;
        files.retain(|path, _| !databases.contains_key(path));
        Ok(Self {
            files,
            databases,
            names,
        })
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
