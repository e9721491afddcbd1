//! Records the changes that no close event announces, for a write request whose response is held.
//!
//! A file that is still open is copied as far as it has been written, and a directory without watches is scanned. The
//! response waits for both, however long they take within its own limit.

use std::sync::Arc;
use std::time::Instant;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::entry::Key;
use crate::hold::{FILE_POLL, Held, Outcome, POLL};
use crate::tree::Tree;

#[derive(Default)]
pub(crate) struct Unclosed {
    /// The last scan for a response. The lock is held during a scan, so that responses share the next one.
    scan: tokio::sync::Mutex<Option<Scan>>,
}

#[derive(Clone, Copy)]
struct Scan {
    began: Instant,
    is_complete: bool,
}

impl Tree {
    /// Hands the changes in directories without watches to the scanner. Returns whether it has found all so far.
    pub(crate) async fn scan_unwatched(self: &Arc<Self>) -> bool {
        // The task keeps the lock until its scan ends, even if the response is abandoned.
        let scanning = tokio::spawn(self.clone().scan_since(Instant::now()));
        matches!(scanning.await, Ok(true))
    }

    async fn scan_since(self: Arc<Self>, asked: Instant) -> bool {
        let mut last = self.unclosed.scan.lock().await;
        if let Some(scan) = last.filter(|scan| scan.began >= asked) {
            return scan.is_complete;
        }
        let (began, tree) = (Instant::now(), self.clone());
        let is_complete = matches!(spawn_blocking(move || tree.survey()).await, Ok(Ok(())));
        *last = Some(Scan { began, is_complete });
        is_complete
    }

    /// Waits until the other nodes have this node's changes, with what has been written to these open files so far.
    pub(crate) async fn copy_open_files(&self, mut keys: Vec<Key>, held: &mut Held<'_>) -> Outcome {
        let (mut since, mut recorded) = (held.sent, Outcome::Replicated);
        loop {
            recorded = recorded.max(self.record_open_files(keys).await);
            let outcome = recorded.max(self.await_own_changes(held).await);
            // A file that was opened again before it could be sent is copied like any open one.
            let now = Instant::now();
            keys = self.progress.borrow().missed.keys_since(since);
            since = now;
            if keys.is_empty() || outcome > Outcome::Pending {
                return outcome;
            }
        }
    }

    /// Has the scanner record these files as they are. `Pending` if one is a database, which is never copied as a file.
    async fn record_open_files(&self, mut keys: Vec<Key>) -> Outcome {
        let mut databases = keys.extract_if(.., |key| self.databases.owns(key)).count();
        let (mut asked, mut backoff) = (None, FILE_POLL);
        while !keys.is_empty() {
            keys.iter().for_each(|key| self.watcher.demand_open(key));
            let asked = *asked.get_or_insert_with(Instant::now);
            let ticket = self.watcher.demand(None);
            // Deletions delay the ticket, but not the files before them.
            let is_examined = || self.watcher.purge(ticket).is_some();
            self.await_ticket(ticket, is_examined).await;
            if !self.is_scanned() {
                return Outcome::Isolated;
            }
            // What is left is being rewritten under a lock, or was truncated while it was read.
            let left = self.watcher.unrecorded(|events| events.first <= asked);
            keys.retain(|key| left.iter().any(|(unrecorded, _)| unrecorded == key));
            databases += keys.extract_if(.., |key| self.is_database(key)).count();
            if !keys.is_empty() {
                sleep(backoff).await;
                backoff = POLL.min(2 * backoff);
            }
        }
        if databases > 0 {
            Outcome::Pending
        } else {
            Outcome::Replicated
        }
    }

    /// The scanner reports a path that cannot be inspected.
    fn is_database(&self, key: &[u8]) -> bool {
        let stat = self.root.stat_of(key);
        matches!(
            stat.and_then(|stat| self.databases.covers(&self.root, key, stat)),
            Ok(true)
        )
    }
}
