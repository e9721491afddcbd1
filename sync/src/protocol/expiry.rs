//! Document expiry: each node notifies its watchers once, by its own clock.
//!
//! Visibility depends only on a document's parts and the reader's clock, by the same rule on all
//! nodes (`model/document/view.rs`). This module's work is local: it gives an expiring document a
//! position in this node's feed and sends nothing.
//!
//! It tracks the next expiry time and the scan position in the index (`storage/expiries.rs`),
//! updated as documents are stored. An [`Input::Tick`](super::Input) at that time produces the
//! changes for watchers. A transaction expires at most [`EXPIRED_MAX`] documents and about
//! [`EXPIRED_BYTES_MAX`]. The rest is rescheduled immediately, so client writes can interleave. A
//! write to an overdue document expires it first (`storage/state.rs`).
//!
//! Setting the wall clock forward expires documents early, as it does for readers. Setting it back
//! makes them readable again, but watchers are not notified twice. A store failure is retried after
//! [`RETRY_BACKOFF`].
//!
//! **Why the values are kept.** A write made on another node before the expiry, such as one that
//! extends it, may arrive afterwards and make earlier values visible again. A node that had dropped
//! them would diverge, and the document alone cannot show whether such a write is in flight (see
//! `model/document/tests/expiry.rs`). Once every node has all writes up to the expiry time, a write
//! deletes the document (`stability.rs`).

use std::time::Duration;

use super::{Now, Replica};
use crate::model::Key;
use crate::storage::records::EntryRecord;
use crate::storage::state::{Stored, Storing};
use crate::storage::{Reader, StoreError, Writer, expiries};

/// Maximum number of documents that expire in one transaction.
const EXPIRED_MAX: usize = 256;
/// Approximate limit on the bytes of documents that expire in one transaction.
const EXPIRED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Backoff after a store failure.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// The expiry schedule.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Expiries {
    /// A lower bound on the next expiry time, in milliseconds since 1970; `None` if there is none.
    next_ms: Option<u64>,
    /// The index has no entry before this time.
    from_ms: u64,
    /// The time of the last expiry check.
    at: Now,
    /// The end of the backoff; nothing expires before it.
    resumes_at: Duration,
}

impl Expiries {
    pub(super) fn load(reader: &dyn Reader) -> Result<Self, StoreError> {
        let next_ms = expiries::first(reader, 0)?;
        Ok(Self {
            next_ms,
            from_ms: next_ms.unwrap_or(0),
            ..Self::default()
        })
    }

    /// Adds a backoff to a schedule that was reloaded after a failed transaction. `before` is the previous schedule.
    pub(super) fn after_failure(self, before: Self) -> Self {
        Self {
            at: before.at,
            resumes_at: before.at.elapsed + RETRY_BACKOFF,
            ..self
        }
    }

    /// When the next expiry check is due.
    pub(super) fn deadline(&self) -> Option<Duration> {
        let wait = Duration::from_millis(self.next_ms?.saturating_sub(self.at.wall_ms));
        Some(self.at.elapsed.saturating_add(wait).max(self.resumes_at))
    }

    fn record(&mut self, record: &EntryRecord) {
        if let Some(at_ms) = record.expires_at() {
            self.next_ms = Some(self.next_ms.map_or(at_ms, |next_ms| next_ms.min(at_ms)));
            self.from_ms = self.from_ms.min(at_ms);
        }
    }
}

impl Replica {
    /// Expires the documents that are due.
    pub(super) fn expire(&mut self, now: Now, writer: &mut dyn Writer) -> Result<(), StoreError> {
        self.expiries.at = now;
        let comes = |next_ms| next_ms <= now.wall_ms;
        if !self.expiries.next_ms.is_some_and(comes) || now.elapsed < self.expiries.resumes_at {
            return Ok(());
        }
        let due = expiries::due(writer, self.expiries.from_ms, now.wall_ms, EXPIRED_MAX)?;
        let mut bytes = 0;
        for due in due {
            if bytes >= EXPIRED_BYTES_MAX {
                break;
            }
            self.expiries.from_ms = due.at_ms;
            self.changed = true;
            let key = due.key()?;
            let storing = self.storing(now, &key);
            if let Some(record) = expiries::expire(writer, &mut self.header, &due, storing)? {
                bytes += record.document.weight();
                self.counters.expired += 1;
                self.record_change(key, record);
            }
        }
        self.expiries.next_ms = expiries::first(writer, self.expiries.from_ms)?;
        Ok(())
    }

    /// The current time and the history policy for storing a change to `key`.
    pub(super) fn storing(&self, now: Now, key: &Key) -> Storing {
        Storing {
            now_ms: now.wall_ms,
            keep: self.config.policies.of(key.collection()).history,
        }
    }

    /// Records a stored write for watchers and in the expiry schedule.
    pub(super) fn record_stored(&mut self, key: Key, stored: Stored) {
        let Stored { ended, record } = stored;
        if let Some(ended) = ended {
            self.counters.expired += 1;
            self.record_change(key.clone(), ended);
        }
        self.expiries.record(&record);
        self.record_change(key, record);
    }
}

#[cfg(test)]
mod tests;
