//! Signals that a collection of records has changed.
//!
//! All subscribers of a collection share one watch. A signal carries no data, so subscribers reread the records.
//! Several changes may be coalesced into one signal. For a collection that is too large to reread, [`Updates`]
//! returns the written records themselves.

use std::sync::Arc;
use std::time::Duration;

use basic_os::meter;
use basic_sync::model::Collection;
use basic_sync::net::{Handle, Watch, WatchError};
use dashmap::DashMap;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::warn;

use super::{RecordError, Records, System, Table};

/// Backoff before the feed is read again after a store error.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// Wakes whenever a collection has changed.
#[derive(Debug)]
pub struct Changes {
    seen: watch::Receiver<()>,
}

impl Changes {
    /// Waits for a change since the previous call returned. Waits forever once the replica has
    /// stopped.
    pub async fn changed(&mut self) {
        if self.seen.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// The records that are written to a collection.
pub struct Updates {
    pub(super) records: Records,
    pub(super) table: Table,
    /// `None` while all records have to be read.
    pub(super) watch: Option<Watch>,
    pub(super) has_failed: bool,
}

impl Updates {
    /// Waits for records and returns them in key order: all of them at first and after a gap in the feed, otherwise
    /// those written since the last call. Deletions are not reported. Cancel-safe.
    ///
    /// # Errors
    /// The store cannot be read. The next call reads all records again.
    pub async fn next<T: DeserializeOwned>(&mut self) -> Result<Vec<(String, T)>, RecordError> {
        if let Some(watch) = &mut self.watch {
            match watch.next_ready().await {
                Ok(seen) => {
                    let changes = seen.iter().map(|seen| &seen.item.change);
                    let parsed = changes.filter_map(|change| self.records.parse(change));
                    let mut written: Vec<_> = parsed.collect();
                    written.sort_by(|(a, _), (b, _)| a.cmp(b));
                    return Ok(written);
                }
                Err(WatchError::Gone) => {}
                Err(WatchError::Store(_)) => self.has_failed = true,
                Err(WatchError::Stopped) => std::future::pending().await,
            }
            self.watch = None;
        }
        if self.has_failed {
            sleep(RETRY_BACKOFF).await;
        }
        let collection = Collection::new(self.table.name())?;
        let watch = self.records.replica.watch(Some(collection), "", None);
        let all = self.records.all(self.table);
        self.watch = watch.ok().filter(|_| all.is_ok());
        self.has_failed = self.watch.is_none();
        all
    }
}

/// One signal for each collection.
#[derive(Debug)]
pub(super) struct Signals(DashMap<Table, watch::Sender<()>>);

impl Default for Signals {
    fn default() -> Self {
        Self(
            System::ALL
                .map(|system| (system.into(), watch::Sender::new(())))
                .into_iter()
                .collect(),
        )
    }
}

impl Signals {
    /// A feature's table is followed from its first use, so that an unused feature costs nothing.
    pub(super) fn of(self: &Arc<Self>, table: Table, replica: &Handle) -> Changes {
        let sender = self.0.entry(table).or_insert_with(|| {
            let (signals, replica) = (Arc::clone(self), replica.clone());
            tokio::spawn(meter::named("record changes", async move {
                follow_always(&replica, table, &signals).await;
            }));
            watch::Sender::new(())
        });
        Changes {
            seen: sender.subscribe(),
        }
    }

    fn send(&self, table: Table) {
        if let Some(sender) = self.0.get(&table) {
            sender.send_replace(());
        }
    }
}

/// Signals changes until the replica stops. Every collection is signalled at the start and after a
/// gap in the feed, because changes may have been missed.
pub(super) async fn signal(replica: Handle, signals: Arc<Signals>) {
    let following = System::ALL.map(|system| follow_always(&replica, system.into(), &signals));
    join_all(following).await;
}

async fn follow_always(replica: &Handle, table: Table, signals: &Signals) {
    let Ok(collection) = Collection::new(table.name()) else {
        return;
    };
    loop {
        let watching = replica.watch(Some(collection.clone()), "", None);
        signals.send(table);
        let ended = match watching {
            Ok(mut watch) => loop {
                // Changes that arrive together cause one signal.
                match watch.next_ready().await {
                    Ok(_) => signals.send(table),
                    Err(error) => break error,
                }
            },
            Err(error) => error,
        };
        match ended {
            WatchError::Gone => {}
            WatchError::Store(error) => {
                warn!(%error, "changes of the agents' records cannot be read");
                sleep(RETRY_BACKOFF).await;
            }
            WatchError::Stopped => std::future::pending::<()>().await,
        }
    }
}
