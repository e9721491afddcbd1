//! `/v1/certificates` and `/v1/proxy/maintenance`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The certificates that this node presents to clients.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct CertificateList {
    pub items: Vec<CertificateStatus>,
}

/// One certificate. Times are in RFC 3339.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct CertificateStatus {
    /// The domain, or the setting that names the file.
    pub name: String,
    /// Null while there is no certificate.
    pub expires: Option<String>,
    /// When the cluster orders the next one. Null for a file.
    pub next_order: Option<String>,
    /// Why the last order failed.
    pub error: Option<String>,
}

/// Adds a domain to the cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AddDomain {
    /// Add it even if a node is down or cannot listen on the ports.
    #[serde(default)]
    pub force: bool,
    pub by: Option<String>,
    pub why: Option<String>,
}

/// A domain that was added or removed.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct DomainChanged {
    pub domain: String,
    /// One sentence for each node that has not followed.
    pub warnings: Vec<String>,
}

/// Turns the maintenance mode on or off.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetMaintenance {
    pub enabled: bool,
    pub by: Option<String>,
    pub why: Option<String>,
}

/// The maintenance mode after a change.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct MaintenanceSet {
    pub enabled: bool,
    /// The nodes that have not confirmed it, because they are down or cut off.
    pub unconfirmed: Vec<String>,
}
