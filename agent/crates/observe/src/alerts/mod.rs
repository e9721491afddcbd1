//! Alerts: findings and thresholds that persist, with one notification per cluster.
//!
//! Every node evaluates its own findings and metrics (`rules`, `thresholds`). For each receiver one node
//! (`notifier`) collects all nodes' alerts (`merge`), compares them with what has been sent (`ledger`) and posts
//! the difference (`message`, `email`). The ledger and the `silences` are replicated records, so another node can take over.

mod coverage;
mod email;
mod former_codes;
mod ledger;
mod merge;
mod message;
mod notifier;
mod rules;
mod silences;
mod thresholds;

#[cfg(test)]
mod tests;

use std::fmt;
use std::future::ready;
use std::sync::Arc;
use std::time::Instant;

use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_cluster::operations::AuditLog;
use basic_agent_cluster::records::Records;
use basic_agent_cluster::rpc::Rpc;
use basic_agent_config::{AlertsConfig, Config};
use basic_agent_types::alerts::{
    Alert, AlertList, AlertReceiverStatus, AlertRules, AlertState, ClusterFindings,
};
use basic_agent_types::finding::{Finding, Kind, Severity};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::fan_out;
use crate::metrics::Format;
use crate::monitor::Monitor;
pub use silences::{SilenceError, Silences};

const REPORT: &str = "alerts.report";
const RECEIVERS: &str = "alerts.receivers";
const FINDINGS: &str = "alerts.findings";
/// The most alerts that a node reports, and that are tracked for a receiver.
const ALERTS_MAX: usize = 1000;

/// The alerts of the cluster. Clones share them.
#[derive(Clone, Debug)]
pub struct Alerts {
    settings: watch::Receiver<Arc<Config>>,
    monitor: Monitor,
    rpc: Rpc,
    records: Records,
    silences: Silences,
    local: Arc<Mutex<Report>>,
}

/// One node's alerts and receiver statuses.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Report {
    alerts: Vec<Alert>,
    /// The receivers that it notifies.
    receivers: Vec<AlertReceiverStatus>,
    sent: u64,
    failed: u64,
}

impl Alerts {
    /// Serves this node's alerts and findings. There are no alerts until [`Alerts::run`] runs.
    pub fn new(
        settings: watch::Receiver<Arc<Config>>,
        monitor: Monitor,
        rpc: Rpc,
        records: Records,
        audit: AuditLog,
    ) -> Self {
        let local = Arc::<Mutex<Report>>::default();
        let (report, own, source) = (Arc::clone(&local), settings.clone(), monitor.clone());
        rpc.handle(REPORT, move |()| {
            let mut report = report.lock().clone();
            report
                .alerts
                .iter_mut()
                .for_each(former_codes::encode_alert);
            ready(Ok(report))
        });
        rpc.handle(RECEIVERS, move |()| {
            let names = Vec::from_iter(own.borrow().alerts.receivers.keys().cloned());
            ready(Ok(names))
        });
        rpc.handle(FINDINGS, move |()| {
            let mut findings = source.findings();
            findings.iter_mut().for_each(former_codes::encode_finding);
            ready(Ok(findings))
        });
        Self {
            silences: Silences {
                records: records.clone(),
                audit,
            },
            settings,
            monitor,
            rpc,
            records,
            local,
        }
    }

    /// Evaluates the rules and notifies the receivers for as long as the agent runs.
    ///
    /// `notices` returns what people should hear of although nothing is wrong with the cluster now.
    pub async fn run(self, notices: impl Fn() -> Vec<Finding>) {
        let evaluating = async {
            let (mut evaluator, mut rates) =
                (rules::Evaluator::default(), thresholds::Rates::default());
            loop {
                tokio::time::sleep(self.config().interval).await;
                let (config, now) = (self.config(), Instant::now());
                let findings = self.monitor.findings().into_iter().chain(notices());
                let exceeded =
                    rates.exceeded(&config.rules, &self.exposition(&config), self.node(), now);
                let alerts = evaluator.evaluate(&config, self.node(), findings, exceeded, now);
                self.local.lock().alerts = alerts;
            }
        };
        tokio::join!(evaluating, notifier::run(&self));
    }

    /// The silences.
    pub fn silences(&self) -> &Silences {
        &self.silences
    }

    /// What this node monitors.
    pub fn rules(&self) -> AlertRules {
        let config = self.config();
        AlertRules {
            rules: coverage::rules(&config, &self.exposition(&config)),
        }
    }

    /// The alerts of all nodes, each once.
    pub async fn list(&self) -> AlertList {
        let (reports, unreachable) =
            fan_out::split::<Report>(self.rpc.call_all(REPORT, &(), fan_out::TIMEOUT).await);
        // A failing store must not hide the alerts about it.
        let silences = self.silences.active().unwrap_or_default();
        let mut receivers = Vec::new();
        let reports = reports.into_iter().map(|(node, mut report)| {
            receivers.extend(report.receivers);
            report
                .alerts
                .iter_mut()
                .for_each(former_codes::decode_alert);
            (node, report.alerts)
        });
        AlertList {
            alerts: merge::alerts(reports, &silences),
            silences,
            receivers,
            unreachable,
        }
    }

    /// The current findings of all nodes, each once.
    pub async fn cluster_findings(&self) -> ClusterFindings {
        let (mut nodes, unreachable) = fan_out::split::<Vec<Finding>>(
            self.rpc.call_all(FINDINGS, &(), fan_out::TIMEOUT).await,
        );
        for (_, findings) in &mut nodes {
            findings.iter_mut().for_each(former_codes::decode_finding);
        }
        ClusterFindings {
            findings: merge::findings(nodes),
            unreachable,
        }
    }

    /// Sends a test alert from this node. `None` if it has no such receiver.
    pub async fn test(&self, name: &str) -> Option<AlertReceiverStatus> {
        let receiver = self.config().receivers.remove(name)?;
        let finding = Finding::named(Severity::Warning, "test", "this is a test notification")
            .cause("basic-agent alerts test")
            .next("nothing");
        let mut alert = rules::alert(finding, self.node());
        alert.state = AlertState::Firing;
        let sent = message::send(&receiver, self.cluster_name(), &[alert]).await;
        Some(AlertReceiverStatus {
            name: name.to_owned(),
            format: receiver.format_name(),
            node: self.node().to_owned(),
            error: sent.err().map(|error| error.to_string()),
        })
    }

    fn config(&self) -> AlertsConfig {
        self.settings.borrow().alerts.clone()
    }

    fn cluster_name(&self) -> &str {
        self.monitor.sources().config.node.cluster.as_str()
    }

    fn node(&self) -> &str {
        self.monitor.sources().cluster.identity().id.as_str()
    }

    /// The text of `/metrics`, if a rule needs it.
    fn exposition(&self, config: &AlertsConfig) -> String {
        if config.rules.values().all(|rule| rule.metric.is_none()) {
            return String::new();
        }
        Format::Prometheus
            .write(&self.monitor.metrics())
            .unwrap_or_default()
    }
}

impl Monitored for Alerts {
    fn findings(&self) -> Vec<Finding> {
        let failing = |AlertReceiverStatus {
                           name, error, node, ..
                       }: &AlertReceiverStatus| {
            let finding = Finding::warning(
                Kind::AlertReceiverFails,
                format!("alerts do not reach the receiver {name}"),
            )
            .subject(name)
            .cause(error.as_ref()?)
            .evidence(format!(
                "the last notification from {node} failed; it will be retried"
            ))
            .next(format!("basic-agent alerts test {name}"));
            Some(finding)
        };
        self.local
            .lock()
            .receivers
            .iter()
            .filter_map(failing)
            .collect()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let report = self.local.lock();
        let counts = [AlertState::Pending, AlertState::Firing].map(|state| {
            (
                [("state", rules::json_name(state))],
                report
                    .alerts
                    .iter()
                    .filter(|alert| alert.state == state)
                    .count(),
            )
        });
        encoder.gauges("alerts", "Alerts that this node reports.", counts)?;
        encoder.counter(
            "alert_notifications",
            "Messages that receivers accepted.",
            report.sent,
        )?;
        encoder.counter(
            "alert_notifications_failed",
            "Failed attempts to notify a receiver.",
            report.failed,
        )
    }
}
