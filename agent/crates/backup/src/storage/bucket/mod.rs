//! Backups in S3-compatible storage: encrypted, and with each chunk of content stored once.
//!
//! ```text
//! owner/cluster   the cluster that may write here
//! locks/HOLDER    held while a node writes or deletes
//! chunks/ID       compressed content, or a part of an index. The id is a keyed hash of it
//! backups/NAME    a Summary in JSON. It is written last, so a backup is complete or absent
//! chains/, log/   see crate::continuous
//! ```
//!
//! A backup's index lists its frames, each as a tag (4 bytes) and a chunk's id (32). A download joins them into an
//! ordinary backup file. The storage needs only PUT, GET, DELETE and LIST, with S3's read-after-write consistency.

mod credentials;
mod download;
mod index;
mod lock;
mod retention;
mod transport;
mod upload;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::{fmt, io};

use basic_agent_api_types::autopilot::{BackupFile, KeptBackup};
use basic_agent_config::{OffsiteConfig, StorageUrl, read_backup_secret};
use basic_sql::Position;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt as _};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{CONCURRENCY, Cipher, Error, Result};
use credentials::Credentials;
pub(super) use index::Id;

const OWNER: &str = "owner/cluster";
/// The backups below one prefix.
#[derive(Clone)]
pub struct Repository {
    url: StorageUrl,
    store: Arc<dyn ObjectStore>,
    cipher: Arc<Cipher>,
}

/// What is known of a backup without its index.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// The [`Owner::id`] of its cluster.
    pub(crate) owner: String,
    /// Identifies the history of the backup's rows.
    pub(crate) position: Position,
    pub(crate) taken: Timestamp,
    pub(crate) finished: Timestamp,
    pub(crate) omitted: Vec<String>,
    /// The compressed size, with the chunks that other backups share.
    bytes: u64,
    index: Vec<index::Id>,
}

/// The contents of `backups/`.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Catalog {
    /// The backups with their names, newest first.
    pub(crate) backups: Vec<(String, Summary)>,
    /// The objects that are not a backup of this key.
    pub unreadable: Vec<Error>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Owner {
    /// The id is random, because clusters often have the same name.
    pub(crate) id: String,
    pub(crate) cluster: String,
}

impl Repository {
    /// Reads the key and the credentials, and sends no request. Blocks.
    ///
    /// # Errors
    /// If either is missing or unusable. Credentials are never taken from the environment or a metadata service.
    pub fn open(config: &OffsiteConfig, url: &StorageUrl) -> Result<Self> {
        let key = config.key_file.as_ref().ok_or(Error::Unset("key_file"))?;
        let secret = read_backup_secret(key).map_err(|fault| Error::File(key.clone(), fault))?;
        let file = (config.credentials_file.as_ref()).ok_or(Error::Unset("credentials_file"))?;
        let credentials =
            Credentials::read(file).map_err(|fault| Error::File(file.clone(), fault))?;
        Ok(Self {
            url: url.clone(),
            store: Arc::new(transport::connect(config, &url.bucket, credentials)?),
            cipher: Arc::new(Cipher::new(&secret)),
        })
    }

    /// Reads the summaries of all backups.
    ///
    /// # Errors
    /// If the storage fails, or all of them are encrypted with another key.
    pub async fn catalog(&self) -> Result<Catalog> {
        let read = |name: String| async move {
            let summary = self.get_json(&format!("backups/{name}")).await;
            summary.map(|summary| (name, summary))
        };
        let names = self.list("backups").await?.into_keys();
        let mut results = stream::iter(names).map(read).buffered(CONCURRENCY);
        let mut catalog = Catalog::default();
        while let Some(result) = results.next().await {
            match result {
                Ok(backup) => catalog.backups.push(backup),
                // The backup has just expired.
                Err(Error::Missing(_)) => {}
                Err(error @ (Error::Corrupt(_) | Error::WrongKey)) => {
                    catalog.unreadable.push(error);
                }
                Err(error) => return Err(error),
            }
        }
        if catalog.backups.is_empty()
            && catalog
                .unreadable
                .iter()
                .any(|it| matches!(it, Error::WrongKey))
        {
            return Err(Error::WrongKey);
        }
        catalog
            .backups
            .sort_by_key(|(_, summary)| std::cmp::Reverse(summary.taken));
        Ok(catalog)
    }

    /// Lets the next cluster that takes a backup own the prefix. Returns false if none did.
    ///
    /// # Errors
    /// If the storage fails, or the key is wrong.
    pub async fn release(&self) -> Result<bool> {
        match self.owner().await {
            Ok(None) => Ok(false),
            Ok(Some(_)) | Err(Error::Corrupt(_)) => self.delete(OWNER).await.map(|()| true),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn owner(&self) -> Result<Option<Owner>> {
        // With a policy that limits listing to a prefix, S3 responds to a GET of a missing object with 403.
        if self.list("owner").await?.is_empty() {
            return Ok(None);
        }
        match self.get_json(OWNER).await {
            Err(Error::Missing(_)) => Ok(None),
            owner => owner.map(Some),
        }
    }

    pub(crate) async fn claim(&self, owner: &Owner) -> Result<()> {
        self.put_json(OWNER, owner).await
    }

    fn path(&self, name: &str) -> Path {
        Path::from(format!("{}/{name}", self.url.prefix))
    }

    /// The objects directly in a folder, by name. Another cluster's prefix may lie below it.
    pub(crate) async fn list(&self, folder: &str) -> Result<BTreeMap<String, ObjectMeta>> {
        let folder = self.path(folder);
        let mut found = BTreeMap::new();
        let mut objects = self.store.list(Some(&folder));
        let start = format!("{folder}/");
        while let Some(object) = objects.try_next().await? {
            let name = object.location.as_ref().strip_prefix(&start);
            if let Some(name) = name.filter(|name| !name.contains('/')) {
                found.insert(name.to_owned(), object);
            }
        }
        Ok(found)
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Vec<u8>> {
        match self.store.get(&self.path(name)).await {
            Err(object_store::Error::NotFound { .. }) => Err(Error::Missing(name.to_owned())),
            object => self.cipher.open(name, &object?.bytes().await?),
        }
    }

    async fn get_json<T: DeserializeOwned>(&self, name: &str) -> Result<T> {
        serde_json::from_slice(&self.get(name).await?).map_err(|_| Error::Corrupt(name.to_owned()))
    }

    async fn put_sealed(&self, name: &str, sealed: Vec<u8>) -> Result<()> {
        self.store.put(&self.path(name), sealed.into()).await?;
        Ok(())
    }

    async fn put_json(&self, name: &str, value: &impl Serialize) -> Result<()> {
        let json = serde_json::to_vec(value).map_err(io::Error::from)?;
        self.put(name, &json).await
    }

    pub(crate) async fn put(&self, name: &str, content: &[u8]) -> Result<()> {
        self.put_sealed(name, self.cipher.seal(name, content)?)
            .await
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<()> {
        match self.store.delete(&self.path(name)).await {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            deleted => Ok(deleted?),
        }
    }
}

impl Catalog {
    /// The name of the newest backup. An unreadable backup may be the newest, and an older one must not take its place
    /// unnoticed.
    pub(crate) fn newest(self) -> Result<Option<String>> {
        match self.unreadable.into_iter().next() {
            Some(error) => Err(error),
            None => Ok(self.backups.into_iter().next().map(|(name, _)| name)),
        }
    }

    /// The backups, newest first.
    pub fn files(&self) -> Vec<KeptBackup> {
        let describe = |(name, summary): &(String, Summary)| {
            let mut kept = KeptBackup::default();
            kept.file = BackupFile {
                name: name.clone(),
                bytes: summary.bytes,
                taken: format!("{:.0}", summary.taken),
            };
            kept.omitted = Some(summary.omitted.clone());
            kept
        };
        self.backups.iter().map(describe).collect()
    }
}

impl fmt::Debug for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Repository({})", self.url)
    }
}
