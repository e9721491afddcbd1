//! Deployments of the app.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A request to deploy.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NewDeployment {
    /// The last argument of `[deploy] update`.
    pub version: Option<String>,
    /// Instead of `version`: return to the one before the current, without a migration. It also ends a paused deployment.
    pub rollback: bool,
    /// Instead of `version`: let a paused deployment go on.
    #[serde(rename = "continue")]
    pub resume: bool,
    /// Wait after the first node, until a request with `continue` or `rollback`.
    pub pause: bool,
    /// Go on although code was changed by hand since the last deployment. Each node saves what it overwrites.
    pub overwrite: bool,
    /// Go on although the writer has logical replication slots, which the next one lacks.
    pub lose_slots: bool,
    /// The operator's name, for the audit log.
    pub by: Option<String>,
    /// The reason, for the audit log.
    pub why: Option<String>,
}

/// One deployment. This is also the stored form, which only its coordinator writes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Deployment {
    /// Later deployments have greater ids.
    pub id: String,
    /// The version that it installs.
    pub version: String,
    /// The version before it; null for the first.
    pub previous: Option<String>,
    /// How far it has come.
    pub state: DeploymentState,
    /// The node that runs it.
    pub coordinator: String,
    /// Who started it.
    pub by: String,
    /// When it started, in RFC 3339 like the other times.
    pub started: String,
    /// When its migration began. `restore --at` this moment undoes the migration, and every later write.
    pub migrated_at: Option<String>,
    /// What it has done.
    pub steps: Vec<DeploymentStep>,
    /// Why it failed.
    pub error: Option<String>,
    /// The nodes that stay out of rotation, because there is no earlier version to which they could return.
    pub held: Vec<String>,
    /// When it ended; null if that is not known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended: Option<String>,
    /// Its state is `running`, and it waits for an operator.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_paused: bool,
    /// An operator has rolled it back during its pause.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_cancelled: bool,
    /// Its migration has succeeded.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_migrated: bool,
    /// The last lines of the script that has failed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub output: Vec<String>,
    /// The nodes that could not take part. Each installs the current version before it serves again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<SkippedNode>,
    /// The nodes whose code was changed by hand, and that it has not updated.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub changed_by_hand: Vec<String>,
}

/// A node that takes no part in a deployment.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SkippedNode {
    /// Its id.
    pub node: String,
    /// Why, as the end of a sentence about it.
    pub reason: String,
}

/// A line of a deployment's progress.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct DeploymentStep {
    /// When it began.
    pub at: String,
    /// What it does.
    pub text: String,
}

/// How far a deployment has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DeploymentState {
    /// It is updating the nodes.
    Running,
    /// Its version serves.
    Succeeded,
    /// It has failed, and the nodes are returning to the previous version.
    RollingBack,
    /// It has failed, and the nodes have returned to the previous version.
    RolledBack,
    /// Its coordinator has stopped. The nodes return to the previous version by themselves.
    Interrupted,
    /// It has failed, and some node is not back on the previous version.
    #[default]
    #[serde(other)]
    Failed,
}

/// The last 50 deployments.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct DeploymentList {
    /// The version of the last one that succeeded.
    pub current: Option<String>,
    /// The version that a rollback would install.
    pub rollback_to: Option<String>,
    /// Newest first.
    pub items: Vec<Deployment>,
}

impl DeploymentState {
    /// Whether its coordinator still works on it.
    pub fn is_active(self) -> bool {
        matches!(self, Self::Running | Self::RollingBack)
    }
}
