//! The place of this cluster's backups. Everything that an agent stores there begins with [`Place::enter`].

mod hosts;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_cluster::records::{Records, Table};
use basic_agent_config::OffsiteConfig;
use basic_agent_types::finding::{Finding, Kind};
use basic_os::pace;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::warn;

use crate::storage::{Access, Error, Location, Owner, Result, Secrets, Storage, Title};
pub(crate) use hosts::Hosts;

/// The keys identify this cluster to the storage. Nodes that start together may each add one. A restore leaves them
/// out, so that a copy of a cluster does not expire the original's backups.
const IDS: Table = Table::new("agent.state.backup-ids");
const SECRETS_INTERVAL: Duration = Duration::from_secs(1);
/// The owner record is read this often. It is also the longest backoff after a refusal.
pub(crate) const OWNER_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Place {
    pub(crate) access: Access,
    records: Records,
    hosts: Hosts,
    refusal: watch::Sender<Option<Refusal>>,
    /// Signals a change of the secrets or of the owner record.
    changes: watch::Sender<()>,
}

/// The storage, and this cluster's right to it as of one moment.
pub(crate) struct Entry {
    pub(crate) storage: Storage,
    /// The ids by which the storage knows this cluster. Not empty.
    pub(crate) ids: Vec<String>,
    pub(crate) owner: Owner,
    /// One of [`Title::Own`], [`Title::Free`] and [`Title::Requested`].
    pub(crate) title: Title,
}

#[derive(Clone, Copy, Debug)]
enum Refusal {
    Replaced,
    Copied,
}

impl Place {
    pub(crate) fn new(
        location: Location,
        config: &OffsiteConfig,
        records: Records,
        hosts: Hosts,
    ) -> Arc<Self> {
        Arc::new(Self {
            access: Access::new(location, config),
            records,
            hosts,
            refusal: watch::Sender::default(),
            changes: watch::Sender::default(),
        })
    }

    /// Fails if the place belongs to another cluster, or to the one that this is a copy of.
    pub(crate) async fn enter(&self) -> Result<Entry> {
        let entry = self.check().await;
        let refusal = match &entry {
            Ok(_) | Err(Error::Foreign(_)) => None,
            Err(Error::Replaced) => Some(Refusal::Replaced),
            Err(Error::Copied) => Some(Refusal::Copied),
            Err(_) => return entry,
        };
        self.refusal.send_replace(refusal);
        entry
    }

    pub(crate) async fn add_members(&self, entry: &Entry) -> Result<()> {
        self.hosts.add_members(&entry.storage, &entry.ids).await
    }

    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Produces the signals of [`Self::changes`].
    pub(crate) async fn observe(&self) -> ! {
        let mut secrets: Secrets = self.access.secrets().await;
        let mut owner = None;
        let mut due = Instant::now();
        loop {
            pace::tick(SECRETS_INTERVAL).await;
            let before = std::mem::replace(&mut secrets, self.access.secrets().await);
            let mut has_changed = before != secrets;
            if has_changed || Instant::now() >= due {
                let reading = async { self.access.open().await?.owner().await };
                if let Ok(read) = reading.await {
                    self.note_replacement(&read);
                    has_changed |= owner.as_ref() != Some(&read);
                    owner = Some(read);
                }
                due = Instant::now() + OWNER_INTERVAL;
            }
            if has_changed {
                self.changes.send_replace(());
            }
        }
    }

    /// Reads the owner record now, instead of when [`Self::observe`] is due.
    pub(crate) async fn read_owner(&self) -> Result<()> {
        self.note_replacement(&self.access.open().await?.owner().await?);
        Ok(())
    }

    /// Returns once the owner record has shown that a recovery has replaced this cluster.
    pub(crate) async fn until_replaced(&self) {
        let mut refusal = self.refusal.subscribe();
        let _ = refusal
            .wait_for(|it| matches!(it, Some(Refusal::Replaced)))
            .await;
    }

    fn note_replacement(&self, owner: &Owner) {
        match known_ids(&self.records) {
            Ok(ids) if owner.title(&ids) == Title::Replaced => {
                self.refusal.send_replace(Some(Refusal::Replaced));
            }
            Ok(_) => {}
            Err(error) => {
                warn!(%error, "cannot read the ids by which the storage knows this cluster");
            }
        }
    }

    /// While this holds, the place's finding explains every other failure.
    pub(crate) fn is_refused(&self) -> bool {
        self.refusal.borrow().is_some()
    }

    pub(crate) fn finding(&self) -> Option<Finding> {
        let place = &self.access.location;
        let refusal = *self.refusal.borrow();
        let finding = match refusal {
            Some(Refusal::Replaced) => {
                let fact = format!("another site has taken over the backups in {place}");
                Finding::error(Kind::BackupPlaceTaken, fact)
                    .cause("a recovery or a promotion has replaced this cluster, so nothing that is written here is backed up or reaches that site")
                    .next("send the visitors to the other site; this one is stopping")
            }
            Some(Refusal::Copied) => {
                let fact = format!("this host stores no backups in {place}");
                Finding::error(Kind::BackupHostCopied, fact)
                    .cause(Error::Copied.to_string())
                    .next(format!("give a copy its own place with `basic-agent backup setup`; only if the original hosts are gone for good, run `basic-agent backup release {place}`"))
            }
            None if self.access.has_earlier_key() => {
                let fact =
                    format!("the backups in {place} are still encrypted with an earlier key");
                let finding = Finding::warning(Kind::BackupKeyChanged, fact);
                match place {
                    Location::Bucket(_) => finding
                        .cause("[backup] key_file has changed; both keys open all backups there")
                        .next("put the earlier key back, or if it has leaked, move to a new prefix with `basic-agent backup setup`"),
                    Location::Directory(_) => finding
                        .cause("[backup] key_file has changed; both keys open the continuous backup, but a recovery or a promotion needs the new one")
                        .next("keep the new output of `basic-agent backup recovery-key`, and give standby sites the new key; if the earlier key has leaked, move to a new directory"),
                }
            }
            None => return None,
        };
        Some(finding.subject("place"))
    }

    async fn check(&self) -> Result<Entry> {
        let storage = self.access.open().await?;
        let ids = cluster_ids(&self.records).await?;
        let mut owner = storage.owner().await?;
        let title = owner.title(&ids);
        match title {
            Title::Replaced => return Err(Error::Replaced),
            Title::Foreign => return Err(Error::Foreign(owner.cluster)),
            Title::Own | Title::Free => self.hosts.require_original(&storage, &ids).await?,
            _ => {}
        }
        if title == Title::Own && std::mem::take(&mut owner.is_requested) {
            warn!("a recovery has asked for the place of the backups; this cluster keeps it");
            storage.set_owner(&owner).await?;
        }
        Ok(Entry {
            storage,
            ids,
            owner,
            title,
        })
    }
}

impl Entry {
    /// A bucket's prefix must first be claimed, which the scheduled backups do.
    pub(crate) fn require_claim(self) -> Result<Self> {
        if self.title == Title::Own || self.storage.bucket().is_none() {
            Ok(self)
        } else {
            Err(io::Error::other("no scheduled backup has claimed the prefix").into())
        }
    }

    /// The ids of this cluster, and of those that it has replaced.
    pub(crate) fn lineage(&self) -> Vec<String> {
        [&self.ids[..], &self.owner.replaced].concat()
    }
}

fn known_ids(records: &Records) -> io::Result<Vec<String>> {
    let known = records.all::<bool>(IDS).map_err(io::Error::other)?;
    Ok(known.into_iter().map(|(id, _)| id).collect())
}

async fn cluster_ids(records: &Records) -> io::Result<Vec<String>> {
    let mut ids = known_ids(records)?;
    if ids.is_empty() {
        let id = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        ids.push(format!("{id:016x}"));
        records
            .put(IDS, &ids[0], &true)
            .await
            .map_err(io::Error::other)?;
    }
    Ok(ids)
}
