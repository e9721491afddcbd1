//! Domains that are added to the whole cluster, and removed, while it runs.
//!
//! The record of a domain names the authority that all nodes had then. A node with another one serves the
//! certificate but never orders it, so a node that joins with default settings does not contact the default authority.

use basic_agent_config::HttpsConfig;

use crate::https::checks::{CHECK, Checked};
use crate::https::store::{Added, StoreError};
use crate::https::{Acme, CALL_TIMEOUT};

pub(crate) const AWAIT_DOMAIN: &str = "acme.await-domain.1";

/// Why a domain was not added or removed. Nothing has changed.
#[derive(Debug, thiserror::Error)]
pub enum DomainError {
    /// The name is no domain.
    #[error("{0:?} is not {1}")]
    Malformed(String, &'static str),
    /// The list is full.
    #[error(
        "the limit of {} added domains is reached; remove one first",
        HttpsConfig::DOMAINS_MAX
    )]
    TooMany,
    /// A node is down, or cannot listen.
    #[error("{}", .0.join(". "))]
    NotReady(Vec<String>),
    /// It is unclear which authority would be asked.
    #[error("{}", .0.join(". "))]
    Authority(Vec<String>),
    /// It is not among the added domains.
    #[error("{0} was not added with `certificates add`")]
    NotAdded(String),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Acme {
    /// Returns the domain in its usual form if every node is ready for it. `force` accepts nodes that are down or
    /// cannot listen.
    pub async fn check_addition(&self, name: &str, force: bool) -> Result<String, DomainError> {
        let domain = parse(name)?;
        let added = self.store.added()?;
        if added.len() >= HttpsConfig::DOMAINS_MAX && !added.contains_key(&domain) {
            return Err(DomainError::TooMany);
        }
        let mut settings = Vec::new();
        let mut ports = Vec::new();
        let responses = self
            .rpc
            .call_all::<Option<Checked>>(CHECK, &(), CALL_TIMEOUT);
        for (node, response) in responses.await {
            let checked = match response {
                Ok(Some(checked)) => checked,
                Ok(None) => continue,
                Err(error) => {
                    ports.push(format!("{node} does not respond ({error})"));
                    continue;
                }
            };
            if checked.directory != self.config.directory {
                settings.push(format!(
                    "{node} has the [proxy] acme_directory {}, and this node {}",
                    checked.directory, self.config.directory
                ));
            }
            settings.extend(checked.settings.map(|text| format!("{node}: {text}")));
            ports.extend(checked.ports.iter().map(|text| format!("{node}: {text}")));
        }
        if !settings.is_empty() {
            Err(DomainError::Authority(settings))
        } else if !ports.is_empty() && !force {
            Err(DomainError::NotReady(ports))
        } else {
            Ok(domain)
        }
    }

    /// Adds a domain that has been checked. Returns a sentence for each node that has not followed.
    pub async fn add(&self, domain: &str) -> Result<Vec<String>, DomainError> {
        let attempt = self.store.progress(domain)?.attempt;
        if attempt.is_some_and(|attempt| attempt.error.is_some()) {
            self.renew(domain).await?;
        }
        let authority = self.store.authority.clone();
        self.store
            .put_added(domain, Some(Added { authority }))
            .await?;
        Ok(self.await_nodes(domain, true).await)
    }

    /// Returns the domain in its usual form if it can be removed.
    pub fn check_removal(&self, name: &str) -> Result<String, DomainError> {
        let domain = parse(name)?;
        if self.store.added()?.contains_key(&domain) {
            Ok(domain)
        } else {
            Err(DomainError::NotAdded(domain))
        }
    }

    /// Removes an added domain. Returns a sentence for each node that has not followed.
    pub async fn remove(&self, domain: &str) -> Result<Vec<String>, DomainError> {
        self.store.put_added(domain, None).await?;
        Ok(self.await_nodes(domain, false).await)
    }

    async fn await_nodes(&self, domain: &str, is_added: bool) -> Vec<String> {
        let request = (domain, is_added);
        let responses = self
            .rpc
            .call_all::<Option<String>>(AWAIT_DOMAIN, &request, CALL_TIMEOUT);
        let mut warnings = Vec::new();
        for (node, response) in responses.await {
            warnings.extend(match response {
                Ok(obstacle) => obstacle.map(|text| format!("{node}: {text}")),
                Err(_) => Some(format!("{node} has not confirmed it: down or cut off")),
            });
        }
        warnings
    }

    /// Waits for the record and applies it. Returns why this node does not follow it.
    pub(crate) async fn await_domain(&self, domain: String, is_added: bool) -> Option<String> {
        let mut changes = self.store.changes();
        while !self
            .store
            .added()
            .is_ok_and(|added| added.contains_key(&domain) == is_added)
        {
            changes.changed().await;
        }
        self.load();
        if is_added {
            self.ports.error()
        } else {
            let text = "it still serves the domain, which is in its [proxy] domains";
            self.has(&domain).then(|| text.to_owned())
        }
    }
}

fn parse(name: &str) -> Result<String, DomainError> {
    HttpsConfig::parse_domain(name)
        .map_err(|expected| DomainError::Malformed(name.to_owned(), expected))
}
