//! The replicated records of ACME. Times are milliseconds since 1970.
//!
//! | Key | Value |
//! |---|---|
//! | `account/ID` | The credentials for one directory and contact address |
//! | `certificate/DOMAIN/AUTHORITY` | [`Issued`] |
//! | `attempt/DOMAIN/AUTHORITY` | [`Attempt`] |
//! | `domain/DOMAIN` | [`Added`], or null once it is removed |
//! | `challenge/TOKEN` | The key authorization |
//!
//! All but the account and the added domains expire, so a domain that is removed leaves no key behind.
//!
//! Private keys are encrypted like secret shared files. Keys name the authority, so that nodes with different
//! settings do not replace each other's certificates in an endless series of orders. A failure is a record apart
//! from the certificate, so that one side of a partition cannot overwrite the other's success.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use basic_agent_cluster::keys::Keys;
use basic_agent_cluster::keys::data::{DataKeyError, Encrypted};
use basic_agent_cluster::records::{Batch, Changes, RecordError, Records, Table};
use basic_agent_config::HttpsConfig;
use basic_agent_types::millis;
use serde::{Deserialize, Serialize};

/// A restore leaves it alone, and so never brings back an older certificate.
const TABLE: Table = Table::new("agent.state.acme");
const DOMAINS: &str = "domain/";
const CHALLENGE_TTL: Duration = Duration::from_secs(3600);
/// How long an attempt or an expired certificate is kept. It exceeds every backoff.
const RETENTION: Duration = Duration::from_secs(30 * 24 * 3600);

/// A record cannot be read, written or decrypted.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The store failed.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// A private key cannot be encrypted or decrypted.
    #[error("a private key is unavailable")]
    Key(#[from] DataKeyError),
}

/// A certificate with its key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Issued {
    /// In PEM, the leaf first.
    pub(crate) chain: String,
    /// In PKCS #8.
    pub(crate) key: Encrypted,
    pub(crate) received: u64,
    pub(crate) expires: u64,
}

/// The unfinished work for a domain. It is ignored once the stored certificate has changed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Attempt {
    pub(crate) updated: u64,
    /// When the certificate that it replaces was received.
    pub(crate) replaces: Option<u64>,
    /// The end of the backoff.
    pub(crate) not_before: u64,
    pub(crate) outages: u32,
    pub(crate) refusals: u32,
    pub(crate) error: Option<String>,
    /// The node that tried last.
    pub(crate) node: String,
    /// The order that the next attempt resumes, on whichever node.
    pub(crate) order: Option<OpenOrder>,
    /// The nodes that did not serve the domain when its validation failed.
    pub(crate) unready: Vec<String>,
}

/// A domain of the whole cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Added {
    /// Identifies the directory that it was added for.
    pub(crate) authority: String,
}

/// An order at the authority, and the key for its certificate.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OpenOrder {
    pub(crate) url: String,
    pub(crate) created: u64,
    pub(crate) key: Encrypted,
}

/// What is stored for one domain at this node's authority.
pub(crate) struct Progress {
    pub(crate) issued: Option<Issued>,
    pub(crate) attempt: Option<Attempt>,
}

impl Progress {
    /// The unfinished attempt, or else a new one.
    pub(crate) fn into_attempt(self) -> Attempt {
        self.attempt.unwrap_or(Attempt {
            replaces: self.issued.map(|issued| issued.received),
            ..Attempt::default()
        })
    }

    /// Grows with every change, so that nodes can tell who is behind.
    pub(crate) fn version(&self) -> u64 {
        let received = self.issued.as_ref().map_or(0, |issued| issued.received);
        self.attempt
            .as_ref()
            .map_or(received, |attempt| attempt.updated)
    }
}

pub(crate) struct Store {
    records: Records,
    keys: Keys,
    /// Identifies the directory.
    pub(crate) authority: String,
    account: String,
}

impl Store {
    pub(crate) fn new(config: &HttpsConfig, records: Records, keys: Keys) -> Self {
        let id = |text: &str| blake3::hash(text.as_bytes()).to_hex()[..16].to_owned();
        let email = config.email.as_deref().unwrap_or_default();
        Self {
            records,
            keys,
            authority: id(&config.directory),
            account: format!("account/{}", id(&format!("{} {email}", config.directory))),
        }
    }

    pub(crate) fn changes(&self) -> Changes {
        self.records.changes(TABLE)
    }

    pub(crate) fn added(&self) -> Result<BTreeMap<String, Added>, StoreError> {
        let all = self
            .records
            .with_prefix(TABLE, DOMAINS, |_: &Option<Added>| true)?;
        let named = |(key, added): (String, Option<Added>)| {
            Some((key.strip_prefix(DOMAINS)?.to_owned(), added?))
        };
        Ok(all.into_iter().filter_map(named).collect())
    }

    pub(crate) async fn put_added(
        &self,
        domain: &str,
        added: Option<Added>,
    ) -> Result<(), StoreError> {
        let key = format!("{DOMAINS}{domain}");
        match added {
            Some(_) => Ok(self.records.put(TABLE, &key, &added).await?),
            None => self.put(&key, &added, RETENTION).await,
        }
    }

    pub(crate) fn progress(&self, domain: &str) -> Result<Progress, StoreError> {
        let issued: Option<Issued> = self.records.get(TABLE, &self.key("certificate", domain))?;
        let attempt: Option<Attempt> = self.records.get(TABLE, &self.key("attempt", domain))?;
        let received = issued.as_ref().map(|issued| issued.received);
        let attempt = attempt.filter(|attempt| attempt.replaces == received);
        Ok(Progress { issued, attempt })
    }

    /// The certificate to serve: that of this node's authority, or while none is valid, the newest of another.
    pub(crate) fn best(&self, domain: &str) -> Result<Option<Issued>, StoreError> {
        let (prefix, own) = (
            format!("certificate/{domain}/"),
            self.key("certificate", domain),
        );
        let all = self
            .records
            .with_prefix(TABLE, &prefix, |_: &Issued| true)?;
        let now = millis(SystemTime::now());
        let best = (all.into_iter())
            .max_by_key(|(key, issued)| (issued.expires > now, *key == own, issued.received));
        Ok(best.map(|(_, issued)| issued))
    }

    pub(crate) async fn put_attempt(
        &self,
        domain: &str,
        attempt: &mut Attempt,
    ) -> Result<(), StoreError> {
        attempt.updated = self.next_version(domain)?;
        self.put(&self.key("attempt", domain), attempt, RETENTION)
            .await
    }

    pub(crate) async fn put_certificate(
        &self,
        domain: &str,
        chain: String,
        key: Encrypted,
        expires: SystemTime,
    ) -> Result<(), StoreError> {
        let issued = Issued {
            chain,
            key,
            received: self.next_version(domain)?,
            expires: millis(expires),
        };
        let left = expires.duration_since(SystemTime::now());
        let ttl = left.unwrap_or_default() + RETENTION;
        self.put(&self.key("certificate", domain), &issued, ttl)
            .await
    }

    pub(crate) fn account(&self) -> Result<Option<Vec<u8>>, StoreError> {
        let stored: Option<Encrypted> = self.records.get(TABLE, &self.account)?;
        stored.map(|stored| self.decrypt(&stored)).transpose()
    }

    pub(crate) async fn put_account(&self, credentials: &[u8]) -> Result<(), StoreError> {
        let encrypted = self.encrypt(credentials).await?;
        Ok(self.records.put(TABLE, &self.account, &encrypted).await?)
    }

    pub(crate) async fn delete_account(&self) -> Result<bool, StoreError> {
        Ok(self.records.delete(TABLE, &self.account).await?)
    }

    pub(crate) fn challenge(&self, token: &str) -> Option<String> {
        let found = self.records.get(TABLE, &format!("challenge/{token}"));
        found.unwrap_or_default()
    }

    pub(crate) async fn put_challenge(
        &self,
        token: &str,
        response: &str,
    ) -> Result<(), StoreError> {
        self.put(&format!("challenge/{token}"), &response, CHALLENGE_TTL)
            .await
    }

    pub(crate) async fn encrypt(&self, secret: &[u8]) -> Result<Encrypted, StoreError> {
        Ok(Encrypted::new(secret, TABLE.name(), &self.keys.ring(), &self.records).await?)
    }

    pub(crate) fn decrypt(&self, secret: &Encrypted) -> Result<Vec<u8>, StoreError> {
        Ok(secret.decrypt(TABLE.name(), &self.keys.ring(), &self.records)?)
    }

    async fn put<T: Serialize + Sync>(
        &self,
        key: &str,
        value: &T,
        ttl: Duration,
    ) -> Result<(), StoreError> {
        let batch = Batch::default().put_for(TABLE, key, value, ttl)?;
        Ok(self.records.write(batch).await?)
    }

    /// The time, or just after the last change if that came from a clock that is ahead.
    fn next_version(&self, domain: &str) -> Result<u64, StoreError> {
        Ok(millis(SystemTime::now()).max(self.progress(domain)?.version() + 1))
    }

    fn key(&self, kind: &str, domain: &str) -> String {
        format!("{kind}/{domain}/{}", self.authority)
    }
}
