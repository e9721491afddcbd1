//! Replicates an application's directories between nodes. Knows nothing of gossip, TLS or HTTP.
//!
//! Each node keeps an index of every directory, and offers its changes as a feed that all other nodes follow. A version
//! from a peer enters the node's own feed too, so any node can supply any other. Of concurrent versions the last wins.
//!
//! - `entry`, `index`, `journal`: the versions of a path, and their storage.
//! - `watcher`, `scanner`, `differences`, `scan`, `writers`, `maintenance`: find this node's changes.
//! - `added`: a directory that becomes replicated in a running cluster.
//! - `adopted`, `discovery`: a path that becomes replicated without a setting or a restart, and the wait for that.
//! - `wipes`: distinguishes deletions from lost storage.
//! - `source`, `follower`, `transfer`, `install`: move versions between nodes and apply them.
//! - `reading`, `open_copies`, `recent`: files that stay open, on their own node and on the others.
//! - `peers`, `calls`, `wire`, `codec`: connections and messages.
//! - `hold`, `unclosed`, `catch_up`: the waits of a response, and of a starting node.
//! - `touches`, `programs`, `own_changes`, `express`: copy a response's own changes ahead of a backlog.
//! - `lag`, `storage`: nodes that are too slow to be waited for, and file systems that take no files.
//! - `root`, `ignore`, `databases`, `owners`, `acl`: safe access to paths, and which of them are left alone.
//! - `kept`, `versions`, `verify`, `archive`, `continuous`, `chunked`, `report`: the trash, conflicts and the operator's commands.
//! - `mirror`: applies another cluster's continuous backup.

mod acl;
mod added;
mod adopted;
mod archive;
mod calls;
mod catch_up;
mod check;
mod chunked;
mod churn;
mod codec;
mod continuous;
mod databases;
mod differences;
mod discovery;
mod entry;
mod express;
mod follower;
mod hold;
mod ignore;
mod index;
mod install;
mod journal;
mod kept;
mod lag;
mod maintenance;
mod mirror;
mod open_copies;
mod own_changes;
mod owners;
mod peers;
mod programs;
mod publish;
mod reading;
mod recent;
mod report;
mod root;
mod scan;
mod scanner;
mod source;
mod storage;
#[cfg(test)]
mod tests;
mod touches;
mod transfer;
mod tree;
mod unclosed;
mod verify;
mod versions;
mod watcher;
mod wipes;
mod wire;
mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use std::{fmt, io};

use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::{Mutex, RwLock};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

pub use added::{Added, OwnFiles, forget_removed, list_copy};
pub use adopted::{ADOPTED_MAX, AdoptedPath, Source};
pub use archive::Gap;
pub use archive::{Archive, FilesRestored, SqliteAccess};
pub use check::{ArchiveCheck, check_archive};
pub use chunked::{ArchiveScanner, ChunkStore, Growth, StreamPart, plan_expansion};
pub use continuous::{FeedCursor, ReplayedFiles};
pub use databases::DatabasePaths;
pub use discovery::Discovery;
pub use hold::Outcome;
pub use ignore::is_ignored;
pub use mirror::{Mirror, Selection};
pub use programs::{ProgramChange, ProgramChangeKind};
pub use report::{DirectoryProblem, DirectoryReport, DirectoryStatus, NodeReport, ProblemKind};
pub use verify::DirectoryCheck;
pub use versions::{Kept, KeptFile};
pub use wipes::RunningJob;

use adopted::Adoption;
use calls::Request;
use peers::{Link, Links};
use touches::Window;
use tree::Tree;

/// How long a response waits for a connection to the node that made it.
const LINK_WAIT: Duration = Duration::from_secs(3);

/// An authenticated connection between two nodes.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Opens a connection that the named node passes to [`Directories::serve`].
pub type Connect = Box<
    dyn Fn(String, SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> + Send + Sync,
>;

/// The other nodes that may have directories, by name.
pub type Members = BTreeMap<String, Member>;

/// Another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Where [`Connect`] reaches it.
    pub address: SocketAddr,
    /// The member's agent runs, as far as this node knows.
    pub is_live: bool,
    /// The member has finished starting, so a response is marked as pending if it lacks the files.
    pub is_serving: bool,
    /// The member was stopped gracefully, so its absence is no sign of a partition.
    pub has_left: bool,
    /// The member is the writer or an in-sync standby, so a successor will reach its copy. True without a writer.
    pub is_in_sync: bool,
    /// The member loses many packets, so nothing waits for it once a file is durable.
    pub is_lossy: bool,
}

impl Member {
    /// A node that is live and serving.
    pub fn new(address: SocketAddr) -> Self {
        Self {
            address,
            is_live: true,
            is_serving: true,
            has_left: false,
            is_in_sync: true,
            is_lossy: false,
        }
    }
}

/// The settings of the replicated directories.
#[derive(Clone, Debug)]
pub struct Config {
    /// The directories, by the names that match them between nodes.
    pub directories: BTreeMap<String, PathBuf>,
    /// Holds each directory's index, trash and conflicts.
    pub state_dir: PathBuf,
    /// Patterns of paths to leave alone. A final `/` matches only directories, and another `/` the whole path.
    pub ignore: Vec<String>,
    /// A SQLite file that is never opened, and is not listed by [`Directories::databases`].
    pub database: Option<PathBuf>,
    /// Whether other SQLite files are reported as not replicated. Default: true.
    pub warns_of_databases: bool,
    /// The size of each directory's trash in bytes. Default: 1 GiB.
    pub trash_max: u64,
    /// Whether a mass deletion is replicated although no request or job accounts for it. Default: true.
    pub replicates_wipes: bool,
    /// Whether the node has run before, so that a directory without an index was added to its settings. The caller must
    /// settle those: see [`Directories::added`]. Otherwise their files are merged with the cluster's. Default: false.
    pub has_run_before: bool,
    /// How long responses and queries wait for further copies of a file, once it has the one that makes it durable.
    /// Default: 20 s.
    pub lag_max: Duration,
    /// Whether a restore only adds to the directory at this path, and neither replaces nor deletes its files. Each restore
    /// asks anew, and fails with an error. Default: to none.
    pub is_never_rolled_back: fn(&Path) -> io::Result<bool>,
    /// Whether a backup may add the adopted paths that it names. That lets it write anywhere, so it is only for a node whose
    /// backups root has chosen. Default: false.
    pub adopts_from_backups: bool,
    /// The first value for [`Directories::set_dismissed`].
    pub dismissed: Vec<PathBuf>,
    /// Stands for `/` in the adopted paths, so that the nodes of a test can share a host.
    host_root: PathBuf,
}

impl Config {
    /// The defaults.
    pub fn new(directories: BTreeMap<String, PathBuf>, state_dir: PathBuf) -> Self {
        Self {
            directories,
            state_dir,
            ignore: Vec::new(),
            database: None,
            warns_of_databases: true,
            trash_max: 1 << 30,
            replicates_wipes: true,
            has_run_before: false,
            lag_max: Duration::from_secs(20),
            is_never_rolled_back: |_| Ok(false),
            adopts_from_backups: false,
            dismissed: Vec::new(),
            host_root: "/".into(),
        }
    }

    fn overlaps(&self, adopted: &AdoptedPath) -> bool {
        let mut paths = self.directories.values().chain([&self.state_dir]);
        paths.any(|path| adopted.overlaps(&resolve(path)))
    }

    fn check(&self) -> io::Result<()> {
        let paths = self.directories.values().chain([&self.state_dir]);
        let paths: Vec<_> = paths.map(|path| resolve(path)).collect();
        for (number, a) in paths.iter().enumerate() {
            if let Some(b) = (paths[..number].iter()).find(|b| a.starts_with(b) || b.starts_with(a))
            {
                let (a, b) = (a.display(), b.display());
                return Err(io::Error::other(format!(
                    "{a} and {b} overlap; a replicated directory must not contain another or the agent's data"
                )));
            }
        }
        Ok(())
    }
}

/// This node's replicated directories. Clones share them.
#[derive(Clone)]
pub struct Directories(Arc<Shared>);

struct Shared {
    config: Config,
    trees: watch::Sender<Arc<[Arc<Tree>]>>,
    /// Held while a tree is added or removed.
    adopting: Mutex<()>,
    discovery: OnceLock<Arc<dyn Discovery>>,
    dismissed: Arc<RwLock<Vec<PathBuf>>>,
    last_adoption: watch::Sender<Option<std::time::SystemTime>>,
    is_writer: Arc<AtomicBool>,
    connect: Connect,
    members: watch::Sender<Members>,
    links: watch::Sender<Links>,
    /// The nodes that have been connected since the start.
    met: Mutex<BTreeSet<String>>,
    databases: watch::Sender<DatabasePaths>,
    archiving: Arc<archive::Settings>,
    stop: CancellationToken,
}

impl Directories {
    /// Opens the indexes. Nothing is scanned or replicated before [`Directories::run`]. With `sqlite`, archives include
    /// the SQLite files.
    ///
    /// # Errors
    /// The directories overlap, or an index or inotify cannot be opened.
    pub fn open(
        config: &Config,
        connect: Connect,
        sqlite: Option<Box<dyn SqliteAccess>>,
    ) -> io::Result<Self> {
        config.check()?;
        let shared = Shared {
            config: config.clone(),
            trees: watch::Sender::default(),
            adopting: Mutex::default(),
            discovery: OnceLock::new(),
            dismissed: Arc::new(RwLock::new(config.dismissed.clone())),
            last_adoption: watch::Sender::default(),
            is_writer: Arc::default(),
            connect,
            members: watch::Sender::default(),
            links: watch::Sender::default(),
            met: Mutex::default(),
            databases: watch::Sender::default(),
            archiving: Arc::new(archive::Settings::new(config, sqlite)),
            stop: CancellationToken::new(),
        };
        let mut trees = Vec::new();
        for (name, path) in &config.directories {
            trees.push(shared.open_tree(name, path, None)?);
        }
        for adopted in AdoptedPath::stored(&config.state_dir)? {
            if config.overlaps(&adopted) {
                added::forget_index(&config.state_dir.join(adopted.name()))?;
            } else {
                trees.push(shared.open_adopted(adopted, None)?);
            }
        }
        shared.trees.send_replace(trees.into());
        Ok(Self(Arc::new(shared)))
    }

    /// Replicates until the future is dropped. It cannot be run again.
    ///
    /// # Errors
    /// A thread cannot be started or has panicked, or inotify cannot be polled.
    pub async fn run(&self) -> io::Result<()> {
        let _stop = self.0.stop.clone().drop_guard();
        tokio::select! {
            failure = self.for_each_tree(|tree| self.run_tree(tree)) => Err(failure),
            () = self.connect_members() => Ok(()),
        }
    }

    async fn run_tree(&self, tree: Arc<Tree>) -> io::Error {
        let scanned = tree.clone();
        let (alive, ended) = tokio::sync::oneshot::channel::<()>();
        let thread = std::thread::Builder::new().name("directory-scan".to_owned());
        let scanning = move || {
            scanner::run(&scanned);
            drop(alive);
        };
        if let Err(error) = thread.spawn(scanning) {
            return error;
        }
        let refilling = async {
            tokio::join!(self.settle_adopted(&tree), self.watch_refills(&tree));
        };
        tokio::select! {
            Err(error) = tree.watcher.run() => return error,
            _ = ended => {}
            () = maintenance::run(tree.clone(), self.0.members.subscribe()) => {}
            () = refilling => {}
        }
        io::Error::other("the scanner has stopped")
    }

    /// Runs `work` for each tree, also for those that are adopted later, until that tree is released. Returns the first
    /// result.
    async fn for_each_tree<F: Future>(&self, work: impl Fn(Arc<Tree>) -> F) -> F::Output {
        let mut changes = self.0.trees.subscribe();
        let mut started = Arc::<[Arc<Tree>]>::default();
        let mut running = FuturesUnordered::new();
        loop {
            let current = changes.borrow_and_update().clone();
            let is_new = |tree: &&Arc<Tree>| !started.iter().any(|old| Arc::ptr_eq(old, tree));
            for tree in current.iter().filter(is_new) {
                let stop = tree.stop.clone();
                let working = work(tree.clone());
                running.push(async move {
                    let result = stop.run_until_cancelled(working).await;
                    result.filter(|_| !stop.is_cancelled())
                });
            }
            started = current;
            tokio::select! {
                _ = changes.changed() => {}
                Some(result) = running.next() => if let Some(result) = result {
                    return result;
                },
            }
        }
    }

    /// Sets the other nodes of the cluster.
    pub fn set_members(&self, members: Members) {
        for tree in self.trees().iter() {
            tree.set_members(&members);
        }
        (self.0.members).send_if_modified(|old| std::mem::replace(old, members.clone()) != members);
    }

    /// The SQLite databases in the directories. Neither they nor their `-wal`, `-shm` and `-journal` files are copied.
    pub fn databases(&self) -> watch::Receiver<DatabasePaths> {
        self.0.databases.subscribe()
    }

    /// Whether a request that this node's app received after `sent` has certainly changed no file. Does not wait.
    pub fn is_untouched(&self, sent: Instant, is_write: bool) -> bool {
        // A decision adds its tree before it ends, so the trees are read last.
        let discovery = self.0.discovery.get().filter(|_| is_write);
        discovery.is_none_or(|discovery| discovery.is_decided(sent))
            && (self.0.trees.borrow().iter()).all(|tree| tree.is_untouched(sent, is_write))
    }

    /// Waits, for a bounded time, until the other nodes have the files that this node's app has closed since `sent`.
    /// A write also waits for what has been written to open files.
    pub async fn hold_here(&self, sent: Instant, is_write: bool) -> Outcome {
        (self.hold((sent, sent), is_write, (!is_write).then_some(0))).await
    }

    /// Like [`Directories::hold_here`] for a write, whose client has sent about `received` bytes. That tells whose upload a
    /// large file is, so that the other clients need not wait for it.
    pub async fn hold_sized(&self, sent: Instant, received: u64) -> Outcome {
        self.hold((sent, sent), true, Some(received)).await
    }

    /// The request was certainly not sent before `not_before`. Few requests must wait for an adoption, which takes seconds.
    async fn hold(
        &self,
        (sent, not_before): (Instant, Instant),
        is_write: bool,
        received: Option<u64>,
    ) -> Outcome {
        if self.is_untouched(hold::earliest(sent), is_write) {
            return Outcome::Replicated;
        }
        let of_new_paths = if !is_write || self.await_new_paths(not_before).await {
            Outcome::Replicated
        } else {
            Outcome::Isolated
        };
        let trees = self.trees();
        let members = self.0.members.subscribe();
        let holds = trees.iter().map(|tree| {
            let window = Window {
                since: not_before,
                until: tree.watcher.now(),
                received,
            };
            let overtaking = self.overtake(tree, window);
            tree.hold((sent, not_before), is_write, &members, overtaking)
        });
        let outcomes = join_all(holds).await;
        outcomes.into_iter().fold(of_new_paths, Outcome::max)
    }

    /// Like [`Directories::hold_here`], for the app of another node. A server that is no member has no directories.
    pub async fn hold_on(&self, node: &str, sent: Instant, is_write: bool) -> Outcome {
        if !self.0.members.borrow().contains_key(node) {
            return Outcome::Replicated;
        }
        let asking = async {
            let mut allowance = Duration::ZERO;
            loop {
                let asked = Instant::now();
                let age = asked.saturating_duration_since(sent) + allowance;
                match self.call(node, Request::Hold { age, is_write }).await {
                    // If the question was delayed, the node has misjudged when the request began.
                    Some(Outcome::Replicated) if asked.elapsed() > hold::MARGIN + allowance => {
                        allowance = 2 * asked.elapsed();
                    }
                    Some(outcome) => return outcome,
                    None if !is_write => return Outcome::Pending,
                    None => {
                        let mut links = self.0.links.subscribe();
                        let settled = links.wait_for(|links| match links.get(node) {
                            Some(Link::Up(queue)) => !queue.is_closed(),
                            link => matches!(link, Some(Link::Unsupported)),
                        });
                        match timeout(LINK_WAIT, settled).await {
                            Ok(Ok(links)) if matches!(links[node], Link::Up(_)) => {}
                            Ok(_) => return Outcome::Pending,
                            Err(_) => return Outcome::Unknown,
                        }
                    }
                }
            }
        };
        let limit = hold::limit(is_write) + 2 * LINK_WAIT;
        timeout(limit, asking).await.unwrap_or(Outcome::Unknown)
    }

    /// Before a graceful stop: hands this node's last changes to the others, and saves the indexes.
    pub async fn flush(&self) {
        let now = Instant::now();
        let trees = self.trees();
        let members = self.0.members.subscribe();
        let holds = (trees.iter()).map(|tree| tree.hold((now, now), false, &members, pending()));
        let _ = timeout(LINK_WAIT, join_all(holds)).await;
        for tree in trees.iter() {
            let tree = tree.clone();
            // Without a checkpoint, the next start reads the recent files again.
            let _ = timeout(
                LINK_WAIT,
                tokio::task::spawn_blocking(move || tree.checkpoint()),
            )
            .await;
        }
    }

    fn trees(&self) -> Arc<[Arc<Tree>]> {
        self.0.trees.borrow().clone()
    }

    fn tree(&self, name: &str) -> Option<Arc<Tree>> {
        self.trees().iter().find(|tree| tree.name == name).cloned()
    }

    fn names(&self) -> Vec<String> {
        self.trees().iter().map(|tree| tree.name.clone()).collect()
    }
}

impl Shared {
    fn open_tree(
        &self,
        name: &str,
        root: &Path,
        adoption: Option<Adoption>,
    ) -> io::Result<Arc<Tree>> {
        let context = |error| io::Error::other(format!("{}: {error}", root.display()));
        let tree = Tree::open(name, root, adoption, self);
        tree.map(Arc::new).map_err(context)
    }

    fn open_adopted(&self, path: AdoptedPath, source: Option<Source>) -> io::Result<Arc<Tree>> {
        let adoption = Adoption::new(path.clone(), source);
        let root = self
            .config
            .host_root
            .iter()
            .chain(path.root().iter().skip(1));
        self.open_tree(&path.name(), &PathBuf::from_iter(root), Some(adoption))
    }
}

impl fmt::Debug for Directories {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Directories").field(&self.names()).finish()
    }
}

/// Makes a path absolute, and resolves the symbolic links in the part of it that exists.
fn resolve(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolved = path.ancestors().find_map(|above| {
        let rest = path.strip_prefix(above).ok()?;
        Some(
            above
                .canonicalize()
                .ok()?
                .components()
                .chain(rest.components())
                .collect(),
        )
    });
    resolved.unwrap_or(path)
}
