//! What one receiver has been sent, and what is due. No IO; the time is an argument.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use basic_agent_types::alerts::{Alert, AlertList, AlertState};
use basic_agent_types::finding::Severity;
use serde::{Deserialize, Deserializer, Serialize};

use super::rules::identity;
use super::{ALERTS_MAX, silences};

/// Extra time before an alert resolves whose reporters are unreachable, for another node to detect the problem.
const HANDOVER: Duration = Duration::from_secs(60);

/// The alerts that have fired and whose resolution has not been sent, by id.
#[derive(Default)]
pub(super) struct Ledger(pub(super) BTreeMap<String, Entry>);

#[derive(Serialize, Deserialize)]
pub(super) struct Entry {
    #[serde(deserialize_with = "stored_alert")]
    alert: Alert,
    /// Whether the receiver knows that it fires.
    notified: bool,
    #[serde(skip)]
    sent: Option<Instant>,
    #[serde(skip)]
    absent_since: Option<Instant>,
    #[serde(skip)]
    rejections: u32,
}

impl Entry {
    /// Whether a successor would act differently on `stored`. A change to the text alone is not
    /// worth a write.
    pub(super) fn differs(&self, stored: &Self) -> bool {
        self.notified != stored.notified || self.alert.reported_by != stored.alert.reported_by
    }
}

/// The earliest releases stored an alert without its kind.
fn stored_alert<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Alert, D::Error> {
    let mut alert = Alert::deserialize(deserializer)?;
    if alert.kind.is_empty() {
        alert.kind.clone_from(&alert.name);
    }
    Ok(alert)
}

impl Ledger {
    pub(super) fn update(
        &mut self,
        list: &AlertList,
        severity: Severity,
        resolve_after: Duration,
        now: Instant,
    ) {
        // An entry that 0.2.0 has stored keeps the id and the name under which the receiver knows it, which are
        // those of its former code. So entries are matched by their content.
        let problem = |alert: &Alert| identity(&alert.kind, alert);
        let current = BTreeMap::from_iter(list.alerts.iter().map(|alert| (problem(alert), alert)));
        let open = BTreeSet::from_iter(self.0.values().map(|entry| problem(&entry.alert)));
        for alert in &list.alerts {
            if alert.state == AlertState::Firing
                && !open.contains(&problem(alert))
                && alert.severity <= severity
                && self.0.len() < ALERTS_MAX
            {
                let mut entry = Entry {
                    alert: alert.clone(),
                    notified: false,
                    sent: None,
                    absent_since: None,
                    rejections: 0,
                };
                // Upgrade from 0.2.0: it may have sent another kind of the same code under this id.
                while self.0.contains_key(&entry.alert.id) {
                    entry.alert.id = format!("{}-{}", entry.alert.id, alert.kind);
                }
                self.0.insert(entry.alert.id.clone(), entry);
            }
        }
        let is_unreachable =
            |node: &String| list.unreachable.iter().any(|missing| missing.node == *node);
        for Entry {
            alert,
            absent_since,
            ..
        } in self.0.values_mut()
        {
            // Pending counts too: a node that restarts or takes over begins the duration again.
            if let Some(&current) = current.get(&problem(alert)) {
                *alert = Alert {
                    id: alert.id.clone(),
                    name: alert.name.clone(),
                    state: AlertState::Firing,
                    since: alert.since.clone(),
                    ..current.clone()
                };
                *absent_since = None;
            } else if alert.node.as_ref().is_some_and(is_unreachable) {
                // An alert about a node does not resolve just because the node died.
                *absent_since = None;
            } else {
                let handover = if alert.reported_by.iter().all(is_unreachable) {
                    HANDOVER
                } else {
                    Duration::ZERO
                };
                if now - *absent_since.get_or_insert(now) >= resolve_after + handover {
                    alert.state = AlertState::Resolved;
                }
            }
        }
        self.0.retain(|_, entry| {
            entry.notified || silences::matching(&list.silences, &entry.alert).is_none()
        });
    }

    /// What to send, most urgent first. `repeat` is for a receiver that forgets alerts unless they are sent again.
    pub(super) fn due(&self, repeat: Option<Duration>, now: Instant) -> Vec<Alert> {
        let is_stale = |entry: &Entry| {
            repeat.is_some_and(|repeat| entry.sent.is_none_or(|sent| now - sent >= repeat))
        };
        let mut due: Vec<_> = self
            .0
            .values()
            .filter(|entry| {
                !entry.notified || entry.alert.state == AlertState::Resolved || is_stale(entry)
            })
            .collect();
        due.sort_by_key(|entry| {
            (
                entry.rejections,
                entry.notified,
                crate::findings::precedence(&entry.alert.kind),
                entry.alert.severity,
            )
        });
        // Rejected alerts go last and alone, so that one bad text cannot block the others.
        due.truncate(due.partition_point(|entry| entry.rejections == 0).max(1));
        due.into_iter().map(|entry| entry.alert.clone()).collect()
    }

    pub(super) fn accepted(&mut self, alerts: &[Alert], now: Instant) {
        for alert in alerts {
            if alert.state == AlertState::Resolved {
                self.0.remove(&alert.id);
            } else if let Some(entry) = self.0.get_mut(&alert.id) {
                (entry.notified, entry.sent, entry.rejections) = (true, Some(now), 0);
            }
        }
    }

    pub(super) fn rejected(&mut self, alerts: &[Alert]) {
        for alert in alerts {
            self.0
                .entry(alert.id.clone())
                .and_modify(|entry| entry.rejections += 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use basic_agent_types::alerts::AlertState::{Firing, Pending, Resolved};
    use basic_agent_types::finding::{Finding, Kind};
    use basic_agent_types::series::UnreachableNode;

    use super::super::rules::alert;
    use super::*;

    /// Each step is a second, the alert's state and whether its reporter is down. Returns what is sent when.
    fn sent(
        subject: Option<&str>,
        steps: &[(u64, Option<AlertState>, bool)],
    ) -> Vec<(u64, AlertState)> {
        let mut finding = Finding::error(Kind::DiskFull, "");
        finding.subject = subject.map(Into::into);
        let mut alert = alert(finding, "n1");
        alert.reported_by = vec!["n1".into()];
        let (mut ledger, start, mut sent) = (Ledger::default(), Instant::now(), Vec::new());
        for &(second, state, down) in steps {
            let list = AlertList {
                alerts: Vec::from_iter(state.map(|state| Alert {
                    state,
                    ..alert.clone()
                })),
                unreachable: Vec::from_iter(down.then(|| UnreachableNode {
                    node: "n1".into(),
                    error: String::new(),
                })),
                ..AlertList::default()
            };
            let now = start + Duration::from_secs(second);
            ledger.update(&list, Severity::Warning, Duration::from_secs(10), now);
            let due = ledger.due(None, now);
            ledger.accepted(&due, now);
            sent.extend(due.iter().map(|alert| (second, alert.state)));
        }
        sent
    }

    #[test]
    fn a_flapping_alert_is_sent_once() {
        let states = [
            Some(Pending),
            Some(Firing),
            None,
            Some(Pending),
            Some(Firing),
            None,
            None,
            None,
            None,
        ];
        let steps: Vec<_> = (0..)
            .zip(states)
            .map(|(step, state)| (5 * step, state, false))
            .collect();
        assert_eq!(sent(None, &steps), [(5, Firing), (35, Resolved)]);
    }

    #[test]
    fn the_failure_of_its_reporter_does_not_resolve_an_alert() {
        let steps = [
            (0, Some(Firing), false),
            (5, None, true),
            (60, None, true),
            (999, None, true),
        ];
        assert_eq!(sent(None, &steps), [(0, Firing)]);
        assert_eq!(sent(Some("sink"), &steps), [(0, Firing), (999, Resolved)]);
    }
}
