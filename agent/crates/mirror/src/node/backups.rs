//! Stores the blueprint with the backups whenever the snapshot changes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basic_agent_cluster::backups::archive::{Destination, Keeper};
use tokio::time::{sleep, timeout};

use super::Mirror;
use crate::blueprint::Blueprint;
use crate::error::Result;
use crate::snapshot::Blob;

const INTERVAL_MIN: Duration = Duration::from_secs(30);
/// New packages and accounts make no snapshot.
const INTERVAL_MAX: Duration = Duration::from_secs(3600);

/// Withdraws the report of a failure when this node no longer stores backups.
struct Duty<'a>(&'a Mirror);

#[async_trait]
impl Keeper for Mirror {
    async fn keep(self: Arc<Self>, destination: &dyn Destination) -> ! {
        let _duty = Duty(&self);
        let mut stored = None;
        let mut has_failed = false;
        loop {
            let Ok(snapshot) = timeout(INTERVAL_MAX, self.snapshot_after(stored.take())).await
            else {
                continue;
            };
            let storing = async {
                let archive = destination.enter().await?;
                let blueprint = self.blueprint().await.map_err(io::Error::other)?;
                crate::archive::put(&*archive, &self.store, blueprint, destination.retention())
                    .await
            };
            let failure = storing.await.err().map(|error| error.to_string());
            tracing::debug!(failure, "attempted to store the mirror");
            stored = failure.is_none().then_some(snapshot);
            // One failure is expected, because only the first scheduled backup claims a new place.
            self.update(|own| own.backup_failure = failure.filter(|_| has_failed));
            has_failed = stored.is_none();
            let _ = self.backup_attempted.set(());
            sleep(INTERVAL_MIN).await;
        }
    }

    async fn first_attempt(&self) {
        if self.is_on() {
            self.backup_attempted.wait().await;
        }
    }
}

impl Mirror {
    /// Waits until the mirror is on, and this host has a snapshot with another index. Returns that index.
    async fn snapshot_after(&self, known: Option<Blob>) -> Blob {
        let mut own = self.own.subscribe();
        let mut settings = self.parts.settings.clone();
        loop {
            let index = own.borrow_and_update().head.as_ref().map(|head| head.index);
            if let Some(index) = index.filter(|_| index != known && self.is_on()) {
                return index;
            }
            tokio::select! {
                _ = own.changed() => {}
                Ok(()) = settings.changed() => {}
            }
        }
    }

    /// Its files are in this host's store.
    pub(super) async fn blueprint(self: &Arc<Self>) -> Result<Blueprint> {
        self.locked(|this| Blueprint::draw(&this.store, &this.settings()))
            .await
    }
}

impl Drop for Duty<'_> {
    fn drop(&mut self) {
        self.0.update(|own| own.backup_failure = None);
    }
}
