//! Reads the settings of alerts and traces.

use super::reader::Reader;
use crate::receiver::{Destination, Format, Mailing, Receiver};
use crate::schema::{alerts, traces};
use crate::{AlertRule, AlertsConfig, Fault, Origin, Problem, TracesConfig};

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
        let receivers = receivers
            .filter_map(|(name, it)| Some((name, it?)))
            .collect();
        AlertsConfig {
            interval: self.required(&alerts::INTERVAL),
            fire_after: self.required(&alerts::FOR),
            resolve_after: self.required(&alerts::RESOLVE_AFTER),
            rules: self.tables(&alerts::RULES, Self::alert_rule),
            receivers,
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

    fn alert_receiver(&mut self) -> Option<Receiver> {
        let url = self.optional(&alerts::URL);
        let format = self.required(&alerts::FORMAT);
        let secret_file = self.optional(&alerts::SECRET_FILE);
        let severity = self.required(&alerts::SEVERITY);
        let server = self.optional(&alerts::SERVER);
        let from = self.optional(&alerts::FROM).map(|it| it.0);
        let to = Vec::from_iter(self.required(&alerts::TO).into_iter().map(|it| it.0));
        let user = self.optional(&alerts::USER).map(|it| it.0);
        let has_mail_keys = server.is_some() || from.is_some() || !to.is_empty() || user.is_some();
        let destination = match (format, url) {
            (Format::Web(_), _) if has_mail_keys => {
                Err("format = \"email\", or none of server, from, to and user")
            }
            (Format::Web(format), Some(url)) => Ok(Destination::Web(format, url)),
            (Format::Web(_), None) => Err("url"),
            (Format::Email, Some(_)) => Err("server instead of url"),
            (Format::Email, None) if user.is_some() && secret_file.is_none() => {
                Err("secret_file, with the password of user")
            }
            (Format::Email, None) => match server.zip(from).filter(|_| !to.is_empty()) {
                Some((server, from)) => {
                    let user = user.unwrap_or_else(|| from.clone());
                    Ok(Destination::Email(Mailing {
                        server,
                        from,
                        to,
                        user,
                    }))
                }
                None => Err("server, from and to"),
            },
        };
        let destination = destination.map_err(|needs| self.incomplete(Fault::Incomplete { needs }));
        Some(Receiver {
            destination: destination.ok()?,
            secret_file,
            severity,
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
