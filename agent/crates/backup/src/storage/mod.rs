//! Where the backups are kept: an S3-compatible bucket, or a directory.
//!
//! [`Storage`] reads and writes named objects in either, and the chunk store is built on that. Only the scheduled
//! backups have two forms: chunks in a bucket, and whole files in a directory. [`Location`] finds and reads both.
//!
//! ```text
//! owner/, hosts/             who may write here; see `owner`
//! keys/ID                    the objects' key, encrypted with a later one; see `access`
//! chunks/, uses/             see `chunks`
//! backups/                   see `scheduled`
//! settings/, shared-files/   see crate::series
//! mirror/, mirror-parts/     see crate::mirror
//! locks/, recent/            see `bucket`
//! all others                 see crate::continuous
//! ```

mod access;
mod bucket;
mod chunks;
mod cipher;
mod directory;
mod location;
mod owner;
mod scheduled;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use basic_agent_config::{OffsiteConfig, read_backup_secret};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::de::DeserializeOwned;
use tokio::task::spawn_blocking;

pub(crate) use access::{Access, Secrets};
use bucket::Bucket;
pub(crate) use chunks::{ChunkNamer, Chunker, Id, Uses};
use cipher::{Cipher, Keys};
use directory::Directory;
pub(crate) use directory::MARKER_FILE;
pub use location::Location;
pub(crate) use location::{Parts, StoredFile, backup_name, misdated, note_misdated, time_of};
pub(crate) use owner::{Owner, Title};
pub use scheduled::Catalog;
pub(crate) use scheduled::Summary;

/// Requests in flight.
pub(crate) const CONCURRENCY: usize = 4;
/// The folder with the logs of the further databases.
const DATABASES: &str = "databases";

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// Why the storage cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A setting is missing.
    #[error("[backup] {0} is not set")]
    Unset(&'static str),
    /// The key file or the credentials file cannot be used.
    #[error("the file {} {}", .0.display(), .1)]
    File(PathBuf, &'static str),
    /// The storage is unreachable, or refuses a request.
    #[error("the storage failed: {0}")]
    Storage(String),
    /// An object does not exist.
    #[error("the object {0} is missing from the storage")]
    Missing(String),
    /// An object fails its authentication.
    #[error("the object {0} is corrupt")]
    Corrupt(String),
    /// An object was written with another key.
    #[error("the backups there are encrypted with another key")]
    WrongKey,
    /// Another cluster owns the prefix.
    #[error(
        "the prefix belongs to another cluster, named {0:?}; choose another prefix, or if this cluster replaces that one, restore its backup and then run `basic-agent backup release URL`"
    )]
    Foreign(String),
    /// A recovery or a promotion has replaced this cluster.
    #[error("another site has taken over")]
    Replaced,
    /// The cluster runs on copies of its disks.
    #[error(
        "this cluster has stored its backups there from other hosts, so this one is a copy, or was moved"
    )]
    Copied,
    /// The backup cannot be read from the node, or written to a file.
    #[error(transparent)]
    Local(#[from] io::Error),
}

/// An open [`Location`].
#[derive(Clone, Debug)]
pub struct Storage {
    store: Store,
    /// What precedes the name of each object: nothing, or the folder of a further database's log.
    scope: String,
}

/// What a listing says about an object.
pub(crate) struct Object {
    pub(crate) size: u64,
    /// When it was stored, in seconds since 1970.
    pub(crate) stored: i64,
}

#[derive(Clone, Debug)]
enum Store {
    Bucket(Arc<Bucket>),
    Directory(Arc<Directory>),
}

impl Storage {
    /// Reads the key and the credentials. Blocks.
    ///
    /// # Errors
    /// If either is unusable.
    pub fn open(location: &Location, config: &OffsiteConfig) -> Result<Self> {
        let read =
            |key: &PathBuf| read_backup_secret(key).map_err(|it| Error::File(key.clone(), it));
        let store = match location {
            Location::Bucket(url) => Store::Bucket(Arc::new(Bucket::open(config, url)?)),
            Location::Directory(path) => {
                let secret = config.key_file.as_ref().map(read).transpose()?;
                Store::Directory(Arc::new(Directory::open(path.clone(), secret.as_deref())?))
            }
        };
        Ok(Self {
            store,
            scope: String::new(),
        })
    }

    /// The part that holds the log of the named further database, in the same layout. Without a name, it is the whole.
    pub(crate) fn of_database(&self, name: Option<&str>) -> Self {
        Self {
            store: self.store.clone(),
            scope: name.map_or_else(String::new, |name| format!("{DATABASES}/{name}/")),
        }
    }

    /// The names of the further databases that have a log here.
    pub(crate) async fn further_databases(&self) -> Result<Vec<String>> {
        match &self.store {
            Store::Bucket(bucket) => bucket.folders(DATABASES).await,
            Store::Directory(it) => blocking(it, |it| Ok(it.list(DATABASES)?)).await,
        }
    }

    fn scoped(&self, name: &str) -> String {
        format!("{}{name}", self.scope)
    }

    pub(crate) fn bucket(&self) -> Option<&Bucket> {
        match &self.store {
            Store::Bucket(bucket) => Some(bucket),
            Store::Directory(_) => None,
        }
    }

    pub(crate) async fn list(&self, folder: String) -> Result<Vec<String>> {
        let folder = self.scoped(&folder);
        match &self.store {
            Store::Bucket(bucket) => Ok(bucket.list(&folder).await?.into_keys().collect()),
            Store::Directory(it) => blocking(it, move |it| Ok(it.list(&folder)?)).await,
        }
    }

    /// Like [`Self::list`], and never without an object that [`Self::put_announced`] has stored.
    pub(crate) async fn list_with_announced(&self, folder: &str) -> Result<Vec<String>> {
        match &self.store {
            Store::Bucket(bucket) => bucket.list_with_announced(&self.scoped(folder)).await,
            Store::Directory(_) => self.list(folder.to_owned()).await,
        }
    }

    /// Stores an object that a deletion must not overlook, even if a bucket's listing lags.
    pub(crate) async fn put_announced(
        &self,
        folder: &str,
        name: &str,
        content: Vec<u8>,
    ) -> Result<()> {
        if let Store::Bucket(bucket) = &self.store {
            bucket.announce(&self.scoped(folder), name).await?;
        }
        self.put(format!("{folder}/{name}"), content).await
    }

    /// Like [`Self::list`], with only the names that sort after `name`.
    pub(crate) async fn list_after(&self, folder: String, name: String) -> Result<Vec<String>> {
        let mut names = match &self.store {
            Store::Bucket(bucket) => bucket.list_after(&self.scoped(&folder), &name).await?,
            Store::Directory(_) => self.list(folder).await?,
        };
        names.retain(|it| *it > name);
        Ok(names)
    }

    pub(crate) async fn objects(&self, folder: &str) -> Result<BTreeMap<String, Object>> {
        let folder = self.scoped(folder);
        match &self.store {
            Store::Bucket(bucket) => bucket.list(&folder).await,
            Store::Directory(it) => blocking(it, move |it| Ok(it.objects(&folder)?)).await,
        }
    }

    /// `None` for a directory without a key.
    async fn keys(&self) -> Result<Option<Keys>> {
        match &self.store {
            Store::Bucket(bucket) => Ok(Some(bucket.keys().await?.clone())),
            Store::Directory(directory) => Ok(directory.keys.clone()),
        }
    }

    /// Like [`Self::get`], without decrypting.
    async fn read(&self, name: String) -> Result<Vec<u8>> {
        let name = self.scoped(&name);
        match &self.store {
            Store::Bucket(bucket) => bucket.read(&name).await,
            Store::Directory(it) => blocking(it, move |it| it.read(&name)).await,
        }
    }

    /// Like [`Self::put`], without encrypting.
    async fn write(&self, name: String, object: Vec<u8>) -> Result<()> {
        let name = self.scoped(&name);
        match &self.store {
            Store::Bucket(bucket) => bucket.write(&name, object).await,
            Store::Directory(it) => blocking(it, move |it| Ok(it.write(&name, &object)?)).await,
        }
    }

    pub(crate) async fn get(&self, name: String) -> Result<Vec<u8>> {
        let name = self.scoped(&name);
        match &self.store {
            Store::Bucket(bucket) => bucket.get(&name).await,
            Store::Directory(it) => blocking(it, move |it| it.get(name)).await,
        }
    }

    pub(crate) async fn get_json<T: DeserializeOwned>(&self, name: String) -> Result<T> {
        let json = self.get(name.clone()).await?;
        serde_json::from_slice(&json).map_err(|_| Error::Corrupt(name))
    }

    pub(crate) async fn put(&self, name: String, content: Vec<u8>) -> Result<()> {
        let name = self.scoped(&name);
        match &self.store {
            Store::Bucket(bucket) => bucket.put(&name, &content).await,
            Store::Directory(it) => blocking(it, move |it| Ok(it.put(&name, &content)?)).await,
        }
    }

    pub(crate) async fn delete(&self, name: String) -> Result<()> {
        let name = self.scoped(&name);
        match &self.store {
            Store::Bucket(bucket) => bucket.delete(&name).await,
            Store::Directory(it) => blocking(it, move |it| Ok(it.delete(&name)?)).await,
        }
    }

    pub(crate) async fn delete_all(&self, folder: &str, names: Vec<String>) -> Result<()> {
        let names = Vec::from_iter(names.iter().map(|name| format!("{folder}/{name}")));
        let deletions = stream::iter(names).map(|name| self.delete(name));
        deletions.buffered(CONCURRENCY).try_collect().await
    }

    /// Removes a folder whose objects are deleted. In a directory, a crash may have left a temporary file there.
    pub(crate) async fn delete_folder(&self, folder: &str) {
        if let Store::Directory(directory) = &self.store {
            let folder = self.scoped(folder);
            let _ = blocking(directory, move |it| Ok(it.delete_folder(&folder)?)).await;
        }
    }
}

async fn blocking<T: Send + 'static>(
    directory: &Arc<Directory>,
    work: impl FnOnce(&Directory) -> Result<T> + Send + 'static,
) -> Result<T> {
    let directory = directory.clone();
    (spawn_blocking(move || work(&directory)).await).map_err(io::Error::from)?
}

#[cfg(test)]
pub(crate) mod tests {
    use std::path::Path;

    use tempfile::TempDir;

    use super::*;

    #[tokio::test]
    async fn a_further_databases_log_is_apart_from_the_first_ones() {
        let (_directory, whole) = storage("k");
        let further = whole.of_database(Some("ai"));
        assert!(whole.further_databases().await.unwrap().is_empty());
        whole.put_announced("chains", "1", vec![1]).await.unwrap();
        further.put_announced("chains", "2", vec![2]).await.unwrap();
        assert_eq!(whole.further_databases().await.unwrap(), ["ai"]);
        assert_eq!(whole.list_with_announced("chains").await.unwrap(), ["1"]);
        assert_eq!(further.list_with_announced("chains").await.unwrap(), ["2"]);
        further
            .delete_all("chains", vec!["1".into()])
            .await
            .unwrap();
        assert_eq!(whole.get("chains/1".into()).await.unwrap(), [1]);
        assert_eq!(further.get("chains/2".into()).await.unwrap(), [2]);
    }

    /// A backup directory that holds its own key file.
    pub(crate) fn storage(key: &str) -> (TempDir, Storage) {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join(MARKER_FILE), "").unwrap();
        set_key(directory.path(), key);
        let (location, config) = settings(directory.path());
        let storage = Storage::open(&location, &config).unwrap();
        (directory, storage)
    }

    pub(crate) fn settings(directory: &Path) -> (Location, OffsiteConfig) {
        let config = OffsiteConfig {
            key_file: Some(directory.join("key")),
            continuous: true,
            ..OffsiteConfig::default()
        };
        (Location::Directory(directory.to_owned()), config)
    }

    pub(crate) fn set_key(directory: &Path, key: &str) {
        basic_os::atomic::replace(&directory.join("key"), key.repeat(32).as_bytes()).unwrap();
    }
}
