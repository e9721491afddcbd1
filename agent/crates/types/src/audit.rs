//! `/v1/audit`.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// Audit records, newest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct AuditPage {
    pub items: Vec<AuditEntry>,
}

/// One decision.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AuditEntry {
    /// What was done, such as `drain`.
    pub action: String,
    /// To which node.
    pub node: String,
    /// By whom, when, from where, why.
    #[serde(flatten)]
    pub order: Order,
    /// What was in force before, ...
    pub before: Value,
    /// ... and after.
    pub after: Value,
}

/// Who gave an order, when, by which agent, and why. What a document leaves out is unknown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = Provenance)]
pub struct Order {
    /// When, as RFC 3339 text, by the clock of the agent that was asked.
    pub at: String,
    /// By whom, in their own words.
    pub by: String,
    /// From which address.
    pub from: String,
    /// On which node's agent.
    pub on: String,
    /// Why, if they said so.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

impl Default for Order {
    fn default() -> Self {
        let unknown = || "unknown".to_owned();
        Self {
            at: unknown(),
            by: unknown(),
            from: unknown(),
            on: unknown(),
            why: None,
        }
    }
}
