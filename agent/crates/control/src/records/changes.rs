//! Signals that a collection of records has changed.
//!
//! All subscribers of a collection share one watch. A signal carries no data, so subscribers reread the records.
//! Several changes may be coalesced into one signal.

use std::sync::Arc;
use std::time::Duration;

use basic_sync::model::Collection;
use basic_sync::net::{Handle, WatchError};
use dashmap::DashMap;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::warn;

use super::{System, Table};

/// Pause before the feed is read again after the store has failed.
const FAILED_PAUSE: Duration = Duration::from_secs(1);

/// Wakes whenever a collection has changed.
#[derive(Debug)]
pub struct Changes {
    seen: watch::Receiver<()>,
}

impl Changes {
    /// Waits for a change after the last one that this returned for. Waits forever once the replica has stopped.
    pub async fn changed(&mut self) {
        if self.seen.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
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
            tokio::spawn(async move { follow_always(&replica, table, &signals).await });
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

/// Signals changes for as long as the replica runs. Begins with a signal for every collection, because what has
/// changed before the first look at the feed is not known; so it does after a gap in the feed.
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
                // What came together is signalled once.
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
                sleep(FAILED_PAUSE).await;
            }
            WatchError::Stopped => std::future::pending::<()>().await,
        }
    }
}
