//! Events derived from probes of servers without an agent.
//!
//! A replicated verdict produces an event when the server's health differs from the previous verdict. A change of
//! owner does not, nor does a healthy first verdict. Tracking restarts when a server changes address or is
//! registered again.

use std::collections::BTreeMap;
use std::time::SystemTime;

use basic_agent_types::event_kind::Kind;
use basic_membership::NodeId;

use super::record::{Cause, CauseCode, Fact, text};
use basic_agent_cluster::servers::Verdict;

/// The last verdicts.
#[derive(Debug, Default)]
pub(super) struct Verdicts {
    known: BTreeMap<NodeId, Known>,
}

#[derive(Debug)]
struct Known {
    address: String,
    healthy: bool,
}

impl Verdicts {
    /// Compares all verdicts, keyed by server id, with the previous ones, and returns the changes.
    /// Skips keys that are not valid ids.
    pub(super) fn observe(
        &mut self,
        verdicts: Vec<(String, Verdict)>,
        now: SystemTime,
    ) -> Vec<Fact> {
        let mut before = std::mem::take(&mut self.known);
        let mut facts = Vec::new();
        for (key, verdict) in verdicts {
            let Ok(id) = key.parse::<NodeId>() else {
                continue;
            };
            let known = before.remove(&id);
            let known = known.filter(|known| known.address == verdict.address);
            facts.extend(fact(&id, known.map(|known| known.healthy), &verdict, now));
            let known = Known {
                address: verdict.address,
                healthy: verdict.healthy,
            };
            self.known.insert(id, known);
        }
        facts
    }
}

fn fact(id: &NodeId, before: Option<bool>, verdict: &Verdict, now: SystemTime) -> Option<Fact> {
    let (healthy, by) = (verdict.healthy, &verdict.by);
    if healthy == before.unwrap_or(true) {
        return None;
    }
    let cause = |finds| Cause::new(CauseCode::Probe, format!("the agent of {by} {finds}"));
    Some(if healthy {
        let message = format!("the server {id} is healthy again");
        let cause = cause("reports that it passes the health checks");
        Fact::new(now, Kind::AppHealthy, id.clone(), cause, message)
    } else {
        let reason = verdict.reason.as_deref().map(text).unwrap_or_default();
        let message = format!("the server {id} is unhealthy: {reason}");
        let cause = cause("reports that it fails the health checks");
        let mut fact = Fact::new(now, Kind::AppUnhealthy, id.clone(), cause, message);
        fact.evidence.reason = Some(reason);
        fact
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(healthy: bool, by: &str, address: &str) -> (String, Verdict) {
        let verdict = Verdict {
            healthy,
            since_ms: 1,
            reason: (!healthy).then(|| "connection\nrefused".to_owned()),
            by: by.parse().unwrap(),
            latency_ms: None,
            address: address.to_owned(),
        };
        ("s1".to_owned(), verdict)
    }

    /// The kind of event that each view produces.
    fn kinds(views: impl IntoIterator<Item = Option<(String, Verdict)>>) -> Vec<Option<Kind>> {
        let mut verdicts = Verdicts::default();
        let observe = |view: Option<_>| {
            let facts = verdicts.observe(view.into_iter().collect(), SystemTime::UNIX_EPOCH);
            assert!(facts.len() <= 1, "{facts:?}");
            facts.first().map(|fact| fact.kind)
        };
        views.into_iter().map(observe).collect()
    }

    #[test]
    fn a_changed_verdict_is_reported_once_whichever_agent_probes() {
        let seen = |healthy, by| Some(verdict(healthy, by, "10.0.0.9:80"));
        let (ill, well) = (Some(Kind::AppUnhealthy), Some(Kind::AppHealthy));
        assert_eq!(
            kinds([
                seen(true, "n1"),
                seen(false, "n1"),
                seen(false, "n2"),
                seen(true, "n2"),
                seen(true, "n1"),
            ]),
            [None, ill, None, well, None]
        );
        assert_eq!(kinds([seen(false, "n1")]), [ill]);
    }

    #[test]
    fn a_moved_or_reregistered_server_starts_without_history() {
        let seen = |healthy, address| Some(verdict(healthy, "n1", address));
        let ill = Some(Kind::AppUnhealthy);
        assert_eq!(
            kinds([
                seen(false, "10.0.0.9:80"),
                seen(true, "10.0.0.8:80"),
                seen(false, "10.0.0.8:80"),
                None,
                seen(true, "10.0.0.8:80"),
            ]),
            [ill, None, ill, None, None]
        );
    }

    #[test]
    fn a_server_event_names_its_observer_and_cause_in_one_line() {
        let bad = verdict(false, "n2", "10.0.0.9:80");
        let odd = ("no id!".to_owned(), bad.1.clone());
        let facts = Verdicts::default().observe(vec![bad, odd], SystemTime::UNIX_EPOCH);
        assert_eq!(facts.len(), 1);
        assert_eq!(
            facts[0].message,
            "the server s1 is unhealthy: connection refused"
        );
        assert!(facts[0].cause.text.contains("n2"), "{facts:?}");
    }
}
