//! Events derived from operator decisions in the audit log.
//!
//! The audit log is replicated, so a decision may arrive late, out of order, or have been seen before a restart. It
//! produces an event only if the journal has none for it and reaches back far enough. A new node therefore does not
//! report decisions that predate it.

use std::collections::BTreeSet;
use std::time::SystemTime;

use serde_json::Value;

use super::record::{Cause, CauseCode, Decision, Fact, Record, text};
use basic_agent_types::audit::AuditEntry;
use basic_agent_types::event_kind::Kind;

/// Maximum number of decisions remembered as already reported. More than the audit log retains.
const REPORTED_MAX: usize = 20_000;

/// Which decisions have become events.
#[derive(Debug)]
pub(super) struct Decisions {
    reported: BTreeSet<String>,
    /// Earlier decisions produce no events.
    since: SystemTime,
}

impl Decisions {
    /// Resumes from the journal's retained records, or starts at `now` if there are none.
    pub(super) fn after<'a>(
        kept: impl IntoIterator<Item = &'a Record>,
        now: SystemTime,
    ) -> Decisions {
        let mut since = now;
        let mut reported = BTreeSet::new();
        for record in kept {
            since = since.min(record.fact.at);
            let decision = record.fact.evidence.decision.as_ref();
            reported.extend(decision.map(|decision| decision.audit.clone()));
        }
        Decisions { reported, since }
    }

    /// Returns events for the new audit entries, which must be in key order. Skips entries whose
    /// time or node cannot be parsed.
    pub(super) fn observe(&mut self, audit: Vec<(String, AuditEntry)>) -> Vec<Fact> {
        let mut facts = Vec::new();
        for (key, entry) in audit {
            let Ok(at) = humantime::parse_rfc3339_weak(&entry.order.at) else {
                continue;
            };
            if at < self.since || self.reported.contains(&key) {
                continue;
            }
            if self.reported.len() >= REPORTED_MAX {
                // Keys begin with their time, so the first is the oldest.
                self.reported.pop_first();
            }
            self.reported.insert(key.clone());
            facts.extend(fact(key, &entry, at));
        }
        facts
    }
}

fn fact(audit: String, entry: &AuditEntry, at: SystemTime) -> Option<Fact> {
    let order = &entry.order;
    let decision = Decision {
        audit,
        action: text(&entry.action),
        by: text(&order.by),
        client: text(&order.from),
        on: text(&order.on),
        why: order.why.as_deref().map(text),
    };
    let why = decision
        .why
        .as_ref()
        .map(|why| format!(": {why}"))
        .unwrap_or_default();
    let node = entry.node.parse().ok()?;
    let weight = entry.after.get("weight").and_then(Value::as_u64);
    let weight = weight.filter(|_| entry.action == "weight");
    let weight = weight
        .map(|weight| format!(" {weight}"))
        .unwrap_or_default();
    let summary = format!("{} decided \"{}{weight}\"", decision.by, decision.action);
    let message = format!("{summary} for {node}{why}");
    let cause = Cause::new(CauseCode::Operator, format!("{summary}{why}"));
    let mut fact = Fact::new(at, Kind::Operator, node, cause, message);
    fact.evidence.decision = Some(decision);
    Some(fact)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::events::record::EventId;

    fn audit(key: &str, seconds: u64) -> (String, AuditEntry) {
        let at = humantime::format_rfc3339_millis(at(seconds)).to_string();
        (key.to_owned(), entry(&at))
    }

    fn entry(at: &str) -> AuditEntry {
        let json = format!(
            r#"{{"at":"{at}","action":"drain","node":"n2","by":"liang","from":"127.0.0.1","on":"n1","why":"disk","before":null,"after":null}}"#
        );
        serde_json::from_str(&json).unwrap()
    }

    fn at(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
    }

    #[test]
    fn a_decision_is_reported_once_also_after_a_restart() {
        let mut decisions = Decisions::after([], at(100));
        let reported = decisions.observe(vec![audit("k1", 99), audit("k2", 101)]);
        assert_eq!(
            reported.len(),
            1,
            "what is older than the journal is history"
        );
        assert_eq!(reported[0].message, "liang decided \"drain\" for n2: disk");
        assert_eq!(reported[0].cause.text, "liang decided \"drain\": disk");
        let again = vec![audit("k1", 99), audit("k2", 101), audit("k3", 102)];
        let new = decisions.observe(again.clone());
        assert_eq!(new.len(), 1);

        let records: Vec<_> = [reported[0].clone(), new[0].clone()]
            .into_iter()
            .zip(1..)
            .map(|(fact, id)| Record {
                id: EventId(id),
                fact,
                seen_by: "n1".parse().unwrap(),
            })
            .collect();
        let mut restarted = Decisions::after(&records, at(200));
        assert_eq!(restarted.observe(again).len(), 0);
        // Made while this node was down.
        assert_eq!(restarted.observe(vec![audit("k4", 150)]).len(), 1);
    }

    #[test]
    fn an_entry_without_a_time_is_skipped() {
        let mut decisions = Decisions::after([], at(100));
        let audit = vec![("k".to_owned(), entry("soon"))];
        assert_eq!(decisions.observe(audit), []);
    }
}
