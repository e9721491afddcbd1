//! Turns one node's current problems into pending and firing alerts.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use basic_agent_api_types::alerts::{self, AlertState};
use basic_agent_api_types::exact::{Alert, Finding, Kind};
use basic_agent_api_types::finding::{self, Code, Severity};
use basic_agent_api_types::rfc3339;
use basic_agent_config::{AlertsConfig, Printable};
use serde::Serialize;

use super::ALERTS_MAX;

/// The most bytes of each text of an alert, so that one alert fits into any receiver's message.
const TEXT_BYTES_MAX: usize = 400;

/// A pause that lasts this long may have been forgotten.
const PAUSE_NOTICE: Duration = Duration::from_secs(3600);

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

/// Remembers since when each condition has held, by alert id and then by kind.
#[derive(Default)]
pub(super) struct Evaluator(BTreeMap<String, BTreeMap<String, Onset>>);

struct Onset {
    at: Instant,
    since: String,
}

/// The settings of one kind of alert. Those of the kind's own table win over those of its code's.
pub(super) struct Rule {
    pub(super) enabled: bool,
    pub(super) fire_after: Duration,
    severity: Option<Severity>,
}

impl Evaluator {
    /// Alerts of several kinds can have the same id here. `merge` tells them apart.
    pub(super) fn evaluate(
        &mut self,
        config: &AlertsConfig,
        node: &str,
        findings: impl Iterator<Item = Finding>,
        now: Instant,
    ) -> Vec<Alert> {
        let mut current = Vec::<(Alert, Rule)>::new();
        for mut finding in findings {
            let rule = Rule::of(config, &name(&finding), &finding.kind);
            finding.severity = rule.severity.unwrap_or(finding.severity);
            let alert = alert(finding, node);
            let is_same = |other: &Alert| other.id == alert.id && other.kind == alert.kind;
            if rule.enabled
                && current.len() < ALERTS_MAX
                && !current.iter().any(|(other, _)| is_same(other))
            {
                current.push((alert, rule));
            }
        }

        let mut ended = std::mem::take(&mut self.0);
        let continued: Vec<_> = current
            .iter()
            .map(|(alert, _)| ended.get_mut(&alert.id)?.remove(&alert.kind))
            .collect();
        let mut alerts = Vec::new();
        for ((mut alert, rule), continued) in current.into_iter().zip(continued) {
            // A problem that keeps changing its kind must still fire, unless the kind has a duration of its own.
            let replaced = || {
                let shared = Rule::of(config, &alert.name, &alert.name);
                let (_, onset) = ended.get_mut(&alert.id)?.pop_first()?;
                (rule.fire_after == shared.fire_after).then_some(onset)
            };
            let onset = continued.or_else(replaced).unwrap_or_else(|| Onset {
                at: now,
                since: alert.since.clone(),
            });
            if now - onset.at >= rule.fire_after {
                alert.state = AlertState::Firing;
            }
            alert.since = onset.since.clone();
            let kinds = self.0.entry(alert.id.clone()).or_default();
            kinds.insert(alert.kind.clone(), onset);
            alerts.push(alert);
        }
        alerts
    }
}

impl Rule {
    pub(super) fn of(config: &AlertsConfig, name: &str, kind: &str) -> Self {
        // A threshold may be older than the kind whose name it has.
        let own = config.rules.get(kind).filter(|rule| rule.metric.is_none());
        let tables = || own.into_iter().chain(config.rules.get(name));
        let fire_after = tables().find_map(|table| table.fire_after);
        let (is_wanted, usual_delay) = match Kind::named(kind) {
            // A deployment has time limits of its own, and alerts if it fails. Only its own table asks for more.
            Some(Kind::DeploymentRunning) => (own.is_some(), config.fire_after),
            Some(Kind::DeploymentPaused) => (true, PAUSE_NOTICE),
            Some(Kind::DeploymentFailed) => (true, Duration::ZERO),
            _ => (true, config.fire_after),
        };
        Self {
            enabled: is_wanted && tables().next().is_none_or(|table| table.enabled),
            fire_after: fire_after.unwrap_or(usual_delay),
            severity: tables().find_map(|table| table.severity),
        }
    }
}

/// A warning that has no code, and whose alert has this name.
pub(super) fn custom(name: &str, fact: impl Into<String>) -> Finding {
    Finding::named(name, finding::Finding::warning(Code::Unknown, fact))
}

/// A pending alert that begins now.
pub(super) fn alert(finding: Finding, reporter: &str) -> Alert {
    let name = name(&finding);
    locate(finding, reporter).map(|finding| {
        let identity = serde_json::json!([name, finding.severity, finding.node, finding.subject]);
        alerts::Alert {
            id: blake3::hash(identity.to_string().as_bytes()).to_hex()[..16].to_owned(),
            name,
            severity: finding.severity,
            state: AlertState::Pending,
            node: finding.node,
            subject: finding.subject.as_deref().map(shorten),
            summary: shorten(&finding.fact),
            cause: shorten(&finding.cause),
            next: shorten(&finding.next),
            since: rfc3339(SystemTime::now()),
            reported_by: Vec::new(),
            silenced_by: None,
        }
    })
}

/// The name of a finding's alert.
fn name(finding: &Finding) -> String {
    match finding.code {
        Code::Unknown => finding.kind.clone(),
        code => code.to_string(),
    }
}

/// Makes a finding understandable on other nodes: one without a node or subject is about its
/// reporter.
pub(super) fn locate(mut finding: Finding, reporter: &str) -> Finding {
    let cluster_wide = CLUSTER_WIDE.contains(&finding.code);
    if finding.node.is_none() && finding.subject.is_none() && !cluster_wide {
        finding.node = Some(reporter.to_owned());
    }
    let texts = &mut finding.released;
    for text in [&mut texts.fact, &mut texts.cause, &mut texts.evidence] {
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
