//! The journal: every event of this node, in order, bounded, and on disk.
//!
//! The journal assigns each event an [`EventId`] and serves records from any retained position. The latest
//! [`MEMORY_RECORDS`] are in memory; older ones are read from files (see `store`). Appending never blocks: a
//! background task writes new records immediately and syncs at most once a second. A process crash loses about a
//! millisecond of events, and a power failure a second.
//!
//! Ids only increase: a run starts at its start time in milliseconds, or one past the last id on disk. A lost id is
//! never reused, so a reader that resumes from it sees no gaps or duplicates. If writes fail, as on a full disk,
//! the journal logs that once and continues in memory. On recovery it logs again and writes out what is still in
//! memory.

mod store;
mod writer;

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use basic_membership::NodeId;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::warn;

use super::filter::Filter;
use super::record::{EventId, Fact, Record, millis};

use store::{Opened, Store};

/// Records kept in memory.
pub const MEMORY_RECORDS: usize = 2_000;
/// Name of the directory in the data directory.
const DIRECTORY: &str = "events";

/// The journal. Clones share it.
#[derive(Debug, Clone)]
pub struct Journal(Arc<Shared>);

/// Why the records after a cursor cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Some of the records after the cursor are no longer retained.
    #[error(
        "events right after {cursor} are no longer retained; the journal starts after {first}: resume from there, or from \"first\""
    )]
    Gone {
        /// The requested cursor.
        cursor: EventId,
        /// The oldest valid cursor: every record after it is retained.
        first: EventId,
    },
    /// The cursor is beyond this node's last event.
    #[error(
        "this node has recorded no event {cursor}; its last is {newest}. A cursor is valid only for the node and data directory that issued it: resume from {newest}, or from \"first\""
    )]
    Unknown {
        /// The requested cursor.
        cursor: EventId,
        /// The last event.
        newest: EventId,
    },
    /// The files cannot be read.
    #[error("the older events cannot be read from disk: {reason}")]
    Unreadable {
        /// The IO error.
        reason: String,
    },
}

/// The journal's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JournalStatus {
    /// The oldest valid cursor: every record after it is retained.
    pub first: EventId,
    /// The last event.
    pub newest: EventId,
    /// Why events are kept in memory only, if they are.
    pub failure: Option<String>,
    /// Events that were evicted from memory before they could be written.
    pub unwritten: u64,
}

#[derive(Debug)]
struct Shared {
    own: NodeId,
    store: Option<Arc<Path>>,
    memory: Mutex<Memory>,
    newest: watch::Sender<EventId>,
    /// Asks the writer to make everything up to here durable.
    wanted: watch::Sender<EventId>,
    /// The id up to which records are durable.
    durable: watch::Sender<EventId>,
    disk: Mutex<Disk>,
}

/// The latest records, without a gap.
#[derive(Debug)]
struct Memory {
    records: VecDeque<Arc<Record>>,
    /// The id that precedes the first of them.
    after: EventId,
    next: EventId,
}

/// The state of the files.
#[derive(Debug)]
struct Disk {
    /// The low watermark: every record after it is on disk. `None` without files.
    low_watermark: Option<EventId>,
    failure: Option<String>,
    unwritten: u64,
}

/// An opened journal, its writer task, which runs until the agent stops, and the records of earlier
/// runs.
pub(super) struct Start<F> {
    pub(super) journal: Journal,
    pub(super) writing: F,
    pub(super) kept: Vec<Arc<Record>>,
}

/// Reads the records in a data directory, whether or not an agent is running on it. Empty if they
/// cannot be read.
pub(super) fn kept(data_dir: &Path) -> Vec<Arc<Record>> {
    let read = store::read(&data_dir.join(DIRECTORY), EventId::default(), usize::MAX);
    let found = read.ok().flatten();
    found.map_or_else(Vec::new, |(_, records)| records)
}

impl Journal {
    /// Opens the journal in a data directory. If that fails, logs the error and continues in
    /// memory.
    pub(super) fn open(
        data_dir: &Path,
        own: NodeId,
        now: SystemTime,
    ) -> Start<impl Future<Output = ()> + Send + use<>> {
        let since = now
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default();
        let start = millis(since).max(1);
        let directory = data_dir.join(DIRECTORY);
        let (opened, failure) = match Store::open(&directory, EventId(start - 1)) {
            Ok(opened) => (Some(opened), None),
            Err(error) => {
                warn!(%error, directory = %directory.display(), "events are kept in memory only: their files cannot be used");
                (None, Some(error.to_string()))
            }
        };
        let (store, kept, low_watermark) = match opened {
            Some(Opened {
                store,
                records,
                low_watermark,
            }) => (Some(store), records, low_watermark),
            None => (None, Vec::new(), EventId(start - 1)),
        };
        let last = kept
            .last()
            .map_or(low_watermark, |record: &Arc<Record>| record.id);
        let next = EventId(start.max(last.0.saturating_add(1)));
        let surplus = kept.len().saturating_sub(MEMORY_RECORDS);
        let (older, latest) = kept.split_at(surplus);
        let memory = Memory {
            records: latest.iter().cloned().collect(),
            after: older.last().map_or(low_watermark, |record| record.id),
            next,
        };
        let shared = Arc::new(Shared {
            own,
            store: store.as_ref().map(|_| Arc::from(directory)),
            memory: Mutex::new(memory),
            newest: watch::Sender::new(last),
            wanted: watch::Sender::new(last),
            durable: watch::Sender::new(last),
            disk: Mutex::new(Disk {
                low_watermark: store.as_ref().map(|_| low_watermark),
                failure,
                unwritten: 0,
            }),
        });
        Start {
            writing: writer::run(Arc::clone(&shared), store, last),
            journal: Journal(shared),
            kept,
        }
    }

    /// Appends a fact as the next record.
    pub(super) fn append(&self, fact: Fact) -> Arc<Record> {
        let mut memory = self.0.memory.lock();
        let record = Arc::new(Record {
            id: memory.next,
            fact,
            seen_by: self.0.own.clone(),
        });
        memory.next = EventId(memory.next.0.saturating_add(1));
        memory.records.push_back(Arc::clone(&record));
        if memory.records.len() > MEMORY_RECORDS
            && let Some(oldest) = memory.records.pop_front()
        {
            memory.after = oldest.id;
        }
        // Sent under the lock, so that the newest id never decreases.
        self.0.newest.send_replace(record.id);
        record
    }

    /// Watches the id of the newest record.
    pub fn newest(&self) -> watch::Receiver<EventId> {
        self.0.newest.subscribe()
    }

    /// The oldest valid cursor: every record after it is retained.
    pub fn first(&self) -> EventId {
        let in_memory = self.0.memory.lock().after;
        self.0
            .disk
            .lock()
            .low_watermark
            .unwrap_or(in_memory)
            .min(in_memory)
    }

    /// Up to `limit` consecutive records after `cursor`.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn after(
        &self,
        cursor: EventId,
        limit: usize,
    ) -> Result<Vec<Arc<Record>>, ReadError> {
        {
            let memory = self.0.memory.lock();
            let newest = *self.0.newest.borrow();
            if cursor > newest {
                return Err(ReadError::Unknown { cursor, newest });
            }
            if cursor >= memory.after {
                let begin = memory.records.partition_point(|record| record.id <= cursor);
                return Ok(memory.records.range(begin..).take(limit).cloned().collect());
            }
        }
        let found = self.read_disk(cursor, limit).await?;
        if found.is_empty() && limit > 0 {
            // They are neither on disk nor in memory, so they were never written.
            let first = self.0.memory.lock().after;
            return Err(ReadError::Gone { cursor, first });
        }
        Ok(found)
    }

    /// The latest `limit` records that match a filter, oldest first, and the cursor of the
    /// journal's end.
    ///
    /// # Errors
    /// [`ReadError::Unreadable`].
    pub async fn latest(
        &self,
        filter: &Filter,
        limit: usize,
    ) -> Result<(Vec<Arc<Record>>, EventId), ReadError> {
        let (mut found, newest, before) = {
            let memory = self.0.memory.lock();
            let passing = memory.records.iter().rev();
            let found: Vec<_> = passing
                .filter(|record| filter.passes(record))
                .take(limit)
                .cloned()
                .collect();
            (found, *self.0.newest.borrow(), memory.after)
        };
        let first = self.first();
        if found.len() < limit && first < before {
            let older = match self.read_disk(first, usize::MAX).await {
                Ok(older) => older,
                // Deleted meanwhile.
                Err(ReadError::Gone { .. }) => Vec::new(),
                Err(error) => return Err(error),
            };
            let missing = limit - found.len();
            let older = older.into_iter().rev();
            let older = older.filter(|record| record.id <= before && filter.passes(record));
            found.extend(older.take(missing));
        }
        found.reverse();
        Ok((found, newest))
    }

    /// The journal's current state.
    pub fn status(&self) -> JournalStatus {
        let first = self.first();
        let disk = self.0.disk.lock();
        JournalStatus {
            first,
            newest: *self.0.newest.borrow(),
            failure: disk.failure.clone(),
            unwritten: disk.unwritten,
        }
    }

    /// Waits until everything so far is durable, or the files fail, or `limit` has passed.
    pub(super) async fn flush(&self, limit: Duration) {
        let newest = *self.0.newest.borrow();
        if self.0.store.is_none() {
            return;
        }
        let mut durable = self.0.durable.subscribe();
        self.0.wanted.send_replace(newest);
        // Give up on a timeout or if the writer is gone. Disk errors have already been logged.
        let _ = timeout(limit, durable.wait_for(|durable| *durable >= newest)).await;
    }

    async fn read_disk(
        &self,
        cursor: EventId,
        limit: usize,
    ) -> Result<Vec<Arc<Record>>, ReadError> {
        let nothing = || {
            let first = self.0.memory.lock().after;
            ReadError::Gone { cursor, first }
        };
        let directory = self.0.store.clone().ok_or_else(nothing)?;
        let read = spawn_blocking(move || store::read(&directory, cursor, limit));
        let unreadable = |reason: String| ReadError::Unreadable { reason };
        let found = read
            .await
            .map_err(|error| unreadable(error.to_string()))?
            .map_err(|error| unreadable(error.to_string()))?;
        match found {
            Some((low_watermark, records)) if cursor >= low_watermark => Ok(records),
            Some((low_watermark, _)) => Err(ReadError::Gone {
                cursor,
                first: low_watermark,
            }),
            None => Err(nothing()),
        }
    }
}

impl Shared {
    /// The records in memory after `written`, and the id that they follow without a gap.
    fn unwritten(&self, written: EventId) -> (EventId, Vec<Arc<Record>>) {
        let memory = self.memory.lock();
        let begin = memory
            .records
            .partition_point(|record| record.id <= written);
        let records = memory.records.range(begin..).cloned().collect();
        (memory.after.max(written), records)
    }
}

#[cfg(test)]
mod tests;
