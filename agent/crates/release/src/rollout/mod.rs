//! Everything that restarts a part of the site on purpose: deployments, shared files, `configure`, `restart` and
//! `handover --test`, and the undo of each.
//!
//! The decisions are made without IO, and a seeded `simulation` runs them together:
//!
//! - `machine`: the order of one rollout's steps, its verdict and its undo.
//! - `cover`: whether a node may stop now. Each node asks that for itself, so it also holds between two rollouts, and for
//!   a node that returns to a version without a coordinator.
//! - `standing`: which nodes can take over the visitors, by their candidacy.
//!
//! `driver` runs a machine in an agent, and [`command`] in a command that must outlive the agents' restarts. `turns` asks
//! the other nodes for cover. `files` restarts a node for a shared file, and `settings` for its changed services.
//! `deployments` and `proofs` read what earlier deployments and tests have stored.

pub mod command;
pub(crate) mod cover;
pub(crate) mod deployments;
pub(crate) mod driver;
mod files;
pub(crate) mod machine;
pub(crate) mod proofs;
pub(crate) mod protocol;
mod settings;
#[cfg(test)]
mod simulation;
pub(crate) mod standing;
mod turns;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_app::apps::Apps;
use basic_agent_app::context::Context;
use basic_agent_app::responses::Responses;
use basic_agent_cluster::records::Records;
use basic_agent_cluster::rpc::Rpc;
use basic_agent_cluster::settings::reload::Reloader;
use basic_agent_cluster::writer::Writer;
use basic_agent_types::candidacy::{ConditionKind, NodeCondition};
use basic_membership::{Cluster, Member};
use tokio::time::sleep;

use self::deployments::read_history;
pub use self::machine::Kind;
pub use self::protocol::Step;
use self::standing::Standing;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// What rollouts work with.
pub struct Parts {
    /// Has the settings in force.
    pub reloader: Arc<Reloader>,
    /// The membership.
    pub cluster: Cluster,
    /// Holds the history of the deployments.
    pub records: Records,
    /// Reaches the other nodes.
    pub rpc: Rpc,
    /// Restarts the apps.
    pub apps: Arc<Apps>,
    /// Moves the writer, and knows the nodes' candidacy.
    pub writer: Writer,
}

/// This node's part in the rollouts of every kind.
pub struct Rollouts {
    pub(crate) parts: Parts,
    pub(crate) turns: turns::Turns,
    /// Each rollout other than a deployment holds a clone while it is at work here.
    entries: Arc<()>,
    /// How the app responded before a shared file was replaced. A node applies one file at a time.
    file_baseline: parking_lot::Mutex<Responses>,
    /// Held while changed services are applied. It keeps the last failure for `configure`.
    settings_failure: tokio::sync::Mutex<Option<String>>,
}

impl Rollouts {
    /// Also begins to serve other agents' calls.
    pub fn new(parts: Parts) -> Arc<Self> {
        let this = Arc::new(Self {
            parts,
            turns: turns::Turns::default(),
            entries: Arc::default(),
            file_baseline: parking_lot::Mutex::default(),
            settings_failure: tokio::sync::Mutex::default(),
        });
        this.serve_turns();
        this
    }

    /// Waits until no deployment is at work. A later one waits in turn, until the result is dropped. Each would otherwise
    /// be blamed for the other's faults.
    pub async fn enter(&self) -> impl Send + use<> {
        // A history that cannot be read has a finding of its own, and the turns still keep the site up.
        while read_history(&self.parts).is_ok_and(|history| {
            history
                .first()
                .is_some_and(|last| last.state.is_active() && !last.is_paused)
        }) {
            sleep(POLL_INTERVAL).await;
        }
        self.entries.clone()
    }

    /// Whether a rollout other than a deployment is at work on this node.
    pub(crate) fn is_entered(&self) -> bool {
        Arc::strong_count(&self.entries) > 1 || self.turns.is_lent()
    }

    /// How `node` would do as the writer.
    pub(crate) fn standing(&self, node: &str) -> Standing {
        let writer = &self.parts.writer;
        let mut candidates = writer.candidates(&writer.status().status).into_iter();
        let conditions = match candidates.find(|candidate| candidate.node == node) {
            Some(candidate) => candidate.conditions,
            None => vec![NodeCondition::new(
                ConditionKind::Unreachable,
                "it is unreachable",
            )],
        };
        let duty = writer.duty();
        Standing { conditions, duty }
    }

    pub(crate) fn member(&self, node: &str) -> Option<Member> {
        let members = self.parts.cluster.members();
        members
            .iter()
            .find(|member| member.id.as_str() == node)
            .cloned()
    }

    fn context(&self) -> &Context {
        &self.parts.apps.supervisor().context
    }
}

impl fmt::Debug for Rollouts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rollouts").finish_non_exhaustive()
    }
}
