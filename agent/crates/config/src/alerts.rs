//! The settings of alerts and traces, and their value types.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use basic_agent_api_types::finding::{Code, Severity};
use toml_edit::Value;

use super::hook::WebhookUrl;
use super::value::{Choice, Setting, ValueError};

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
    pub receivers: BTreeMap<String, AlertReceiver>,
}

/// A threshold on a metric or, without a metric, an override for the finding of the same name.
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

/// A destination of notifications.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlertReceiver {
    /// Where they are posted.
    pub url: PrivateUrl,
    /// What it expects.
    pub format: AlertFormat,
    /// The file with its signing secret or bearer token.
    pub secret_file: Option<PathBuf>,
    /// The lowest severity that it receives.
    pub severity: Severity,
}

/// The protocol of a receiver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub enum AlertFormat {
    /// JSON.
    Webhook,
    /// A DingTalk custom robot.
    DingTalk,
    /// A WeCom group robot.
    WeCom,
    /// Alertmanager's API v2.
    Alertmanager,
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
    /// What the rule of this name lacks.
    pub(super) fn missing(&self, name: &str) -> Option<&'static str> {
        let is_finding =
            serde_json::from_value(name.into()).is_ok_and(|code: Code| code != Code::Unknown);
        match (
            self.metric.is_some(),
            self.above.or(self.below).is_some(),
            is_finding,
        ) {
            (true, _, true) => Some("a name that is not a finding's code"),
            (true, false, _) => Some("above or below"),
            (false, true, _) => Some("metric"),
            (false, false, false) => Some("metric, or a name that `status --coverage` lists"),
            (true, true, false) | (false, false, true) => None,
        }
    }
}

impl AlertFormat {
    /// Its name in the settings.
    pub fn name(self) -> String {
        self.to_text()
    }
}

impl Choice for AlertFormat {
    const EXPECTED: &'static str = "\"webhook\", \"dingtalk\", \"wecom\" or \"alertmanager\"";
    const CHOICES: &'static [(&'static str, Self)] = &[
        ("webhook", Self::Webhook),
        ("dingtalk", Self::DingTalk),
        ("wecom", Self::WeCom),
        ("alertmanager", Self::Alertmanager),
    ];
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
