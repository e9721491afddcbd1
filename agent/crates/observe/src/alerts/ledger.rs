//! What one receiver has been sent, and what is due. No IO; the time is an argument.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use basic_agent_api_types::alerts::{self, AlertState};
use basic_agent_api_types::exact::{Alert, AlertList};
use basic_agent_api_types::finding::Severity;
use serde::{Deserialize, Serialize};

use super::{ALERTS_MAX, merge, silences};

/// Extra time before an alert resolves whose reporters are unreachable, for another node to detect the problem.
const HANDOVER: Duration = Duration::from_secs(60);

/// The alerts that have fired and whose resolution has not been sent, by id.
#[derive(Default)]
pub(super) struct Ledger(pub(super) BTreeMap<String, Entry>);

#[derive(Serialize, Deserialize)]
pub(super) struct Entry {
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
        self.notified != stored.notified
            || self.alert.kind != stored.alert.kind
            || self.alert.reported_by != stored.alert.reported_by
    }

    /// Whether an alert of another kind takes over, so that an upgrade or a change of cause does not notify again.
    fn may_become(&self, alert: &Alert) -> bool {
        // An agent without kinds reports and stores only the code.
        let is_code = [&self.alert, alert].iter().any(|it| it.kind == it.name);
        let is_alike =
            alert.state == AlertState::Firing && alert.silenced_by == self.alert.silenced_by;
        is_code || is_alike
    }
}

impl Ledger {
    pub(super) fn update(
        &mut self,
        list: &AlertList,
        severity: Severity,
        resolve_after: Duration,
        now: Instant,
    ) {
        let (mut current, new) = self.pair(&list.alerts);
        for alert in new {
            if alert.state == AlertState::Firing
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
                while self.0.contains_key(&entry.alert.id) {
                    merge::extend_id(&mut entry.alert);
                }
                current.insert(entry.alert.id.clone(), alert);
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
            if let Some(&current) = current.get(&alert.id) {
                *alert = current.clone().map(|current| alerts::Alert {
                    id: alert.id.clone(),
                    state: AlertState::Firing,
                    since: alert.since.clone(),
                    ..current
                });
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

    /// The alerts that continue an entry, by the entry's id, and the other alerts. The entry's own kind comes first.
    fn pair<'a>(&self, alerts: &'a [Alert]) -> (BTreeMap<String, &'a Alert>, Vec<&'a Alert>) {
        let mut paired = BTreeMap::new();
        let mut others = Vec::from_iter(alerts);
        for may_change in [false, true] {
            for (id, entry) in &self.0 {
                let continues = |alert: &&Alert| {
                    merge::identity(alert) == merge::identity(&entry.alert)
                        && (alert.kind == entry.alert.kind || may_change && entry.may_become(alert))
                };
                if !paired.contains_key(id)
                    && let Some(index) = others.iter().position(continues)
                {
                    paired.insert(id.clone(), others.remove(index));
                }
            }
        }
        (paired, others)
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
    use basic_agent_api_types::alerts::AlertState::{Firing, Pending, Resolved};
    use basic_agent_api_types::exact::{Finding, Kind};
    use basic_agent_api_types::series::UnreachableNode;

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
                alerts: Vec::from_iter(
                    state.map(|state| alert.clone().map(|alert| alerts::Alert { state, ..alert })),
                ),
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
