//! Records the changes that no close event announces, for a write request whose response is held.
//!
//! A file that is still open is copied as far as it has been written, and a directory without watches is scanned. Both
//! cost time for each response, so both have a limit. Beyond it, the response is released as pending.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::warn;

use crate::entry::{Key, display};
use crate::hold::{Held, Outcome};
use crate::tree::Tree;

/// Each copy of an open file reads and writes all of it, so a larger log would stall the site.
pub(crate) const OPEN_COPY_MAX: u64 = 8 << 20;
/// How long no response waits for a file that is too large, or that another node writes too, ...
const BACKOFF: Duration = Duration::from_secs(120);
/// ... and for one that has kept changing in place while it was sent.
const CHURN_BACKOFF: Duration = Duration::from_secs(10);
/// A file is logged again once it has not been skipped for this long.
const SKIPPED_RETENTION: Duration = Duration::from_secs(3600);
const SKIPPED_MAX: usize = 1024;
/// After a longer scan, responses do not wait for another until this many times as long has passed.
const SCAN_MAX: Duration = Duration::from_secs(1);
const SCAN_BACKOFF: u32 = 60;

#[derive(Default)]
pub(crate) struct Unclosed {
    /// The open files that responses do not wait for, each until some time.
    skipped: Mutex<BTreeMap<Key, Instant>>,
    /// The last scan for a response. The lock is held during a scan, so that responses share the next one.
    scan: tokio::sync::Mutex<Option<Scan>>,
}

#[derive(Clone, Copy)]
struct Scan {
    began: Instant,
    took: Duration,
    is_complete: bool,
}

impl Tree {
    /// Hands the changes in directories without watches to the scanner. Returns whether it has found all so far.
    pub(crate) async fn scan_unwatched(self: &Arc<Self>) -> bool {
        // A slow scan goes on without the response, so that its duration becomes known.
        let scanning = tokio::spawn(self.clone().scan_since(Instant::now()));
        matches!(timeout(2 * SCAN_MAX, scanning).await, Ok(Ok(true)))
    }

    async fn scan_since(self: Arc<Self>, asked: Instant) -> bool {
        let mut last = self.unclosed.scan.lock().await;
        match *last {
            Some(scan) if scan.began >= asked => return scan.is_complete,
            Some(Scan { began, took, .. })
                if took > SCAN_MAX && asked < began + SCAN_BACKOFF * took =>
            {
                return false;
            }
            _ => {}
        }
        let (began, tree) = (Instant::now(), self.clone());
        let is_complete = matches!(spawn_blocking(move || tree.survey()).await, Ok(Ok(())));
        let took = began.elapsed();
        *last = Some(Scan {
            began,
            took,
            is_complete,
        });
        is_complete
    }

    /// Waits until the other nodes have what has been written to these open files so far.
    pub(crate) async fn copy_open_files(&self, mut keys: Vec<Key>, held: &mut Held<'_>) -> Outcome {
        let (asked, wanted) = (Instant::now(), keys.len());
        keys.retain(|key| self.may_copy_open(key));
        if keys.is_empty() {
            return Outcome::Pending;
        }
        keys.iter().for_each(|key| self.watcher.demand_open(key));
        let ticket = self.watcher.demand(None);
        // Deletions delay the ticket, but not the files before them.
        let is_examined = || self.watcher.purge(ticket).is_some();
        self.await_ticket(ticket, is_examined).await;
        let left = self.watcher.unrecorded(|events| events.first <= asked);
        let is_recorded = keys.len() == wanted && !left.iter().any(|(key, _)| keys.contains(key));
        let outcome = self.await_own_changes(held).await;
        let (is_refused, has_missed) = {
            let progress = self.progress.borrow();
            let mut followers = progress.followers.values();
            let is_refused = followers.any(|follower| follower.failed >= Some(asked));
            (is_refused, progress.missed >= Some(asked))
        };
        if is_refused {
            // Typically each node's app has this log open. The request's other files have arrived, so it must not fail.
            for key in &keys {
                self.skip_open(key, BACKOFF, "another node cannot store it");
            }
            return Outcome::Pending;
        } else if has_missed {
            for key in &keys {
                self.skip_open(key, CHURN_BACKOFF, "it changes while it is sent");
            }
        }
        if is_recorded {
            outcome
        } else {
            outcome.max(Outcome::Pending)
        }
    }

    /// Whether an open file of this size can be copied for a response.
    pub(crate) fn admits_open(&self, key: &[u8], size: u64) -> bool {
        if size > OPEN_COPY_MAX {
            self.skip_open(
                key,
                BACKOFF,
                "it is too large to be copied for each response",
            );
        }
        size <= OPEN_COPY_MAX
    }

    fn may_copy_open(&self, key: &[u8]) -> bool {
        let until = self.unclosed.skipped.lock().get(key).copied();
        let refused = self.busy.lock().get(key).copied();
        // A peer's version was refused if that node writes the file too. Only one of the two can win.
        until.is_none_or(|until| until <= Instant::now())
            && refused.is_none_or(|refused| refused.elapsed() > BACKOFF)
            && !self.databases.owns(key)
    }

    fn skip_open(&self, key: &[u8], backoff: Duration, cause: &str) {
        let mut skipped = self.unclosed.skipped.lock();
        skipped.retain(|_, until| until.elapsed() < SKIPPED_RETENTION);
        if skipped.len() >= SKIPPED_MAX {
            skipped.pop_first();
        }
        if skipped
            .insert(key.to_vec(), Instant::now() + backoff)
            .is_none()
        {
            let (directory, path) = (&self.name, display(key));
            warn!(
                directory,
                path,
                cause,
                "responses do not wait for a file that stays open; if it is a log, add it to `ignore`"
            );
        }
    }
}
