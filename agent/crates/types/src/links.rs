//! Links between clusters.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What a link carries, and in which direction. Fixed by the invitation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct LinkGrant {
    /// Collections of the default tenant; `*` means all.
    pub collections: Vec<String>,
    /// Tenants, with all their documents and shared files.
    pub tenants: Vec<String>,
    /// Namespaces of shared files, as `NAMESPACE` or `TENANT/NAMESPACE`.
    pub config: Vec<String>,
    /// The app's database. It always has one primary.
    pub database: bool,
    /// Both clusters may write documents and shared files.
    pub two_way: bool,
    /// The standby can never be promoted, so nothing flows back.
    pub no_promote: bool,
    /// Bytes per second in each direction, after compression.
    pub bandwidth: Option<u64>,
}

/// Invites another cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LinkInvite {
    pub name: String,
    pub grant: LinkGrant,
    /// How long the invitation can be used. By default one day.
    pub expires_ms: Option<u64>,
    /// Where the other cluster reaches this one's peer ports. By default the members' addresses.
    #[serde(default)]
    pub addresses: Vec<String>,
    /// The other cluster's peer ports, if it cannot connect to this one.
    #[serde(default)]
    pub dial_addresses: Vec<String>,
    pub by: Option<String>,
    pub why: Option<String>,
}

/// A secret that works once.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct LinkInvitation {
    pub name: String,
    pub token: String,
    pub expires: String,
}

/// Accepts an invitation.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LinkAdd {
    pub token: String,
    /// The link's name in this cluster. By default the invitation's.
    pub name: Option<String>,
    /// Save and replace database rows that the primary does not have.
    #[serde(default)]
    pub adopt: bool,
    /// Where the other cluster reaches this one's peer ports. By default the members' addresses.
    #[serde(default)]
    pub addresses: Vec<String>,
    /// The other cluster's peer ports. By default the invitation's.
    #[serde(default)]
    pub dial_addresses: Vec<String>,
    /// How long to wait for the first connection. By default 15 seconds.
    pub timeout_ms: Option<u64>,
    pub by: Option<String>,
    pub why: Option<String>,
}

/// Resumes a link.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LinkResume {
    /// Save and replace database rows that the primary does not have.
    #[serde(default)]
    pub adopt: bool,
    pub by: Option<String>,
    pub why: Option<String>,
}

/// Makes this cluster the primary.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LinkPromote {
    /// Proceed even if the primary does not hand over.
    #[serde(default)]
    pub force: bool,
    /// How long to wait for the handover. By default one minute, or three seconds with `force`.
    pub timeout_ms: Option<u64>,
    pub by: Option<String>,
    pub why: Option<String>,
}

/// This cluster's links.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct LinkList {
    pub cluster: String,
    pub items: Vec<LinkStatus>,
}

/// One link, as this cluster sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct LinkStatus {
    pub name: String,
    /// The other cluster's name, once it is known.
    pub cluster: Option<String>,
    pub state: LinkState,
    /// Why the link is disconnected or paused.
    pub cause: Option<String>,
    /// This cluster's role.
    pub role: LinkRole,
    /// The last promotion did not wait for the former primary.
    pub forced: bool,
    pub grant: LinkGrant,
    /// The node that has the connection.
    pub carrier: Option<String>,
    /// When it was last connected.
    pub connected_at: Option<String>,
    /// How far the slower direction is behind. Unknown until the initial copy is complete.
    pub lag_ms: Option<u64>,
    /// This cluster has everything that the other had at this time.
    pub recovery_point: Option<String>,
    /// The other cluster has everything that this one had at this time.
    pub delivered_until: Option<String>,
    /// The other cluster's health at `connected_at`.
    pub remote: Option<LinkHealth>,
    /// Compressed bytes, over all nodes.
    pub sent_bytes: u64,
    pub received_bytes: u64,
    /// Document writes, over all nodes.
    pub sent_changes: u64,
    pub received_changes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum LinkState {
    /// The invitation has not been used.
    Invited,
    /// It expired unused.
    Expired,
    /// The initial copy is in progress.
    Copying,
    Connected,
    Paused,
    #[default]
    #[serde(other)]
    Disconnected,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum LinkRole {
    Primary,
    Standby,
    /// A switchover is in progress, and both clusters refuse writes.
    Switching,
    /// A two-way link without a database.
    #[default]
    #[serde(other)]
    Peer,
}

/// A cluster's summary of itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct LinkHealth {
    /// Nodes that have not left.
    pub nodes: usize,
    /// Active nodes with a healthy app.
    pub serving: usize,
    /// Findings of severity `error`.
    pub errors: usize,
}

/// A comparison of the linked data in both clusters.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct LinkVerification {
    pub consistent: bool,
    /// The linked documents in this cluster.
    pub documents: u64,
    pub tables: u64,
    pub differences: Vec<LinkDifference>,
    /// Documents and tables that changed during the comparison.
    pub in_flight: u64,
    /// More may differ than is listed.
    pub truncated: bool,
}

/// A document or table that differs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct LinkDifference {
    /// `COLLECTION/KEY` or `table NAME`.
    pub item: String,
    /// `differs`, `only here` or `only there`.
    pub detail: String,
}
