//! The objects below one prefix in S3-compatible storage. All of them are encrypted.
//!
//! ```text
//! locks/HOLDER    held while a node writes or deletes scheduled backups
//! recent/FOLDER   the newest names in a folder, in JSON, because its listing may lag
//! ```
//!
//! The storage needs only PUT, GET, DELETE and LIST. A GET must find the last PUT at once.

mod credentials;
mod lock;
mod recent;
mod transport;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::{fmt, io};

use basic_agent_config::{OffsiteConfig, StorageUrl, read_backup_secret};
use futures_util::TryStreamExt as _;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _};
use serde::Serialize;
use tokio::sync::OnceCell;

use super::{Cipher, Error, Keys, Object, Result};
use credentials::Credentials;
use transport::Address;

pub(crate) struct Bucket {
    url: StorageUrl,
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

impl Bucket {
    /// Reads the key and the credentials, and sends no request. Blocks.
    ///
    /// # Errors
    /// If either is missing or unusable. Credentials are never taken from the environment or a metadata service.
    pub(super) fn open(config: &OffsiteConfig, url: &StorageUrl) -> Result<Self> {
        let key = config.key_file.as_ref().ok_or(Error::Unset("key_file"))?;
        let secret = read_backup_secret(key).map_err(|fault| Error::File(key.clone(), fault))?;
        let file = (config.credentials_file.as_ref()).ok_or(Error::Unset("credentials_file"))?;
        let credentials =
            Credentials::read(file).map_err(|fault| Error::File(file.clone(), fault))?;
        let address = Address::of(config, &url.bucket)?;
        let store = transport::connect(&address, &config.region, &url.bucket, credentials.clone())?;
        Ok(Self {
            url: url.clone(),
            address,
            region: config.region.clone(),
            credentials,
            store: Arc::new(store),
            given: Arc::new(Cipher::new(&secret)),
            session: OnceCell::new(),
        })
    }

    /// Finds out how the storage wants the bucket named, and which key the objects have.
    async fn session(&self) -> Result<&Session> {
        let beginning = || async move {
            let bucket = &self.url.bucket;
            let mut store = self.store.clone();
            let envelopes = match self.list_in(&*store, "keys").await {
                Ok(envelopes) => envelopes,
                Err(error) => {
                    let address = self.address.after(&error, bucket).ok_or(error)?;
                    let credentials = self.credentials.clone();
                    let other = transport::connect(&address, &self.region, bucket, credentials)?;
                    store = Arc::new(other);
                    self.list_in(&*store, "keys").await?
                }
            };
            let name = self.given.envelope_name();
            let envelope = if envelopes.contains_key(name.trim_start_matches("keys/")) {
                Some(self.read_in(&*store, &name).await?)
            } else {
                self.find_in(&*store, &name).await?.map(|it| it.sealed)
            };
            let keys = Keys::new(self.given.clone(), envelope)?;
            Ok::<_, Error>(Session { store, keys })
        };
        self.session.get_or_try_init(beginning).await
    }

    pub(super) async fn keys(&self) -> Result<&Keys> {
        Ok(&self.session().await?.keys)
    }

    fn path(&self, name: &str) -> Path {
        Path::from(format!("{}/{name}", self.url.prefix))
    }

    /// The objects directly in a folder, by name. Another cluster's prefix may lie below it.
    pub(super) async fn list(&self, folder: &str) -> Result<BTreeMap<String, Object>> {
        let session = self.session().await?;
        self.list_in(&*session.store, folder).await
    }

    /// The folders in a folder, without a listing of what they hold.
    pub(super) async fn folders(&self, folder: &str) -> Result<Vec<String>> {
        let (session, folder) = (self.session().await?, self.path(folder));
        let listing = session.store.list_with_delimiter(Some(&folder)).await?;
        let prefixes = listing.common_prefixes.iter();
        Ok(prefixes
            .filter_map(|prefix| prefix.filename().map(str::to_owned))
            .collect())
    }

    /// The names in a folder, for which the storage is asked to begin after `name`.
    pub(super) async fn list_after(&self, folder: &str, name: &str) -> Result<Vec<String>> {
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
    ) -> Result<BTreeMap<String, Object>> {
        let folder = self.path(folder);
        let mut found = BTreeMap::new();
        let mut objects = store.list(Some(&folder));
        let start = format!("{folder}/");
        while let Some(object) = objects.try_next().await? {
            let name = object.location.as_ref().strip_prefix(&start);
            if let Some(name) = name.filter(|name| !name.contains('/')) {
                let size = object.size;
                let stored = object.last_modified.timestamp();
                found.insert(name.to_owned(), Object { size, stored });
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

    pub(super) async fn get(&self, name: &str) -> Result<Vec<u8>> {
        let object = self.read(name).await?;
        self.keys().await?.objects.open(name, &object)
    }

    pub(super) async fn write(&self, name: &str, sealed: Vec<u8>) -> Result<()> {
        let store = &self.session().await?.store;
        store.put(&self.path(name), sealed.into()).await?;
        Ok(())
    }

    async fn put_json(&self, name: &str, value: &impl Serialize) -> Result<()> {
        let json = serde_json::to_vec(value).map_err(io::Error::from)?;
        self.put(name, &json).await
    }

    pub(super) async fn put(&self, name: &str, content: &[u8]) -> Result<()> {
        let sealed = self.keys().await?.objects.seal(name, content)?;
        self.write(name, sealed).await
    }

    pub(super) async fn delete(&self, name: &str) -> Result<()> {
        let store = &self.session().await?.store;
        match store.delete(&self.path(name)).await {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            deleted => Ok(deleted?),
        }
    }
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Bucket({})", self.url)
    }
}
