//! An agent's way into the storage. It follows the key file and the credentials file.
//!
//! A place keeps its first key. When the key file changes, the agent stores that first key encrypted with the new one.
//! So both open all backups, whichever of them a node or a recovery key has.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fmt, io};

use basic_agent_config::OffsiteConfig;
use basic_os::paths;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::{Cipher, Error, Location, Result, Storage};

/// An object in one of these folders shows which key the place has.
const PROOFS: [&str; 3] = ["chains", "owner", "backups"];

pub(crate) struct Access {
    pub(crate) location: Location,
    pub(crate) config: OffsiteConfig,
    state: Mutex<State>,
    has_earlier_key: AtomicBool,
}

#[derive(Default)]
struct State {
    /// The storage, and the files with which it was opened.
    open: Option<(Secrets, Storage)>,
    /// The key of the objects, as of the last success.
    cipher: Option<Arc<Cipher>>,
}

/// The hashes of the two files, if they can be read.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Secrets {
    pub(crate) key: Option<blake3::Hash>,
    credentials: Option<blake3::Hash>,
}

impl Access {
    pub(crate) fn new(location: Location, config: &OffsiteConfig) -> Self {
        Self {
            location,
            config: config.clone(),
            state: Mutex::default(),
            has_earlier_key: AtomicBool::new(false),
        }
    }

    /// Takes over the key that earlier settings have used, in case the new ones name another file.
    pub(crate) async fn inherit(&self, earlier: &Self) {
        let cipher = earlier.state.lock().await.cipher.clone();
        self.state.lock().await.cipher = cipher;
    }

    pub(crate) async fn secrets(&self) -> Secrets {
        let config = self.config.clone();
        let hash = |path: Option<PathBuf>| Some(blake3::hash(&paths::read(path?).ok()?));
        let reading = spawn_blocking(move || Secrets {
            key: hash(config.key_file),
            credentials: hash(config.credentials_file),
        });
        reading.await.unwrap_or_default()
    }

    /// The storage, with what the files hold now.
    pub(crate) async fn open(&self) -> Result<Storage> {
        let mut state = self.state.lock().await;
        let secrets = self.secrets().await;
        if let Some((_, storage)) = state.open.as_ref().filter(|(used, _)| *used == secrets) {
            return Ok(storage.clone());
        }
        let mut storage = self.connect().await?;
        // The files in a directory may each have their own key.
        if storage.bucket().is_some() || self.config.continuous {
            match (storage.prove().await, &state.cipher) {
                (Err(Error::WrongKey), Some(earlier)) => {
                    storage.add_key(earlier).await?;
                    warn!(location = %self.location, "the backup key has changed; both keys open the backups");
                    storage = self.connect().await?;
                }
                (Err(error), _) => return Err(error),
                (Ok(_), _) => {}
            }
        }
        let keys = storage.keys().await?;
        let is_earlier = (keys.as_ref()).is_some_and(|it| !Arc::ptr_eq(&it.given, &it.objects));
        self.has_earlier_key.store(is_earlier, Ordering::Relaxed);
        state.cipher = keys.map(|keys| keys.objects);
        state.open = Some((secrets, storage.clone()));
        Ok(storage)
    }

    /// Whether the objects are encrypted with another key than that of the key file.
    pub(crate) fn has_earlier_key(&self) -> bool {
        self.has_earlier_key.load(Ordering::Relaxed)
    }

    async fn connect(&self) -> Result<Storage> {
        let location = self.location.clone();
        let config = self.config.clone();
        let opening = spawn_blocking(move || Storage::open(&location, &config));
        opening.await.map_err(io::Error::from)?
    }
}

impl Storage {
    /// Fails unless the key opens what is stored. Returns false if nothing is.
    pub(crate) async fn prove(&self) -> Result<bool> {
        let Some(name) = self.proof().await? else {
            return Ok(false);
        };
        match self.get(name).await {
            Err(Error::Corrupt(_) | Error::Missing(_)) => Ok(false),
            object => object.map(|_| true),
        }
    }

    /// Lets this storage's key open the objects, if `earlier` is their key.
    async fn add_key(&self, earlier: &Cipher) -> Result<()> {
        let name = self.proof().await?.ok_or(Error::WrongKey)?;
        earlier.open(&name, &self.read(name.clone()).await?)?;
        let given = self.keys().await?.ok_or(Error::WrongKey)?.given;
        let envelope = given.seal_envelope(earlier)?;
        self.write(given.envelope_name(), envelope).await
    }

    async fn proof(&self) -> Result<Option<String>> {
        for folder in PROOFS {
            if let Some(name) = self.list(folder.to_owned()).await?.pop() {
                return Ok(Some(format!("{folder}/{name}")));
            }
        }
        Ok(None)
    }
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Access({})", self.location)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::tests::{set_key, settings, storage};

    #[tokio::test]
    async fn after_a_change_of_the_key_file_both_keys_open_everything() {
        let (directory, first) = storage("one");
        first.put("chains/1".into(), vec![1]).await.unwrap();
        let (location, config) = settings(directory.path());
        let access = Access::new(location, &config);
        access.open().await.unwrap();
        set_key(directory.path(), "two");
        let second = access.open().await.unwrap();
        assert!(access.has_earlier_key());
        second.put("chains/2".into(), vec![2]).await.unwrap();
        assert_eq!(second.get("chains/1".into()).await.unwrap(), [1]);
        assert_eq!(first.get("chains/2".into()).await.unwrap(), [2]);
    }

    #[tokio::test]
    async fn a_key_that_never_opened_the_place_is_not_passed_on() {
        let (directory, own) = storage("one");
        let (location, config) = settings(directory.path());
        let access = Access::new(location, &config);
        set_key(directory.path(), "wrong");
        access.open().await.unwrap();
        own.put("chains/1".into(), vec![1]).await.unwrap();
        set_key(directory.path(), "also wrong");
        assert!(matches!(access.open().await, Err(Error::WrongKey)));
        assert!(own.list("keys".into()).await.unwrap().is_empty());
        set_key(directory.path(), "one");
        assert!(access.open().await.unwrap().prove().await.unwrap());
    }
}
