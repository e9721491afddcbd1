//! Deployments: one node coordinates, and every node installs with its own script.
//!
//! The history is replicated records, each written only by its coordinator. The *current* deployment is the last one
//! that succeeded. While no other is running, a node that has installed anything else returns to the current one by
//! itself. That one rule (`node`) updates a node that joins or was away, and rolls back after a failure or after the
//! coordinator has died. `coordinator` moves forward one node at a time, and `script` runs the user's commands.
//!
//! A backup has only the installed version. A recovered node begins a new history with it.

mod coordinator;
mod node;
mod script;

use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use basic_agent_api_types::deploy::{Deployment, DeploymentList, DeploymentState};
use basic_agent_api_types::exact::{Finding, Kind};
use basic_agent_compose::Compose;
use basic_agent_config::{DeployConfig, Settings};
use basic_agent_control::instrumentation::{Encoder, Monitored};
use basic_agent_control::operations::AuditLog;
use basic_agent_control::records::{RecordError, Records, Table};
use basic_agent_control::rpc::Rpc;
use basic_agent_wiring::writer::Writer;
use basic_membership::{Cluster, Member};
use parking_lot::Mutex;

use self::node::{CHECK, PROGRESS, STEP};
use crate::apps::Apps;

const TABLE: Table = Table::new("agent.state.deployments");
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What deployments work with.
pub struct Parts {
    /// The settings at startup.
    pub settings: Settings,
    /// `[deploy]`.
    pub deploy: Option<DeployConfig>,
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
    /// This agent runs a migration.
    is_migrating: AtomicBool,
    /// Held while a script runs on this node.
    working: tokio::sync::Mutex<()>,
    /// Why this node lacks the current version.
    problem: Mutex<Option<String>>,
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
    /// A node or the cluster is not fit for one.
    #[error("{0}")]
    Unfit(String),
    /// The history cannot be read or written.
    #[error(transparent)]
    Record(#[from] RecordError),
}

impl Deployments {
    pub(crate) fn compose(&self) -> Option<&Compose> {
        self.parts
            .apps
            .supervisor()
            .context
            .compose()
            .map(Arc::as_ref)
    }

    /// Also begins to serve other agents' calls.
    pub fn new(parts: Parts) -> Arc<Self> {
        let this = Arc::new(Self {
            parts,
            is_coordinating: AtomicBool::new(false),
            is_migrating: AtomicBool::new(false),
            working: tokio::sync::Mutex::default(),
            problem: Mutex::default(),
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
        let stored = self.parts.records.all::<Deployment>(TABLE)?;
        let mut items = Vec::from_iter(stored.into_iter().rev().map(|(_, it)| it));
        for (index, deployment) in items.iter_mut().enumerate() {
            let coordinator = self.member(&deployment.coordinator);
            let is_abandoned = index > 0 || !coordinator.is_some_and(|it| it.is_present());
            if deployment.state.is_active() && is_abandoned {
                deployment.state = DeploymentState::Interrupted;
            }
        }
        Ok(DeploymentList {
            current: current(&items).map(|it| it.version.clone()),
            items,
        })
    }

    /// Whether the nodes' code is meant to differ now.
    pub fn is_in_progress(&self) -> bool {
        self.active().is_some()
    }

    fn active(&self) -> Option<Deployment> {
        let last = self.list().ok()?.items.into_iter().next();
        last.filter(|it| it.state.is_active())
    }

    fn node(&self) -> &str {
        self.parts.cluster.identity().id.as_str()
    }

    fn member(&self, node: &str) -> Option<Member> {
        let members = self.parts.cluster.members();
        members.iter().find(|it| it.id.as_str() == node).cloned()
    }

    fn is_app_on_writer(&self) -> bool {
        self.parts.apps.supervisor().context.is_app_on_writer()
    }
}

/// `history` is newest first.
fn current(history: &[Deployment]) -> Option<&Deployment> {
    history
        .iter()
        .find(|it| it.state == DeploymentState::Succeeded)
}

fn running(deployments: &Weak<Deployments>) -> Result<Arc<Deployments>, String> {
    deployments
        .upgrade()
        .ok_or_else(|| "the agent is stopping".to_owned())
}

/// A reminder, which replaces the warnings about the nodes that the deployment has taken out of rotation.
fn reminder(deployment: Deployment) -> Finding {
    let fact = if deployment.state == DeploymentState::RollingBack {
        format!(
            "the deployment of {} is being rolled back",
            deployment.version
        )
    } else {
        format!("{} is being deployed", deployment.version)
    };
    let step = deployment
        .steps
        .last()
        .map_or("starting", |it| it.text.as_str());
    Finding::warning(Kind::DeploymentRunning, fact)
        .subject("deployment")
        .cause(format!(
            "{} started it on {}",
            deployment.by, deployment.coordinator
        ))
        .evidence(format!("its current step: {step}"))
        .next("wait; `basic-agent deploy --list` shows its progress")
}

impl Monitored for Deployments {
    fn exact_findings(&self) -> Vec<Finding> {
        let node = self.node();
        let supervisor = self.parts.apps.supervisor();
        let holds_jobs = *supervisor.context.is_updating.borrow()
            && supervisor.all().any(|it| it.has_schedule())
            && self.parts.writer.status().is_writer;
        let held_jobs = if holds_jobs {
            "; scheduled jobs wait, unless `basic-agent handover NODE` moves them"
        } else {
            ""
        };
        let finding = |cause: String| {
            Finding::error(Kind::AppOutdated, format!("{node} lacks the version of the app that the cluster runs"))
                .about(node)
                .cause(format!("{cause}{held_jobs}"))
                .evidence("`basic-agent deploy --list` has the versions, and `basic-agent logs --all --source deploy` the scripts' output")
                .next("remove the cause, and the node tries again; or run `basic-agent deploy VERSION`")
        };
        let outdated = self.problem.lock().clone().map(finding);
        outdated
            .into_iter()
            .chain(self.active().map(reminder))
            .collect()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let is_outdated = self.problem.lock().is_some();
        encoder.flag(
            "app_outdated",
            "Whether this node has failed to install the deployed version.",
            is_outdated,
        )
    }
}

impl fmt::Debug for Deployments {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Deployments").finish_non_exhaustive()
    }
}
