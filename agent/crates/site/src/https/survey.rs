//! Which nodes serve which domains.
//!
//! Visitors and the authority may reach any node. One that lacks a domain is therefore reported, and a validation
//! that failed meanwhile is repeated once it has the domain.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use basic_agent_types::finding::{Finding, Kind};
use basic_os::pace;
use serde::{Deserialize, Serialize};

use crate::https::{Acme, CALL_TIMEOUT};

pub(crate) const SERVED: &str = "acme.served.1";
/// The intervals between surveys: while a node lacks a domain, and otherwise.
const INTERVAL_SHORT: Duration = Duration::from_secs(3);
const INTERVAL_LONG: Duration = Duration::from_secs(15);

/// A node's response.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Served {
    domains: Vec<String>,
    /// Why a port is closed.
    error: Option<String>,
}

/// The responses by node; `None` for one that gave none.
type Responses = BTreeMap<String, Option<Served>>;

/// The last two surveys. A finding needs both, so that a change in progress gives none.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    latest: Responses,
    previous: Responses,
    /// This node's domains when each of the two began. An earlier survey says nothing about a new domain.
    latest_domains: Vec<String>,
    previous_domains: Vec<String>,
}

impl Served {
    fn has(&self, domain: &str) -> bool {
        self.error.is_none() && self.domains.iter().any(|own| own == domain)
    }
}

impl Survey {
    fn add(&mut self, domains: Vec<String>, responses: Responses) {
        self.previous = std::mem::replace(&mut self.latest, responses);
        self.previous_domains = std::mem::replace(&mut self.latest_domains, domains);
    }

    /// Whether `node` is known to serve `domain`.
    pub(crate) fn serves(&self, node: &str, domain: &str) -> bool {
        matches!(self.latest.get(node), Some(Some(served)) if served.has(domain))
    }

    /// The nodes that are not known to serve `domain`.
    pub(crate) fn unready(&self, domain: &str) -> Vec<String> {
        let nodes = self.latest.keys().filter(|node| !self.serves(node, domain));
        nodes.cloned().collect()
    }

    pub(crate) fn findings(&self, domain: &str) -> Vec<Finding> {
        let mut findings = Vec::new();
        if !self
            .previous_domains
            .iter()
            .any(|previous| previous == domain)
        {
            return findings;
        }
        for (node, served) in &self.latest {
            let lacked = matches!(self.previous.get(node), Some(Some(it)) if !it.has(domain));
            let Some(served) = served
                .as_ref()
                .filter(|served| lacked && !served.has(domain))
            else {
                continue;
            };
            let fact = format!("{node} does not serve {domain} over HTTPS");
            let cause = served.error.as_deref();
            let finding = Finding::warning(Kind::DomainNotServed, fact)
                .subject(format!("domain {domain}"))
                .cause(cause.unwrap_or("the domain is not in its [proxy] domains"))
                .next(format!(
                    "`basic-agent certificates add {domain}` checks every node, and adds it to all"
                ));
            findings.push(finding.about(node));
        }
        findings
    }
}

impl Acme {
    /// `None` on a witness.
    pub(crate) fn served(&self) -> Option<Served> {
        // The records may be ahead of the task that follows them.
        self.load();
        (!self.ports.is_witness).then(|| Served {
            domains: self.domains(),
            error: self.ports.error(),
        })
    }

    pub(crate) async fn take_survey(&self) {
        let domains = self.domains();
        let responses = self
            .rpc
            .call_all::<Option<Served>>(SERVED, &(), CALL_TIMEOUT);
        let mut latest = Responses::new();
        for (node, response) in responses.await {
            if let Some(response) = response.transpose() {
                latest.insert(node.to_string(), response.ok());
            }
        }
        self.survey.lock().add(domains, latest);
    }

    /// Never returns. A node without domains asks nobody.
    pub(crate) async fn keep_surveying(&self) {
        let mut last: Option<Instant> = None;
        loop {
            let domains = self.domains();
            let is_complete = domains
                .iter()
                .all(|domain| self.survey.lock().unready(domain).is_empty());
            let is_recent = last.is_some_and(|last| last.elapsed() < INTERVAL_LONG);
            if domains.is_empty() {
                *self.survey.lock() = Survey::default();
                self.until_used().await;
            } else if !(is_complete && is_recent) {
                self.take_survey().await;
                last = Some(Instant::now());
            }
            pace::tick(INTERVAL_SHORT).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_two_surveys_that_knew_a_domain_report_a_node_without_it() {
        let without = Served {
            domains: Vec::new(),
            error: None,
        };
        let responses = Responses::from([("n2".to_owned(), Some(without))]);
        let mut survey = Survey::default();
        for (domain, count) in [("old", 0), ("old", 0), ("new", 0), ("new", 1)] {
            survey.add(vec![domain.to_owned()], responses.clone());
            assert_eq!(survey.findings("new").len(), count);
        }
    }
}
