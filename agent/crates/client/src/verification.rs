//! Responses of `POST /v1/sync/verify` and `repair`. Every field is optional.

use serde::Deserialize;

/// What a comparison came to.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Verification {
    pub equal: bool,
    pub complete: bool,
    pub took_ms: u64,
    pub nodes: Vec<ComparedNode>,
    pub differing: u64,
    pub differences: Vec<DifferingKey>,
    pub undecided: u64,
    pub undecided_keys: Vec<KeyName>,
    pub in_flight: u64,
    pub mended: u64,
}

/// A node's part in it.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ComparedNode {
    pub id: String,
    pub compared: bool,
    pub error: Option<String>,
    pub documents: u64,
    pub rows: u64,
    pub digest_right: Option<bool>,
    pub faulty: u64,
    pub faults: Vec<TableFault>,
    pub mended: u64,
}

/// Something wrong in a node's own tables.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct TableFault {
    pub kind: String,
    #[serde(flatten)]
    pub key: KeyName,
    pub write: Option<String>,
    pub position: Option<u64>,
}

/// A key by name.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct KeyName {
    pub collection: String,
    pub key: String,
}

/// A key that differs.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct DifferingKey {
    #[serde(flatten)]
    pub key: KeyName,
    pub parts: Vec<DifferingPart>,
    pub remedy: Option<KeyRemedy>,
}

/// A part in which it differs.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct DifferingPart {
    pub part: String,
    pub name: Option<String>,
    pub holds: Vec<Hold>,
}

/// What a node holds for it.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Hold {
    pub node: String,
    pub state: String,
    pub value: Option<String>,
    pub version: Option<String>,
}

/// What is done about a key.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct KeyRemedy {
    pub nodes: Vec<String>,
    pub reason: Option<String>,
    pub outcome: String,
}

/// How far a comparison has come.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct VerificationProgress {
    pub documents: Option<u64>,
    pub differing: Option<u64>,
}
