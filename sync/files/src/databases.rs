//! Recognizes SQLite databases, which must not be copied as files.
//!
//! Closing any descriptor of a file drops this process's POSIX locks on it. So a file is never opened again once it is
//! known to be a database.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::entry::Key;
use crate::root::{Root, Stat};

const HEADER: &[u8; 16] = b"SQLite format 3\0";
pub(crate) const SUFFIXES: [&[u8]; 3] = [b"-wal", b"-shm", b"-journal"];

/// SQLite databases, each as the name of its directory and its path in there.
pub type DatabasePaths = BTreeSet<(String, PathBuf)>;

pub(crate) struct Databases {
    directory: String,
    /// The database that the agent replicates in any case.
    configured: Option<PathBuf>,
    /// Its path, if it is in this directory.
    configured_key: Option<Key>,
    inodes: Mutex<BTreeMap<Key, u64>>,
    published: watch::Sender<DatabasePaths>,
}

impl Databases {
    pub(crate) fn new(
        directory: &str,
        root: &Root,
        configured: Option<PathBuf>,
        published: watch::Sender<DatabasePaths>,
    ) -> Self {
        let configured = configured.map(|path| crate::resolve(&path));
        let inside = (configured.as_ref())
            .and_then(|path| path.strip_prefix(crate::resolve(&root.path)).ok());
        Self {
            directory: directory.to_owned(),
            configured_key: inside.map(|path| path.as_os_str().as_bytes().to_vec()),
            configured,
            inodes: Mutex::default(),
            published,
        }
    }

    /// Whether the path is a database or belongs to one. `stat` is its current state.
    pub(crate) fn covers(&self, root: &Root, key: &[u8], stat: Option<Stat>) -> io::Result<bool> {
        let main = SUFFIXES.iter().find_map(|suffix| key.strip_suffix(*suffix));
        if let Some(main) = main
            && let Ok(stat) = root.stat_of(main)
            // A database is empty until its first transaction ends.
            && (stat.is_some_and(|stat| stat.kind().is_file() && stat.size == 0)
                || self.is_database(root, main, stat)?)
        {
            return Ok(true);
        }
        self.is_database(root, key, stat)
    }

    pub(crate) fn found(&self) -> Vec<Key> {
        self.inodes.lock().keys().cloned().collect()
    }

    fn is_database(&self, root: &Root, key: &[u8], stat: Option<Stat>) -> io::Result<bool> {
        if self.configured_key.as_deref() == Some(key) {
            return Ok(true);
        }
        // Held while the file is open, so that the database is not reported before it is closed.
        let mut inodes = self.inodes.lock();
        let mut found = None;
        if let Some(stat) = stat.filter(|stat| stat.kind().is_file()) {
            let configured = self.configured.as_ref();
            if let Some(own) = configured.and_then(|path| path.metadata().ok())
                && own.ino() == stat.inode
                && own.dev() == rustix::fs::fstat(root.open()?)?.st_dev
            {
                return Ok(true);
            }
            // The inode of a deleted database may have been reused.
            let is_known = inodes.iter().any(|(known, inode)| {
                *inode == stat.inode
                    && matches!(root.stat_of(known), Ok(Some(now)) if now.inode == *inode)
            });
            if is_known || (stat.size >= HEADER.len() as u64 && has_header(root, key)?) {
                found = Some(stat.inode);
            }
        }
        let before = match found {
            Some(inode) => inodes.insert(key.to_vec(), inode),
            None => inodes.remove(key),
        };
        if before != found {
            let path = (self.directory.clone(), OsStr::from_bytes(key).into());
            self.published.send_modify(|paths| match found {
                Some(_) => drop(paths.insert(path)),
                None => drop(paths.remove(&path)),
            });
        }
        Ok(found.is_some())
    }
}

fn has_header(root: &Root, key: &[u8]) -> io::Result<bool> {
    let mut header = [0; HEADER.len()];
    let file = root.existing(key).and_then(|place| place.file());
    match file.and_then(|mut file| file.read_exact(&mut header)) {
        Ok(()) => Ok(header == *HEADER),
        Err(error) => match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof => Ok(false),
            _ => Err(error),
        },
    }
}
