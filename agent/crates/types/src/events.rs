//! `/v1/events`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use utoipa::ToSchema;

/// One page of the event journal.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct EventPage {
    #[schema(value_type = Vec<NodeEvent>)]
    pub events: Vec<Box<RawValue>>,
    /// The `from` of the next page.
    pub next: Option<u64>,
}

/// A journal record as clients read it: a newer agent may have more kinds, states and evidence.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct NodeEvent {
    pub id: u64,
    pub at: Option<String>,
    pub kind: Option<String>,
    pub node: Option<String>,
    pub incarnation: Option<u64>,
    /// The node's state before.
    pub from: Option<String>,
    pub to: Option<String>,
    pub cause: EventCause,
    pub evidence: BTreeMap<String, Value>,
    pub message: String,
    pub seen_by: String,
}

/// Why an event happened.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct EventCause {
    pub text: Option<String>,
}
