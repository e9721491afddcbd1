//! Stores the shared files whenever they change, because the app fails with yesterday's secrets.
//!
//! A version is a digest of the records (32 bytes), and a backup of their collections. A recovery merges that with
//! the scheduled backup's documents, so the newer of the two wins without a clock.

use std::io;
use std::time::Duration;

use basic_agent_cluster::keys::data::DATA_KEYS;
use basic_agent_cluster::records::shared_files::{CONTENTS, VERSIONS};
use basic_agent_cluster::records::{Records, Table};
use basic_agent_config::Config;
use basic_sync::backup::About;
use basic_sync::model::Collection;
use basic_sync::net::Handle;
use futures_util::future::select_all;
use jiff::Timestamp;
use serde::de::IgnoredAny;
use serde_json::Value;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tracing::info;

use crate::place::Place;
use crate::series::{Folder, Series};
use crate::service::Node;
use crate::storage::{Result, Storage};

/// The secret files need the data keys.
const TABLES: [Table; 3] = [DATA_KEYS, VERSIONS, CONTENTS];
/// A larger object cannot be downloaded from a bucket.
const BYTES_MAX: usize = 15 << 20;
/// Each version scans the whole store. So the pause after it is this many times as long as it took, up to the limit.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// This node's copy of the shared files.
#[derive(Clone, Debug)]
pub(crate) struct SharedFiles {
    records: Records,
    replica: Handle,
    about: About,
}

impl SharedFiles {
    pub(crate) fn new(config: &Config, node: &Node) -> Self {
        let collection = |table: Table| Collection::new(table.name()).expect("a valid constant");
        Self {
            records: node.records.clone(),
            replica: node.replica.clone(),
            about: About {
                cluster: config.node.cluster.to_string(),
                node: node.name().to_owned(),
                agent: basic_os::version::current().to_owned(),
                collections: Some(TABLES.map(collection).into()),
            },
        }
    }

    /// Keeps the stored files current. `report` gets the error of each attempt, if it has one.
    pub(crate) async fn keep(
        &self,
        place: &Place,
        series: Series<'_>,
        report: impl Fn(Option<String>),
    ) -> ! {
        loop {
            let mut changes = TABLES.map(|table| self.records.changes(table));
            let began = Instant::now();
            let outcome = self.store(place, series).await;
            report(outcome.as_ref().err().map(ToString::to_string));
            sleep(PAUSE_MAX.min(began.elapsed() * PAUSE_FACTOR)).await;
            if outcome.is_ok() {
                select_all(changes.iter_mut().map(|it| Box::pin(it.changed()))).await;
            } else {
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    async fn store(&self, place: &Place, series: Series<'_>) -> Result<()> {
        let this = self.clone();
        let reading = spawn_blocking(move || this.digest());
        let digest = reading.await.map_err(io::Error::from)??;
        let storage = place.enter().await?.require_claim()?.storage;
        let last = storage.version(Folder::SharedFiles, series, None).await;
        // A cluster without files stores a version only to supersede that of an earlier cluster.
        let is_current = last.is_ok_and(|last| match last {
            Some(last) => last.starts_with(digest.as_bytes()),
            None => digest == blake3::hash(b""),
        });
        if is_current {
            return Ok(());
        }
        let this = self.clone();
        let reading = spawn_blocking(move || this.read(digest));
        let content = reading.await.map_err(io::Error::from)??;
        let retention = place.access.config.retention;
        (storage.add_version(Folder::SharedFiles, series, content, retention)).await?;
        info!("the shared files are stored with the backups");
        Ok(())
    }

    /// Without records, it is the hash of no bytes. Blocks.
    fn digest(&self) -> io::Result<blake3::Hash> {
        let mut hasher = blake3::Hasher::new();
        let versions = self.records.all::<Value>(VERSIONS);
        for version in versions.map_err(io::Error::other)? {
            hasher.update(&serde_json::to_vec(&version)?);
        }
        // These records are added and deleted, and never changed.
        for table in [DATA_KEYS, CONTENTS] {
            let records = self.records.all::<IgnoredAny>(table);
            for (key, _) in records.map_err(io::Error::other)? {
                hasher.update(key.as_bytes()).update(b"\n");
            }
        }
        Ok(hasher.finalize())
    }

    /// The content of a version. Blocks.
    fn read(&self, digest: blake3::Hash) -> io::Result<Vec<u8>> {
        let mut content = digest.as_bytes().to_vec();
        let backup = self.replica.backup(self.about.clone());
        let mut backup = backup.map_err(io::Error::other)?;
        let now = Timestamp::now().as_millisecond().unsigned_abs();
        while let Some(bytes) = backup.next_bytes(now).map_err(io::Error::other)? {
            content.extend_from_slice(&bytes);
            if content.len() > BYTES_MAX {
                return Err(io::Error::other(format!(
                    "with their histories they exceed {} MiB, so only the scheduled backups have them",
                    BYTES_MAX >> 20
                )));
            }
        }
        Ok(content)
    }
}

impl Storage {
    /// The newest shared files, as an unencrypted backup. It is empty if none are stored.
    pub(crate) async fn shared_files(&self, series: Series<'_>) -> Result<Vec<u8>> {
        let newest = self.version(Folder::SharedFiles, series, None).await?;
        let mut content = newest.unwrap_or_default();
        Ok(content.split_off(blake3::OUT_LEN.min(content.len())))
    }
}
