//! Recognizes SQLite databases, which must not be copied as files.
//!
//! A file with SQLite's header is an upload, and is copied, until it has a journal or a lock. Where page replication
//! runs, a file in WAL mode is always a database, because a standby's copy has neither.
//!
//! Closing any descriptor of a file drops this process's POSIX locks on it. So a file is never opened again once it is
//! known to be a database.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use parking_lot::Mutex;
use rustix::process::{FlockType, fcntl_getlk};
use tokio::sync::watch;

use crate::Config;
use crate::archive::Settings;
use crate::entry::Key;
use crate::root::{Root, Stat};

const HEADER: &[u8; 16] = b"SQLite format 3\0";
/// The offset of the header's write version, and its value in WAL mode.
const VERSION_AT: usize = 18;
const VERSION_WAL: u8 = 2;
pub(crate) const SUFFIXES: [&[u8]; 3] = [b"-wal", b"-shm", b"-journal"];

/// SQLite databases, each as the name of its directory and its path in there.
pub type DatabasePaths = BTreeSet<(String, PathBuf)>;

pub(crate) struct Databases {
    directory: String,
    /// The database that the agent replicates in any case.
    configured: Option<PathBuf>,
    /// The configured database's path, if it is in this directory.
    configured_key: Option<Key>,
    /// Whether page replication takes the others.
    pub(crate) are_replicated: bool,
    /// A missing database stays until the scanner knows whether it was deleted or lost.
    inodes: Mutex<BTreeMap<Key, u64>>,
    published: watch::Sender<DatabasePaths>,
    /// The files may be outdated copies, which page replication must not take.
    is_withheld: AtomicBool,
    archiving: Arc<Settings>,
}

impl Databases {
    pub(crate) fn new(
        directory: &str,
        root: &Root,
        config: &Config,
        published: watch::Sender<DatabasePaths>,
        archiving: Arc<Settings>,
    ) -> Self {
        let configured = config.database.as_deref().map(crate::resolve);
        let inside = (configured.as_ref())
            .and_then(|path| path.strip_prefix(crate::resolve(&root.path)).ok());
        Self {
            directory: directory.to_owned(),
            configured_key: inside.map(|path| path.as_os_str().as_bytes().to_vec()),
            configured,
            are_replicated: !config.warns_of_databases,
            inodes: Mutex::default(),
            published,
            is_withheld: AtomicBool::new(false),
            archiving,
        }
    }

    /// Keeps the databases out of [`crate::Directories::databases`] until [`Databases::release`].
    pub(crate) fn withhold(&self) {
        self.is_withheld.store(true, SeqCst);
    }

    pub(crate) fn release(&self) {
        let inodes = self.inodes.lock();
        self.is_withheld.store(false, SeqCst);
        let path = |key: &Key| (self.directory.clone(), OsStr::from_bytes(key).into());
        (self.published).send_modify(|paths| paths.extend(inodes.keys().map(path)));
    }

    /// Whether the path is a database or belongs to one. `stat` is its current state.
    pub(crate) fn covers(&self, root: &Root, key: &[u8], stat: Option<Stat>) -> io::Result<bool> {
        if let Some(main) = main_of(key)
            && let Ok(stat) = root.stat_of(main)
            // A database is empty until its first transaction ends.
            && (stat.is_some_and(|stat| stat.kind().is_file() && stat.size == 0)
                || self.is_database(root, main, stat, true)?)
        {
            return Ok(true);
        }
        self.is_database(root, key, stat, false)
    }

    /// If the path is or was a journal, recognizes its database, before that is copied as a file.
    pub(crate) fn examine_journal(&self, root: &Root, key: &[u8]) {
        if main_of(key).is_some() {
            // Examining the database reports the error.
            let _ = self.covers(root, key, None);
        }
    }

    /// Where each node has its own databases, a file that changed unobserved may be one, and must not be merged.
    pub(crate) fn examine_at_start(
        &self,
        root: &Root,
        key: &[u8],
        stat: Option<Stat>,
    ) -> io::Result<()> {
        if !self.are_replicated {
            self.is_database(root, key, stat, true)?;
        }
        Ok(())
    }

    /// Whether the path belongs to a database that is replicated by other means.
    pub(crate) fn is_exempt(&self, key: &[u8]) -> bool {
        [Some(key), main_of(key)].into_iter().flatten().any(|key| {
            let is_replicated = || {
                let access = self.archiving.sqlite().ok();
                access.is_none_or(|access| access.is_replicated(&self.name(key)))
            };
            self.configured_key.as_deref() == Some(key)
                || self.contains(key) && self.are_replicated && is_replicated()
        })
    }

    /// Whether the path is or belongs to a database that has been found.
    pub(crate) fn owns(&self, key: &[u8]) -> bool {
        self.contains(key) || main_of(key).is_some_and(|main| self.contains(main))
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.inodes.lock().contains_key(key)
    }

    /// The databases at or below a path that page replication takes.
    pub(crate) fn replicated_at(&self, top: &[u8]) -> Vec<Key> {
        let inodes = self.inodes.lock();
        let near = inodes
            .range(top.to_vec()..[top, b"0"].concat())
            .map(|(key, _)| key);
        let is_inside = |key: &&Key| matches!(key.get(top.len()), None | Some(b'/'));
        near.filter(|key| self.are_replicated && is_inside(key))
            .cloned()
            .collect()
    }

    pub(crate) fn missing(&self, root: &Root) -> Vec<Key> {
        let mut keys = self.found();
        keys.retain(|key| matches!(root.stat_of(key), Ok(None)));
        keys
    }

    /// Forgets the missing databases, so that their deletion is replicated.
    pub(crate) fn forget_deleted(&self, root: &Root) {
        for key in self.missing(root) {
            self.set(&mut self.inodes.lock(), &key, None);
        }
    }

    /// Notes that a path was removed, so that a new file there is inspected even if it has the same inode.
    pub(crate) fn record_removal(&self, key: &[u8]) {
        self.inodes
            .lock()
            .entry(key.to_vec())
            .and_modify(|inode| *inode = 0);
    }

    /// Forgets the databases that a wipe has taken.
    pub(crate) fn forget_lost(&self, root: &Root) {
        for key in self.found() {
            if !matches!(root.stat_of(&key), Ok(Some(_))) {
                if let Ok(access) = self.archiving.sqlite() {
                    access.report_lost(&self.name(&key));
                }
                self.set(&mut self.inodes.lock(), &key, None);
            }
        }
    }

    pub(crate) fn found(&self) -> Vec<Key> {
        self.inodes.lock().keys().cloned().collect()
    }

    fn name(&self, key: &[u8]) -> String {
        format!("{}/{}", self.directory, String::from_utf8_lossy(key))
    }

    /// With `is_used`, SQLite's header is enough.
    fn is_database(
        &self,
        root: &Root,
        key: &[u8],
        stat: Option<Stat>,
        is_used: bool,
    ) -> io::Result<bool> {
        if self.configured_key.as_deref() == Some(key) {
            return Ok(true);
        } else if stat.is_none() {
            return Ok(false);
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
            let is_known =
                inodes
                    .get_key_value(key)
                    .into_iter()
                    .chain(&*inodes)
                    .any(|(known, inode)| {
                        *inode == stat.inode
                            && matches!(root.stat_of(known), Ok(Some(now)) if now.inode == *inode)
                    });
            if is_known || (stat.size >= HEADER.len() as u64 && self.inspect(root, key, is_used)?) {
                found = Some(stat.inode);
            }
        }
        self.set(&mut inodes, key, found);
        Ok(found.is_some())
    }

    /// Whether a file is a database.
    fn inspect(&self, root: &Root, key: &[u8], is_used: bool) -> io::Result<bool> {
        let file = match root.existing(key).and_then(|place| place.file()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            file => file?,
        };
        let mut header = Vec::new();
        (&file)
            .take(VERSION_AT as u64 + 1)
            .read_to_end(&mut header)?;
        let exists = |suffix: &&[u8]| matches!(root.stat_of(&[key, suffix].concat()), Ok(Some(_)));
        Ok(header.starts_with(HEADER)
            && (is_used
                || (header.get(VERSION_AT))
                    .is_none_or(|it| self.are_replicated && *it == VERSION_WAL)
                || SUFFIXES.iter().any(exists)
                || matches!(
                    fcntl_getlk(&file, &FlockType::WriteLock.into()),
                    Ok(Some(_))
                )))
    }

    fn set(&self, inodes: &mut BTreeMap<Key, u64>, key: &[u8], found: Option<u64>) {
        let before = match found {
            Some(inode) => inodes.insert(key.to_vec(), inode),
            None => inodes.remove(key),
        };
        if before != found && !self.is_withheld.load(SeqCst) {
            let path = (self.directory.clone(), OsStr::from_bytes(key).into());
            self.published.send_modify(|paths| match found {
                Some(_) => drop(paths.insert(path)),
                None => drop(paths.remove(&path)),
            });
        }
    }
}

/// The database that a file with this name would belong to.
pub(crate) fn main_of(key: &[u8]) -> Option<&[u8]> {
    SUFFIXES.iter().find_map(|suffix| key.strip_suffix(*suffix))
}
