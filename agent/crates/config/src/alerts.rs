//! The settings of alerts and traces, and their value types.

use std::collections::BTreeMap;
use std::time::Duration;

use basic_agent_types::finding::{Kind, Severity};
use toml_edit::Value;

use super::hook::WebhookUrl;
use super::value::{Choice, Setting, ValueError};
use super::{Fault, Hint, Receiver, nearest};

/// When alerts fire, and who is notified.
#[derive(Debug, Clone, PartialEq)]
pub struct AlertsConfig {
    /// How often the rules are evaluated.
    pub interval: Duration,
    /// How long a condition must hold before its alert fires.
    pub fire_after: Duration,
    /// How long it must be gone before receivers are notified.
    pub resolve_after: Duration,
    /// Thresholds, and overrides for findings, by alert name.
    pub rules: BTreeMap<String, AlertRule>,
    /// The receivers by name.
    pub receivers: BTreeMap<String, Receiver>,
}

/// A threshold on a metric or, without a metric, an override for the findings of that kind or group.
#[derive(Debug, Clone, PartialEq)]
pub struct AlertRule {
    /// The name of the metric.
    pub metric: Option<String>,
    /// The labels that a series must have.
    pub labels: BTreeMap<String, String>,
    /// The upper threshold.
    pub above: Option<f64>,
    /// The lower threshold.
    pub below: Option<f64>,
    /// Replaces [`AlertsConfig::fire_after`].
    pub fire_after: Option<Duration>,
    /// Replaces the default severity.
    pub severity: Option<Severity>,
    /// Whether it is evaluated.
    pub enabled: bool,
}

/// The export of traces.
#[derive(Debug, Clone, PartialEq)]
pub struct TracesConfig {
    /// The OTLP/HTTP collector. Without it, nothing is traced.
    pub endpoint: Option<PrivateUrl>,
    /// The share of requests that begin a trace.
    pub sample: f64,
    /// How long after a change its delivery waits for the trace context.
    pub context_wait: Duration,
}

/// A URL that may contain a token, so that only its host is ever shown.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd)]
pub struct PrivateUrl(WebhookUrl);

impl PrivateUrl {
    /// The whole URL. Never log it.
    pub fn expose(&self) -> String {
        self.0.to_text()
    }
}

impl Setting for PrivateUrl {
    const EXPECTED: &'static str = "an http or https URL without a user name";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        text.parse()
            .map(Self)
            .map_err(|_| ValueError::malformed::<Self>("***"))
    }

    fn to_text(&self) -> String {
        self.expose()
    }

    fn to_redacted_toml(&self) -> Value {
        self.0.to_redacted_toml()
    }
}

impl AlertRule {
    /// What is wrong with the rule of this name.
    pub(super) fn fault(&self, name: &str) -> Option<Fault> {
        let kind = Kind::named(name);
        let has_limit = self.above.or(self.below).is_some();
        let needs = match self.metric {
            // A threshold may have the name of a kind, so that new kinds leave it valid.
            Some(_) if !has_limit => "above or below",
            None if has_limit => "metric",
            None if kind.is_none() => return Some(unknown_alert(name)),
            _ => return None,
        };
        Some(Fault::Incomplete { needs })
    }
}

fn unknown_alert(name: &str) -> Fault {
    let kinds = Vec::from_iter(Kind::ALL.iter().map(Kind::to_string));
    match nearest(name, kinds.iter().map(String::as_str)) {
        Some(kind) => Fault::Value(ValueError::NotAChoice {
            value: name.to_owned(),
            expected: "a finding's kind, so the table needs metric",
            hint: Hint::Nearest(kind.to_owned()),
        }),
        None => Fault::Incomplete {
            needs: "metric, or a name that `status --coverage` lists",
        },
    }
}

impl Choice for Severity {
    const EXPECTED: &'static str = "\"warning\" or \"error\"";
    const CHOICES: &'static [(&'static str, Self)] =
        &[("warning", Self::Warning), ("error", Self::Error)];
}

#[derive(Clone, PartialEq, PartialOrd)]
pub(super) struct MetricName(pub(super) String);

impl Setting for MetricName {
    const EXPECTED: &'static str = "the name of a metric, without labels or operators";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        if text.is_empty() || text.contains(|c: char| !c.is_ascii_alphanumeric() && c != '_') {
            return Err(ValueError::malformed::<Self>(text));
        }
        Ok(Self(text.to_owned()))
    }

    fn to_text(&self) -> String {
        self.0.clone()
    }
}
