//! The schedule of off-site backups.
//!
//! Every node with the settings looks at the storage when a backup is due, and the one that gets the lock takes it.
//! So no node has to hand the duty over.

use std::sync::Arc;
use std::time::Duration;

use basic_membership::{Cluster, MemberState};
use jiff::Timestamp;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::Backups;
use crate::place::{Entry, OWNER_INTERVAL, Place};
use crate::storage::{Catalog, Error, Summary, Title, backup_name};

/// The longest time between two attempts to get the lock.
const LOCK_INTERVAL: Duration = Duration::from_secs(10);
/// The storage is checked at least this often.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);
const FILES_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the owner of a prefix has to object to a request for it.
const OBJECTION_TIMEOUT: Duration = OWNER_INTERVAL.saturating_mul(3);

#[derive(Debug)]
pub(super) struct Remote {
    pub(super) place: Arc<Place>,
    /// Since when this node has seen a request for the prefix.
    requested: watch::Sender<Option<Instant>>,
}

/// The state of the prefix.
struct Look {
    entry: Entry,
    catalog: Catalog,
    /// The time until the next backup is due.
    delay: Duration,
}

impl Remote {
    pub(super) fn new(place: Arc<Place>) -> Self {
        Self {
            place,
            requested: watch::Sender::default(),
        }
    }

    /// Takes a requested prefix over once its owner has failed to object. Until then, returns the remaining time.
    async fn await_objection(&self, entry: &Entry) -> Result<Option<Duration>, Error> {
        if entry.title != Title::Requested {
            self.requested.send_replace(None);
            return Ok(None);
        }
        let since = self.requested.borrow().unwrap_or_else(Instant::now);
        self.requested.send_replace(Some(since));
        let remaining = OBJECTION_TIMEOUT.saturating_sub(since.elapsed());
        if remaining.is_zero() {
            entry.storage.take_over().await?;
        }
        Ok(Some(remaining))
    }
}

impl Backups {
    /// Takes a backup if one is due, and returns when to look again.
    pub(super) async fn attend(
        self: &Arc<Self>,
        remote: &Remote,
        cluster: &Cluster,
    ) -> Result<Duration, Error> {
        let interval = self.config.interval;
        // The data of a node that is cut off may be stale, so the others go first.
        let period = if sees_majority(cluster) {
            interval
        } else {
            interval + interval / 2
        };
        let Look {
            entry,
            catalog,
            delay,
        } = self.look(remote, period).await?;
        if let Some(remaining) = remote.await_objection(&entry).await? {
            return Ok(remaining);
        } else if !delay.is_zero() {
            // The prefix may have been released, and the continuous backup waits for the claim.
            self.claim(&entry).await?;
            return Ok(delay.min(CHECK_INTERVAL));
        }
        let is_storing_files = || {
            self.continuous
                .as_ref()
                .is_some_and(|it| it.is_storing_files())
        };
        if catalog.backups.is_empty() && is_storing_files() {
            self.claim(&entry).await?;
            while is_storing_files() {
                sleep(FILES_POLL_INTERVAL).await;
            }
        }
        let work = || async {
            let look = self.look(remote, period).await?;
            if look.delay.is_zero() && look.entry.title != Title::Requested {
                self.upload(&remote.place, look).await?;
            }
            Ok(())
        };
        let holder = format!("{}-{}", self.about.node, entry.ids[0]);
        let rivals = || {
            let members = cluster.members();
            let names = |id| {
                members
                    .iter()
                    .map(move |member| format!("{}-{id}", member.id))
            };
            Vec::from_iter(entry.ids.iter().flat_map(names))
        };
        let bucket = entry.storage.bucket().expect("the place is a bucket");
        while bucket.locked(&holder, &rivals(), work()).await?.is_none() {
            let share = f64::from(getrandom::u32().unwrap_or(0)) / f64::from(u32::MAX);
            sleep(LOCK_INTERVAL.min(interval).mul_f64(0.2 + 0.8 * share)).await;
            // Another node's backup may take hours, and this one may have been replaced meanwhile.
            remote.place.enter().await?;
        }
        Ok(self.look(remote, period).await?.delay.min(CHECK_INTERVAL))
    }

    /// Also updates the list of backups.
    async fn look(&self, remote: &Remote, period: Duration) -> Result<Look, Error> {
        let entry = remote.place.enter().await?;
        let catalog = entry.storage.catalog().await?;
        let mut delay = remaining(&catalog, &entry.ids, period);
        let newest = catalog
            .files()
            .first()
            .and_then(|kept| kept.file.taken.parse().ok());
        if newest < self.history.borrow().outdated_before {
            delay = Duration::ZERO;
        }
        self.history.send_modify(|history| {
            history.files = catalog.files();
            history.is_listed = true;
            history.next = Timestamp::now().checked_add(delay).ok();
            // Another node has since taken a backup, and applied the retention.
            let newest = history.files.first().map(|kept| &kept.file.name);
            history.unpruned.take_if(|(name, _)| Some(&*name) != newest);
        });
        Ok(Look {
            entry,
            catalog,
            delay,
        })
    }

    /// Returns the id under which this cluster owns the prefix.
    async fn claim(&self, entry: &Entry) -> Result<String, Error> {
        let mut owner = entry.owner.clone();
        if entry.title == Title::Free {
            owner.id.clone_from(&entry.ids[0]);
            owner.cluster.clone_from(&self.about.cluster);
            entry.storage.set_owner(&owner).await?;
        }
        Ok(owner.id)
    }

    async fn upload(self: &Arc<Self>, place: &Place, look: Look) -> Result<(), Error> {
        let id = self.claim(&look.entry).await?;
        place.add_members(&look.entry).await?;
        self.await_mirror().await;
        let taken = Timestamp::now();
        self.note_begun(taken);
        let name = backup_name(&self.about.node, taken);
        let (position, contents) = self.dump().await?;
        let summary = Summary::new(id, position, taken).following(&look.catalog);
        let config = &place.access.config;
        let storage = &look.entry.storage;
        let summary = storage.upload(summary, config.continuous, contents).await?;
        // A replaced site's backup must not become the newest, nor expire any.
        place.enter().await?;
        storage.complete(&name, &summary).await?;
        info!(name, "scheduled backup completed");
        let pruned = storage
            .prune(&name, self.config.keep.into(), config.retention)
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
