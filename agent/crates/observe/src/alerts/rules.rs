//! Turns one node's current problems into pending and firing alerts.

use std::collections::BTreeMap;
use std::time::{Instant, SystemTime};

use basic_agent_api_types::alerts::{Alert, AlertState};
use basic_agent_api_types::finding::{Code, Finding};
use basic_agent_api_types::rfc3339;
use basic_agent_config::{AlertsConfig, Printable};
use serde::Serialize;

use super::ALERTS_MAX;

/// The most bytes of each text of an alert, so that one alert fits into any receiver's message.
const TEXT_BYTES_MAX: usize = 400;

/// Findings that name no node because they concern all of them.
const CLUSTER_WIDE: [Code; 8] = [
    Code::ConfigAborted,
    Code::ConfigConflict,
    Code::CopiesTooMany,
    Code::DataDiffers,
    Code::DeletionsKept,
    Code::KeysDiffer,
    Code::StartsTooMany,
    Code::TooFewNodes,
];

/// Remembers since when each condition has held, by alert id.
#[derive(Default)]
pub(super) struct Evaluator(BTreeMap<String, (Instant, String)>);

impl Evaluator {
    /// `problems` are findings with the names of their alerts.
    pub(super) fn evaluate(
        &mut self,
        config: &AlertsConfig,
        node: &str,
        problems: impl Iterator<Item = (String, Finding)>,
        now: Instant,
    ) -> Vec<Alert> {
        let mut earlier = std::mem::take(&mut self.0);
        let mut alerts = Vec::new();
        for (name, mut finding) in problems {
            let rule = config.rules.get(&name);
            finding.severity = rule
                .and_then(|rule| rule.severity)
                .unwrap_or(finding.severity);
            let mut alert = alert(name, finding, node);
            if rule.is_some_and(|rule| !rule.enabled)
                || self.0.contains_key(&alert.id)
                || alerts.len() >= ALERTS_MAX
            {
                continue;
            }
            let (began, since) = earlier.remove(&alert.id).unwrap_or((now, alert.since));
            if now - began
                >= rule
                    .and_then(|rule| rule.fire_after)
                    .unwrap_or(config.fire_after)
            {
                alert.state = AlertState::Firing;
            }
            self.0.insert(alert.id.clone(), (began, since.clone()));
            alerts.push(Alert { since, ..alert });
        }
        alerts
    }
}

/// A pending alert that begins now.
pub(super) fn alert(name: String, finding: Finding, reporter: &str) -> Alert {
    let Finding {
        severity,
        node,
        subject,
        fact,
        cause,
        next,
        ..
    } = locate(finding, reporter);
    let identity = serde_json::json!([name, severity, node, subject]).to_string();
    Alert {
        id: blake3::hash(identity.as_bytes()).to_hex()[..16].to_owned(),
        name,
        severity,
        state: AlertState::Pending,
        node,
        subject: subject.as_deref().map(shorten),
        summary: shorten(&fact),
        cause: shorten(&cause),
        next: shorten(&next),
        since: rfc3339(SystemTime::now()),
        reported_by: Vec::new(),
        silenced_by: None,
    }
}

/// Makes a finding understandable on other nodes: one without a node or subject is about its
/// reporter.
pub(super) fn locate(mut finding: Finding, reporter: &str) -> Finding {
    let cluster_wide = CLUSTER_WIDE.contains(&finding.code);
    if finding.node.is_none() && finding.subject.is_none() && !cluster_wide {
        finding.node = Some(reporter.to_owned());
    }
    for text in [&mut finding.fact, &mut finding.cause, &mut finding.evidence] {
        *text = text
            .replace(" (this node)", "")
            .replace("this node", reporter);
    }
    finding
}

/// The name of an enum's value in JSON.
pub(super) fn json_name(value: impl Serialize) -> String {
    serde_json::json!(value)
        .as_str()
        .unwrap_or_default()
        .to_owned()
}

fn shorten(text: &str) -> String {
    let mut text = Printable::plain(text).to_string();
    if text.len() > TEXT_BYTES_MAX {
        text.replace_range(text.floor_char_boundary(TEXT_BYTES_MAX).., "…");
    }
    text
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use basic_agent_config::{Config, Sources};

    use super::*;

    #[test]
    fn a_condition_must_hold_without_a_break() {
        let config = Config::load(&Sources::default()).unwrap().config.alerts;
        let (mut evaluator, start) = (Evaluator::default(), Instant::now());
        let (pending, firing) = (Some(AlertState::Pending), Some(AlertState::Firing));
        for (second, state) in [
            (0, pending),
            (10, None),
            (15, pending),
            (29, pending),
            (30, firing),
        ] {
            let problem = state.map(|_| {
                (
                    "disk-full".to_owned(),
                    Finding::error(Code::DiskFull, second.to_string()),
                )
            });
            let alerts = evaluator.evaluate(
                &config,
                "n1",
                problem.into_iter(),
                start + Duration::from_secs(second),
            );
            assert_eq!(alerts.first().map(|alert| alert.state), state);
        }
    }
}
