//! Merges the reports of all nodes, so that each problem is listed once.

use std::collections::BTreeMap;

use basic_agent_api_types::alerts::{ClusterFinding, Silence};
use basic_agent_api_types::exact::{Alert, Finding, WithKind};

use super::rules::locate;
use super::silences;

/// The alerts of all nodes, most urgent first. Of those that share an identity, the oldest has it as its id.
pub(super) fn alerts(
    reports: impl IntoIterator<Item = (String, Vec<Alert>)>,
    silences: &[Silence],
) -> Vec<Alert> {
    let mut merged = BTreeMap::<String, Vec<Alert>>::new();
    for (node, alerts) in reports {
        for mut alert in alerts {
            let alike = merged.entry(alert.id.clone()).or_default();
            match counterpart(alike, &alert, |known| known.reported_by.contains(&node)) {
                Some(known) => {
                    known.state = known.state.min(alert.state);
                    known.since = known.since.clone().min(alert.released.since);
                    known.reported_by.push(node.clone());
                }
                None => {
                    alert.reported_by = vec![node.clone()];
                    alike.push(alert);
                }
            }
        }
    }
    for alike in merged.values_mut() {
        alike.sort_by(|a, b| a.since.cmp(&b.since));
        alike.iter_mut().skip(1).for_each(extend_id);
    }
    let mut alerts: Vec<_> = merged.into_values().flatten().collect();
    for alert in &mut alerts {
        alert.silenced_by = silences::matching(silences, alert);
    }
    alerts.sort_by_cached_key(|alert| {
        (
            alert.state,
            crate::findings::precedence(&alert.kind),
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
) -> Vec<WithKind<ClusterFinding>> {
    let mut merged = BTreeMap::<_, Vec<WithKind<ClusterFinding>>>::new();
    for (node, findings) in reports {
        for finding in findings {
            let finding = locate(finding, &node);
            let key = (
                crate::findings::precedence(&finding.kind),
                finding.severity,
                finding.code,
                finding.node.clone(),
                finding.subject.clone(),
            );
            let alike = merged.entry(key).or_default();
            let report = finding.map(|finding| ClusterFinding {
                finding,
                reported_by: vec![node.clone()],
            });
            match counterpart(alike, &report, |known| known.reported_by.contains(&node)) {
                Some(known) => known.reported_by.push(node.clone()),
                None => alike.push(report),
            }
        }
    }
    merged.into_values().flatten().collect()
}

/// The hash of an alert's name, severity, node and subject.
pub(super) fn identity(alert: &Alert) -> &str {
    alert.id.split('-').next().unwrap_or_default()
}

/// Gives an alert another id with the same identity.
pub(super) fn extend_id(alert: &mut Alert) {
    alert.id = format!("{}-{}", alert.id, alert.kind);
}

/// Another node's report of the same problem. Two reports of one node are different problems.
///
/// An agent without kinds may mean any kind of its code, so its report takes the kind of a newer agent's.
fn counterpart<'a, T>(
    alike: &'a mut [WithKind<T>],
    report: &WithKind<T>,
    is_from_same_node: impl Fn(&T) -> bool,
) -> Option<&'a mut T> {
    let known = alike
        .iter_mut()
        .filter(|known| !is_from_same_node(known))
        .filter(|known| known.kind == report.kind || known.is_fallback || report.is_fallback)
        .min_by_key(|known| known.kind != report.kind)?;
    if known.is_fallback {
        known.kind = report.kind.clone();
        known.is_fallback = report.is_fallback;
    }
    Some(&mut known.released)
}
