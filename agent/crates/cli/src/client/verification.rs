//! Responses of `POST /v1/sync/verify` and `repair`. Every field is optional.

use serde::Deserialize;

/// What a comparison came to.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Verification {
    pub(crate) equal: bool,
    pub(crate) complete: bool,
    pub(crate) took_ms: u64,
    pub(crate) nodes: Vec<ComparedNode>,
    pub(crate) differing: u64,
    pub(crate) differences: Vec<DifferingKey>,
    pub(crate) undecided: u64,
    pub(crate) undecided_keys: Vec<KeyName>,
    pub(crate) in_flight: u64,
    pub(crate) mended: u64,
}

/// A node's part in it.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ComparedNode {
    pub(crate) id: String,
    pub(crate) compared: bool,
    pub(crate) error: Option<String>,
    pub(crate) documents: u64,
    pub(crate) rows: u64,
    pub(crate) digest_right: Option<bool>,
    pub(crate) faulty: u64,
    pub(crate) faults: Vec<TableFault>,
    pub(crate) mended: u64,
}

/// Something wrong in a node's own tables.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct TableFault {
    pub(crate) kind: String,
    #[serde(flatten)]
    pub(crate) key: KeyName,
    pub(crate) write: Option<String>,
    pub(crate) position: Option<u64>,
}

/// A key by name.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct KeyName {
    pub(crate) collection: String,
    pub(crate) key: String,
}

/// A key that differs.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct DifferingKey {
    #[serde(flatten)]
    pub(crate) key: KeyName,
    pub(crate) parts: Vec<DifferingPart>,
    pub(crate) remedy: Option<KeyRemedy>,
}

/// A part in which it differs.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct DifferingPart {
    pub(crate) part: String,
    pub(crate) name: Option<String>,
    pub(crate) holds: Vec<Hold>,
}

/// What a node holds for it.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Hold {
    pub(crate) node: String,
    pub(crate) state: String,
    pub(crate) value: Option<String>,
    pub(crate) version: Option<String>,
}

/// What is done about a key.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct KeyRemedy {
    pub(crate) nodes: Vec<String>,
    pub(crate) reason: Option<String>,
    pub(crate) outcome: String,
}

/// How far a comparison has come.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct VerificationProgress {
    pub(crate) documents: Option<u64>,
    pub(crate) differing: Option<u64>,
}
