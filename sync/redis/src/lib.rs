//! Redis and Valkey: the agents run the servers and relay the clients, and the engine replicates.
//! `agent/docs/concepts/redis.md` has the guarantees.
//!
//! Redis has a writer record of its own, with the same election as every other store. So it works beside
//! any topology, and its standbys and failures do not affect the database's. Redis hands over to the
//! cluster's writer whenever that node is in sync.
//!
//! Redis replicates asynchronously. So the relay holds a reply that may reveal a write, until an in-sync
//! standby reports an offset that the writer had reached afterwards.
//!
//! - `position`, `status`, `view`, `report`: what the nodes have, and what follows from it. No IO.
//! - `profile`: the view's rules for the settings. No IO.
//! - `process`, `server`, `files`, `stored`, `growing_logs`, `checkpoint`: start the server, and restart it.
//! - `session`, `reconciler`, `settings`, `scripts`: observe the server, and bring it to the view's goal.
//! - `peers`, `relay`, `outside`, `container`: the connections to other agents, and those of clients.
//! - `client`, `snapshot`, `checks`: backups, restores, and what commands do without an agent.
//! - `simulation`: tests the view in the simulator of `basic-writer`.
//!
//! The data directory, the handling of processes and the relay's transport come from `basic_database`.
//! Gossip, peer TLS and process supervision are not known here: the agent supplies them.

mod checkpoint;
mod checks;
mod client;
mod container;
mod files;
mod growing_logs;
mod outside;
mod peers;
mod position;
mod process;
mod profile;
mod reconciler;
mod relay;
mod report;
mod scripts;
mod server;
mod session;
mod settings;
#[cfg(test)]
mod simulation;
mod snapshot;
mod status;
mod stored;
#[cfg(test)]
mod tests;
mod view;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use basic_database::relay::clients;
use basic_database::relay::transport::REMOTE_CLIENTS_MAX;
use basic_database::state::view::Shutdown;
use basic_database::{Launcher, TICK, has_left};
use basic_database_types::{Connect, Failover, Member, Report};
use basic_os::meter;
use basic_os::pace;
use basic_writer::{Mesh, Threads, Voter, publish};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;

pub use self::checks::check_snapshot;
use self::relay::Unconfirmed;
use self::scripts::Scripts;
use self::view::handover::Stage;
use self::view::{Access, Goal, Observation, View};

/// Replaces [`TICK`] while [`View::is_at_rest`] holds. Writes and changes of the view are noticed without it.
const REST_INTERVAL: Duration = Duration::from_millis(500);

/// The settings of one node.
#[derive(Clone, Default)]
pub struct Config {
    /// This node's name.
    pub node: String,
    /// The loopback address or name at which the relay listens.
    pub host: String,
    /// The relay's port.
    pub port: u16,
    /// A Unix socket on which the relay also listens.
    pub socket: Option<PathBuf>,
    /// Further addresses on which the relay listens.
    pub listen: Vec<std::net::SocketAddr>,
    /// An ACL user that may run every command, if not the default one.
    pub user: Option<String>,
    /// The password of that user.
    pub password: Option<String>,
    /// A file that contains the password instead.
    pub password_file: Option<PathBuf>,
    /// The server's directory.
    pub data_dir: PathBuf,
    /// The server and its options. Empty for the installed one.
    pub command: Vec<String>,
}

/// One node's server and relay. Clones share both.
#[derive(Clone)]
pub struct Redis(Arc<Shared>);

struct Shared {
    config: Config,
    connect: Connect,
    connect_client: Connect,
    barrier: Option<basic_database_types::Barrier>,
    launcher: Launcher,
    voter: Voter,
    mesh: Arc<Mesh<View>>,
    /// Projections of the view, which notify only when they change.
    access: watch::Sender<Access>,
    released: watch::Sender<u64>,
    is_at_rest: watch::Sender<bool>,
    /// Numbers the observations as they begin.
    observations: AtomicU64,
    observation_wanted: Arc<Notify>,
    unconfirmed: Unconfirmed,
    scripts: Scripts,
    threads: Threads,
    remote_clients: Semaphore,
    admission: outside::Admission,
    started: basic_database_types::StartGrace,
}

impl Redis {
    /// `voter` is that of Redis's own record, and `connect` must lead to the peer's [`Redis::serve`].
    ///
    /// `connect_client` is another way there, for the relay's clients only. A standby's connection must be its own,
    /// because closing it fences the node. The requests of this node's clients wait at `barrier`.
    pub fn new(
        config: Config,
        voter: Voter,
        connect: Connect,
        connect_client: Connect,
        barrier: Option<basic_database_types::Barrier>,
        launcher: Launcher,
    ) -> Self {
        let quorum = voter.quorum().borrow().clone();
        let access = watch::Sender::default();
        let released = watch::Sender::default();
        let is_at_rest = watch::Sender::default();
        let observation_wanted = Arc::new(Notify::new());
        let on_update = {
            let access = access.clone();
            let released = released.clone();
            let is_at_rest = is_at_rest.clone();
            let goal = watch::Sender::new(Goal::Wait);
            let wanted = observation_wanted.clone();
            move |view: &View| {
                let current = view.access();
                let is_quiet = publish(&access, &current) && current.stage == Stage::Quiet;
                publish(&released, &view.released());
                publish(&is_at_rest, &view.is_at_rest());
                if publish(&goal, &view.goal()) || is_quiet {
                    wanted.notify_one();
                }
            }
        };
        let view = View::new(quorum, Instant::now());
        Self(Arc::new(Shared {
            mesh: Mesh::new(view, Box::new(Instant::now), on_update),
            started: basic_database_types::StartGrace::begin(),
            config,
            connect,
            connect_client,
            barrier,
            launcher,
            voter,
            access,
            released,
            is_at_rest,
            observations: AtomicU64::new(0),
            observation_wanted,
            unconfirmed: Unconfirmed::new(),
            scripts: Scripts::default(),
            threads: Threads::for_relay("redis-relay"),
            remote_clients: Semaphore::new(REMOTE_CLIENTS_MAX),
            admission: outside::Admission::default(),
        }))
    }

    /// Runs the node until the future is dropped, which stops the server. `cluster` is the voter of the cluster's writer record.
    pub async fn run(&self, cluster: Option<Voter>) {
        let mut reconciler = JoinSet::new();
        reconciler.spawn(meter::named("Redis reconciler", self.clone().reconcile()));
        tokio::select! {
            _ = reconciler.join_next() => {}
            () = self.0.mesh.follow_voter(&self.0.voter, || {}) => {}
            () = self.0.mesh.follow_peers(|peer| self.clone().follow(peer)) => {}
            () = self.follow_cluster(cluster) => {}
            () = self.fetch_profiles() => {}
            () = clients::run(self) => {}
        }
    }

    /// The runtime that should own the next connection of a peer's clients.
    pub fn next_runtime(&self) -> tokio::runtime::Handle {
        self.0.threads.next_runtime()
    }

    /// Sets whether this node loses many packets to the others.
    pub fn set_lossy(&self, is_lossy: bool) {
        self.update(|view| view.is_lossy = is_lossy);
    }

    /// Updates the other nodes that are not witnesses, and whether this one is drained.
    pub fn set_members(&self, others: BTreeMap<String, Member>, is_drained: bool) {
        let members = has_left(&others);
        self.update(|view| (view.others, view.is_drained) = (others, is_drained));
        self.0.mesh.set_members(&members);
    }

    /// Lets this node found the record. Call this once the other members have been discovered.
    pub fn allow_founding(&self) {
        self.update(|view| view.knows_members = true);
    }

    /// Waits until the app can use Redis.
    pub async fn started(&self) {
        self.until(View::has_started).await;
    }

    /// Gives up the roles of writer and standby, and waits as long as the others can take them.
    pub async fn leave(&self) {
        self.update(|view| view.is_leaving = true);
        self.until(|view| !view.election.is_needed()).await;
    }

    /// Stops the server.
    pub async fn stop(&self) {
        self.update(|view| *view.shutdown.get_or_insert(Shutdown::Requested));
        self.until(|view| view.shutdown == Some(Shutdown::Done))
            .await;
    }

    /// The state of every node's server, and the writer record.
    pub fn report(&self) -> (Report, Failover) {
        self.view().report()
    }

    /// Whether the removal of `node` may discard acknowledged writes.
    pub fn may_hold_only_copy(&self, node: &str) -> bool {
        self.view().may_hold_only_copy(node)
    }

    /// With an operator's consent, makes this node's data the cluster's if no writer can be elected.
    pub fn follow_override(&self, consent: basic_database_types::Consent) {
        if consent.overrides() {
            self.update(|view| view.override_vote(Instant::now()));
        }
    }

    /// Passes the cluster's writer record to the view. Its update on each tick also lets the deadlines pass.
    async fn follow_cluster(&self, voter: Option<Voter>) {
        let mut cluster = voter.as_ref().map(Voter::quorum);
        loop {
            let record = (cluster.as_mut())
                .and_then(|quorum| quorum.borrow_and_update().record_in_use().cloned());
            self.update(|view| view.follow_cluster(record, Instant::now()));
            let changed = async { cluster.as_mut()?.changed().await.ok() };
            tokio::select! {
                Some(()) = changed => {}
                () = self.tick() => {}
            }
        }
    }

    /// Waits for the next periodic check.
    async fn tick(&self) {
        if *self.0.is_at_rest.borrow() {
            let mut is_at_rest = self.0.is_at_rest.subscribe();
            let _ = pace::until_tick(REST_INTERVAL, is_at_rest.wait_for(|is_at_rest| !is_at_rest))
                .await;
        } else {
            sleep(TICK).await;
        }
    }

    fn update<T>(&self, change: impl FnOnce(&mut View) -> T) -> T {
        self.0.mesh.update(change)
    }

    fn observe(&self, number: u64, seen: &Observation) {
        let mut is_confirmed = false;
        self.0.mesh.update_silently(|view| {
            is_confirmed = view.confirm_again(number, seen);
            publish(&self.0.released, &view.released());
        });
        if !is_confirmed {
            self.update(|view| view.add_observation(number, seen.clone()));
        }
    }

    fn view(&self) -> watch::Ref<'_, View> {
        self.0.mesh.view()
    }

    async fn until(&self, condition: impl FnMut(&View) -> bool) {
        self.0.mesh.until(condition).await;
    }

    /// Like [`Redis::until`], without waking for every write.
    async fn until_access(&self, condition: impl FnMut(&Access) -> bool) {
        let _ = self.0.access.subscribe().wait_for(condition).await;
    }
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut config = f.debug_struct("Config");
        config.field("port", &self.port).finish_non_exhaustive()
    }
}

impl fmt::Debug for Redis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Redis").field(&self.0.config).finish()
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    Ok(spawn_blocking(work).await.map_err(std::io::Error::from)?)
}

type Result<T, E = basic_database_types::Error> = std::result::Result<T, E>;
