//! A standby's SQLite file. Pages are appended to its WAL under SQLite's exclusive lock, so the file
//! is a whole database after any crash, and also for a program that looks at it.

use std::fs::{self, File, Permissions};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use basic_os::paths::{self, Draft, Intent};
use basic_os::{atomic, saved};
use rustix::fs::{FlockOperation, OFlags, fcntl_lock};
use serde::{Deserialize, Serialize};

use super::digest::{Digest, Hash, hash};
use super::sibling;
use super::source::{connect, value};
use super::wal::Appender;

/// The log is checkpointed at this length, as SQLite's own default does.
const FRAMES_MAX: u32 = 1000;
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const LOCK_INTERVAL: Duration = Duration::from_millis(5);
/// With this many saved copies, a file that another program has written is no longer replaced, or the copies would fill
/// the disk.
const SAVED_MAX: usize = 10;
/// The limits of the databases that a standby keeps after the writer has deleted or replaced them.
const TRASH_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
/// Databases that are deleted together must not evict each other.
const TRASH_RETENTION_MIN: Duration = Duration::from_secs(3600);
const TRASH_BYTES_MAX: u64 = 1 << 30;
/// Leaves space for the suffixes within a file name.
const TRASH_NAME_MAX: usize = 200;

/// Changes when any program writes to a database: the inode, length and time of it and its log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Fingerprint([Option<(u64, u64, i64, i64)>; 2]);

pub(super) struct Copy {
    path: PathBuf,
    /// `None` while the database has no log. The database itself does not stay open, because closing it later would
    /// drop the locks of this process's connections.
    log: Option<(File, Appender)>,
    is_synced: bool,
    /// The file's state as the agent left it.
    fingerprint: Fingerprint,
    digest: Digest,
}

/// One transaction on a copy. Dropping it changes nothing.
pub(super) struct Update<'a> {
    copy: &'a mut Copy,
    page_size: usize,
    target: Target,
    written: Vec<(u32, Hash)>,
}

enum Target {
    Log {
        /// This descriptor holds the lock.
        database: File,
        /// The end of the log, once this update has appended to it.
        appender: Option<Appender>,
        /// The last frame carries the commit, so each page waits for the next.
        pending: Option<(u32, Vec<u8>)>,
    },
    /// There is no file with this page size to build on.
    New(Draft),
}

impl Fingerprint {
    pub(super) fn of(path: &Path) -> Self {
        Self::of_resolved(path.canonicalize().as_deref().unwrap_or(path))
    }

    fn of_resolved(path: &Path) -> Self {
        Self(["", "-wal"].map(|suffix| {
            let file = sibling(path, suffix)
                .metadata()
                .ok()
                .filter(|file| file.len() > 0)?;
            Some((file.ino(), file.len(), file.mtime(), file.mtime_nsec()))
        }))
    }

    pub(super) fn inode(&self) -> Option<u64> {
        self.0[0].map(|(inode, ..)| inode)
    }
}

impl Copy {
    pub(super) fn new(path: &Path, digest: Digest) -> Self {
        Self {
            path: resolved(path),
            log: None,
            is_synced: true,
            fingerprint: Fingerprint::default(),
            digest,
        }
    }

    /// Whether another program may have changed it, so that only a comparison can update it.
    pub(super) fn is_modified_externally(&self) -> bool {
        self.fingerprint != Fingerprint::of_resolved(&self.path)
    }

    /// Makes the updates so far durable.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        if let Some((log, _)) = self.log.as_ref().filter(|_| !self.is_synced) {
            log.sync_data()?;
        }
        self.is_synced = true;
        Ok(())
    }

    /// Begins an update with the pages that have changed since the last.
    pub(super) fn extend(&mut self, page_size: usize) -> io::Result<Update<'_>> {
        if (self.log.as_ref()).is_some_and(|(_, appender)| appender.frames >= FRAMES_MAX)
            && !self.is_modified_externally()
        {
            self.checkpoint()?;
        }
        let database = self.lock()?;
        if self.is_modified_externally() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let target = Target::Log {
            database,
            appender: None,
            pending: None,
        };
        Ok(self.begin(page_size, target))
    }

    /// Begins an update with the pages that differ from the returned hashes.
    pub(super) fn compare(
        &mut self,
        page_size: usize,
        mode: u32,
    ) -> io::Result<(Update<'_>, Vec<Hash>)> {
        paths::create_dir_all_for(atomic::directory_of(&self.path), None)?;
        // A link that was refused before may be gone, and one that is still there must be reported.
        self.path = paths::resolve(&self.path, Intent::Write)?.path();
        let exists = Fingerprint::of(&self.path).inode().is_some();
        if !exists || self.checkpoint()? != Some(page_size) {
            if self.digest.restart(Vec::new())? {
                self.save_stray_write()?;
            }
            let directory = atomic::directory_of(&self.path);
            let file = Draft::new_in(directory, super::INCOMING)?;
            let model = paths::metadata(&self.path).or_else(|_| paths::metadata(directory))?;
            inherit(file.as_file(), &model, mode)?;
            return Ok((self.begin(page_size, Target::New(file)), Vec::new()));
        }
        let (database, mut hashes, mut page) = (self.lock()?, Vec::new(), vec![0; page_size]);
        if self.is_modified_externally() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let mut reader = io::BufReader::with_capacity(1 << 20, &database);
        for _ in 0..database.metadata()?.len() / page_size as u64 {
            reader.read_exact(&mut page)?;
            hashes.push(hash(&page));
        }
        if self.digest.restart(hashes.clone())? {
            // Saving the file drops the lock, so the comparison must begin again.
            self.save_stray_write()?;
            drop(database);
            return self.compare(page_size, mode);
        }
        let target = Target::Log {
            database,
            appender: None,
            pending: None,
        };
        Ok((self.begin(page_size, target), hashes))
    }

    fn begin(&mut self, page_size: usize, target: Target) -> Update<'_> {
        Update {
            copy: self,
            page_size,
            target,
            written: Vec::new(),
        }
    }

    fn save_stray_write(&mut self) -> io::Result<()> {
        if saved_copies([self.path.clone()]).len() >= SAVED_MAX {
            return Err(io::Error::other(format!(
                "another program has written to it on this standby, and it has {SAVED_MAX} saved copies already; stop that program, and delete them"
            )));
        }
        if let Some(saved) = save(&self.path)? {
            let (path, saved) = (self.path.display(), saved.display());
            tracing::warn!(%path, %saved, "saved a standby's file that another program has changed");
        }
        self.digest.forget()
    }

    /// Has SQLite checkpoint the log into the file. Returns the page size, unless the file is not a database.
    fn checkpoint(&mut self) -> io::Result<Option<usize>> {
        drop(self.lock()?);
        let connection = connect(&self.path)?;
        let Ok(is_busy) = value::<bool>(&connection, "PRAGMA wal_checkpoint(TRUNCATE)") else {
            return Ok(None);
        };
        let page_size = value::<u32>(&connection, "PRAGMA page_size")? as usize;
        drop(connection);
        (self.log, self.fingerprint) = (None, Fingerprint::of(&self.path));
        match is_busy || self.fingerprint.0[1].is_some() {
            true => Err(in_use()),
            false => Ok(Some(page_size)),
        }
    }

    /// Every connection to a database in WAL mode holds a shared lock, so this excludes them all.
    fn lock(&self) -> io::Result<File> {
        let (database, began) = (open(&self.path, OFlags::empty())?, Instant::now());
        while fcntl_lock(&database, FlockOperation::NonBlockingLockExclusive).is_err() {
            if began.elapsed() > LOCK_TIMEOUT {
                return Err(in_use());
            }
            std::thread::sleep(LOCK_INTERVAL);
        }
        Ok(database)
    }
}

impl Update<'_> {
    pub(super) fn write(&mut self, page: u32, content: &[u8]) -> io::Result<()> {
        self.written.push((page, hash(content)));
        match &mut self.target {
            Target::New(file) => file
                .as_file()
                .write_all_at(content, u64::from(page - 1) * self.page_size as u64),
            Target::Log { pending, .. } => match pending.replace((page, content.to_vec())) {
                Some((page, content)) => self.append(page, &content, 0),
                None => Ok(()),
            },
        }
    }

    /// The database has `size` pages now. The commit is durable after [`Copy::sync`].
    pub(super) fn commit(mut self, size: u32) -> io::Result<()> {
        let zeros = hash(&vec![0; self.page_size]);
        self.copy.digest.advance(&self.written, size, zeros)?;
        if let Target::Log { pending, .. } = &mut self.target
            && let Some((page, content)) = pending.take()
        {
            self.append(page, &content, size)?;
        }
        let (copy, path) = (self.copy, |copy: &Copy, suffix| sibling(&copy.path, suffix));
        let needs_sync;
        let _lock = match self.target {
            Target::Log { appender: None, .. } => return Ok(()),
            Target::Log {
                appender: Some(end),
                database,
                ..
            } => {
                let (_, appender) = copy.log.as_mut().expect("the update has appended to it");
                needs_sync = std::mem::replace(appender, end).frames == 0;
                copy.is_synced = false;
                Some(database)
            }
            Target::New(file) => {
                file.as_file()
                    .set_len(u64::from(size) * self.page_size as u64)?;
                file.as_file().sync_all()?;
                let previous = copy.path.exists().then(|| copy.lock()).transpose()?;
                for suffix in ["-wal", "-shm", "-journal"] {
                    let _ = paths::remove_file(path(copy, suffix));
                }
                file.persist(copy.path.file_name().unwrap_or_default())?;
                copy.log = None;
                needs_sync = false;
                previous
            }
        };
        if needs_sync {
            // The log is new.
            atomic::sync_parent(&copy.path)?;
        }
        copy.fingerprint = Fingerprint::of_resolved(&copy.path);
        Ok(())
    }

    /// Truncates this update's frames, which the next update would mistake for another program's.
    pub(super) fn abort(self) -> io::Result<()> {
        if let Target::Log {
            appender: Some(_), ..
        } = &self.target
            && let Some((log, before)) = &self.copy.log
        {
            log.set_len(self.copy.fingerprint.0[1].map_or(0, |(_, length, ..)| length))?;
            if before.frames == 0 {
                self.copy.log = None;
            }
            self.copy.fingerprint = Fingerprint::of(&self.copy.path);
        }
        Ok(())
    }

    fn append(&mut self, page: u32, content: &[u8], size: u32) -> io::Result<()> {
        let Target::Log {
            database, appender, ..
        } = &mut self.target
        else {
            return Ok(());
        };
        let (file, committed) = match &mut self.copy.log {
            Some(log) => log,
            missing => {
                let file = open(&sibling(&self.copy.path, "-wal"), OFlags::CREATE)?;
                inherit(&file, &database.metadata()?, database.metadata()?.mode())?;
                let salt = getrandom::u64().map_err(io::Error::other)?;
                let appender = Appender::begin(&file, self.page_size, salt)?;
                missing.insert((file, appender))
            }
        };
        (appender.get_or_insert(*committed)).append(file, page, content, size)
    }
}

/// Creates an empty database for the app, as the owner of its directory.
pub(super) fn create(path: &Path) -> io::Result<()> {
    let path = resolved(path);
    if !path.exists() {
        let directory = paths::metadata(atomic::directory_of(&path))?;
        inherit(&open(&path, OFlags::CREATE)?, &directory, 0o660)?;
    }
    Ok(())
}

/// Keeps a whole copy of a database beside it, if it has any content.
pub(super) fn save(path: &Path) -> io::Result<Option<PathBuf>> {
    save_as(path, saved::path(&resolved(path)))
}

/// Like [`save`], for a database whose last commits an override of the voters has displaced.
pub(super) fn save_displaced(path: &Path) -> io::Result<Option<PathBuf>> {
    save_as(path, saved::displaced_path(&resolved(path)))
}

/// Keeps a whole copy of the database `name` in the directory `trash`, and evicts the oldest others beyond its limits.
pub(super) fn save_in_trash(path: &Path, name: &str, trash: &Path) -> io::Result<()> {
    if Fingerprint::of(path).inode().is_none() {
        return Ok(());
    }
    fs::create_dir_all(trash)?;
    // The names begin with the time, and a log follows its database.
    let files = saved::list(trash, "")?;
    let added = path.metadata()?.len();
    saved::evict(&files, |file, newer| {
        let is_full = added + newer.bytes + file.bytes > TRASH_BYTES_MAX;
        is_full && file.age > TRASH_RETENTION_MIN || file.age > TRASH_RETENTION
    })?;
    let mut name = format!("{}-{}", saved::timestamp(), name.replace('/', "_"));
    while name.len() > TRASH_NAME_MAX {
        name.pop();
    }
    while trash.join(&name).exists() {
        name.push('+');
    }
    save_as(path, trash.join(name)).map(drop)
}

fn save_as(path: &Path, saved: PathBuf) -> io::Result<Option<PathBuf>> {
    let path = resolved(path);
    if Fingerprint::of(&path).inode().is_none() {
        return Ok(None);
    }
    for suffix in ["-journal", "-wal", ""] {
        if let Ok(mut original) = open(&sibling(&path, suffix), OFlags::empty()) {
            let mut copy = open(&sibling(&saved, suffix), OFlags::CREATE | OFlags::EXCL)?;
            io::copy(&mut original, &mut copy)?;
            copy.sync_all()?;
        }
    }
    Ok(Some(saved))
}

/// The saved copies of these databases.
pub(super) fn saved_copies(paths: impl IntoIterator<Item = PathBuf>) -> Vec<String> {
    let mut copies = saved::copies(paths.into_iter().map(|path| resolved(&path)));
    copies.retain(|path| saved::is_copy(path));
    copies
}

/// A link that must not be followed stays in the path, so that each use of it fails.
pub(super) fn resolved(path: &Path) -> PathBuf {
    let resolved = paths::canonicalize(path, Intent::Write).or_else(|_| std::path::absolute(path));
    resolved.unwrap_or_else(|_| path.to_owned())
}

fn open(path: &Path, flags: OFlags) -> io::Result<File> {
    paths::open_with(path, flags | OFlags::RDWR | OFlags::NOFOLLOW, 0o600)
}

/// The app must be able to write what the agent creates.
fn inherit(file: &File, owner: &fs::Metadata, mode: u32) -> io::Result<()> {
    let user = rustix::process::geteuid().is_root().then(|| owner.uid());
    // An agent that is not root can use only its own groups.
    let _ = fchown(file, user, Some(owner.gid()));
    file.set_permissions(Permissions::from_mode(mode & 0o666))?;
    basic_os::acl::restore_mask(file, mode)
}

fn in_use() -> io::Error {
    io::Error::new(
        io::ErrorKind::ResourceBusy,
        "another program keeps it open on this standby",
    )
}
