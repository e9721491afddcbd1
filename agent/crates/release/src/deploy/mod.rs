//! Deployments: one node coordinates, and every node installs with its own script.
//!
//! The history is replicated records, each written only by its coordinator. The *current* deployment is the last one
//! that succeeded. While no other is running, a node that has installed anything else returns to the current one by
//! itself. That one rule updates a node that joins or was away, and rolls back after a failure or after the coordinator
//! has died.
//!
//! The coordinator is the machine of [`crate::rollout`], whose simulation also runs these decisions. They have no IO:
//!
//! - `admission`: whether a deployment may start, and on which nodes.
//! - `history`: what a node must have, and which steps it may take.
//!
//! `driver` performs the coordinator's calls, and `node` a node's part, with its `commands` and its `disk`.
//! `script` runs the user's commands, and `by_hand` keeps them from overwriting a person's changes.
//! `report` has the findings, the alert and the metric, and `mirror` informs the mirror.
//!
//! A backup has only the installed version. A recovered node begins a new history with it.

pub(crate) mod admission;
mod by_hand;
mod commands;
mod disk;
mod driver;
pub(crate) mod history;
mod mirror;
mod node;
mod report;
mod script;

use std::fmt;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use basic_agent_app::apps::Apps;
use basic_agent_cluster::operations::AuditLog;
use basic_agent_cluster::records::{RecordError, Records};
use basic_agent_cluster::rpc::{Rpc, running};
use basic_agent_cluster::writer::Writer;
use basic_agent_config::{Config, Loaded};
use basic_agent_types::deploy::{Deployment, DeploymentList};
use basic_membership::{Cluster, Member};
use parking_lot::Mutex;
use tokio::sync::watch;

use self::by_hand::ChangesByHand;
use self::driver::Coordination;
use crate::rollout::Rollouts;
use crate::rollout::deployments::read_history;
use crate::rollout::protocol::{CHECK, DECIDE, Decision, PROGRESS, STEP};
use crate::scans::Scans;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What deployments work with.
pub struct Parts {
    /// The settings at startup.
    pub settings: Config,
    /// `[deploy]` and `[app] dismiss` can be reloaded.
    pub loaded: watch::Receiver<Loaded>,
    /// Runs the machine, and gets this node its turns.
    pub rollouts: Arc<Rollouts>,
    /// The membership.
    pub cluster: Cluster,
    /// Holds the history.
    pub records: Records,
    /// Reaches the other nodes.
    pub rpc: Rpc,
    /// Restarts the apps.
    pub apps: Arc<Apps>,
    /// Moves an app that runs on the writer.
    pub writer: Writer,
    /// Records each start.
    pub audit: AuditLog,
}

/// The deployments of the cluster, seen from this agent.
pub struct Deployments {
    parts: Parts,
    /// This agent is starting or running a deployment.
    is_coordinating: AtomicBool,
    coordination: Mutex<Option<Coordination>>,
    /// This agent runs a migration.
    is_migrating: AtomicBool,
    /// Held while a script runs on this node.
    working: tokio::sync::Mutex<()>,
    /// Why this node lacks the current version.
    problem: Mutex<Option<String>>,
    /// The last lines of this node's last script, if that has failed.
    output: Mutex<Vec<String>>,
    scans: Arc<Scans>,
    by_hand: ChangesByHand,
}

/// Why a deployment did not start. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum DeployError {
    /// The request is invalid.
    #[error("{0}")]
    Invalid(&'static str),
    /// Another is in progress.
    #[error("a deployment or its migration is running on {0}")]
    Busy(String),
    /// The deployment of this version waits for an operator.
    #[error("the deployment of {0} is paused")]
    Paused(String),
    /// It would overwrite these files.
    #[error("the app has changed since its last deployment: {0}")]
    ChangedByHand(String),
    /// It would move the writer, and so lose replication slots.
    #[error(transparent)]
    LosesSlots(basic_database_types::Error),
    /// A node or the cluster is not fit for one.
    #[error("{0}")]
    Unfit(String),
    /// The history cannot be read or written.
    #[error(transparent)]
    Record(#[from] RecordError),
}

impl Deployments {
    /// Also begins to serve other agents' calls.
    pub fn new(parts: Parts) -> Arc<Self> {
        let compose = parts.apps.supervisor().context.compose().cloned();
        let scans = Arc::new(Scans::new(parts.loaded.clone(), compose));
        let data_dir = parts.settings.node.data_dir.clone();
        let this = Arc::new(Self {
            by_hand: ChangesByHand::new(scans.clone(), data_dir),
            scans,
            parts,
            is_coordinating: AtomicBool::new(false),
            coordination: Mutex::default(),
            is_migrating: AtomicBool::new(false),
            working: tokio::sync::Mutex::default(),
            problem: Mutex::default(),
            output: Mutex::default(),
        });
        let asked = Arc::downgrade(&this);
        this.parts
            .rpc
            .handle(DECIDE, move |(id, decision): (String, Decision)| {
                ready(running(&asked).and_then(|this| this.decide(&id, decision)))
            });
        let asked = Arc::downgrade(&this);
        this.parts.rpc.handle(CHECK, move |()| {
            let this = running(&asked);
            async move { Ok(this?.check().await) }
        });
        let asked = Arc::downgrade(&this);
        this.parts.rpc.handle(PROGRESS, move |()| {
            let this = running(&asked);
            async move { Ok(this?.progress().await) }
        });
        let asked = Arc::downgrade(&this);
        this.parts.rpc.handle(STEP, move |request| {
            let this = running(&asked);
            // A script must not be cut short because its coordinator is gone.
            let step = tokio::spawn(async move { this?.step(request).await });
            async move { step.await.map_err(|error| error.to_string())? }
        });
        this
    }

    /// The history. A deployment whose coordinator is gone appears as interrupted.
    ///
    /// That is never stored, because a node that is only cut off would overwrite the true outcome.
    pub fn list(&self) -> Result<DeploymentList, RecordError> {
        let items = read_history(&self.parts.rollouts.parts)?;
        Ok(DeploymentList {
            current: history::current(&items).map(|deployment| deployment.version.clone()),
            rollback_to: history::rollback_target(&items).map(str::to_owned),
            items,
        })
    }

    /// Whether the nodes' code is meant to differ now.
    pub fn is_in_progress(&self) -> bool {
        self.active().is_some()
    }

    /// Keeps comparing this node's files with those that its last update has left. Never returns.
    pub async fn watch_changes_by_hand(self: Arc<Self>) {
        self.by_hand.keep_looking().await;
    }

    fn active(&self) -> Option<Deployment> {
        let last = self.list().ok()?.items.into_iter().next();
        last.filter(|deployment| deployment.state.is_active())
    }

    fn node(&self) -> &str {
        self.parts.cluster.identity().id.as_str()
    }

    fn member(&self, node: &str) -> Option<Member> {
        self.parts.rollouts.member(node)
    }

    fn is_app_on_writer(&self) -> bool {
        self.parts.apps.supervisor().context.is_app_on_writer()
    }
}

impl fmt::Debug for Deployments {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Deployments").finish_non_exhaustive()
    }
}
