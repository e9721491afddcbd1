//! Shared configuration: versioned files, released to all nodes or to some.
//!
//! A version is two records, metadata and content, both under `TENANT/NAMESPACE/NAME/VERSION`. There is no pointer to
//! the current version: each node derives it from the history, so concurrent edits cannot overwrite each other.
//! Only files that have a listener are held in memory.

mod delivery;
mod edits;
mod error;
mod follow;
mod history;
mod mirror;
mod monitor;
pub mod order;
mod pid_file;
mod publish;
mod read;
mod release;
mod restore;
mod swap;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use basic_agent_cluster::keys::Keys;
use basic_agent_cluster::operations::AuditLog;
use basic_agent_cluster::records::Records;
use basic_agent_cluster::rpc::Rpc;
use basic_membership::Cluster;
use basic_sync::net::Handle;
use dashmap::{DashMap, DashSet};
use rustix::process::Signal;
use tokio::sync::Notify;
use tokio::sync::{Mutex, watch};

pub use basic_agent_app::syntax::{SyntaxError, parse_env};
use basic_agent_types::files::FileId;
pub use delivery::Delivery;
pub use delivery::{Restart, RestartFailure};
pub use edits::EditError;
pub use error::FileError;
pub use follow::Follower;
pub use order::Turn;
pub use publish::{Draft, Precondition};
pub use read::Released;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

type Veto = dyn Fn(&[u8]) -> Result<(), String> + Send + Sync;
type SignalApp = dyn Fn(Signal) -> io::Result<()> + Send + Sync;

/// What the shared files are built from.
pub struct Parts {
    /// The membership.
    pub cluster: Cluster,
    /// The document store.
    pub replica: Handle,
    /// The records, which hold the versions.
    pub records: Records,
    /// The calls between agents.
    pub rpc: Rpc,
    /// The keys that encrypt secret files.
    pub keys: Keys,
    /// Records each change.
    pub audit: AuditLog,
    /// The deliveries note there which files are theirs, so that they can save a local edit which they overwrite.
    pub data_dir: PathBuf,
    /// Signals an app that has no pid file. `None` unless the agent launches the app.
    pub signal_app: Option<Box<SignalApp>>,
}

/// The shared files. Clones share them.
#[derive(Clone)]
pub struct Files(Arc<Shared>);

struct Shared {
    cluster: Cluster,
    replica: Handle,
    records: Records,
    rpc: Rpc,
    keys: Keys,
    audit: AuditLog,
    phase: watch::Sender<Phase>,
    topics: DashMap<FileId, follow::Topic>,
    /// Files with a gray release, a conflict or an aborted last version.
    notable: DashMap<FileId, history::History>,
    /// Wakes the guard of gray releases.
    gray_found: Notify,
    /// Wakes the tracker, because a new listener's file may be unreadable.
    listener_added: Notify,
    /// Version numbers that this node has reserved for a writer, and when.
    claims: DashMap<(FileId, u64), Instant>,
    /// Serialise this node's edits, by a hash of the file.
    editing: [Mutex<()>; 64],
    /// One file is applied at a time, so that a failure is blamed on the right one.
    applying: Mutex<()>,
    /// Where this node writes each file that it delivers.
    delivered: DashMap<FileId, PathBuf>,
    /// Those of them that differ from the version which was delivered.
    edited: DashSet<FileId>,
    edit_found: Notify,
    /// The version that each of them got last, unless another is being delivered.
    applied: DashMap<FileId, Arc<Released>>,
    /// The directory in which it notes that it has done so.
    markers: PathBuf,
    vetoes: DashMap<FileId, Box<Veto>>,
    signal_app: Option<Box<SignalApp>>,
    counters: monitor::Counters,
}

#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Phase {
    CatchingUp,
    Applying,
    Serving,
    Stopping,
}

impl Files {
    /// Opens the files. The caller spawns [`Files::track`] and [`Files::guard`].
    pub fn new(parts: Parts) -> Self {
        let files = Self(Arc::new(Shared {
            cluster: parts.cluster,
            replica: parts.replica,
            records: parts.records,
            rpc: parts.rpc,
            keys: parts.keys,
            audit: parts.audit,
            phase: watch::Sender::new(Phase::CatchingUp),
            topics: DashMap::new(),
            notable: DashMap::new(),
            gray_found: Notify::new(),
            listener_added: Notify::new(),
            claims: DashMap::new(),
            editing: std::array::from_fn(|_| Mutex::new(())),
            applying: Mutex::new(()),
            delivered: DashMap::new(),
            edited: DashSet::new(),
            edit_found: Notify::new(),
            applied: DashMap::new(),
            markers: parts.data_dir.join("delivered"),
            vetoes: DashMap::new(),
            signal_app: parts.signal_app,
            counters: monitor::Counters::default(),
        }));
        files.serve(follow::LISTENERS, Self::local_listeners);
        files.serve(publish::CLAIM, Self::grant);
        files
    }

    /// Registers a check that content for `id` must pass before this node stores it.
    pub fn veto(
        &self,
        id: FileId,
        check: impl Fn(&[u8]) -> Result<(), String> + Send + Sync + 'static,
    ) {
        self.0.vetoes.insert(id, Box::new(check));
    }

    /// The paths to which this node delivers a file that has a released or a gray version.
    pub fn managed_paths(&self) -> Vec<PathBuf> {
        // A history that cannot be read excuses no difference between the hosts.
        let has_version = |id: &FileId| {
            self.load(id)
                .is_ok_and(|history| history.current().or(history.gray()).is_some())
        };
        let delivered = self.0.delivered.iter();
        delivered
            .filter(|file| has_version(file.key()))
            .map(|file| file.value().clone())
            .collect()
    }

    /// Keeps a delivery in progress from returning a stopping node to rotation.
    pub fn stop(&self) {
        self.0.phase.send_replace(Phase::Stopping);
    }

    fn phase(&self) -> Phase {
        *self.0.phase.borrow()
    }

    fn node(&self) -> &str {
        self.0.cluster.identity().id.as_str()
    }

    /// The handler holds a weak reference, because `Shared` owns the handlers.
    fn serve<Q, R>(&self, method: &'static str, handler: fn(&Self, Q) -> R)
    where
        Q: serde::de::DeserializeOwned + 'static,
        R: serde::Serialize + Send + 'static,
    {
        let shared = Arc::downgrade(&self.0);
        self.0.rpc.handle(method, move |request| {
            let response = shared
                .upgrade()
                .map(|shared| handler(&Self(shared), request));
            std::future::ready(response.ok_or_else(|| "the agent is stopping".to_owned()))
        });
    }
}

impl fmt::Debug for Files {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Files").finish_non_exhaustive()
    }
}
