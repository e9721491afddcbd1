//! `/v1/inspection`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::finding::Finding;

/// What the last look at this node's app has found.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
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
    /// What the result rests on, in words: whose writes are watched and since when, and when the disks were scanned.
    pub basis: Option<String>,
    /// Since when the app's writes have been watched without a gap. `null` if they are not watched.
    pub watched_since: Option<String>,
    /// The known places of the app's files, each with its class.
    pub inventory: Vec<InventoryEntry>,
}

/// A place at which the app has files.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct InventoryEntry {
    /// A path of the host, or `SERVICE:PATH` for one in a container.
    pub place: String,
    /// What becomes of it.
    pub class: InventoryClass,
    /// Why it has that class.
    pub reason: String,
}

/// What becomes of the files at a place.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum InventoryClass {
    /// The cluster carries them.
    Replicated,
    /// A deployment installs them.
    Code,
    /// They are logs, a cache or temporary, or the operator has decided that they stay on one host.
    Dismissed,
    /// Nobody has decided, and they are lost with their host.
    #[default]
    #[serde(other)]
    Open,
}

impl InventoryEntry {
    /// An entry with these fields.
    pub fn new(place: impl ToString, class: InventoryClass, reason: impl ToString) -> Self {
        Self {
            place: place.to_string(),
            class,
            reason: reason.to_string(),
        }
    }
}
