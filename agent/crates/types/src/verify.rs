//! `/v1/sync/verify` and `/v1/sync/repair`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The result of comparing the replicas.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Verification {
    /// All nodes and keys were compared, and no difference or fault remains.
    pub equal: bool,
    /// All keys were compared.
    pub complete: bool,
    pub took_ms: u64,
    pub nodes: Vec<ComparedNode>,
    /// Including keys that are not listed.
    pub differing: u64,
    pub differences: Vec<DifferingKey>,
    /// Keys that differ on nodes that did not catch up in time.
    pub undecided: u64,
    pub undecided_keys: Vec<KeyName>,
    /// Keys whose writes were still being replicated.
    pub in_flight: u64,
    /// Keys repaired.
    pub mended: u64,
}

/// One node's part in a comparison.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ComparedNode {
    pub id: String,
    pub compared: bool,
    pub error: Option<String>,
    pub documents: u64,
    pub rows: u64,
    /// Whether its stored digest matches its documents, if that was checked.
    pub digest_right: Option<bool>,
    pub faulty: u64,
    pub faults: Vec<TableFault>,
    pub mended: u64,
}

/// An inconsistency within one node's store.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct TableFault {
    pub kind: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub collection: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    pub write: Option<String>,
    pub position: Option<u64>,
}

/// The name of a document.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct KeyName {
    pub collection: String,
    pub key: String,
}

/// A document that differs between nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct DifferingKey {
    #[serde(flatten)]
    pub key: KeyName,
    pub parts: Vec<DifferingPart>,
    pub remedy: Option<KeyRemedy>,
}

/// A part of a document that differs.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct DifferingPart {
    /// `document`, `field`, `count`, `reset`, `set`, `element`, `expiry`, or `row` if a node cannot read it.
    pub part: String,
    /// The field's name, or the origin of the count or element.
    pub name: Option<String>,
    pub holds: Vec<Hold>,
}

/// What one node holds for a part.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Hold {
    pub node: String,
    /// `value`, `removed`, `absent`, `unreadable` or `readable`.
    pub state: String,
    pub value: Option<String>,
    pub version: Option<String>,
}

/// The repair of a document.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct KeyRemedy {
    /// The nodes to be changed.
    pub nodes: Vec<String>,
    /// `merged`, `sound`, `majority`, `hash` or `forgotten`.
    pub reason: Option<String>,
    /// `planned`, `mended`, `open`, `impossible` or `doubtful`.
    pub outcome: String,
}

/// The progress of the comparison that this node is running.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct VerificationProgress {
    pub under_way: bool,
    pub documents: Option<u64>,
    pub differing: Option<u64>,
}
