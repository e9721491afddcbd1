//! The outcome of reloading the agent's own settings.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The state of one agent's settings. Keys are named as in `[proxy] listen`; values are never included.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SettingsStatus {
    /// What the last successful reload changed.
    pub applied: Vec<String>,
    /// Changes that take effect at the next start.
    pub restart_required: Vec<String>,
    /// Cluster-wide settings for which this node has its own.
    pub overridden: Vec<String>,
    /// Why the local file or the cluster-wide settings were rejected.
    pub error: Option<String>,
}
