//! Topology `primary`: the database engine replicates, and the agents start, copy, relay, fence and
//! promote. `agent/docs/primary.md` has the guarantees.
//!
//! Clients and standbys reach a server only through the agents. A relayed connection belongs to one
//! term of the writer record, so a node is fenced once it has closed those of the last term.
//!
//! From the inside out:
//! - `history`: positions in the engine's log, and whose log continues whose. No IO.
//! - `directory`, `tool`, `engine`: the data directory, and all that differs between the engines.
//! - `view`, `report`: what this node knows about all nodes, and what follows from it. No IO.
//! - `server`, `keeper`, `probe`: run the server, bring it to the view's goal, and observe it.
//! - `peers`, `relay`: the connections to other agents, and those of clients.
//! - `admin`, `dump`: operators' commands.
//!
//! Gossip, peer TLS and process supervision are not known here: the agent supplies them.

mod admin;
mod directory;
mod dump;
mod engine;
mod history;
mod keeper;
mod peers;
mod probe;
mod relay;
mod report;
mod server;
mod tool;
mod view;

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use basic_sql::{Connect, DatabaseUrl, Endpoint, Error, Membership};
use basic_writer::Voter;
use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;

pub use admin::{examine, uninstall};
pub use server::{Launch, Launcher};

use self::view::{Access, Status, View};

type Result<T, E = Error> = std::result::Result<T, E>;

/// How often deadlines and the set of peers are checked.
const TICK: Duration = Duration::from_millis(100);

/// The settings of one node.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// This node's name.
    pub node: String,
    /// Where the relay listens, and an administrator's account.
    pub url: DatabaseUrl,
    /// The server's data directory.
    pub data_dir: PathBuf,
    /// The server and its options. Empty for the installed one.
    pub command: Vec<String>,
    /// A Unix socket on which the relay also listens.
    pub socket: Option<PathBuf>,
    /// The bytes of log that are kept for an absent standby.
    pub log_max: u64,
    /// A private directory for dumps.
    pub directory: PathBuf,
}

impl Config {
    /// Settings for the installed server. `None` if `url` is SQLite's.
    pub fn new(
        node: &str,
        url: DatabaseUrl,
        data_dir: PathBuf,
        directory: PathBuf,
    ) -> Option<Self> {
        url.endpoint()?;
        Some(Self {
            node: node.to_owned(),
            url,
            data_dir,
            command: Vec::new(),
            socket: None,
            log_max: 1 << 30,
            directory,
        })
    }

    fn endpoint(&self) -> Endpoint<'_> {
        self.url.endpoint().expect("checked by `Config::new`")
    }
}

/// One node's server and relay. Clones share it.
#[derive(Clone)]
pub struct Primary(Arc<Shared>);

struct Shared {
    config: Arc<Config>,
    connect: Connect,
    launcher: Launcher,
    voter: Voter,
    view: watch::Sender<View>,
    /// Projections of the view, which notify only when they change.
    status: watch::Sender<Status>,
    access: watch::Sender<Access>,
    serving: watch::Sender<Option<BTreeSet<String>>>,
    /// Counts what this node's server has sent to clients.
    traffic: AtomicU64,
    remote_clients: Semaphore,
    queued_writes: Semaphore,
}

impl Primary {
    /// `connect` must lead to the peer's [`Primary::serve`].
    pub fn new(config: Config, voter: Voter, connect: Connect, launcher: Launcher) -> Self {
        let config = Arc::new(config);
        let quorum = voter.quorum().borrow().clone();
        Self(Arc::new(Shared {
            view: watch::Sender::new(View::new(config.clone(), quorum, Instant::now())),
            config,
            connect,
            launcher,
            voter,
            status: watch::Sender::default(),
            access: watch::Sender::default(),
            serving: watch::Sender::new(Some(BTreeSet::new())),
            traffic: AtomicU64::new(0),
            remote_clients: Semaphore::new(relay::REMOTE_CLIENTS_MAX),
            queued_writes: Semaphore::new(relay::CLIENTS_MAX),
        }))
    }

    /// Runs until it is dropped, which stops the server. Set the membership before polling it.
    pub async fn run(&self) {
        // The keeper waits for disks and processes, so it must not share a task with the others.
        let mut keeper = tokio::task::JoinSet::new();
        keeper.spawn(keeper::run(self.clone()));
        tokio::select! {
            _ = keeper.join_next() => {}
            () = self.follow_voter() => {}
            () = self.follow_peers() => {}
            () = self.probe() => {}
            () = self.relay() => {}
        }
    }

    /// Updates what is known about the cluster. Only `others` and `accepting` matter.
    pub fn set_membership(&self, membership: Membership) {
        self.update(|view| view.membership = membership);
    }

    /// Notes that a cluster may exist that this node has not heard from, or ends that doubt.
    pub fn set_isolation(&self, reason: Option<String>) {
        self.update(|view| view.isolation = reason);
    }

    async fn follow_voter(&self) {
        let mut quorum = self.0.voter.quorum();
        loop {
            let current = quorum.borrow_and_update().clone();
            self.update(|view| view.quorum = current);
            tokio::select! {
                Ok(()) = quorum.changed() => {}
                () = sleep(TICK) => {}
            }
        }
    }

    fn update<T>(&self, change: impl FnOnce(&mut View) -> T) -> T {
        let mut result = None;
        self.0.view.send_modify(|view| {
            let proposal = view.election.proposal().cloned();
            result = Some(change(view));
            view.settle(Instant::now());
            publish(&self.0.status, view.own.clone());
            publish(&self.0.access, view.access());
            publish(&self.0.serving, Some(view.serving()));
            if view.election.proposal() != proposal.as_ref() {
                self.0.voter.propose(view.election.proposal().cloned());
            }
        });
        result.expect("send_modify calls its argument")
    }

    fn view(&self) -> watch::Ref<'_, View> {
        self.0.view.borrow()
    }

    async fn until(&self, condition: impl FnMut(&View) -> bool) {
        // It fails only without a sender, and `self` holds one.
        let _ = self.0.view.subscribe().wait_for(condition).await;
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

fn publish<T: PartialEq>(channel: &watch::Sender<T>, value: T) {
    if *channel.borrow() != value {
        channel.send_replace(value);
    }
}
