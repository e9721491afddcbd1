//! Backups in S3-compatible storage: encrypted, and with each chunk of content stored once.
//!
//! ```text
//! owner/, hosts/  who may write here; see crate::storage::owner
//! keys/ID         the objects' key, encrypted with a later one
//! locks/HOLDER    held while a node writes or deletes
//! chunks/ID       compressed content, or a part of an index. The id is a keyed hash of it
//! backups/NAME    a Summary in JSON. It is written last, so a backup is complete or absent
//! recent/FOLDER   the newest names in a folder, in JSON, because its listing may lag
//! settings/       see crate::settings
//! all others      see crate::continuous
//! ```
//!
//! A backup's index lists its frames, each as a tag (4 bytes) and a chunk's id (32). A download joins them into an
//! ordinary backup file. The storage needs only PUT, GET, DELETE and LIST. A GET must find the last PUT at once.

mod credentials;
mod download;
mod index;
mod lock;
mod recent;
mod retention;
mod transport;
mod upload;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use basic_agent_api_types::autopilot::{BackupFile, KeptBackup};
use basic_agent_config::{OffsiteConfig, StorageUrl, read_backup_secret};
use basic_sql::Omission;
use basic_sql::Position;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt as _};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;

use super::{CONCURRENCY, Cipher, Error, Id, Keys, Result, Storage};
use credentials::Credentials;
use transport::Address;

/// The backups below one prefix.
#[derive(Clone)]
pub struct Repository {
    url: StorageUrl,
    login: Arc<Login>,
}

struct Login {
    address: Address,
    region: String,
    credentials: Credentials,
    store: Arc<dyn ObjectStore>,
    given: Arc<Cipher>,
    session: OnceCell<Session>,
}

/// What the first request has found out.
struct Session {
    store: Arc<dyn ObjectStore>,
    keys: Keys,
}

/// An object as a GET has returned it.
pub(super) struct Found {
    sealed: Vec<u8>,
    /// When it was stored, in seconds since 1970 by the storage's clock.
    stored: i64,
}

/// What is known of a backup without its index.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// The id of its cluster.
    pub(crate) owner: String,
    /// Identifies the history of the backup's rows.
    pub(crate) position: Position,
    pub(crate) taken: Timestamp,
    pub(crate) finished: Timestamp,
    /// It replaces `taken` in the order of the backups, if a wrong clock has dated an earlier backup later.
    #[serde(default)]
    rank: Option<Timestamp>,
    pub(crate) omitted: Vec<String>,
    /// The same, with the reasons. An earlier release has stored none.
    #[serde(default)]
    omissions: Option<Vec<Omission>>,
    /// The compressed size, with the chunks that other backups share.
    bytes: u64,
    index: Vec<Id>,
}

impl Summary {
    fn omissions(&self) -> Vec<Omission> {
        Omission::of_stored(self.omissions.as_deref(), &self.omitted)
    }
}

/// The contents of `backups/`.
#[derive(Debug, Default)]
pub struct Catalog {
    /// The backups with their names, newest first.
    pub(crate) backups: Vec<(String, Summary)>,
    /// The objects that are not a backup of this key.
    pub unreadable: Vec<Error>,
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
        let address = Address::of(config, &url.bucket)?;
        let store = transport::connect(&address, &config.region, &url.bucket, credentials.clone())?;
        let login = Login {
            address,
            region: config.region.clone(),
            credentials,
            store: Arc::new(store),
            given: Arc::new(Cipher::new(&secret)),
            session: OnceCell::new(),
        };
        Ok(Self {
            url: url.clone(),
            login: Arc::new(login),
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
        let names = self.list_with_announced("backups").await?;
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
            .sort_by_key(|(_, summary)| std::cmp::Reverse(summary.rank()));
        Ok(catalog)
    }

    /// Finds out how the storage wants the bucket named, and which key the objects have.
    async fn session(&self) -> Result<&Session> {
        let login = &*self.login;
        let beginning = || async move {
            let bucket = &self.url.bucket;
            let mut store = login.store.clone();
            let envelopes = match self.list_in(&*store, "keys").await {
                Ok(envelopes) => envelopes,
                Err(error) => {
                    let address = login.address.after(&error, bucket).ok_or(error)?;
                    let credentials = login.credentials.clone();
                    let other = transport::connect(&address, &login.region, bucket, credentials)?;
                    store = Arc::new(other);
                    self.list_in(&*store, "keys").await?
                }
            };
            let name = login.given.envelope_name();
            let envelope = if envelopes.contains_key(name.trim_start_matches("keys/")) {
                Some(self.read_in(&*store, &name).await?)
            } else {
                self.find_in(&*store, &name).await?.map(|it| it.sealed)
            };
            let keys = Keys::new(login.given.clone(), envelope)?;
            Ok::<_, Error>(Session { store, keys })
        };
        login.session.get_or_try_init(beginning).await
    }

    pub(super) async fn keys(&self) -> Result<&Keys> {
        Ok(&self.session().await?.keys)
    }

    fn path(&self, name: &str) -> Path {
        Path::from(format!("{}/{name}", self.url.prefix))
    }

    /// The objects directly in a folder, by name. Another cluster's prefix may lie below it.
    pub(crate) async fn list(&self, folder: &str) -> Result<BTreeMap<String, ObjectMeta>> {
        let session = self.session().await?;
        self.list_in(&*session.store, folder).await
    }

    /// The folders in a folder, without a listing of what they hold.
    pub(crate) async fn folders(&self, folder: &str) -> Result<Vec<String>> {
        let (session, folder) = (self.session().await?, self.path(folder));
        let listing = session.store.list_with_delimiter(Some(&folder)).await?;
        let prefixes = listing.common_prefixes.iter();
        Ok(prefixes
            .filter_map(|prefix| prefix.filename().map(str::to_owned))
            .collect())
    }

    /// The names in a folder, for which the storage is asked to begin after `name`.
    pub(crate) async fn list_after(&self, folder: &str, name: &str) -> Result<Vec<String>> {
        let session = self.session().await?;
        let offset = self.path(&format!("{folder}/{name}"));
        let folder = self.path(folder);
        let start = format!("{folder}/");
        let mut objects = session.store.list_with_offset(Some(&folder), &offset);
        let mut names = Vec::new();
        while let Some(object) = objects.try_next().await? {
            let name = object.location.as_ref().strip_prefix(&start);
            names.extend(name.filter(|name| !name.contains('/')).map(str::to_owned));
        }
        Ok(names)
    }

    async fn list_in(
        &self,
        store: &dyn ObjectStore,
        folder: &str,
    ) -> Result<BTreeMap<String, ObjectMeta>> {
        let folder = self.path(folder);
        let mut found = BTreeMap::new();
        let mut objects = store.list(Some(&folder));
        let start = format!("{folder}/");
        while let Some(object) = objects.try_next().await? {
            let name = object.location.as_ref().strip_prefix(&start);
            if let Some(name) = name.filter(|name| !name.contains('/')) {
                found.insert(name.to_owned(), object);
            }
        }
        Ok(found)
    }

    /// The object as it is stored.
    pub(super) async fn read(&self, name: &str) -> Result<Vec<u8>> {
        let session = self.session().await?;
        self.read_in(&*session.store, name).await
    }

    async fn read_in(&self, store: &dyn ObjectStore, name: &str) -> Result<Vec<u8>> {
        match store.get(&self.path(name)).await {
            Err(object_store::Error::NotFound { .. }) => Err(Error::Missing(name.to_owned())),
            object => Ok(object?.bytes().await?.into()),
        }
    }

    /// Reads an object that may not exist, without relying on a listing to have it.
    pub(super) async fn find(&self, name: &str) -> Result<Option<Found>> {
        self.find_in(&*self.session().await?.store, name).await
    }

    async fn find_in(&self, store: &dyn ObjectStore, name: &str) -> Result<Option<Found>> {
        match store.get(&self.path(name)).await {
            Ok(object) => Ok(Some(Found {
                stored: object.meta.last_modified.timestamp(),
                sealed: object.bytes().await?.into(),
            })),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            // With a policy that limits listing to a prefix, S3 responds to a GET of a missing object with 403.
            Err(error @ object_store::Error::PermissionDenied { .. }) => {
                let (folder, short) = name.rsplit_once('/').unwrap_or(("", name));
                let is_listed = self.list_in(store, folder).await?.contains_key(short);
                if is_listed {
                    Err(error.into())
                } else {
                    Ok(None)
                }
            }
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Vec<u8>> {
        let object = self.read(name).await?;
        self.keys().await?.objects.open(name, &object)
    }

    async fn get_json<T: DeserializeOwned>(&self, name: &str) -> Result<T> {
        serde_json::from_slice(&self.get(name).await?).map_err(|_| Error::Corrupt(name.to_owned()))
    }

    pub(super) async fn put_sealed(&self, name: &str, sealed: Vec<u8>) -> Result<()> {
        let store = &self.session().await?.store;
        store.put(&self.path(name), sealed.into()).await?;
        Ok(())
    }

    async fn put_json(&self, name: &str, value: &impl Serialize) -> Result<()> {
        let json = serde_json::to_vec(value).map_err(io::Error::from)?;
        self.put(name, &json).await
    }

    pub(crate) async fn put(&self, name: &str, content: &[u8]) -> Result<()> {
        let sealed = self.keys().await?.objects.seal(name, content)?;
        self.put_sealed(name, sealed).await
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<()> {
        let store = &self.session().await?.store;
        match store.delete(&self.path(name)).await {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            deleted => Ok(deleted?),
        }
    }
}

impl Summary {
    fn rank(&self) -> Timestamp {
        self.rank.unwrap_or(self.taken)
    }

    /// Orders this backup after all in `catalog`.
    pub(crate) fn following(mut self, catalog: &Catalog) -> Self {
        let last = catalog.backups.first().map(|(_, summary)| summary.rank());
        let next = last.and_then(|last| last.checked_add(Duration::from_millis(1)).ok());
        self.rank = next.filter(|next| *next > self.taken);
        self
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
            kept.omissions = Some(summary.omissions());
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
