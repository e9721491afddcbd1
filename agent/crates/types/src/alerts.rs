//! Alerts, silences, rules, and the findings of all nodes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::finding::{Finding, Severity};
use crate::series::UnreachableNode;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum AlertState {
    /// The condition has held for the rule's duration.
    Firing,
    /// It has not held that long yet.
    Pending,
    /// It is gone. Only notifications have this state.
    Resolved,
}

/// One problem, however many nodes report it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Alert {
    /// A hash of name, severity, node and subject.
    pub id: String,
    /// A finding's kind or a threshold's name.
    pub name: String,
    /// The same as `name`.
    #[serde(default)]
    pub kind: String,
    pub severity: Severity,
    pub state: AlertState,
    /// The node concerned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// What else is concerned, such as a sink or a metric's labels.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    pub summary: String,
    pub cause: String,
    /// What to do.
    pub next: String,
    /// When the condition was first seen.
    pub since: String,
    pub reported_by: Vec<String>,
    /// The id of a silence that matches it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub silenced_by: Option<String>,
}

/// Suppresses the notifications of matching alerts for a while.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Silence {
    pub id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    pub until: String,
    pub reason: String,
}

/// A request for a silence. Without a name and a node it matches every alert.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSilence {
    /// Only alerts of this name or group.
    pub name: Option<String>,
    /// Only alerts about this node.
    pub node: Option<String>,
    /// From `1s` to `365d`.
    #[schema(example = "2h")]
    pub duration: String,
    pub reason: Option<String>,
    /// The operator's name.
    pub by: Option<String>,
}

/// A destination of notifications.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AlertReceiverStatus {
    pub name: String,
    pub format: String,
    /// The node that notifies it.
    pub node: String,
    /// Why the last notification failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct AlertList {
    /// Most urgent first.
    pub alerts: Vec<Alert>,
    pub silences: Vec<Silence>,
    pub receivers: Vec<AlertReceiverStatus>,
    pub unreachable: Vec<UnreachableNode>,
}

/// Something that is monitored.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AlertRuleStatus {
    pub name: String,
    pub condition: String,
    /// How long the condition must hold.
    #[serde(rename = "for")]
    pub duration: String,
    pub enabled: bool,
    /// The command to run first.
    pub runbook: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct AlertRules {
    /// Findings, then thresholds.
    pub rules: Vec<AlertRuleStatus>,
}

/// A finding, in the words of the first node that reports it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ClusterFinding {
    #[serde(flatten)]
    pub finding: Finding,
    pub reported_by: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ClusterFindings {
    /// Most urgent first.
    pub findings: Vec<ClusterFinding>,
    pub unreachable: Vec<UnreachableNode>,
}
