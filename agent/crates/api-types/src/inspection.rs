//! `/v1/inspection`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::finding::Finding;

/// What the last look at this node's app has found.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct Inspection {
    /// When it was. `null` before the first, and on a witness.
    pub at: Option<String>,
    /// Why the app could not be inspected. Nothing is then known about its state.
    pub skipped: Option<String>,
    /// What would let the agent inspect it.
    pub next: Option<String>,
    /// State that no setting covers. These are also findings of `/v1/status`.
    pub findings: Vec<Finding>,
    /// Those that `[app] dismiss` names.
    pub dismissed: Vec<Finding>,
}
