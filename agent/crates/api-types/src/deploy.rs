//! Deployments of the app.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A request to deploy.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NewDeployment {
    /// The last argument of `[deploy] update`.
    pub version: Option<String>,
    /// Instead of `version`: return to the one before the current, without a migration.
    pub rollback: bool,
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
    /// Newest first.
    pub items: Vec<Deployment>,
}

impl DeploymentState {
    /// Whether its coordinator still works on it.
    pub fn is_active(self) -> bool {
        matches!(self, Self::Running | Self::RollingBack)
    }
}
