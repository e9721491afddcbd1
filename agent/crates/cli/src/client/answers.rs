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

/// Answer of `GET /v1/members`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Members {
    #[serde(rename = "self")]
    pub(crate) own_id: Option<String>,
    pub(crate) members: Vec<Member>,
}

/// One member of the cluster.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Member {
    pub(crate) id: Option<String>,
    pub(crate) state: Option<String>,
    /// Whether it has an agent; a server that was registered has none.
    pub(crate) agent: Option<bool>,
    /// Whether it is heard by the agent that is asked.
    pub(crate) live: Option<bool>,
    pub(crate) addresses: Option<Addresses>,
    pub(crate) labels: Option<BTreeMap<String, Value>>,
    pub(crate) weight: Option<u64>,
    pub(crate) app: Option<App>,
    pub(crate) since: Option<Moment>,
    pub(crate) phi: Option<f64>,
    /// Whether the agent that is asked reaches its app.
    pub(crate) reachable: Reachable,
    /// What operators have decided about it.
    pub(crate) decision: Value,
}

/// Whether an agent reaches a member's app.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Reachable {
    pub(crate) ok: Option<bool>,
}

/// Where a member is reached.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Addresses {
    pub(crate) peer: Option<String>,
    pub(crate) api: Option<String>,
    pub(crate) app: Option<String>,
}

/// The server beside a member.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct App {
    pub(crate) url: Option<String>,
    pub(crate) healthy: Option<bool>,
    /// The node whose agent says so, where that is not the agent beside it.
    pub(crate) by: Option<String>,
    pub(crate) since: Option<Moment>,
    pub(crate) reason: Option<String>,
}

/// Answer of `GET /v1/status`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Status {
    pub(crate) database: Option<basic_sql::Report>,
    pub(crate) cluster: Option<String>,
    #[serde(rename = "self")]
    pub(crate) own_id: Option<String>,
    pub(crate) state: Option<String>,
    pub(crate) ready: Option<bool>,
    pub(crate) requests_cut: bool,
    pub(crate) version: Option<String>,
    pub(crate) uptime_seconds: Option<f64>,
    /// How many members are in which state, `total` among them.
    pub(crate) members: BTreeMap<String, Value>,
    pub(crate) app: Option<App>,
    pub(crate) proxy: Option<Proxy>,
    pub(crate) sync: Option<Sync>,
    pub(crate) gossip: Option<Gossip>,
    pub(crate) disk: Option<Disk>,
    pub(crate) findings: Vec<Finding>,
}

/// Gossip as the agent sees it.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Gossip {
    pub(crate) advertised: Option<String>,
    pub(crate) tick_delay_max_ms: Option<u64>,
    pub(crate) last_inbound_ms: Option<u64>,
    pub(crate) heartbeat_age_max_ms: Option<u64>,
    pub(crate) phi_max: Option<f64>,
    pub(crate) phi_limit: Option<f64>,
    pub(crate) clock_offset_max_ms: Option<i64>,
}

/// The disk under the agent's data.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Disk {
    pub(crate) free_bytes: Option<u64>,
    pub(crate) total_bytes: Option<u64>,
}

/// The proxy for clients.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Proxy {
    pub(crate) listen: Option<String>,
    pub(crate) requests: Option<u64>,
    pub(crate) failed: Option<u64>,
    pub(crate) retried: Option<u64>,
    pub(crate) strategy: Option<String>,
    pub(crate) hash: Option<String>,
    pub(crate) prefer: Option<String>,
    /// Who decided on the strategy.
    pub(crate) decision: Option<Order>,
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) routes: Vec<Route>,
}

/// A path whose requests are carried by rules of their own.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Route {
    pub(crate) path: Option<String>,
    pub(crate) strategy: Option<String>,
    pub(crate) hash: Option<String>,
    /// Who decided on them.
    pub(crate) decision: Option<Order>,
    pub(crate) answers: Option<u64>,
    pub(crate) errors: Option<u64>,
}

/// A server that the proxy sends requests to.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Endpoint {
    pub(crate) id: Option<String>,
    pub(crate) target: Option<String>,
    pub(crate) admission: Option<String>,
    pub(crate) in_flight: Option<u64>,
    pub(crate) requests: Option<u64>,
    pub(crate) failures: Option<u64>,
    pub(crate) ejected: Option<bool>,
    pub(crate) ejected_because: Option<String>,
    pub(crate) ejected_for_ms: Option<u64>,
    pub(crate) weight: Option<u64>,
    pub(crate) share_percent: Option<u64>,
    pub(crate) errors: Option<u64>,
    pub(crate) latency_ms: Option<f64>,
    pub(crate) last_error: Option<String>,
}

/// Who decided something, and why.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Order {
    pub(crate) by: Option<String>,
    pub(crate) why: Option<String>,
}

/// Replication with the peers.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Sync {
    pub(crate) caught_up: Option<bool>,
    pub(crate) peers: Vec<SyncPeer>,
}

/// Replication with one peer.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct SyncPeer {
    pub(crate) id: Option<String>,
    pub(crate) connected: Option<bool>,
    pub(crate) silent_ms: Option<u64>,
    pub(crate) behind: Option<u64>,
    pub(crate) behind_ms: Option<u64>,
    pub(crate) unacknowledged: Option<u64>,
    pub(crate) unacknowledged_ms: Option<u64>,
    pub(crate) last_error: Option<String>,
}

/// Something that is not as it should be.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Finding {
    pub(crate) severity: Option<String>,
    pub(crate) fact: Option<String>,
    pub(crate) since: Option<Moment>,
    pub(crate) cause: Option<String>,
    pub(crate) evidence: Option<Lines>,
    pub(crate) next: Option<Lines>,
}

/// One line or several.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(crate) enum Lines {
    One(String),
    Several(Vec<String>),
}

/// Answer of a decision about a node.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Decided {
    /// `done`, or `unchanged` if it was so already.
    pub(crate) result: Option<String>,
    pub(crate) state: Option<String>,
    /// Whether it ended a conflict of two nodes with one id.
    pub(crate) ended_conflict: bool,
    /// All that is in force about the node.
    pub(crate) decision: Value,
}

/// Answer of `GET /v1/audit`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct AuditRecords {
    pub(crate) items: Vec<AuditRecord>,
}

/// One decision of an operator.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct AuditRecord {
    pub(crate) at: Option<String>,
    pub(crate) action: Option<String>,
    pub(crate) node: Option<String>,
    pub(crate) by: Option<String>,
    pub(crate) from: Option<String>,
    pub(crate) on: Option<String>,
    pub(crate) why: Option<String>,
    pub(crate) before: Value,
    pub(crate) after: Value,
}

/// Answer of a write.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct WriteReceipt {
    pub(crate) version: Option<String>,
    pub(crate) acks: Option<u64>,
}

/// Answer of `POST /v1/data:batch`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct BatchReceipt {
    pub(crate) results: Vec<WriteReceipt>,
    pub(crate) acks: Option<u64>,
}

/// Answer of `GET /v1/data`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Collections {
    pub(crate) items: Vec<CollectionLine>,
}

/// One collection.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct CollectionLine {
    pub(crate) name: String,
    /// Whether it has any.
    pub(crate) documents: bool,
}

/// Answer of `GET /v1/data/{collection}`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct DataPage {
    pub(crate) items: Vec<DataItem>,
    /// The key after which the next page begins.
    pub(crate) next: Option<String>,
}

/// A document that prints on one line, with its numbers as they were written.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct DocumentText(Box<RawValue>);

impl std::fmt::Display for DocumentText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let text = self.0.get();
        f.write_str(compact_json(text).as_deref().unwrap_or(text))
    }
}

/// One document of a page.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct DataItem {
    pub(crate) key: String,
    pub(crate) version: Option<String>,
    pub(crate) value: DocumentText,
}

/// Answer of `GET /v1/data/{collection}/{key}/history`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct HistoryPage {
    /// The newest first.
    pub(crate) versions: Vec<HistoryVersion>,
    /// Where the next page begins.
    pub(crate) next: Option<String>,
}

/// One version of a document.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct HistoryVersion {
    pub(crate) version: String,
    pub(crate) time: String,
    pub(crate) op: String,
    /// `expired`: it was not a client that deleted it.
    pub(crate) reason: Option<String>,
    pub(crate) value: Option<DocumentText>,
}

/// One event of `GET /v1/watch`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Change {
    pub(crate) collection: String,
    pub(crate) key: String,
    pub(crate) version: Option<String>,
    pub(crate) op: String,
    /// `expired`: it was not a client that deleted it.
    pub(crate) reason: Option<String>,
    pub(crate) value: Option<DocumentText>,
}

/// Answer of `GET /v1/events`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct EventPage {
    /// Each as it came.
    pub(crate) events: Vec<Box<RawValue>>,
    /// The event after which the next page begins.
    pub(crate) next: Option<u64>,
}

/// One event of `GET /v1/events`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct NodeEvent {
    pub(crate) at: Option<String>,
    pub(crate) kind: Option<String>,
    pub(crate) node: Option<String>,
    pub(crate) from: Option<String>,
    pub(crate) to: Option<String>,
    pub(crate) cause: EventCause,
    pub(crate) evidence: BTreeMap<String, Value>,
}

/// Why an event happened.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct EventCause {
    pub(crate) text: Option<String>,
}

/// A point in time: RFC 3339, or milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(untagged)]
pub(crate) enum Moment {
    Milliseconds(u64),
    Text(String),
}

impl Lines {
    /// The lines.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &str> {
        let lines = match self {
            Self::One(line) => std::slice::from_ref(line),
            Self::Several(lines) => lines.as_slice(),
        };
        lines.iter().map(String::as_str)
    }
}

impl Moment {
    /// How long ago it was, such as `3m 12s`; the text itself if it is no time.
    pub(crate) fn age(&self, now: SystemTime) -> String {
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
pub(crate) fn age(duration: Duration) -> String {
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
