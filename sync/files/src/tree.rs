//! The state of one replicated directory, which its threads and tasks share.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::added::Addition;
use crate::adopted::{Adoption, Source};
use crate::churn::Churn;
use crate::databases::Databases;
use crate::entry::{Entry, Key, Stamp, display};
use crate::express::Express;
use crate::hold::Progress;
use crate::ignore::{Ignore, STAGING_PREFIX};
use crate::index::{Index, Record, Store};
use crate::journal::Journal;
use crate::kept::VersionStore;
use crate::open_copies::OpenCopies;
use crate::owners::Owners;
use crate::reading::Readings;
use crate::report::ProblemKind;
use crate::root::{Root, Stat};
use crate::storage::Storage;
use crate::unclosed::Unclosed;
use crate::watcher::Watcher;
use crate::wipes::Wipes;
use crate::writers::Displaced;
use crate::{Members, Shared};

/// Changes in memory at which their producer makes a checkpoint itself.
const UNSAVED_MAX: usize = 20_000;
/// Problems of one kind that are remembered.
const PROBLEMS_MAX: usize = 1000;

pub(crate) struct Problem {
    pub(crate) cause: String,
    /// When the problem last occurred.
    pub(crate) seen: Instant,
}

pub(crate) struct Tree {
    pub(crate) name: String,
    pub(crate) root: Root,
    pub(crate) ignore: Ignore,
    pub(crate) databases: Arc<Databases>,
    pub(crate) owners: Owners,
    pub(crate) watcher: Watcher,
    pub(crate) trash: VersionStore,
    pub(crate) conflicts: VersionStore,
    pub(crate) wipes: Wipes,
    pub(crate) addition: Addition,
    /// `None` for a configured directory.
    pub(crate) adoption: Option<Adoption>,
    pub(crate) unclosed: Unclosed,
    pub(crate) express: Express,
    /// Locked after `index`.
    pub(crate) readings: Readings,
    /// Locked after `index`.
    pub(crate) open_copies: OpenCopies,
    /// Oldest first. Locked after `index`.
    pub(crate) displaced: Mutex<Vec<Displaced>>,
    /// When a peer's version of each file was last refused, because a process was writing it.
    pub(crate) busy: Mutex<BTreeMap<Key, Instant>>,
    /// Locked after `index`.
    pub(crate) journal: Mutex<Journal>,
    /// The end of the feed.
    pub(crate) head: watch::Sender<u64>,
    /// The number of files and their size, for reports, which must not wait for the index.
    pub(crate) totals: watch::Sender<(u64, u64)>,
    pub(crate) progress: watch::Sender<Progress>,
    /// No query has to wait for a change from before this time.
    pub(crate) published: watch::Sender<Instant>,
    pub(crate) churn: Mutex<Churn>,
    /// See [`crate::Config::lag_max`].
    pub(crate) lag_max: std::time::Duration,
    pub(crate) lag_changed: tokio::sync::Notify,
    pub(crate) storage: Mutex<Storage>,
    /// Ends the feed sessions. It is cancelled from the start until the directory has been scanned.
    pub(crate) sessions: watch::Sender<CancellationToken>,
    /// The paths whose content a session is fetching, each with that session's peer.
    pub(crate) fetching: watch::Sender<HashMap<Key, String>>,
    /// The other nodes that are neither the writer nor one of its in-sync standbys, or that lose packets.
    pub(crate) out_of_sync: Mutex<Vec<String>>,
    pub(crate) problems: Mutex<BTreeMap<ProblemKind, BTreeMap<Key, Problem>>>,
    /// Some directory has no inotify watch.
    pub(crate) is_unwatched: AtomicBool,
    /// The directory was wiped, and has not caught up since.
    pub(crate) is_refilling: watch::Sender<bool>,
    /// When the directory fell behind, at the agent's start or in a wipe. `None` once it has caught up.
    pub(crate) behind_since: Mutex<Option<Instant>>,
    /// Grows while content arrives.
    pub(crate) staged_bytes: Arc<AtomicU64>,
    pub(crate) sent_bytes: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
    pub(crate) stop: CancellationToken,
    actor: AtomicU64,
    /// Locked before `index`.
    store: Mutex<Store>,
    /// This lock is also held while a path is compared with its record and changed.
    index: Mutex<Index>,
}

impl Tree {
    pub(crate) fn open(
        name: &str,
        path: &Path,
        adoption: Option<Adoption>,
        shared: &Shared,
    ) -> io::Result<Self> {
        let config = &shared.config;
        let state = config.state_dir.join(name);
        let mut private = std::fs::DirBuilder::new();
        private.recursive(true).mode(0o700).create(&state)?;
        let source = adoption.as_ref().and_then(|adoption| adoption.source);
        let may_be_added = source.map_or(config.has_run_before, |source| source != Source::Backup);
        let addition = Addition::open(&state, may_be_added, shared.is_writer.clone())?;
        let (store, mut index) = Store::open(&state)?;
        let (ignore, mut patterns) = match &adoption {
            None => (Ignore::new(&config.ignore), config.ignore.clone()),
            Some(Adoption { path, .. }) => {
                let inside = config.dismissed.iter().filter(|other| path.overlaps(other));
                let inside = inside.map(|other| other.display().to_string()).collect();
                (Ignore::beside(path, shared.dismissed.clone()), inside)
            }
        };
        // Differs from what older agents have stored, which skipped the directories that these patterns match.
        patterns.extend((patterns.iter().any(|it| it.ends_with('/'))).then(String::new));
        if index.summary.ignore != patterns {
            index.summary.ignore = patterns;
            index.summary.cursors.clear();
            index.summary.feed = getrandom::u64().map_err(io::Error::other)?;
        }
        let root = Root::new(path.to_owned());
        let sessions = CancellationToken::new();
        sessions.cancel();
        let found = shared.databases.clone();
        let databases = Databases::new(name, &root, config, found, shared.archiving.clone());
        let databases = Arc::new(databases);
        if !addition.is_settled() {
            databases.withhold();
        }
        Ok(Self {
            name: name.to_owned(),
            root,
            watcher: Watcher::new(ignore.clone(), databases.clone())?,
            databases,
            ignore,
            owners: Owners::read(adoption.is_some()),
            trash: VersionStore::open(state.join("trash"), Some(config.trash_max))?,
            conflicts: VersionStore::open(state.join("conflicts"), None)?,
            wipes: Wipes::new(config),
            addition,
            adoption,
            unclosed: Unclosed::default(),
            express: Express::new(),
            readings: Readings::default(),
            open_copies: OpenCopies::default(),
            displaced: Mutex::default(),
            busy: Mutex::default(),
            journal: Mutex::new(Journal::open(&state)),
            head: watch::Sender::new(index.summary.head),
            totals: watch::Sender::new((index.summary.files, index.summary.bytes)),
            progress: watch::Sender::default(),
            published: watch::Sender::new(Instant::now()),
            churn: Mutex::default(),
            lag_max: config.lag_max,
            lag_changed: tokio::sync::Notify::new(),
            storage: Mutex::default(),
            sessions: watch::Sender::new(sessions),
            fetching: watch::Sender::default(),
            out_of_sync: Mutex::default(),
            problems: Mutex::default(),
            is_unwatched: AtomicBool::new(false),
            is_refilling: watch::Sender::new(false),
            // The app runs on while a path is adopted.
            behind_since: Mutex::new(source.is_none().then(Instant::now)),
            staged_bytes: Arc::default(),
            sent_bytes: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            stop: shared.stop.child_token(),
            actor: AtomicU64::new(getrandom::u64().map_err(io::Error::other)?),
            store: Mutex::new(store),
            index: Mutex::new(index),
        })
    }

    pub(crate) fn set_members(&self, members: &Members) {
        let out_of_sync = members
            .iter()
            .filter(|(_, member)| !member.is_in_sync || member.is_lossy);
        let out_of_sync = Vec::from_iter(out_of_sync.map(|(node, _)| node.clone()));
        if std::mem::replace(&mut *self.out_of_sync.lock(), out_of_sync.clone()) != out_of_sync {
            // The sessions that wait for a claim check it again.
            self.fetching.send_modify(|_| {});
        }
    }

    /// Begins the name of a file that this tree is receiving. Adopted trees can share their root, so each has its own.
    pub(crate) fn staging_prefix(&self) -> String {
        match self.adoption {
            Some(_) => format!(
                "{STAGING_PREFIX}{:.8}",
                blake3::hash(self.name.as_bytes()).to_hex()
            ),
            None => STAGING_PREFIX.to_owned(),
        }
    }

    pub(crate) fn index(&self) -> MutexGuard<'_, Index> {
        self.index.lock()
    }

    pub(crate) fn stamp(&self, time: u64) -> Stamp {
        let actor = self.actor.load(Relaxed);
        Stamp { time, actor }
    }

    pub(crate) fn is_scanned(&self) -> bool {
        !self.sessions.borrow().is_cancelled()
    }

    /// Whether all changes cause events, and versions can be installed. An adopted path needs no finished scan for that.
    pub(crate) fn accepts_versions(&self) -> bool {
        // The first scan admits the sessions before it ends.
        (self.adoption.as_ref()).is_some_and(Adoption::is_in_first_scan) || self.is_scanned()
    }

    pub(crate) fn lacks_watches(&self) -> bool {
        self.is_unwatched.load(Relaxed)
    }

    /// Waits until the directory has been scanned, and returns the token that ends a session.
    pub(crate) async fn session(&self) -> CancellationToken {
        let mut sessions = self.sessions.subscribe();
        let current = sessions.wait_for(|token| !token.is_cancelled()).await;
        current.expect("the tree has the sender").child_token()
    }

    /// Records a version and offers it to the peers.
    pub(crate) fn publish(
        &self,
        index: &mut Index,
        key: &[u8],
        entry: Entry,
        stat: Option<Stat>,
    ) -> io::Result<()> {
        self.journal.lock().append(key, &entry);
        index.append(key, entry, stat)?;
        self.head.send_replace(index.summary.head);
        self.totals
            .send_replace((index.summary.files, index.summary.bytes));
        Ok(())
    }

    /// Forgets a path, and tells no peer.
    pub(crate) fn drop_record(&self, index: &mut Index, key: &[u8]) -> io::Result<()> {
        index.set(key, None)?;
        self.totals
            .send_replace((index.summary.files, index.summary.bytes));
        Ok(())
    }

    /// Makes held responses wait for the feed up to here.
    pub(crate) fn record_own_change(&self, index: &Index) {
        let own = Some((index.summary.head, Instant::now()));
        self.progress
            .send_modify(|progress| progress.own_change = own);
    }

    /// Notes that a peer has gone on without these files, so that the responses in progress must ask for them again.
    pub(crate) fn record_missed(&self, keys: Vec<Key>) {
        self.progress.send_modify(|progress| {
            for key in keys {
                progress.dropped = progress.dropped.max(progress.missed.insert(key, ()));
            }
        });
    }

    /// Fails the write requests in progress, because some change cannot be copied.
    pub(crate) fn record_dropped(&self) {
        (self.progress).send_modify(|progress| progress.dropped = Some(Instant::now()));
    }

    /// Visits the records below `key` that are not ignored, each before its parent.
    pub(crate) fn each_below(
        &self,
        key: &[u8],
        mut visit: impl FnMut(&[u8], Record) -> io::Result<()>,
    ) -> io::Result<()> {
        // `0` follows `/`.
        let (from, mut to) = match key {
            [] => (Key::new(), None),
            _ => ([key, b"/"].concat(), Some([key, b"0"].concat())),
        };
        loop {
            self.pace()?;
            let mut keys = self.index().keys_before(&from, to.as_deref())?;
            for key in &keys {
                let record = self.index().get(key)?;
                if let Some(record) = record.filter(|_| !self.ignore.covers(key)) {
                    visit(key, record)?;
                }
            }
            to = keys.pop();
            if to.is_none() {
                return Ok(());
            }
        }
    }

    /// Bounds the memory of a long operation, and ends it when the agent stops.
    pub(crate) fn pace(&self) -> io::Result<()> {
        if self.stop.is_cancelled() {
            return Err(io::Error::other("the agent is stopping"));
        }
        let is_due = self.index().unsaved() >= UNSAVED_MAX;
        if is_due { self.checkpoint() } else { Ok(()) }
    }

    pub(crate) fn checkpoint(&self) -> io::Result<()> {
        let mut store = self.store.lock();
        let index = self.index();
        let Some(checkpoint) = store.begin(&index) else {
            return Ok(());
        };
        self.journal.lock().rotate();
        drop(index);
        rustix::fs::syncfs(self.root.open()?)?;
        let saved = store.save(&checkpoint);
        self.report(ProblemKind::Index, b"", saved.as_ref().err());
        match saved {
            Ok(()) => {
                self.journal.lock().remove_rotated();
                store.finish(checkpoint, &mut self.index())
            }
            Err(error) => store.reopen(&mut self.index()).and(Err(error)),
        }
    }

    /// Forgets all records, so that the directory is merged with the peers' like that of a new node.
    pub(crate) fn forget(&self) -> io::Result<()> {
        self.progress
            .send_modify(|progress| progress.wiped = Some(Instant::now()));
        self.sessions.borrow().cancel();
        self.behind_since.lock().get_or_insert_with(Instant::now);
        self.is_refilling.send_replace(true);
        let actor = getrandom::u64().map_err(io::Error::other)?;
        self.actor.store(actor, Relaxed);
        let (mut store, mut index) = (self.store.lock(), self.index());
        let ignore = index.summary.ignore.clone();
        self.journal.lock().clear();
        store.clear(&mut index)?;
        index.summary.ignore = ignore;
        self.totals.send_replace((0, 0));
        Ok(())
    }

    /// Reads the peers' feeds again from their beginnings.
    pub(crate) fn rewind(&self, index: &mut Index) {
        index.summary.cursors.clear();
        self.sessions.send_if_modified(|token| {
            let is_running = !token.is_cancelled();
            if is_running {
                std::mem::replace(token, self.stop.child_token()).cancel();
            }
            is_running
        });
    }

    /// Sets or clears the problem of a path.
    pub(crate) fn report(&self, kind: ProblemKind, key: &[u8], cause: Option<impl ToString>) {
        let mut problems = self.problems.lock();
        let paths = problems.entry(kind).or_default();
        let Some(cause) = cause.map(|cause| cause.to_string()) else {
            paths.remove(key);
            return;
        };
        if paths.is_empty() && !self.stop.is_cancelled() {
            let (directory, path) = (&self.name, display(key));
            warn!(directory, path, cause, "{}", kind.summary());
        }
        if paths.len() < PROBLEMS_MAX || paths.contains_key(key) {
            let seen = Instant::now();
            paths.insert(key.to_vec(), Problem { cause, seen });
        }
    }

    pub(crate) fn has_problem(&self, kind: ProblemKind) -> bool {
        (self.problems.lock().get(&kind)).is_some_and(|paths| !paths.is_empty())
    }

    pub(crate) fn has_problem_at(&self, kind: ProblemKind, key: &[u8]) -> bool {
        (self.problems.lock().get(&kind)).is_some_and(|paths| paths.contains_key(key))
    }

    pub(crate) fn has_problem_since(&self, kind: ProblemKind, time: Instant) -> bool {
        let problems = self.problems.lock();
        (problems.get(&kind)).is_some_and(|paths| paths.values().any(|it| it.seen >= time))
    }

    /// Forgets the problems that have not occurred since `time`.
    pub(crate) fn expire(&self, kind: ProblemKind, time: Instant) {
        if let Some(paths) = self.problems.lock().get_mut(&kind) {
            paths.retain(|_, problem| problem.seen >= time);
        }
    }

    pub(crate) fn paths_with(&self, kind: ProblemKind) -> Vec<Key> {
        let problems = self.problems.lock();
        let paths = problems.get(&kind).into_iter().flat_map(BTreeMap::keys);
        paths.cloned().collect()
    }
}
