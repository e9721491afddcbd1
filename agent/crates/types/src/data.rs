//! `/v1/data` and `/v1/watch`. Documents pass through as text, so numbers keep their digits.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

/// A completed write.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Written {
    pub version: String,
    /// Peers that have it on disk.
    pub acks: usize,
}

/// The collections, except the reserved ones.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Collections {
    pub items: Vec<CollectionLine>,
}

/// A collection.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct CollectionLine {
    pub name: String,
    /// False if it holds only tombstones.
    pub documents: bool,
}

/// One page of documents, in key order.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct DataPage {
    pub items: Vec<DataItem>,
    /// The `after` of the next page.
    pub next: Option<String>,
}

/// A document.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct DataItem {
    pub key: String,
    pub version: String,
    #[schema(value_type = Value, required = false)]
    pub value: Box<RawValue>,
}

/// One page of a document's versions, newest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct HistoryPage {
    /// How many older versions the collection retains.
    pub keeps: usize,
    pub versions: Vec<HistoryVersion>,
    /// The `before` of the next page.
    pub next: Option<String>,
}

/// One version of a document.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct HistoryVersion {
    pub version: String,
    /// When it was written, or expired.
    pub time: String,
    /// When it was replaced on this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub superseded: Option<String>,
    /// `put` or `delete`.
    pub op: String,
    /// `expired`, if no client deleted it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Value, required = false)]
    pub value: Option<Box<RawValue>>,
}

/// Operations that are applied atomically.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Batch {
    pub operations: Vec<BatchOperation>,
}

/// One operation of a batch.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BatchOperation {
    pub op: Op,
    #[schema(example = "users")]
    pub collection: String,
    #[schema(example = "u1")]
    pub key: String,
    #[serde(default, deserialize_with = "present")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Value, required = false)]
    pub value: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_match: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub if_absent: bool,
}

/// A completed batch.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct BatchReceipt {
    pub results: Vec<BatchResult>,
    pub acks: usize,
}

/// The result of one operation.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct BatchResult {
    pub version: String,
}

/// The kind of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Op {
    Put,
    Patch,
    Delete,
}

/// One event of a watch. `op` and `reason` are as in [`HistoryVersion`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Change<'a> {
    pub collection: Cow<'a, str>,
    pub key: Cow<'a, str>,
    pub version: String,
    pub op: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<Box<RawValue>>,
}

/// Deserializes a present field as `Some`, even if it is `null`, which is a valid document.
fn present<'de, D: serde::Deserializer<'de>>(member: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::<RawValue>::deserialize(member).map(Some)
}
