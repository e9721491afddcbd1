//! API response types for the commands.
//!
//! These types are more lenient than the API's own: any field may be missing or null. The agent may be older or
//! newer than this client, and operators need output most when something is wrong.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use basic_sync::model::document::compact_json;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

/// Response of `GET /v1/members`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Members {
    #[serde(rename = "self")]
    pub own_id: Option<String>,
    pub members: Vec<Member>,
}

/// One member of the cluster.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Member {
    pub id: Option<String>,
    pub state: Option<String>,
    /// Whether it has an agent; a server that was registered has none.
    pub agent: Option<bool>,
    /// Whether it is heard by the agent that is asked.
    pub live: Option<bool>,
    pub addresses: Option<Addresses>,
    pub labels: Option<BTreeMap<String, Value>>,
    pub weight: Option<u64>,
    pub app: Option<App>,
    pub since: Option<Moment>,
    pub phi: Option<f64>,
    /// Whether the agent that is asked reaches its app.
    pub reachable: Reachable,
    /// What operators have decided about it.
    pub decision: Value,
}

/// Whether an agent reaches a member's app.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Reachable {
    pub ok: Option<bool>,
}

/// Where a member is reached.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Addresses {
    pub peer: Option<String>,
    pub api: Option<String>,
    pub app: Option<String>,
}

/// The server beside a member.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct App {
    pub url: Option<String>,
    pub healthy: Option<bool>,
    /// The node whose agent says so, where that is not the agent beside it.
    pub by: Option<String>,
    pub since: Option<Moment>,
    pub reason: Option<String>,
}

/// Response of `GET /v1/status`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Status {
    pub database: Option<basic_sql::Report>,
    pub cluster: Option<String>,
    #[serde(rename = "self")]
    pub own_id: Option<String>,
    pub state: Option<String>,
    pub ready: Option<bool>,
    pub requests_cut: bool,
    pub version: Option<String>,
    pub uptime_seconds: Option<f64>,
    /// How many members are in which state, `total` among them.
    pub members: BTreeMap<String, Value>,
    pub app: Option<App>,
    pub proxy: Option<Proxy>,
    pub sync: Option<Sync>,
    pub gossip: Option<Gossip>,
    pub disk: Option<Disk>,
    pub findings: Vec<Finding>,
}

/// Gossip as the agent sees it.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Gossip {
    pub advertised: Option<String>,
    pub tick_delay_max_ms: Option<u64>,
    pub last_inbound_ms: Option<u64>,
    pub heartbeat_age_max_ms: Option<u64>,
    pub phi_max: Option<f64>,
    pub phi_limit: Option<f64>,
    pub clock_offset_max_ms: Option<i64>,
}

/// The disk under the agent's data.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Disk {
    pub free_bytes: Option<u64>,
    pub total_bytes: Option<u64>,
}

/// The proxy for clients.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Proxy {
    pub listen: Option<String>,
    pub requests: Option<u64>,
    pub failed: Option<u64>,
    pub retried: Option<u64>,
    pub strategy: Option<String>,
    pub hash: Option<String>,
    pub prefer: Option<String>,
    /// Who decided on the strategy.
    pub decision: Option<Order>,
    pub endpoints: Vec<Endpoint>,
    pub routes: Vec<Route>,
}

/// A path whose requests are carried by rules of their own.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Route {
    pub path: Option<String>,
    pub strategy: Option<String>,
    pub hash: Option<String>,
    /// Who decided on them.
    pub decision: Option<Order>,
    pub answers: Option<u64>,
    pub errors: Option<u64>,
}

/// A server that the proxy sends requests to.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Endpoint {
    pub id: Option<String>,
    pub target: Option<String>,
    pub admission: Option<String>,
    pub in_flight: Option<u64>,
    pub requests: Option<u64>,
    pub failures: Option<u64>,
    pub ejected: Option<bool>,
    pub ejected_because: Option<String>,
    pub ejected_for_ms: Option<u64>,
    pub weight: Option<u64>,
    pub share_percent: Option<u64>,
    pub errors: Option<u64>,
    pub latency_ms: Option<f64>,
    pub last_error: Option<String>,
}

/// Who decided something, and why.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Order {
    pub by: Option<String>,
    pub why: Option<String>,
}

/// Replication with the peers.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Sync {
    pub caught_up: Option<bool>,
    pub peers: Vec<SyncPeer>,
}

/// Replication with one peer.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct SyncPeer {
    pub id: Option<String>,
    pub connected: Option<bool>,
    pub silent_ms: Option<u64>,
    pub behind: Option<u64>,
    pub behind_ms: Option<u64>,
    pub unacknowledged: Option<u64>,
    pub unacknowledged_ms: Option<u64>,
    pub last_error: Option<String>,
}

/// Something that is not as it should be.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Finding {
    pub severity: Option<String>,
    pub fact: Option<String>,
    pub since: Option<Moment>,
    pub cause: Option<String>,
    pub evidence: Option<Lines>,
    pub next: Option<Lines>,
}

/// One line or several.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub enum Lines {
    One(String),
    Several(Vec<String>),
}

/// Response of a decision about a node.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Decided {
    /// `done`, or `unchanged` if it was so already.
    pub result: Option<String>,
    pub state: Option<String>,
    /// Whether it ended a conflict of two nodes with one id.
    pub ended_conflict: bool,
    /// All that is in force about the node.
    pub decision: Value,
}

/// Response of `GET /v1/audit`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct AuditRecords {
    pub items: Vec<AuditRecord>,
}

/// One decision of an operator.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct AuditRecord {
    pub at: Option<String>,
    pub action: Option<String>,
    pub node: Option<String>,
    pub by: Option<String>,
    pub from: Option<String>,
    pub on: Option<String>,
    pub why: Option<String>,
    pub before: Value,
    pub after: Value,
}

/// Response of a write.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct WriteReceipt {
    pub version: Option<String>,
    pub acks: Option<u64>,
}

/// Response of `POST /v1/data:batch`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct BatchReceipt {
    pub results: Vec<WriteReceipt>,
    pub acks: Option<u64>,
}

/// Response of `GET /v1/data`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Collections {
    pub items: Vec<CollectionLine>,
}

/// One collection.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct CollectionLine {
    pub name: String,
    /// Whether it has any.
    pub documents: bool,
}

/// Response of `GET /v1/data/{collection}`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct DataPage {
    pub items: Vec<DataItem>,
    /// The key after which the next page begins.
    pub next: Option<String>,
}

/// A document that prints on one line, with its numbers as they were written.
#[derive(Debug, Default, Deserialize)]
pub struct DocumentText(Box<RawValue>);

impl std::fmt::Display for DocumentText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let text = self.0.get();
        f.write_str(compact_json(text).as_deref().unwrap_or(text))
    }
}

/// One document of a page.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct DataItem {
    pub key: String,
    pub version: Option<String>,
    pub value: DocumentText,
}

/// Response of `GET /v1/data/{collection}/{key}/history`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct HistoryPage {
    /// The newest first.
    pub versions: Vec<HistoryVersion>,
    /// Where the next page begins.
    pub next: Option<String>,
}

/// One version of a document.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct HistoryVersion {
    pub version: String,
    pub time: String,
    pub op: String,
    /// `expired`: it was not a client that deleted it.
    pub reason: Option<String>,
    pub value: Option<DocumentText>,
}

/// One event of `GET /v1/watch`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Change {
    pub collection: String,
    pub key: String,
    pub version: Option<String>,
    pub op: String,
    /// `expired`: it was not a client that deleted it.
    pub reason: Option<String>,
    pub value: Option<DocumentText>,
}

/// Response of `GET /v1/events`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct EventPage {
    /// Each as it came.
    pub events: Vec<Box<RawValue>>,
    /// The event after which the next page begins.
    pub next: Option<u64>,
}

/// One event of `GET /v1/events`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct NodeEvent {
    pub at: Option<String>,
    pub kind: Option<String>,
    pub node: Option<String>,
    pub from: Option<String>,
    pub to: Option<String>,
    pub cause: EventCause,
    pub evidence: BTreeMap<String, Value>,
}

/// Why an event happened.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct EventCause {
    pub text: Option<String>,
}

/// A point in time: RFC 3339, or milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(untagged)]
pub enum Moment {
    Milliseconds(u64),
    Text(String),
}

impl Lines {
    /// The lines.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        let lines = match self {
            Self::One(line) => std::slice::from_ref(line),
            Self::Several(lines) => lines.as_slice(),
        };
        lines.iter().map(String::as_str)
    }
}

impl Moment {
    /// How long ago it was, such as `3m 12s`; the text itself if it is no time.
    pub fn age(&self, now: SystemTime) -> String {
        let moment = match self {
            Self::Milliseconds(ms) => {
                SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(*ms))
            }
            Self::Text(text) => humantime::parse_rfc3339_weak(text).ok(),
        };
        match (moment, self) {
            // A moment that another clock puts into the future was just now.
            (Some(moment), _) => age(now.duration_since(moment).unwrap_or_default()),
            (None, Self::Text(text)) => text.clone(),
            (None, Self::Milliseconds(ms)) => format!("{ms} ms since 1970"),
        }
    }
}

/// A duration in its two largest units, such as `3m 12s` or `2days 4h`.
pub fn age(duration: Duration) -> String {
    let whole = Duration::from_secs(duration.as_secs());
    let text = humantime::format_duration(whole).to_string();
    text.split(' ').take(2).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_has_two_units_at_most() {
        for (seconds, text) in [(0, "0s"), (59, "59s"), (192, "3m 12s"), (90_061, "1day 1h")] {
            assert_eq!(age(Duration::from_secs(seconds)), text);
        }
    }

    #[test]
    fn a_moment_is_a_date_or_milliseconds() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(100);
        for (json, text) in [
            ("\"1970-01-01T00:01:30Z\"", "10s"),
            ("\"1970-01-01T00:01:30.250Z\"", "9s"),
            ("90000", "10s"),
            ("\"1970-01-01T00:02:00Z\"", "0s"),
            ("\"yesterday\"", "yesterday"),
        ] {
            let moment: Moment = serde_json::from_str(json).unwrap();
            assert_eq!(moment.age(now), text, "{json}");
        }
    }

    #[test]
    fn an_answer_without_any_of_the_fields_can_be_read() {
        for json in ["{}", r#"{"new":1}"#] {
            serde_json::from_str::<Members>(json).unwrap();
            serde_json::from_str::<Status>(json).unwrap();
            serde_json::from_str::<DataPage>(json).unwrap();
            serde_json::from_str::<WriteReceipt>(json).unwrap();
            serde_json::from_str::<Change>(json).unwrap();
        }
        let member = r#"{"members":[{"id":"n1","addresses":null,"weight":null,"app":{}}]}"#;
        assert_eq!(
            serde_json::from_str::<Members>(member).unwrap().members[0]
                .id
                .as_deref(),
            Some("n1")
        );
    }
}
