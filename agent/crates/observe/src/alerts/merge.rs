//! Merges the reports of all nodes, so that each problem is listed once.

use std::collections::BTreeMap;

use basic_agent_types::alerts::{Alert, ClusterFinding, Silence};
use basic_agent_types::finding::Finding;

use super::rules::locate;
use super::silences;
use crate::findings::{precedence, urgency};

/// The alerts of all nodes, most urgent first.
pub(super) fn alerts(
    reports: impl IntoIterator<Item = (String, Vec<Alert>)>,
    silences: &[Silence],
) -> Vec<Alert> {
    let mut merged = BTreeMap::<String, Alert>::new();
    for (node, alerts) in reports {
        for mut alert in alerts {
            if let Some(known) = merged.get_mut(&alert.id) {
                known.state = known.state.min(alert.state);
                known.since = known.since.clone().min(alert.since);
                known.reported_by.push(node.clone());
            } else {
                alert.reported_by = vec![node.clone()];
                merged.insert(alert.id.clone(), alert);
            }
        }
    }
    let mut alerts: Vec<_> = merged.into_values().collect();
    for alert in &mut alerts {
        alert.silenced_by = silences::matching(silences, alert);
    }
    alerts.sort_by_cached_key(|alert| {
        (
            alert.state,
            precedence(&alert.kind),
            alert.severity,
            alert.name.clone(),
            alert.node.clone(),
        )
    });
    alerts
}

/// The findings of all nodes, most urgent first.
pub(super) fn findings(
    reports: impl IntoIterator<Item = (String, Vec<Finding>)>,
) -> Vec<ClusterFinding> {
    let mut merged = BTreeMap::<_, Vec<ClusterFinding>>::new();
    for (node, findings) in reports {
        for finding in findings {
            let finding = locate(finding, &node);
            let key = (
                urgency(&finding),
                finding.node.clone(),
                finding.subject.clone(),
            );
            let alike = merged.entry(key).or_default();
            // Two reports of one node are different problems.
            let counterpart = alike.iter_mut().find(|known| {
                known.finding.kind == finding.kind && !known.reported_by.contains(&node)
            });
            match counterpart {
                Some(known) => known.reported_by.push(node.clone()),
                None => alike.push(ClusterFinding {
                    finding,
                    reported_by: vec![node.clone()],
                }),
            }
        }
    }
    merged.into_values().flatten().collect()
}
