//! `/v1/addresses` and `/v1/writer/proofs`: whether the site works wherever the writer is.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The ports at which clients reach the app on this host.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct AddressList {
    /// In the order of their ports.
    pub items: Vec<AddressStatus>,
    /// The open connections to the forwarded ports of all nodes that respond. Absent if no port is forwarded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connections: Option<usize>,
    /// The stores that stay on one host, in the order of their names.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stores: Vec<StoreStatus>,
}

/// One of `[stores.NAME]`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct StoreStatus {
    /// Its name in the settings.
    pub name: String,
    /// The node that keeps it, and that has the only copy of its data.
    pub node: String,
    /// The loopback addresses at which the app reaches it.
    pub addresses: Vec<String>,
    /// The nodes on which one of those does not respond.
    pub silent_on: Vec<String>,
}

/// One TCP port.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct AddressStatus {
    /// Its number.
    pub port: u16,
    /// Whose it is, in words.
    pub owner: String,
    /// Whether it works on every node. Otherwise it does not respond on the nodes of `silent_on`, or, if there are none,
    /// it stops working on this host when the writer moves away.
    pub on_every_node: bool,
    /// The nodes on which it should respond, and does not.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub silent_on: Vec<String>,
}

/// What `handover --test` has shown.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ProofList {
    /// The node that accepts writes now.
    pub writer: Option<String>,
    /// One for each node that could become the writer.
    pub items: Vec<Proof>,
    /// Why a test could not give the role back to the node that had it before.
    pub return_error: Option<String>,
}

/// The last test of one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Proof {
    /// Its id.
    pub node: String,
    /// When it was last tested. `null` if it never was.
    pub at: Option<String>,
    /// How many pages were compared with the writer's.
    pub pages: u32,
    /// Why it has failed. It is empty for a node that is proven.
    pub causes: Vec<String>,
}
