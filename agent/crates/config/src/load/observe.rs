//! Reads the settings of alerts and traces.

use super::reader::Reader;
use crate::schema::{alerts, traces};
use crate::{AlertReceiver, AlertRule, AlertsConfig, Fault, Origin, Problem, TracesConfig};

impl Reader {
    pub(super) fn traces(&mut self) -> TracesConfig {
        TracesConfig {
            endpoint: self.optional(&traces::ENDPOINT),
            sample: self.required(&traces::SAMPLE),
            context_wait: self.required(&traces::CONTEXT_WAIT),
        }
    }

    pub(super) fn alerts(&mut self) -> AlertsConfig {
        let receivers = self
            .tables(&alerts::RECEIVERS, Self::alert_receiver)
            .into_iter();
        AlertsConfig {
            interval: self.required(&alerts::INTERVAL),
            fire_after: self.required(&alerts::FOR),
            resolve_after: self.required(&alerts::RESOLVE_AFTER),
            rules: self.tables(&alerts::RULES, Self::alert_rule),
            receivers: receivers
                .filter_map(|(name, receiver)| Some((name, receiver?)))
                .collect(),
        }
    }

    fn alert_rule(&mut self) -> AlertRule {
        let rule = AlertRule {
            metric: self.optional(&alerts::METRIC).map(|name| name.0),
            labels: self.required(&alerts::LABELS),
            above: self.optional(&alerts::ABOVE),
            below: self.optional(&alerts::BELOW),
            fire_after: self.optional(&alerts::RULE_FOR),
            severity: self.optional(&alerts::RULE_SEVERITY),
            enabled: self.required(&alerts::ENABLED),
        };
        if let Some(fault) = self.table.as_ref().and_then(|(_, name)| rule.fault(name)) {
            self.incomplete(fault);
        }
        rule
    }

    fn alert_receiver(&mut self) -> Option<AlertReceiver> {
        let url = self.optional(&alerts::URL);
        if url.is_none() {
            self.incomplete(Fault::Incomplete { needs: "url" });
        }
        Some(AlertReceiver {
            format: self.required(&alerts::FORMAT),
            secret_file: self.optional(&alerts::SECRET_FILE),
            severity: self.required(&alerts::SEVERITY),
            url: url?,
        })
    }

    /// Reports what the current table lacks, unless a refused value may be the reason.
    fn incomplete(&mut self, fault: Fault) {
        if self.faulty.is_empty() {
            self.problems.push(Problem {
                origin: self
                    .assignments
                    .first()
                    .map_or(Origin::Default, |first| first.origin.clone()),
                subject: self
                    .table
                    .as_ref()
                    .map(|(family, name)| family.header(name)),
                fault,
            });
        }
    }
}
