//! Topology `primary`: the database engine replicates, and the agents start, copy, relay, fence and
//! promote. `agent/docs/primary.md` has the guarantees.
//!
//! Clients and standbys reach a server only through the agents. A relayed connection belongs to one
//! term of the writer record, so a node is fenced once it has closed those of the last term.
//!
//! From the inside out. Each module imports only those above it, and the handle and settings in this file.
//!
//! | Module | Subject |
//! |---|---|
//! | `data` | Positions in the log, the data directory, and its saved copies |
//! | `process` | Runs servers and their tools |
//! | `engine` | All that differs between PostgreSQL, MySQL and MariaDB, and the formats of their backups |
//! | `state` | What this node knows about all nodes, and every decision that follows from it. No IO |
//! | `relay` | The connections of clients and standbys |
//! | `reconciler` | Observes the server, and brings it to the goal that `state` sets |
//! | `pages` | The same for SQLite, which has no server |
//! | `backup` | Dumps, continuous backups, their replay, and rollbacks |
//! | `admin` | Operators' commands |
//! | `serve` | Responds to other agents |
//! | `simulation` | Tests `state` in the simulator of `basic-writer` |
//!
//! `basic_redis` builds on `data`, `process` and `relay`, and shares the timing of `state` and `reconciler`.
//! The errors, URLs and reports are in `basic_database_types`.
//!
//! Gossip, peer TLS and process supervision are not known here: the agent supplies them.

mod admin;
mod backup;
pub mod data;
mod engine;
mod pages;
pub mod process;
pub mod reconciler;
pub mod relay;
mod serve;
#[cfg(test)]
mod simulation;
pub mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use basic_database_types::{Connect, DatabaseUrl, Endpoint, Error, Member};
use basic_os::meter;
use basic_writer::{Mesh, Threads, Voter, publish};
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{sleep_until, timeout};

pub use admin::{StoredData, installed_version, missing_extensions, stored_data, used_extensions};
pub use admin::{examine, shell, uninstall};
pub use backup::checked::Checked;
pub use backup::drill::{check_dump, check_sqlite};
pub use backup::empty_server::try_server;
pub use backup::replay::Replay;
pub use engine::log_stream::LogCursor;
pub use engine::{logins, versions};
pub use pages::Permit;
pub use process::image::{Image, Mount};
pub use process::server::{Launch, Launcher};
pub use relay::container::Entrance;
pub use state::status::HostReport;

use self::relay::activity::Activity;
use self::relay::{cancellation, clients, transport};
use self::state::access::Access;
use self::state::view::View;

type Result<T, E = Error> = std::result::Result<T, E>;

/// The interval of probes and retries.
pub const TICK: Duration = Duration::from_millis(100);

/// What the agent knows about the cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Membership {
    /// Every other node that has not been removed.
    pub others: BTreeMap<String, Member>,
    /// This node is active and not drained.
    pub accepting: bool,
}

/// The settings of one node.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node's name.
    pub node: String,
    /// Where the relay listens, and an administrator's account.
    pub url: DatabaseUrl,
    /// The server's data directory, or SQLite's file.
    pub data_dir: PathBuf,
    /// The server and its options, after any variables as `NAME=value`. Empty for the installed one.
    pub command: Vec<String>,
    /// The variables, once an engine has taken them from `command`.
    variables: Vec<(String, String)>,
    /// A Unix socket on which the relay also listens.
    pub socket: Option<PathBuf>,
    /// The clients of `socket` reach the server's own socket, under their system accounts.
    pub peer_authentication: bool,
    /// Further addresses on which the relay listens.
    pub listen: Vec<SocketAddr>,
    /// Every node's app has its own connections to the writer's server.
    pub has_app_on_all_nodes: bool,
    /// Visitors are served by the writer's app alone, which runs under a lease.
    pub serves_only_on_writer: bool,
    /// The bytes of log that are kept for an absent standby.
    pub log_max: u64,
    /// The app's directories by name, if the SQLite files in them are to be replicated.
    pub directories: BTreeMap<String, PathBuf>,
    /// Finds a further directory by its name, if the node can get such directories while it runs.
    pub adopted_directory: Option<fn(&str) -> Option<PathBuf>>,
    /// A private directory for dumps and state.
    pub directory: PathBuf,
    /// This node's data founds a cluster only if no other node has as much to offer.
    pub is_disposable: bool,
    /// A new server receives the data of another cluster, whose clients must log in as they did there.
    pub is_recovering: bool,
    /// It replicates only the SQLite files beside a database server, under a record of its own that may not exist yet.
    pub is_beside_server: bool,
}

impl Config {
    /// Settings for the installed server, or for SQLite. Without a URL, the node only takes part in choosing a writer.
    pub fn new(node: &str, url: Option<DatabaseUrl>, directory: PathBuf) -> Self {
        let path = url.as_ref().and_then(|url| url.sqlite_path());
        Self {
            node: node.to_owned(),
            data_dir: path.map(PathBuf::from).unwrap_or_default(),
            url: url.unwrap_or_else(|| "sqlite:none".parse().expect("it is a valid URL")),
            command: Vec::new(),
            variables: Vec::new(),
            socket: None,
            peer_authentication: false,
            listen: Vec::new(),
            has_app_on_all_nodes: false,
            serves_only_on_writer: false,
            log_max: 1 << 30,
            directories: BTreeMap::new(),
            adopted_directory: None,
            directory,
            is_disposable: false,
            is_recovering: false,
            is_beside_server: false,
        }
    }

    /// The settings as an engine uses them: `command` begins with a program of this host or of an image.
    fn resolved(&self) -> Self {
        let mut config = self.clone();
        config.command = Image::expand(&self.command).unwrap_or(config.command);
        while let Some((name, value)) = config.command.first().and_then(|it| it.split_once('='))
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        {
            config.variables.push((name.to_owned(), value.to_owned()));
            config.command.remove(0);
        }
        config
    }

    fn has_server(&self) -> bool {
        self.url.endpoint().is_some()
    }

    /// Whether the server runs from the copy of a container image.
    fn has_image(&self) -> bool {
        self.command.first().and_then(Image::of).is_some()
    }

    /// An image's accounts are not the host's.
    fn passes_accounts(&self) -> bool {
        self.peer_authentication && self.socket.is_some() && !self.has_image()
    }

    fn admits_other_hosts(&self) -> bool {
        self.listen.iter().any(|it| !it.ip().is_loopback()) || self.has_image()
    }

    fn sqlite_file(&self) -> Option<PathBuf> {
        Some(self.data_dir.clone())
            .filter(|path| !self.has_server() && !path.as_os_str().is_empty())
    }

    /// Whether there may be SQLite files to replicate.
    fn has_files(&self) -> bool {
        self.sqlite_file().is_some()
            || !self.directories.is_empty()
            || self.adopted_directory.is_some()
    }

    fn endpoint(&self) -> Endpoint<'_> {
        self.url.endpoint().expect("it is called only for a server")
    }
}

/// Chooses among SQLite files by their names.
pub type NameFilter = Box<dyn Fn(&str) -> bool + Send + Sync>;

/// One node's server and relay. Clones share both.
#[derive(Clone)]
pub struct Primary(Arc<Shared>);

struct Shared {
    config: Arc<Config>,
    connect: Connect,
    connect_client: Connect,
    /// Set once the directories exist, which are built from this handle.
    barrier: OnceLock<basic_database_types::Barrier>,
    launcher: Launcher,
    voter: Voter,
    store: Arc<pages::Store>,
    /// A response waits for a capture of the SQLite files.
    capture_wanted: Notify,
    mesh: Arc<Mesh<View>>,
    /// Projections of the view, which notify only when they change.
    access: watch::Sender<Access>,
    serving: watch::Sender<Option<BTreeSet<String>>>,
    writer: watch::Sender<Option<String>>,
    is_open_writer: watch::Sender<bool>,
    /// Counts what this node's server has sent to clients.
    traffic: AtomicU64,
    activity: Activity,
    /// Counts the first write requests that this node's proxy has held for the SQLite files.
    writes: AtomicU64,
    threads: Threads,
    confirmations: cancellation::Confirmations,
    remote_clients: Semaphore,
    queued_writes: Semaphore,
    started: basic_database_types::StartGrace,
}

impl Primary {
    /// `connect` must lead to the peer's [`Primary::serve`].
    ///
    /// `connect_client` is another way there, for the relay's clients only. A standby's connection must be its own,
    /// because closing it fences the node.
    pub fn new(
        config: Config,
        voter: Voter,
        connect: Connect,
        connect_client: Connect,
        launcher: Launcher,
    ) -> Self {
        let config = Arc::new(config);
        let quorum = voter.quorum().borrow().clone();
        let access = watch::Sender::default();
        let serving = watch::Sender::new(Some(BTreeSet::new()));
        let writer = watch::Sender::default();
        let is_open_writer = watch::Sender::default();
        let on_update = {
            let writer = writer.clone();
            let is_open_writer = is_open_writer.clone();
            let access = access.clone();
            let serving = serving.clone();
            move |view: &View| {
                publish(&access, &view.access());
                publish(&serving, &Some(view.serving()));
                publish(&writer, &view.record().map(|it| it.writer.name.clone()));
                publish(
                    &is_open_writer,
                    &(view.own.role == state::status::Role::Open),
                );
            }
        };
        let view = View::new(config.clone(), quorum, Instant::now());
        Self(Arc::new(Shared {
            mesh: Mesh::new(view, Box::new(Instant::now), on_update),
            started: basic_database_types::StartGrace::begin(),
            store: Arc::new(pages::Store::new(config.clone())),
            capture_wanted: Notify::new(),
            config,
            connect,
            connect_client,
            barrier: OnceLock::new(),
            launcher,
            voter,
            access,
            serving,
            writer,
            is_open_writer,
            traffic: AtomicU64::new(0),
            activity: Activity::default(),
            writes: AtomicU64::new(0),
            threads: Threads::for_relay("database-relay"),
            confirmations: cancellation::Confirmations::default(),
            remote_clients: Semaphore::new(transport::REMOTE_CLIENTS_MAX),
            queued_writes: Semaphore::new(transport::CLIENTS_MAX),
        }))
    }

    /// Makes the requests of this node's clients wait at `barrier`. Call it before the relay runs.
    pub fn set_barrier(&self, barrier: basic_database_types::Barrier) {
        self.0.barrier.get_or_init(|| barrier);
    }

    /// Runs the node until the future is dropped, which stops the server. Set the membership first.
    pub async fn run(&self) {
        let primary = self.clone();
        let store = self.0.store.clone();
        // The reconciler waits for disks and processes, so it must not share a task with the
        // others.
        let mut reconciler = tokio::task::JoinSet::new();
        reconciler.spawn(meter::named("database reconciler", async move {
            if !primary.0.config.has_server() {
                primary.update(|view| view.listening = Some(Ok(())));
                primary
                    .clone()
                    .reconcile(pages::Reconciler::new(primary, store))
                    .await;
            } else if let Ok(reconciler) = reconciler::Reconciler::new(primary.clone()).await {
                primary.reconcile(reconciler).await;
            } else {
                return tracing::error!("cannot listen on the loopback interface");
            }
            std::future::pending::<()>().await;
        }));
        let has_server = self.0.config.has_server();
        tokio::select! {
            _ = reconciler.join_next() => {}
            () = self.0.mesh.follow_voter(&self.0.voter, || {}) => {}
            () = self.0.mesh.follow_peers(|peer| self.clone().follow(peer)) => {}
            () = self.pass_deadlines() => {}
            () = self.probe(), if has_server => {}
            () = clients::run(self), if has_server => {}
        }
    }

    /// The runtime that should own the next connection's socket and run its [`Primary::serve`].
    pub fn next_runtime(&self) -> Handle {
        if self.0.config.has_server() {
            self.0.threads.next_runtime()
        } else {
            Handle::current()
        }
    }

    /// Whether this node's data has been marked as part of a cluster since the agent started, even of another one.
    pub fn has_joined(&self) -> bool {
        self.view().was_member
    }

    /// Waits until the permission to run the writer's app and jobs differs from `permitted`.
    pub async fn app_permission_changes(&self, permitted: bool) {
        let mut access = self.0.access.subscribe();
        let _ = access
            .wait_for(|access| access.permits_processes != permitted)
            .await;
    }

    /// Notes whether the writer's app or jobs run, which a handover waits for. Returns false, and notes nothing, if they may not start.
    pub fn set_app_running(&self, runs: bool) -> bool {
        self.update(|view| {
            view.app_runs = runs && view.access().permits_processes;
            view.app_runs
        })
    }

    /// Names the files that are no longer replicated, although they exist. The standbys move their copies to the trash. A change
    /// of the result takes effect when the file leaves [`Primary::set_sqlite_files`].
    pub fn set_sqlite_filter(&self, is_dismissed: NameFilter) {
        self.0.store.is_dismissed.get_or_init(|| is_dismissed);
    }

    /// Sets the SQLite files in the app's directories, each as a directory's name, a slash and a path.
    pub fn set_sqlite_files(&self, mut names: Vec<String>) {
        names.retain(|name| !pages::is_own_file(name));
        self.update(|view| view.found_files = Arc::new(names));
        self.0.capture_wanted.notify_one();
    }

    /// Updates what is known about the cluster, and about this node beyond its database. Of `membership`, only `others`
    /// and `accepting` matter.
    pub fn set_candidacy(&self, membership: Membership, host: HostReport) {
        let members = has_left(&membership.others);
        self.update(|view| {
            view.membership = membership;
            view.host = host;
        });
        self.0.mesh.set_members(&members);
    }

    /// Whether the writer has reported that this node lacks its latest files.
    pub fn lags(&self) -> bool {
        self.view().lags
    }

    /// Sets or clears the reason to suspect a cluster that this node has not reached.
    pub fn set_isolation(&self, reason: Option<String>) {
        self.update(|view| view.isolation = reason);
    }

    /// Runs the state machine at the election's deadline, unless an update comes first.
    async fn pass_deadlines(&self) {
        let mut view = self.0.mesh.subscribe();
        loop {
            let deadline = view.borrow_and_update().election.deadline();
            let Some(deadline) = deadline else {
                let _ = view.changed().await;
                continue;
            };
            // Updates move the deadline, and may be frequent.
            sleep_until(deadline.into()).await;
            if self.view().election.deadline() == Some(deadline) {
                self.update(|_| {});
            }
        }
    }

    fn update<T>(&self, change: impl FnOnce(&mut View) -> T) -> T {
        self.0.mesh.update(change)
    }

    fn view(&self) -> watch::Ref<'_, View> {
        self.0.mesh.view()
    }

    async fn until(&self, condition: impl FnMut(&View) -> bool) {
        self.0.mesh.until(condition).await;
    }

    /// Waits until `condition` has held without a break for `time`.
    async fn until_lasting(&self, time: Duration, condition: impl Fn(&View) -> bool) {
        loop {
            self.until(&condition).await;
            if timeout(time, self.until(|view| !condition(view)))
                .await
                .is_err()
            {
                return;
            }
        }
    }

    /// Waits until `find` returns something.
    async fn found<T>(&self, mut find: impl FnMut(&View) -> Option<T>) -> T {
        let mut found = None;
        self.until(|view| {
            found = find(view);
            found.is_some()
        })
        .await;
        found.expect("the wait has ended")
    }
}

impl fmt::Debug for Primary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Primary").field(&self.0.config.url).finish()
    }
}

pub fn has_left(members: &BTreeMap<String, Member>) -> BTreeMap<String, bool> {
    let members = members.iter();
    members.map(|(node, it)| (node.clone(), it.left)).collect()
}
