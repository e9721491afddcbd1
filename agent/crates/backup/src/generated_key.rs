//! The key of the backups in a directory, if `[backup] key_file` names none.
//!
//! Every node keeps it in its data directory, so each can read the others' backups, and the key outlives the node that
//! has made it. A node that lacks it asks the others. The first key is derived from the cluster secret, one way, so
//! nodes that start together make the same. A later rotation of the secret does not change it.

use std::future::pending;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use basic_agent_cluster::keys::KeyFile;
use basic_agent_cluster::records::{Records, Table};
use basic_agent_cluster::rpc::Rpc;
use basic_agent_config::{Config, Loaded, Sources, read_backup_secret};
use basic_agent_types::finding::{Finding, Kind};
use basic_os::{atomic, pace, paths};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use crate::CALL_TIMEOUT;
use crate::storage::{Location, Storage};

/// Offers a key or none, and returns the one that the other node has afterwards.
const METHOD: &str = "backups.key.1";
/// This file is in the data directory.
const FILE_NAME: &str = "generated-backup.key";
/// `backup recovery-key` creates this file beside the key, because it works without an agent.
const PRINTED_FILE_NAME: &str = "generated-backup.key.printed";
/// Begins the key's text. Such a key also opens the objects that an earlier release has stored without one.
const PREFIX: &str = "generated-";
const PURPOSE: &str = "basic-agent peer secret v1: backup key";
/// Has the record [`PRINTED`] once any node has printed the key.
const TABLE: Table = Table::new("agent.state.backup-key");
const PRINTED: &str = "printed";
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// This node's copy of the key. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct GeneratedKey {
    data_dir: PathBuf,
    rpc: Rpc,
    is_stored: watch::Sender<bool>,
}

/// The key's file on the host of a command, if there is one.
pub fn find(sources: &Sources) -> Option<PathBuf> {
    Some(sources.data_dir().join(FILE_NAME)).filter(|path| path.exists())
}

/// Ends the finding that asks for a copy of the key, if `key_file` is the generated one.
pub fn note_printed(key_file: &Path) -> io::Result<()> {
    if key_file.ends_with(FILE_NAME) {
        paths::write(key_file.with_file_name(PRINTED_FILE_NAME), "", 0o600)?;
    }
    Ok(())
}

pub(crate) fn is_generated(secret: &str) -> bool {
    secret.starts_with(PREFIX)
}

/// A warning while only the cluster's hosts have the key of its backups.
pub(crate) fn finding(key_file: &Path, records: &Records) -> Option<Finding> {
    let is_printed = || key_file.with_file_name(PRINTED_FILE_NAME).exists() || is_recorded(records);
    if !key_file.ends_with(FILE_NAME) || is_printed() {
        return None;
    }
    let fact = "the key of the backups has not been saved outside the cluster";
    let finding = Finding::warning(Kind::BackupKeyChanged, fact)
        .subject("recovery-key")
        .cause("the agent has generated it, and a recovery needs it once all hosts are lost")
        .next("run `sudo basic-agent backup recovery-key`, and keep its output in a safe place");
    Some(finding)
}

impl GeneratedKey {
    /// Also serves the other agents' calls. Blocks.
    pub(crate) fn new(data_dir: &Path, rpc: &Rpc) -> Self {
        let path = data_dir.join(FILE_NAME);
        let is_stored = watch::Sender::new(path.exists());
        let notifier = is_stored.clone();
        rpc.handle(METHOD, move |offered: Option<String>| {
            let keeping = keep(path.clone(), offered, notifier.clone());
            async move { keeping.await.map_err(|error| error.to_string()) }
        });
        Self {
            data_dir: data_dir.to_owned(),
            rpc: rpc.clone(),
            is_stored,
        }
    }

    /// Whether these settings use the key, and this node does not have it yet.
    pub(crate) fn is_lacking(&self, settings: &Config) -> bool {
        uses_it(settings) && !*self.is_stored.borrow()
    }

    /// The settings, with this key's file if they need one.
    pub(crate) fn add_to(&self, loaded: &Loaded) -> Config {
        let mut settings = loaded.config.clone();
        if uses_it(&settings) {
            settings.backup.key_file = Some(self.path());
            settings.offsite.key_file = Some(self.path());
        }
        settings
    }

    /// Gets the cluster's key, or makes it if the settings use it.
    ///
    /// Upgrade from 0.2.0: returns false if that must wait, because a member may run that release, which could not
    /// continue an encrypted log.
    pub(crate) async fn obtain(&self, settings: &Config) -> io::Result<bool> {
        let responses = self.exchange(None).await;
        let have_all_responded =
            responses.iter().all(Result::is_ok) && !self.rpc.has_stopped_member();
        let known = responses.into_iter().flatten().flatten().next();
        // A recovered node has the lost cluster's key as its `key_file`.
        let configured = settings.backup.key_file.as_deref();
        let recovered = configured.and_then(|path| read_backup_secret(path).ok());
        let key = match known.or(recovered.filter(|secret| is_generated(secret))) {
            Some(key) => key,
            None if !uses_it(settings) => return Ok(true),
            None if !have_all_responded && has_unencrypted_log(settings).await => return Ok(false),
            None => self.derive()?,
        };
        let own = keep(self.path(), Some(key), self.is_stored.clone()).await?;
        // A node that misses this asks when it starts.
        self.exchange(own).await;
        Ok(true)
    }

    /// Lets all nodes know once the key has been printed on this one.
    pub(crate) async fn report_printing(&self, records: &Records) -> ! {
        let _ = self.is_stored.subscribe().wait_for(|it| *it).await.is_ok();
        while !is_recorded(records) {
            if self.data_dir.join(PRINTED_FILE_NAME).exists()
                && let Err(error) = records.put(TABLE, PRINTED, &true).await
            {
                warn!(%error, "cannot record that the backup key has been printed");
            }
            pace::tick(POLL_INTERVAL).await;
        }
        pending().await
    }

    fn path(&self) -> PathBuf {
        self.data_dir.join(FILE_NAME)
    }

    async fn exchange(&self, offered: Option<String>) -> Vec<io::Result<Option<String>>> {
        let responses = self.rpc.call_all(METHOD, &offered, CALL_TIMEOUT).await;
        responses.into_iter().map(|(_, key)| key).collect()
    }

    fn derive(&self) -> io::Result<String> {
        let ring = KeyFile::in_directory(&self.data_dir).read();
        let ring = ring.map_err(io::Error::other)?;
        let ring = ring.ok_or_else(|| io::Error::other("the cluster's keys are missing"))?;
        let key = blake3::derive_key(PURPOSE, ring.in_use().secret.expose().as_bytes());
        Ok(format!("{PREFIX}{}", blake3::Hash::from(key)))
    }
}

fn uses_it(settings: &Config) -> bool {
    settings.backup.dir.is_some() && settings.backup.key_file.is_none()
}

fn is_recorded(records: &Records) -> bool {
    matches!(records.get(TABLE, PRINTED), Ok(Some(true)))
}

/// Stores `offered` unless the file exists, which is never replaced. Returns the key in the file.
async fn keep(
    path: PathBuf,
    offered: Option<String>,
    is_stored: watch::Sender<bool>,
) -> io::Result<Option<String>> {
    let keeping = spawn_blocking(move || {
        if !path.try_exists()? {
            let Some(key) = offered else {
                return Ok(None);
            };
            let mut file = tempfile::NamedTempFile::new_in(atomic::directory_of(&path))?;
            writeln!(file, "{key}")?;
            match atomic::persist_new(file, &path) {
                Ok(()) => info!(?path, "stored the generated key of the backups"),
                // Another node's offer has come first.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
        is_stored.send_replace(true);
        let unusable = |fault| io::Error::other(format!("{} {fault}", path.display()));
        read_backup_secret(&path).map(Some).map_err(unusable)
    });
    keeping.await?
}

/// A directory that cannot be read gets the key, so that nothing new is stored there without one.
async fn has_unencrypted_log(settings: &Config) -> bool {
    let location = Location::of(settings, &settings.offsite);
    let location = location.filter(|_| settings.offsite.continuous);
    match location.map(|location| Storage::open(&location, &settings.offsite)) {
        Some(Ok(storage)) => matches!(storage.prove().await, Ok(true)),
        _ => false,
    }
}
