//! Turns one node's current problems into pending and firing alerts.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use basic_agent_config::{AlertsConfig, Printable};
use basic_agent_types::alerts::{Alert, AlertState};
use basic_agent_types::finding::{Finding, Kind, Severity};
use basic_agent_types::rfc3339;
use serde::Serialize;

use super::{ALERTS_MAX, former_codes};

/// The most bytes of each text of an alert, so that one alert fits into any receiver's message.
const TEXT_BYTES_MAX: usize = 400;

/// A pause that lasts this long may have been forgotten.
const PAUSE_NOTICE: Duration = Duration::from_secs(3600);

/// Findings that name no node because they concern all of them.
const CLUSTER_WIDE: [Kind; 8] = [
    Kind::ConfigAborted,
    Kind::ConfigConflict,
    Kind::CopiesTooMany,
    Kind::DataDiffers,
    Kind::DeletionsKept,
    Kind::KeysDiffer,
    Kind::StartsTooMany,
    Kind::TooFewNodes,
];

/// Remembers since when each condition has held, by alert id.
#[derive(Default)]
pub(super) struct Evaluator(BTreeMap<String, Onset>);

struct Onset {
    at: Instant,
    since: String,
    /// See [`fault`].
    fault: String,
    fire_after: Duration,
}

/// The settings of one kind of alert.
pub(super) struct Rule {
    pub(super) enabled: bool,
    pub(super) fire_after: Duration,
    severity: Option<Severity>,
}

impl Evaluator {
    /// The alerts of `findings`, and of the series that have `exceeded` a threshold.
    pub(super) fn evaluate(
        &mut self,
        config: &AlertsConfig,
        node: &str,
        findings: impl Iterator<Item = Finding>,
        exceeded: Vec<Finding>,
        now: Instant,
    ) -> Vec<Alert> {
        let findings = findings.map(|finding| (Rule::of_kind(config, &finding.kind), finding));
        let exceeded = exceeded
            .into_iter()
            .map(|finding| (Rule::of_threshold(config, &finding.kind), finding));
        let mut current = Vec::<(Alert, Rule)>::new();
        for (rule, mut finding) in findings.chain(exceeded) {
            finding.severity = rule.severity.unwrap_or(finding.severity);
            let alert = alert(finding, node);
            if rule.enabled
                && current.len() < ALERTS_MAX
                && !current.iter().any(|(other, _)| other.id == alert.id)
            {
                current.push((alert, rule));
            }
        }

        let mut ended = std::mem::take(&mut self.0);
        let continued: Vec<_> = current
            .iter()
            .map(|(alert, _)| ended.remove(&alert.id))
            .collect();
        let mut alerts = Vec::new();
        for ((mut alert, rule), continued) in current.into_iter().zip(continued) {
            let fault = fault(&alert);
            // A fault that keeps changing its kind must still fire, unless the kinds have different durations.
            let replaced = || {
                let (id, _) = ended.iter().find(|(_, onset)| {
                    onset.fault == fault && onset.fire_after == rule.fire_after
                })?;
                let id = id.clone();
                ended.remove(&id)
            };
            let at = match continued.or_else(replaced) {
                Some(onset) => {
                    alert.since = onset.since;
                    onset.at
                }
                None => now,
            };
            if now - at >= rule.fire_after {
                alert.state = AlertState::Firing;
            }
            let onset = Onset {
                at,
                since: alert.since.clone(),
                fault,
                fire_after: rule.fire_after,
            };
            self.0.insert(alert.id.clone(), onset);
            alerts.push(alert);
        }
        alerts
    }
}

impl Rule {
    /// The rule of a finding. The kind's own table wins over that of its group.
    pub(super) fn of_kind(config: &AlertsConfig, name: &str) -> Self {
        // A threshold may be older than the kind whose name it has.
        let table = |name: &str| config.rules.get(name).filter(|rule| rule.metric.is_none());
        let kind = Kind::named(name);
        let own = table(name);
        let group = kind.and_then(Kind::group);
        let group = group.and_then(|group| table(&group.to_string()));
        let tables = || own.into_iter().chain(group);
        let (is_wanted, usual_delay) = match kind {
            // A deployment has time limits of its own, and alerts if it fails. Only its own table asks for more.
            Some(Kind::DeploymentRunning) => (own.is_some(), config.fire_after),
            Some(Kind::DeploymentPaused) => (true, PAUSE_NOTICE),
            Some(Kind::DeploymentFailed) => (true, Duration::ZERO),
            _ => (true, config.fire_after),
        };

        // Upgrade from 0.2.0: there, the table of a code applies to all of its kinds. It still does where it makes
        // an alert earlier or more severe, so that no receiver hears less after the upgrade.
        let former = former_codes::of(name).and_then(|code| table(&code));
        let former_delay = former.and_then(|table| table.fire_after);
        let usual_delay = former_delay.map_or(usual_delay, |delay| delay.min(usual_delay));
        let former_severity = former.and_then(|table| table.severity);
        let raised = former_severity.filter(|severity| *severity == Severity::Error);

        let fire_after = tables().find_map(|table| table.fire_after);
        Self {
            enabled: is_wanted && tables().next().is_none_or(|table| table.enabled),
            fire_after: fire_after.unwrap_or(usual_delay),
            severity: tables().find_map(|table| table.severity).or(raised),
        }
    }

    pub(super) fn of_threshold(config: &AlertsConfig, name: &str) -> Self {
        let table = config.rules.get(name);
        let fire_after = table.and_then(|table| table.fire_after);
        Self {
            enabled: table.is_none_or(|table| table.enabled),
            fire_after: fire_after.unwrap_or(config.fire_after),
            severity: table.and_then(|table| table.severity),
        }
    }
}

/// A pending alert that begins now.
pub(super) fn alert(finding: Finding, reporter: &str) -> Alert {
    let finding = locate(finding, reporter);
    let mut alert = Alert {
        id: String::new(),
        name: finding.kind.clone(),
        kind: finding.kind,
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
    };
    alert.id = identity(&alert.kind, &alert);
    alert
}

/// The id of an alert with this name, and with the severity, node and subject of `alert`.
pub(super) fn identity(name: &str, alert: &Alert) -> String {
    let identity = serde_json::json!([name, alert.severity, alert.node, alert.subject]);
    blake3::hash(identity.to_string().as_bytes()).to_hex()[..16].to_owned()
}

/// What alerts have in common that differ only in their kind, within one family.
fn fault(alert: &Alert) -> String {
    match Kind::named(&alert.kind) {
        Some(kind) => identity(&kind.family().to_string(), alert),
        None => alert.id.clone(),
    }
}

/// Makes a finding understandable on other nodes: one without a node or subject is about its
/// reporter.
pub(super) fn locate(mut finding: Finding, reporter: &str) -> Finding {
    let cluster_wide = Kind::named(&finding.kind).is_some_and(|kind| CLUSTER_WIDE.contains(&kind));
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
