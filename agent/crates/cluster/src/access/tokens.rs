//! Creates, verifies and revokes access tokens.
//!
//! A secret has 256 random bits, so a fast unsalted hash protects it. Records are not keyed by name: two nodes that
//! create the same name concurrently both keep their token, and revoking the name revokes both. A revoked record
//! stays until the next token is created, so the table is empty only in a cluster that has never had a token.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use basic_agent_config::durations::parse_duration;
use basic_agent_types::access::{AccessToken, NewToken, Role, Tenant};
use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::{millis, rfc3339};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::watch;

use super::{audit_entry, follow};
use crate::instrumentation::{Encoder, Monitored};
use crate::operations::{Actor, AuditLog};
use crate::records::{Batch, RecordError, Records, Table};

/// A restore skips this table, so that it cannot bring a revoked token back.
const TOKENS: Table = Table::new("agent.state.tokens");
const TOKENS_MAX: usize = 4096;
/// Maximum number of revoked records deleted when a token is created.
const PRUNED_MAX: usize = 16;
const DAY_MS: u64 = 24 * 3600 * 1000;
const LIFETIME_MAX: Duration = Duration::from_millis(3660 * DAY_MS);

/// The record of a token.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Token {
    /// The name in the audit log.
    pub name: String,
    /// The role, which determines the token's permissions.
    pub role: Role,
    /// The tenant that it is restricted to.
    pub tenant: Option<Tenant>,
    created_ms: u64,
    expires_ms: Option<u64>,
    revoked: bool,
    hash: String,
}

/// Why a token was not created or revoked.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// The name is invalid.
    #[error("a token name has 1 to 64 letters, digits and -_.@, and begins with a letter or digit")]
    Name,
    /// The lifetime is invalid.
    #[error("expires must be a duration from 1s to 10 years, such as 30d")]
    Lifetime,
    /// The name is taken.
    #[error("a token with this name exists; revoke it first, or choose another name")]
    Exists,
    /// The limit on tokens is reached.
    #[error("limit of {TOKENS_MAX} tokens reached; revoke one first")]
    Full,
    /// No token has the name.
    #[error("there is no token with this name")]
    Unknown,
    /// The system's random source failed.
    #[error("cannot generate a secret: {0}")]
    Random(getrandom::Error),
    /// The store failed.
    #[error(transparent)]
    Record(#[from] RecordError),
}

/// The cluster's tokens.
#[derive(Debug)]
pub struct Tokens {
    records: Records,
    audit: AuditLog,
    by_hash: watch::Sender<HashMap<String, Arc<Token>>>,
    /// Keeps an older read of the table from replacing a newer one.
    reloading: Mutex<()>,
    creating: tokio::sync::Mutex<()>,
}

impl Tokens {
    /// The prefix of every token secret.
    pub const PREFIX: &str = "bat_";

    /// No token is valid until [`Tokens::follow`] runs.
    pub fn new(records: Records, audit: AuditLog) -> Self {
        Self {
            records,
            audit,
            by_hash: watch::Sender::default(),
            reloading: Mutex::default(),
            creating: tokio::sync::Mutex::default(),
        }
    }

    /// Loads the tokens when first polled, then applies changes. Never returns.
    pub async fn follow(&self) {
        follow(self.records.changes(TOKENS), || self.reload()).await;
    }

    /// Whether the cluster has never had a token, as far as this node knows.
    pub fn is_unused(&self) -> bool {
        // The cache is also empty if the records cannot be read or parsed.
        let cached = self.by_hash.borrow().len();
        let stored = || self.records.all::<serde::de::IgnoredAny>(TOKENS);
        cached == 0 && stored().is_ok_and(|all| all.is_empty())
    }

    /// The valid token with this secret.
    pub fn verify(&self, secret: &str) -> Option<Arc<Token>> {
        let hash = blake3::hash(secret.as_bytes()).to_hex();
        let token = self.by_hash.borrow().get(hash.as_str()).cloned()?;
        (!token.revoked && token.remaining_ms() > 0).then_some(token)
    }

    /// Waits until the token is revoked or expires.
    pub async fn invalidated(&self, token: &Token) {
        let mut tokens = self.by_hash.subscribe();
        let revoked = tokens.wait_for(|all| all.get(&token.hash).is_none_or(|now| now.revoked));
        let remaining = Duration::from_millis(token.remaining_ms()).min(LIFETIME_MAX);
        let _ = tokio::time::timeout(remaining, revoked).await;
    }

    /// The tokens that have not been revoked, by name.
    pub fn list(&self) -> Vec<AccessToken> {
        let tokens = self.select(|token| !token.revoked);
        tokens.iter().map(|token| token.describe()).collect()
    }

    /// Creates a token. Only this result contains its secret.
    pub async fn create(&self, new: NewToken, actor: &Actor) -> Result<AccessToken, TokenError> {
        let mut random = [0; 32];
        getrandom::fill(&mut random).map_err(TokenError::Random)?;
        let secret = format!("{}{}", Self::PREFIX, URL_SAFE_NO_PAD.encode(random));
        let token = Token::new(new, &secret)?;

        let _creating = self.creating.lock().await;
        let others = self.select(|other| !other.revoked);
        if others.iter().any(|other| other.name == token.name) {
            return Err(TokenError::Exists);
        }
        if others.len() >= TOKENS_MAX {
            return Err(TokenError::Full);
        }
        let batch = Batch::default().put(TOKENS, token.key(), &token)?;
        let mut created = self.commit(batch, "token-create", actor, &token).await?;
        for old in self.select(|old| old.revoked).iter().take(PRUNED_MAX) {
            // The next creation tries again.
            let _ = self.records.delete(TOKENS, old.key()).await;
        }
        created.token = Some(secret);
        Ok(created)
    }

    /// Revokes every token with this name.
    pub async fn revoke(&self, name: &str, actor: &Actor) -> Result<AccessToken, TokenError> {
        let named = self.select(|token| !token.revoked && token.name == name);
        let first = named.first().ok_or(TokenError::Unknown)?;
        let mut batch = Batch::default();
        for token in &named {
            let revoked = Token {
                revoked: true,
                ..Token::clone(token)
            };
            batch = batch.put(TOKENS, token.key(), &revoked)?;
        }
        Ok(self.commit(batch, "token-revoke", actor, first).await?)
    }

    async fn commit(
        &self,
        batch: Batch,
        action: &str,
        actor: &Actor,
        token: &Token,
    ) -> Result<AccessToken, RecordError> {
        let described = token.describe();
        let entry = audit_entry(&self.audit, action, actor, json!(described));
        self.audit.write(batch, &entry).await?;
        self.reload()?;
        Ok(described)
    }

    fn select(&self, wanted: impl Fn(&Token) -> bool) -> Vec<Arc<Token>> {
        let mut tokens: Vec<_> = self.by_hash.borrow().values().cloned().collect();
        tokens.retain(|token| wanted(token));
        tokens.sort_by(|a, b| a.name.cmp(&b.name));
        tokens
    }

    fn reload(&self) -> Result<(), RecordError> {
        let _reloading = self.reloading.lock();
        let stored = self.records.all::<Token>(TOKENS)?.into_iter();
        let tokens = stored.map(|(_, token)| (token.hash.clone(), Arc::new(token)));
        self.by_hash.send_replace(tokens.collect());
        Ok(())
    }
}

impl Monitored for Tokens {
    fn findings(&self) -> Vec<Finding> {
        let finding = |token: Arc<Token>| {
            let (name, expires) = (&token.name, token.describe().expires.unwrap_or_default());
            Finding::warning(
                Kind::TokenExpiring,
                format!("the token {name} expires soon"),
            )
            .subject(name)
            .cause("it was created with --expires")
            .evidence(format!("it is valid until {expires}"))
            .next(format!(
                "give its users a new token, then run `basic-agent access revoke {name}`"
            ))
        };
        self.select(Token::expires_soon)
            .into_iter()
            .map(finding)
            .collect()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let valid = self.select(|token| !token.revoked && token.remaining_ms() > 0);
        encoder.gauge("access_tokens", "Valid access tokens", valid.len() as u64)
    }
}

impl Token {
    fn new(new: NewToken, secret: &str) -> Result<Self, TokenError> {
        let NewToken {
            name,
            role,
            tenant,
            expires,
        } = new;
        let allowed = |c: char| c.is_alphanumeric() || "-_.@".contains(c);
        if !name.starts_with(char::is_alphanumeric)
            || name.chars().count() > 64
            || !name.chars().all(allowed)
        {
            return Err(TokenError::Name);
        }
        let now = SystemTime::now();
        let expires_ms = match expires.as_deref().map(parse_duration) {
            None => None,
            Some(Ok(lifetime)) if lifetime.as_secs() > 0 && lifetime <= LIFETIME_MAX => {
                Some(millis(now + lifetime))
            }
            Some(_) => return Err(TokenError::Lifetime),
        };
        Ok(Self {
            name,
            role,
            tenant,
            created_ms: millis(now),
            expires_ms,
            revoked: false,
            hash: blake3::hash(secret.as_bytes()).to_string(),
        })
    }

    /// Only part of the hash, because keys appear in reports and logs.
    fn key(&self) -> &str {
        self.hash.get(..16).unwrap_or(&self.hash)
    }

    fn remaining_ms(&self) -> u64 {
        self.expires_ms
            .map_or(u64::MAX, |at| at.saturating_sub(millis(SystemTime::now())))
    }

    /// Tokens for a week or less are meant to expire, and get no warning.
    fn expires_soon(&self) -> bool {
        let lifetime = self.expires_ms.unwrap_or(0).saturating_sub(self.created_ms);
        !self.revoked && lifetime > 7 * DAY_MS && (1..3 * DAY_MS).contains(&self.remaining_ms())
    }

    fn describe(&self) -> AccessToken {
        let time = |ms| rfc3339(UNIX_EPOCH + Duration::from_millis(ms));
        AccessToken {
            name: self.name.clone(),
            role: self.role,
            tenant: self.tenant.clone(),
            created: time(self.created_ms),
            expires: self.expires_ms.map(time),
            token: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn revoking_a_name_covers_concurrently_created_tokens_and_ends_their_warnings() {
        let records = crate::testing::records();
        let tokens = Tokens::new(
            records.clone(),
            AuditLog::new(records.clone(), "n1".parse().unwrap()),
        );
        for (secret, age_days) in [("new", 0), ("old", 30)] {
            let new = json!({ "name": "ci", "role": "read", "expires": "1d" });
            let mut token = Token::new(serde_json::from_value(new).unwrap(), secret).unwrap();
            token.created_ms -= age_days * DAY_MS;
            records.put(TOKENS, token.key(), &token).await.unwrap();
        }
        tokens.reload().unwrap();
        let valid = || ["new", "old"].map(|secret| tokens.verify(secret).is_some());
        assert_eq!((valid(), tokens.findings().len()), ([true; 2], 1));
        tokens
            .revoke("ci", &Actor::new(None, None, None).unwrap())
            .await
            .unwrap();
        assert_eq!((valid(), tokens.findings().len()), ([false; 2], 0));
        assert!(!tokens.is_unused());
    }
}
