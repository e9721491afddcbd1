//! The status, findings and metrics of the certificates that this node presents to clients.
//!
//! An expiry is always that of the certificate in use, not of a file or a record that failed to load.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use basic_agent_cluster::checks;
use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::https::{CertificateList, CertificateStatus};
use basic_agent_types::{millis, rfc3339, rfc3339_of_ms};
use basic_balancer::ServerTls;
use basic_peer::Validity;

use crate::https::Acme;

/// The certificates from ACME and from files.
#[derive(Debug)]
pub struct Certificates {
    node: String,
    acme: Option<Arc<Acme>>,
    /// Each with the setting that names its file.
    files: Vec<(&'static str, ServerTls)>,
}

struct Entry {
    name: String,
    validity: Option<Validity>,
    /// `None` for a file.
    next_order: Option<u64>,
    error: Option<String>,
}

impl Certificates {
    /// `files` are the operator's own certificates, each with the name of its setting.
    pub fn new(
        node: &str,
        acme: Option<Arc<Acme>>,
        files: Vec<(&'static str, ServerTls)>,
    ) -> Arc<Self> {
        let node = node.to_owned();
        Arc::new(Self { node, acme, files })
    }

    /// `None` if the node cannot have domains.
    pub fn acme(&self) -> Option<&Arc<Acme>> {
        self.acme.as_ref()
    }

    /// Presents a web server's certificates, in place of those that it had before.
    pub fn adopt(&self, certificates: Vec<crate::https::Adopted>) {
        if let Some(acme) = &self.acme {
            acme.resolver.adopted.store(Arc::new(certificates));
        }
    }

    /// The domains in the order of the settings, then the files.
    pub fn list(&self) -> CertificateList {
        let mut list = CertificateList::default();
        for entry in self.entries() {
            let now = millis(SystemTime::now());
            let status = CertificateStatus {
                name: entry.name,
                expires: entry.validity.map(|validity| rfc3339(validity.not_after)),
                next_order: entry.next_order.map(|due| rfc3339_of_ms(due.max(now))),
                error: entry.error,
            };
            list.items.push(status);
        }
        list
    }

    fn entries(&self) -> impl Iterator<Item = Entry> {
        let domains = self.acme.iter().flat_map(|acme| {
            let domains = acme.domains().into_iter();
            domains.map(|domain| Entry::of_domain(acme, domain))
        });
        let mut adopted = std::collections::BTreeMap::new();
        if let Some(acme) = &self.acme {
            let all = acme.resolver.adopted.load();
            adopted.extend(all.iter().map(|certificate| {
                (
                    certificate.file.display().to_string(),
                    Some(certificate.validity),
                )
            }));
        }
        let own = self.files.iter();
        let own = own.map(|(name, tls)| {
            let validity = tls.certificate().and_then(|leaf| Validity::of(&leaf));
            ((*name).to_owned(), validity)
        });
        domains.chain(own.chain(adopted).map(|(name, validity)| Entry {
            name,
            validity,
            next_order: None,
            error: None,
        }))
    }
}

impl Entry {
    fn of_domain(acme: &Acme, domain: String) -> Self {
        let name = domain.as_str();
        let progress = acme.store.progress(name).ok();
        let next_order = Some(
            progress
                .as_ref()
                .map_or(0, |progress| acme.due(name, progress)),
        );
        let attempt = progress.and_then(|progress| progress.attempt);
        let failure =
            attempt.and_then(|attempt| Some(format!("{}, on {}", attempt.error?, attempt.node)));
        Self {
            validity: acme.resolver.validity(name),
            next_order,
            error: acme.local_error(name).or(failure),
            name: domain,
        }
    }

    /// A domain has no certificate, or its last order failed.
    fn order_finding(&self) -> Option<Finding> {
        let name = &self.name;
        let due = self.next_order?;
        let Some(error) = &self.error else {
            let waiting = Finding::warning(
                Kind::CertificatePending,
                format!("{name} has no certificate yet"),
            )
            .cause("the first order has not finished")
            .next("`basic-agent certificates` shows its progress");
            return self.validity.is_none().then_some(waiting);
        };
        let finding = match self.validity {
            Some(_) => Finding::warning(
                Kind::CertificateRenewalFailed,
                format!("the certificate for {name} cannot be renewed"),
            ),
            None => Finding::error(
                Kind::CertificateMissing,
                format!("{name} has no certificate"),
            ),
        };
        let retry = rfc3339_of_ms(due.max(millis(SystemTime::now())));
        Some(finding.cause(error).evidence(format!("the next attempt is at {retry}")).next(format!(
            "the cluster retries by itself. If validation failed, make port 80 of every address of {name} lead to \
             a node, and run `basic-agent certificates --renew {name}`"
        )))
    }

    fn expiry_finding(&self, node: &str, now: SystemTime) -> Option<Finding> {
        let certificate = format!("the certificate for {}", self.name);
        let finding = checks::certificate_expiry(&certificate, self.validity?, now)?;
        Some(match self.next_order {
            Some(_) => finding
                .cause(
                    self.error
                        .as_deref()
                        .unwrap_or("its renewal has not finished"),
                )
                .next("`basic-agent certificates` shows the next attempt"),
            None => finding.about(node),
        })
    }
}

impl Monitored for Certificates {
    fn findings(&self) -> Vec<Finding> {
        let of_entry = |entry: Entry| {
            let subject = format!("certificate {}", entry.name);
            let found = [
                entry.order_finding(),
                entry.expiry_finding(&self.node, SystemTime::now()),
            ];
            found
                .into_iter()
                .flatten()
                .map(move |finding| finding.subject(&subject))
        };
        let mut findings = Vec::from_iter(self.entries().flat_map(of_entry));
        if let Some(acme) = &self.acme {
            for domain in acme.domains() {
                findings.extend(acme.survey.lock().findings(&domain));
            }
            let closed = acme.ports.closed_for_site().into_iter();
            findings.extend(closed.map(|(port, cause)| {
                let node = &self.node;
                let fact = format!("the proxy on {node} cannot serve the site's port {port}");
                checks::port_taken(node, port, fact)
                    .cause(cause)
                    .next("stop that program. The agent keeps trying")
            }));
        }
        findings
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let seconds = |validity: Validity| millis(validity.not_after) as f64 / 1000.0;
        let entries = Vec::from_iter(self.entries());
        encoder.gauges(
            "certificate_expiry_timestamp_seconds",
            "When a certificate for clients expires; 0 for a domain that has none.",
            entries.iter().map(|entry| {
                (
                    [("name", entry.name.as_str())],
                    entry.validity.map_or(0.0, seconds),
                )
            }),
        )
    }
}
