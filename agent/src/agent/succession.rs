//! Combines the two sources from which a node learns that its cluster was replaced: its peers and the storage.

use std::io;
use std::time::Duration;

use basic_agent_backup::service::CurrentBackups;
use basic_agent_cluster::generation::Evidence;
use basic_agent_cluster::members::generations::{Change, Generations};
use tokio::sync::watch;
use tokio::time::timeout;

/// How long an unreachable storage delays the start of the app.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Succession {
    generations: Generations,
    backups: CurrentBackups,
    is_checked: watch::Sender<bool>,
}

impl Succession {
    pub(super) fn new(generations: Generations, backups: CurrentBackups) -> Self {
        Self {
            generations,
            backups,
            is_checked: watch::Sender::new(false),
        }
    }

    /// Returns once [`Self::changed`] has asked both sources, and neither objects. A host that boots after a recovery
    /// must not accept a single write.
    pub(super) async fn checked(&self) {
        let _ = self
            .is_checked
            .subscribe()
            .wait_for(|is_checked| *is_checked)
            .await;
    }

    /// Returns once the agent must start again.
    pub(super) async fn changed(&self) -> Change {
        let by_peers = async {
            let (_, change) = tokio::join!(
                timeout(STORAGE_TIMEOUT, self.backups.read_owner()),
                self.generations.ask()
            );
            if let Some(change) = change {
                return change;
            }
            // The storage's verdict gets its turn before the app may start.
            tokio::task::yield_now().await;
            self.is_checked.send_replace(true);
            self.generations.changed().await
        };
        tokio::select! {
            biased;
            place = self.backups.until_replaced() => Change::Replaced(Evidence::Storage(place)),
            change = by_peers => change,
        }
    }

    pub(super) async fn record(&self, change: &Change) -> io::Result<()> {
        self.generations
            .record(change, self.backups.continuous_place())
            .await
    }

    pub(super) fn request_restart(&self, change: &Change) {
        self.generations.request_restart(change);
    }
}
