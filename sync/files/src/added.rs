//! A directory that was added to the settings of a node that has run without it.
//!
//! The node's copy may be outdated, so its files get *provisional* versions. Those are offered to no peer, and lose to
//! every other version. The caller finds out whose files count, and then *settles* the directory. Either this node's
//! versions become ordinary ones, or the node fetches a peer's files and sets aside those that are still provisional.
//!
//! The writer's role may pass through a node that does not replicate the directory yet. That node's changes from then
//! on count too. The files' times show its edits, and a list of its paths from that time ([`list_copy`]) its deletions.
//!
//! SQLite databases have no versions. Page replication learns of them only once the directory is settled.
//!
//! The directory's state has the file `unsettled` until it is settled, the list `listing.1`, and the tree `set-aside/`.
//! The list is frames of [`crate::codec`]: a [`ListingHead`], and then the keys, each after its parent.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, BufWriter, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant, SystemTime};

use basic_os::{atomic, paths};
use bincode::{Decode, Encode};
use parking_lot::Mutex;
use rustix::fs::{AtFlags, Dir, statat, unlinkat};
use rustix::io::Errno;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::databases::{DatabasePaths, SUFFIXES};
use crate::entry::{Content, Entry, Key, Stamp, join, merge_time, now, parents};
use crate::index::{self, Index, Record};
use crate::peers::Link;
use crate::report::ProblemKind;
use crate::root::{Place, Root, Stat};
use crate::tree::Tree;
use crate::{AdoptedPath, Directories, Outcome, codec, journal, kept};

const MARKER: &str = "unsettled";
const LISTING: &str = "listing.1";
const SET_ASIDE: &str = "set-aside";
/// The deletion of further paths goes unnoticed.
const LISTED_MAX: usize = 1_000_000;
/// If more than half of the listed paths are missing, and at least this many, someone has moved the copy away.
const MOVED_AWAY_MIN: usize = 5;
/// How long a new writer waits for the node whose files count, which is usually just restarting.
const SOURCE_WAIT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(10);

/// An added directory that is not settled yet. It is neither replicated nor caught up before [`Added::begin`].
pub struct Added {
    directories: Directories,
    tree: Arc<Tree>,
}

/// Which of a node's own files count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnFiles {
    /// The node was the writer when the directory was added.
    All,
    /// The node has been the writer since then, from this time on.
    ChangedSince(SystemTime),
    /// The node was a standby.
    None,
}

/// A directory's way from its addition to being settled.
pub(crate) struct Addition {
    /// The directory was not settled when the agent started.
    pub(crate) was_unsettled: bool,
    state_dir: PathBuf,
    stage: watch::Sender<Stage>,
    own_files: Mutex<Option<OwnFiles>>,
    is_writer: Arc<AtomicBool>,
    has_set_aside: AtomicBool,
}

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    /// The caller has not asked the other nodes yet.
    Undecided,
    /// No node can supply the files that count. This node goes on with its own meanwhile.
    Waiting,
    /// Like `Waiting`, but this node must not get the writer's role: another stands in for the node that has the files, or
    /// that node must be the writer before it can supply its databases.
    Yielding,
    /// The files that count are on their way.
    Fetching,
    Settled,
}

#[derive(Encode, Decode)]
struct ListingHead {
    path: Vec<u8>,
    inode: u64,
    /// When the node became the writer, in nanoseconds since 1970.
    since: u64,
}

/// Deletes the indexes of the directories that are no longer in the settings. The nodes' copies drift apart from now
/// on, so such a directory must count as added if it returns. Its trash and its conflicts stay. Blocks.
///
/// # Errors
/// [`crate::Config::state_dir`] cannot be listed or changed.
pub fn forget_removed(state_dir: &Path, listed: &BTreeMap<String, PathBuf>) -> io::Result<()> {
    for entry in paths::if_present(fs::read_dir(state_dir))?
        .into_iter()
        .flatten()
    {
        let entry = entry?;
        let is_listed = listed.keys().any(|name| entry.file_name() == name.as_str());
        let is_adopted = entry.file_name().to_str().and_then(AdoptedPath::from_name);
        if !is_listed && is_adopted.is_none() && entry.file_type()?.is_dir() {
            forget_index(&entry.path())?;
        }
    }
    Ok(())
}

/// Deletes the index in a directory's state, if there is one.
pub(crate) fn forget_index(state: &Path) -> io::Result<()> {
    for name in [journal::ROTATED_FILE, journal::FILE, index::FILE] {
        paths::if_present(fs::remove_file(state.join(name)))?;
    }
    paths::if_present(atomic::sync_directory(state)).map(drop)
}

/// Lists this node's copy of a directory that other nodes replicate already, unless that has been done. The node has
/// been the writer `since` that time. `state_dir` is [`crate::Config::state_dir`]. Blocks.
///
/// # Errors
/// The name is no file name, the copy cannot be read, or the list cannot be stored.
pub fn list_copy(state_dir: &Path, name: &str, path: &Path, since: SystemTime) -> io::Result<()> {
    if Path::new(name).file_name() != Some(name.as_ref()) {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let file = state_dir.join(name).join(LISTING);
    if file.try_exists()? || !path.try_exists()? {
        return Ok(());
    }
    let root = Root::new(path.to_owned());
    let head = ListingHead {
        path: path.as_os_str().as_bytes().to_vec(),
        inode: root.attach(None)?.inode,
        since: nanos(since),
    };
    paths::create_dir_all(state_dir.join(name), 0o700)?;
    let mut draft = atomic::draft(&file)?;
    let mut output = BufWriter::new(&mut draft);
    codec::write(&mut output, &head)?;
    let (mut directories, mut count) = (vec![Key::new()], 0);
    while let Some(parent) = directories.pop() {
        let Some(directory) = paths::if_present(root.directory(&parent))? else {
            continue;
        };
        for item in Dir::read_from(&directory)?.take(LISTED_MAX - count) {
            let item = item?;
            let name = item.file_name().to_bytes();
            if matches!(name, b"." | b"..") {
                continue;
            }
            let key = join(&parent, name);
            codec::write(&mut output, &key)?;
            count += 1;
            let stat = statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW);
            if stat.is_ok_and(|stat| Stat::from(stat).kind().is_dir()) {
                directories.push(key);
            }
        }
    }
    output.flush()?;
    drop(output);
    atomic::persist(draft, &file)
}

impl Directories {
    /// The directories that were added to the settings, and are not settled yet.
    pub fn added(&self) -> Vec<Added> {
        let trees = self.trees();
        let unsettled = trees
            .iter()
            .filter(|tree| tree.adoption.is_none() && !tree.addition.is_settled());
        let added = unsettled.map(|tree| Added::new(self.clone(), tree.clone()));
        added.collect()
    }

    /// Until an added directory is settled, only the writer's changes in it count.
    pub fn set_writer(&self, is_writer: bool) {
        self.0.is_writer.store(is_writer, SeqCst);
    }

    /// Returns once each added directory is settled, or has waited for its source for `limit`.
    pub(crate) async fn await_added(&self, limit: Duration) {
        let deadline = Instant::now() + limit;
        for tree in self.trees().iter() {
            let mut stage = tree.addition.stage.subscribe();
            let settled = stage.wait_for(|stage| *stage == Stage::Settled);
            let left = deadline.saturating_duration_since(Instant::now());
            drop(timeout(left, settled).await);
            let is_idle = |stage: &Stage| !matches!(stage, Stage::Undecided | Stage::Fetching);
            drop(stage.wait_for(is_idle).await);
        }
    }

    /// Keeps a new writer's app from starting on an outdated copy, as long as the right one can be expected.
    pub(crate) async fn await_sources(&self) {
        self.await_added(SOURCE_WAIT).await;
        for added in self.added() {
            let directory = added.name();
            warn!(directory, "taking over with this node's own files");
        }
    }
}

impl Added {
    pub(crate) fn new(directories: Directories, tree: Arc<Tree>) -> Self {
        Self { directories, tree }
    }

    /// The name by which the nodes match it.
    pub fn name(&self) -> &str {
        &self.tree.name
    }

    /// Whether the directory has been settled since this handle was made.
    pub fn is_settled(&self) -> bool {
        self.tree.addition.is_settled()
    }

    /// Whether the directory cannot be scanned, so that nobody should wait for it.
    pub fn is_unavailable(&self) -> bool {
        self.tree.has_problem(ProblemKind::Unavailable)
    }

    /// Whether `node` is connected, and replicates the directory.
    pub fn is_offered_by(&self, node: &str) -> bool {
        matches!(
            self.directories.0.links.borrow().get(node),
            Some(Link::Up(_))
        ) && !self.tree.progress.borrow().lacking.contains(node)
    }

    /// Lets replication begin. Only the first call has an effect.
    pub fn begin(&self, own_files: OwnFiles) {
        let mut decided = self.tree.addition.own_files.lock();
        decided.get_or_insert(own_files);
    }

    /// Notes that the files that count are on their way. The node starts no app until it has them.
    pub fn expect_files(&self) {
        self.tree.addition.stage.send_replace(Stage::Fetching);
    }

    /// Notes that no node can supply the files that count.
    pub fn wait(&self) {
        self.tree.addition.stage.send_replace(Stage::Waiting);
    }

    /// Like [`Added::wait`], and makes this node a worse writer than the one that has the files.
    pub fn yield_role(&self) {
        self.tree.addition.stage.send_replace(Stage::Yielding);
    }

    /// Settles the directory with this node's files.
    ///
    /// # Errors
    /// The index cannot be changed, or the directory was lost meanwhile. The call can be repeated.
    pub async fn keep_all(&self) -> io::Result<()> {
        self.expect_files();
        let session = self.tree.session().await;
        let tree = self.tree.clone();
        let settle = move || {
            tree.keep_own_files(0)?;
            tree.finish_addition(session.is_cancelled())
        };
        spawn_blocking(settle).await?
    }

    /// Settles the directory with the files of `node`, unless that node cannot supply all of them now. `databases`
    /// are the cluster's, if they are known.
    ///
    /// # Errors
    /// A file cannot be set aside, or the directory was lost meanwhile. The call can be repeated.
    pub async fn adopt(&self, node: &str, databases: Option<DatabasePaths>) -> io::Result<()> {
        self.expect_files();
        if let Some(databases) = databases {
            self.tree.session().await;
            let tree = self.tree.clone();
            spawn_blocking(move || tree.remove_databases_except(&databases)).await??;
        }
        let session = self.tree.session().await;
        let names = [self.name().to_owned()];
        let fetching = self.directories.fetch_from(node, &names);
        if fetching.await != Some(Outcome::Replicated) || !self.is_offered_by(node) {
            return Ok(());
        }
        let tree = self.tree.clone();
        let settle = move || {
            tree.each_below(b"", |key, _| tree.remove_provisional(key))?;
            tree.finish_addition(session.is_cancelled())
        };
        spawn_blocking(settle).await?
    }
}

impl std::fmt::Debug for Added {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Added").field(&self.name()).finish()
    }
}

impl Addition {
    /// Call it before the index is opened. With `may_be_added`, a directory without an index has been added.
    pub(crate) fn open(
        state_dir: &Path,
        may_be_added: bool,
        is_writer: Arc<AtomicBool>,
    ) -> io::Result<Self> {
        let marker = state_dir.join(MARKER);
        if may_be_added && !state_dir.join(index::FILE).try_exists()? {
            atomic::replace(&marker, b"")?;
        }
        let stage = if marker.try_exists()? {
            Stage::Undecided
        } else {
            paths::if_present(fs::remove_file(state_dir.join(LISTING)))?;
            Stage::Settled
        };
        Ok(Self {
            was_unsettled: stage != Stage::Settled,
            state_dir: state_dir.to_owned(),
            stage: watch::Sender::new(stage),
            own_files: Mutex::default(),
            is_writer,
            has_set_aside: AtomicBool::new(false),
        })
    }

    pub(crate) fn is_settled(&self) -> bool {
        *self.stage.borrow() == Stage::Settled
    }

    /// Ends all waits for a tree that is released.
    pub(crate) fn abandon(&self) {
        self.stage.send_replace(Stage::Settled);
    }

    pub(crate) async fn settled(&self) {
        let mut stage = self.stage.subscribe();
        drop(stage.wait_for(|stage| *stage == Stage::Settled).await);
    }

    pub(crate) fn is_writer(&self) -> bool {
        self.is_writer.load(SeqCst)
    }

    pub(crate) fn is_waiting(&self) -> bool {
        matches!(*self.stage.borrow(), Stage::Waiting | Stage::Yielding)
    }

    /// Whether another node is known to have files that this one lacks.
    pub(crate) fn lacks_files(&self) -> bool {
        matches!(*self.stage.borrow(), Stage::Fetching | Stage::Yielding)
    }

    /// Whether the version after `previous` is provisional. `is_start` means that it was made while the agent was down.
    pub(crate) fn is_provisional(&self, previous: Option<&Entry>, is_start: bool) -> bool {
        let counts = match *self.stage.borrow() {
            Stage::Settled => true,
            Stage::Fetching => !is_start,
            Stage::Undecided | Stage::Waiting | Stage::Yielding => !is_start && self.is_writer(),
        };
        !counts && previous.is_none_or(Entry::is_provisional)
    }

    /// Copies a file or link to its path in the tree of those that are set aside.
    fn set_aside(&self, key: &[u8], place: &Place<'_>, stat: &Stat) -> io::Result<()> {
        let top = self.state_dir.join(SET_ASIDE);
        let path_of = |key| top.join(OsStr::from_bytes(key));
        for parent in [&b""[..]].into_iter().chain(parents(key)).map(path_of) {
            match paths::if_present(parent.symlink_metadata())? {
                None => fs::create_dir(parent)?,
                Some(found) if found.is_dir() => {}
                // It may be a link of the app's that was set aside earlier.
                Some(_) => return Err(Errno::NOTDIR.into()),
            }
        }
        let path = path_of(key);
        if paths::if_present(path.symlink_metadata())?.is_some() {
            return Err(Errno::EXIST.into());
        }
        kept::duplicate(place, stat, &path, true).inspect_err(|_| drop(fs::remove_file(&path)))
    }
}

impl Tree {
    /// After a scan, and before any session: waits for the decision which of this node's files count, and offers those.
    pub(crate) fn begin_addition(&self) -> io::Result<()> {
        if self.addition.is_settled() {
            return Ok(());
        }
        let own_files = loop {
            if let Some(own_files) = *self.addition.own_files.lock() {
                break own_files;
            }
            self.pace()?;
            std::thread::sleep(POLL);
        };
        let since = match own_files {
            OwnFiles::All => return self.keep_own_files(0),
            OwnFiles::ChangedSince(time) => Some(nanos(time)),
            OwnFiles::None => None,
        };
        match self
            .record_listed_deletions()?
            .into_iter()
            .chain(since)
            .min()
        {
            Some(since) => self.keep_own_files(since),
            None => Ok(()),
        }
    }

    /// Keeps a provisional file that is about to be replaced or removed. Conflicts are the second choice, because they
    /// can be restored only one by one.
    pub(crate) fn set_aside(&self, key: &[u8], place: &Place<'_>, stat: &Stat) -> io::Result<()> {
        if !self.addition.has_set_aside.swap(true, SeqCst) {
            let (directory, to) = (&self.name, self.addition.state_dir.join(SET_ASIDE));
            warn!(directory, to = %to.display(), "setting aside the files that differ from the writer's");
        }
        (self.addition.set_aside(key, place, stat))
            .or_else(|_| self.conflicts.keep(key, place, stat, None))
    }

    /// Empties a provisional directory in whose place `entry` has something else. Its contents would make it win.
    pub(crate) fn make_way(&self, key: &[u8], entry: &Entry) -> io::Result<()> {
        if self.addition.is_settled() || entry.content == Content::Directory {
            return Ok(());
        }
        let record = self.index().get(key)?;
        if record.is_some_and(|record| record.entry.is_provisional()) {
            self.each_below(key, |below, _| self.remove_provisional(below))?;
        }
        Ok(())
    }

    /// Makes ordinary versions of the provisional ones that have changed at or after `since`.
    fn keep_own_files(&self, since: u64) -> io::Result<()> {
        self.each_below(b"", |key, _| {
            let mut index = self.index();
            let counts = |record: &Record| {
                let changed = record.stat.map_or(0, |stat| stat.changed.unsigned_abs());
                record.entry.is_provisional() && changed >= since
            };
            match index.get(key)?.filter(counts) {
                Some(record) => self.keep_provisional(&mut index, key, record),
                None => Ok(()),
            }
        })
    }

    /// The version is dated by its modification time, so the later of two writers wins. It beats a joining node's.
    pub(crate) fn keep_provisional(
        &self,
        index: &mut Index,
        key: &[u8],
        record: Record,
    ) -> io::Result<()> {
        let modified = record
            .stat
            .map_or(0, |stat| stat.modified.min(stat.changed));
        let time = modified.max(0).unsigned_abs().min(now()).max(merge_time());
        let entry = record.entry.succeeding(None, self.stamp(time));
        self.publish(index, key, entry, record.stat)
    }

    fn remove_provisional(&self, key: &[u8]) -> io::Result<()> {
        let mut index = self.index();
        let record = index.get(key)?;
        let Some(record) = record.filter(|record| record.entry.is_provisional()) else {
            return Ok(());
        };
        if let Some(place) = self.root.place(key)?
            && let Some(stat) = place.stat()?
        {
            let _writable = place.make_writable();
            if stat.kind().is_dir() {
                match unlinkat(&place.parent, place.name, AtFlags::REMOVEDIR) {
                    // Something in it counts, or is not replicated.
                    Err(Errno::NOTEMPTY | Errno::EXIST | Errno::BUSY) => {
                        return self.keep_provisional(&mut index, key, record);
                    }
                    removed => removed?,
                }
            } else if !self.databases.covers(&self.root, key, Some(stat))? {
                self.set_aside(key, &place, &stat)?;
                unlinkat(&place.parent, place.name, AtFlags::empty())?;
            }
        }
        self.drop_record(&mut index, key)
    }

    /// Sets aside the databases that the cluster does not have. Page replication saves and replaces the others.
    fn remove_databases_except(&self, wanted: &DatabasePaths) -> io::Result<()> {
        if !self.databases.are_replicated {
            return Ok(());
        }
        for database in self.databases.found() {
            if wanted.contains(&(self.name.clone(), OsStr::from_bytes(&database).into())) {
                continue;
            }
            for suffix in SUFFIXES.into_iter().chain([&b""[..]]) {
                let key = [&database[..], suffix].concat();
                if let Some(place) = self.root.place(&key)?
                    && let Some(stat) = place.stat()?
                {
                    self.set_aside(&key, &place, &stat)?;
                    unlinkat(&place.parent, place.name, AtFlags::empty())?;
                }
            }
            self.databases.forget_deleted(&self.root);
            // A peer's ordinary file at this path has been skipped.
            self.rewind(&mut self.index());
        }
        Ok(())
    }

    /// Records the deletion of the listed paths that are gone. Returns the time from which the list dates, if there is one.
    fn record_listed_deletions(&self) -> io::Result<Option<u64>> {
        let file = File::open(self.addition.state_dir.join(LISTING));
        let Some(mut input) = paths::if_present(file)?.map(BufReader::new) else {
            return Ok(None);
        };
        let head: ListingHead = codec::read(&mut input)?;
        if head.path != self.root.path.as_os_str().as_bytes()
            || head.inode != self.root.stat().inode
        {
            return Ok(None);
        }
        let (mut listed, mut missing) = (0, Vec::new());
        while !input.fill_buf()?.is_empty() {
            let key: Key = codec::read(&mut input)?;
            listed += 1;
            if !self.ignore.covers(&key) && matches!(self.root.stat_of(&key), Ok(None)) {
                missing.push(key);
            }
        }
        if missing.len() >= MOVED_AWAY_MIN && missing.len() * 2 > listed {
            missing.clear();
        }
        for key in missing.iter().rev() {
            self.pace()?;
            let mut index = self.index();
            if index.get(key)?.is_none() {
                let entry = Entry::default().succeeding(None, self.stamp(head.since));
                self.publish(&mut index, key, entry, None)?;
            }
        }
        Ok(Some(head.since))
    }

    /// A scan that has begun meanwhile makes new provisional versions, so an interrupted attempt must be repeated.
    fn finish_addition(&self, is_interrupted: bool) -> io::Result<()> {
        if is_interrupted {
            return Err(io::Error::other("the directory is being scanned"));
        }
        self.checkpoint()?;
        let marker = self.addition.state_dir.join(MARKER);
        paths::if_present(fs::remove_file(&marker))?;
        atomic::sync_parent(&marker)?;
        self.databases.release();
        self.addition.stage.send_replace(Stage::Settled);
        info!(directory = self.name, "the added directory is replicated");
        Ok(())
    }
}

impl Entry {
    /// A provisional version has the lowest stamp, which no node's clock and actor give.
    pub(crate) fn is_provisional(&self) -> bool {
        self.stamp == Stamp::default()
    }
}

fn nanos(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH);
    since.map_or(0, |since| since.as_nanos().try_into().unwrap_or(u64::MAX))
}
