//! Encryption of stored data, which must outlive the cluster key that it was written under.
//!
//! Each cluster key has a data key, derived from it one way. A data key that has been used is stored as
//! `DATA-KEY/CLUSTER-KEY`, sealed under each installed cluster key. A rotation therefore rewrites no data, a retired
//! key cannot decrypt later data, and a backup can be read by any cluster with a key that was installed at the time.

use std::collections::BTreeMap;

use basic_agent_config::PeerSecret;
use basic_membership::KeyId;
use serde::{Deserialize, Serialize};

use super::ring::{InstalledKey, KeyRing};
use super::sealed::{self, SealedSecret};
use crate::records::{Batch, RecordError, Records, Table};

/// The sealed data keys.
pub const DATA_KEYS: Table = Table::new("agent.data-keys");
/// Takes the place of the cluster's name in a seal, so that a restore into another cluster works.
const PURPOSE: &str = "basic-agent peer secret v1: data key";

/// Encrypted bytes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Encrypted {
    key: KeyId,
    sealed: String,
}

/// Why data cannot be encrypted or decrypted.
#[derive(Debug, thiserror::Error)]
pub enum DataKeyError {
    /// No installed key decrypts the data.
    #[error(
        "no installed key decrypts it; after a restore, a node needs the secret of the cluster that took the backup"
    )]
    Missing,
    /// The system's random source failed.
    #[error("cannot generate random bytes")]
    Random(#[from] getrandom::Error),
    /// The store failed.
    #[error(transparent)]
    Record(#[from] RecordError),
}

impl Encrypted {
    /// Encrypts `plain`. Decryption needs the same `context`.
    pub async fn new(
        plain: &[u8],
        context: &str,
        ring: &KeyRing,
        records: &Records,
    ) -> Result<Self, DataKeyError> {
        let secret = blake3::derive_key(PURPOSE, ring.in_use().secret.expose().as_bytes());
        let secret = PeerSecret::parse(&hex::encode(secret), PURPOSE)
            .expect("64 hex digits are a valid secret");
        let key = InstalledKey::new(secret, 0);
        store(&key, ring, records).await?;
        Ok(Self {
            key: key.id,
            sealed: sealed::encrypt(&key, plain, context.as_bytes())?,
        })
    }

    /// The plain bytes.
    pub fn decrypt(
        &self,
        context: &str,
        ring: &KeyRing,
        records: &Records,
    ) -> Result<Vec<u8>, DataKeyError> {
        open(self.key, ring, records)?
            .and_then(|key| sealed::decrypt(&key, &self.sealed, context.as_bytes()))
            .ok_or(DataKeyError::Missing)
    }
}

/// The data keys that any of `documents` name, for a linked cluster that must decrypt them.
pub fn export(
    documents: &[&[u8]],
    ring: &KeyRing,
    records: &Records,
) -> Result<Vec<String>, RecordError> {
    let mut keys = BTreeMap::new();
    for (name, _) in records.all::<SealedSecret>(DATA_KEYS)? {
        let id = name.split('/').next().unwrap_or_default();
        // Within a JSON string, these quotes would be escaped.
        let field = format!("{{\"key\":\"{id}\"");
        let names =
            |json: &&[u8]| std::str::from_utf8(json).is_ok_and(|json| json.contains(&field));
        if documents.iter().any(names)
            && let Ok(id) = id.parse()
            && let Some(key) = open(id, ring, records)?
        {
            keys.insert(id, key.secret.expose().to_owned());
        }
    }
    Ok(keys.into_values().collect())
}

/// Stores a data key that a linked cluster has exported.
pub async fn import(key: PeerSecret, ring: &KeyRing, records: &Records) -> Result<(), RecordError> {
    store(&InstalledKey::new(key, 0), ring, records).await
}

/// Seals the data keys under newly installed keys, then deletes their copies under retired ones.
pub(super) async fn reseal(ring: &KeyRing, records: &Records) -> Result<(), RecordError> {
    for (name, sealed) in records.all::<SealedSecret>(DATA_KEYS)? {
        if let Some(Ok(id)) = name.split('/').next().map(str::parse)
            && let Some(key) = open(id, ring, records)?
        {
            store(&key, ring, records).await?;
            if ring.retired().contains_key(&sealed.under) && ring.find(sealed.under).is_none() {
                records.delete(DATA_KEYS, &name).await?;
            }
        }
    }
    Ok(())
}

fn open(id: KeyId, ring: &KeyRing, records: &Records) -> Result<Option<InstalledKey>, RecordError> {
    for under in ring.installed() {
        let sealed: Option<SealedSecret> = records.get(DATA_KEYS, &format!("{id}/{}", under.id))?;
        if let Some(secret) = sealed.and_then(|sealed| sealed.open(id, under, PURPOSE)) {
            return Ok(Some(InstalledKey::new(secret, 0)));
        }
    }
    Ok(None)
}

async fn store(key: &InstalledKey, ring: &KeyRing, records: &Records) -> Result<(), RecordError> {
    let mut batch = Batch::default();
    for under in ring.installed() {
        let name = format!("{}/{}", key.id, under.id);
        if records.text(DATA_KEYS, &name)?.is_none() {
            let sealed = SealedSecret::seal(key, under, PURPOSE)
                .expect("random numbers were available at startup");
            batch = batch.put(DATA_KEYS, &name, &sealed)?;
        }
    }
    records.write(batch).await
}
