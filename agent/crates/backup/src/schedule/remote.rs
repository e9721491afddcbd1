//! The schedule of off-site backups.
//!
//! Every node with the settings looks at the storage when a backup is due, and the one that gets the lock takes it.
//! So no node has to hand the duty over.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_config::{OffsiteConfig, StorageUrl};
use basic_agent_control::records::{Records, Table};
use basic_membership::{Cluster, MemberState};
use jiff::Timestamp;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{info, warn};

use super::Backups;
use crate::storage::{Catalog, Error, Owner, Repository, Summary, backup_name};

/// The keys identify this cluster to the storage. Nodes that start together may each add one. A restore leaves them
/// out, so that a copy of a cluster does not expire the original's backups.
const IDS: Table = Table::new("agent.state.backup-ids");
/// The longest time between two attempts to get the lock.
const LOCK_INTERVAL: Duration = Duration::from_secs(10);
/// The storage is checked at least this often.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Debug)]
pub(super) struct Remote {
    pub(super) url: StorageUrl,
    pub(super) config: OffsiteConfig,
    pub(super) records: Records,
}

/// The ids by which the storage knows this cluster. Not empty.
pub(crate) async fn cluster_ids(records: &Records) -> io::Result<Vec<String>> {
    let known = records.all::<bool>(IDS).map_err(io::Error::other)?;
    let mut ids: Vec<_> = known.into_iter().map(|(id, _)| id).collect();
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

impl Backups {
    /// Takes a backup if one is due, and returns when to look again.
    pub(super) async fn attend(
        self: &Arc<Self>,
        remote: &Remote,
        cluster: &Cluster,
    ) -> Result<Duration, Error> {
        let config = remote.config.clone();
        let url = remote.url.clone();
        let opening = spawn_blocking(move || Repository::open(&config, &url));
        let repository = opening.await.map_err(io::Error::from)??;
        let ids = cluster_ids(&remote.records).await?;
        let interval = self.config.interval;
        // The data of a node that is cut off may be stale, so the others go first.
        let period = if sees_majority(cluster) {
            interval
        } else {
            interval + interval / 2
        };
        let (_, delay) = self.look(&repository, &ids, period).await?;
        if !delay.is_zero() {
            return Ok(delay.min(CHECK_INTERVAL));
        }
        let work = || async {
            match self.look(&repository, &ids, period).await? {
                (owner, Duration::ZERO) => self.upload(remote, &repository, owner, &ids[0]).await,
                _ => Ok(()),
            }
        };
        let holder = format!("{}-{}", self.about.node, ids[0]);
        while repository.locked(&holder, work()).await?.is_none() {
            let share = f64::from(getrandom::u32().unwrap_or(0)) / f64::from(u32::MAX);
            sleep(LOCK_INTERVAL.min(interval).mul_f64(0.2 + 0.8 * share)).await;
        }
        let (_, delay) = self.look(&repository, &ids, period).await?;
        Ok(delay.min(CHECK_INTERVAL))
    }

    /// Updates the list of backups, and returns the prefix's owner and the time until the next backup is due.
    async fn look(
        &self,
        repository: &Repository,
        ids: &[String],
        period: Duration,
    ) -> Result<(Option<Owner>, Duration), Error> {
        let owner = repository.owner().await?;
        if let Some(other) = owner.as_ref().filter(|owner| !ids.contains(&owner.id)) {
            return Err(Error::Foreign(other.cluster.clone()));
        }
        let catalog = repository.catalog().await?;
        let delay = remaining(&catalog, ids, period);
        self.history.send_modify(|history| {
            history.files = catalog.files();
            history.is_listed = true;
            history.next = Timestamp::now().checked_add(delay).ok();
            // Another node has since taken a backup, and applied the retention.
            let newest = history.files.first().map(|kept| &kept.file.name);
            history.unpruned.take_if(|(name, _)| Some(&*name) != newest);
        });
        Ok((owner, delay))
    }

    async fn upload(
        self: &Arc<Self>,
        remote: &Remote,
        repository: &Repository,
        owner: Option<Owner>,
        id: &str,
    ) -> Result<(), Error> {
        let id = owner.as_ref().map_or(id, |owner| &owner.id).to_owned();
        if owner.is_none() {
            let id = id.clone();
            let cluster = self.about.cluster.clone();
            repository.claim(&Owner { id, cluster }).await?;
        }
        let this = Arc::clone(self);
        let taken = Timestamp::now();
        let name = backup_name(&self.about.node, taken);
        let (rows, position) = self.rows().await?;
        let redis = self.snapshot().await;
        let summary = Summary::new(id, position, taken);
        repository
            .upload(&name, summary, move || this.contents(rows, redis))
            .await?;
        info!(name, "scheduled backup completed");
        let pruned = repository
            .prune(&name, self.config.keep.into(), remote.config.retention)
            .await;
        let pruned = pruned.inspect_err(|error| warn!(%error, "expired backups were not deleted"));
        let unpruned = pruned.err().map(|error| (name, error.to_string()));
        self.history
            .send_modify(|history| history.unpruned = unpruned);
        Ok(())
    }
}

/// A backup that a wrong clock has dated far ahead does not count.
fn remaining(catalog: &Catalog, ids: &[String], period: Duration) -> Duration {
    let own = catalog
        .backups
        .iter()
        .filter(|(_, summary)| ids.contains(&summary.owner));
    let ages = own.map(|(_, summary)| Timestamp::now().duration_since(summary.finished));
    let ages = ages.filter(|age| age.is_positive() || age.unsigned_abs() < period / 2);
    let delays = ages.map(|age| period.saturating_sub(age.try_into().unwrap_or_default()));
    delays.max().unwrap_or_default()
}

fn sees_majority(cluster: &Cluster) -> bool {
    let members = cluster.members();
    let count =
        |wanted: fn(&&basic_membership::Member) -> bool| members.iter().filter(wanted).count();
    count(|member| member.is_present()) > count(|member| member.state == MemberState::Failed)
}
