//! `/v1/keys`: key ids, never secrets.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The keys of the cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct KeyRing {
    #[serde(rename = "self")]
    pub own_id: String,
    pub in_use: String,
    /// Differs from `in_use` during a rotation.
    pub newest: String,
    pub keys: Vec<InstalledKey>,
    pub retired: Vec<RetiredKey>,
    pub members: Vec<KeyHolder>,
}

/// A key that this node accepts.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct InstalledKey {
    pub id: String,
    /// `null` for the cluster's first key.
    pub created: Option<String>,
    pub in_use: bool,
}

/// A key that is no longer accepted.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RetiredKey {
    pub id: String,
    pub at: String,
}

/// The keys of one member.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct KeyHolder {
    pub id: String,
    pub state: String,
    /// Whether a rotation waits for it.
    pub live: bool,
    pub in_use: Option<String>,
    pub installed: Vec<String>,
}

/// A rotation that has begun.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct KeyRotation {
    pub id: String,
    pub previous: String,
}

/// Confirms that a key is retired.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct KeyRetirement {
    pub id: String,
    pub retired: bool,
}
