//! `/v1/sync/exported`: quarantined writes.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

/// One page of quarantined writes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ExportedList {
    pub total: u64,
    pub items: Vec<ExportedWrite>,
    /// The `from` of the next page.
    pub next: Option<u64>,
}

/// A quarantined write.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ExportedWrite {
    pub number: u64,
    pub node: Option<String>,
    pub replica: String,
    pub collection: String,
    pub key: String,
    pub date: String,
    /// `write` or `delete`.
    pub op: String,
    /// What was written: only the changed fields of a merged document, or the node's share of a counter.
    #[schema(value_type = Value, required = false)]
    pub value: Option<Box<RawValue>>,
}

/// Resolves either the named documents or all.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ResolveExported {
    pub action: ExportedAction,
    /// Each as `collection/key`.
    #[serde(default)]
    pub documents: BTreeSet<String>,
    #[serde(default)]
    pub all: bool,
    pub by: Option<String>,
    pub why: Option<String>,
}

/// How many writes were reapplied, discarded and rejected, and how many remain.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ExportedDecision {
    pub written: u64,
    pub dropped: u64,
    pub refused: u64,
    pub refusals: Vec<RefusedWrite>,
    pub left: u64,
}

/// A write that its collection rejected.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RefusedWrite {
    pub collection: String,
    pub key: String,
    pub reason: String,
}

/// Whether to reapply or discard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ExportedAction {
    Write,
    Drop,
}
