//! Flushes memtables to the base file on a background thread.

use std::iter::Peekable;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use super::super::{Finish, StoreError, Table, Writer};
use super::log::Log;
use super::{ACTIVE_BYTES_MAX, Applied, BEHIND_BYTES_MAX, Shared, set_applied};

/// The age of the oldest unflushed change that triggers a checkpoint.
const ACTIVE_AGE_MAX: Duration = Duration::from_secs(5);
/// How often the thread checks whether a checkpoint is due.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The backoff after a failed checkpoint.
const RETRY_BACKOFF: Duration = Duration::from_millis(250);

/// The approximate size of the changes flushed per transaction. Their pages are larger than the
/// changes, and must fit in the roughly 16 MB that the base has for them.
const PART_BYTES: usize = if cfg!(test) { 2_000 } else { 10 * 1024 * 1024 };

/// The checkpoint state.
#[derive(Default)]
pub(super) struct Checkpoints {
    stopping: bool,
    #[cfg(test)]
    crashed: bool,
    /// Whether a flush of all committed changes was requested.
    wanted: bool,
    /// The position that the running checkpoint will reach.
    frozen: Option<Applied>,
    /// The number of rows already flushed from the frozen memtable.
    flushed_rows: usize,
    /// The sequence number of the last record that is in the base.
    flushed_seq: u64,
    /// Why the last checkpoint failed, if it did.
    failed: Option<Failure>,
}

impl Checkpoints {
    /// The state for a base that is checkpointed up to the record `flushed_seq`.
    pub(super) fn new(flushed_seq: u64) -> Self {
        Self {
            flushed_seq,
            ..Self::default()
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Failure {
    Full,
    Other,
}

impl Failure {
    fn error(self) -> StoreError {
        match self {
            Self::Full => StoreError::Full(std::io::ErrorKind::StorageFull.into()),
            Self::Other => StoreError::Io(std::io::Error::other(
                "the store's file is too far behind the journal and could not be written; retrying",
            )),
        }
    }
}

impl Shared {
    /// Blocks while the base is too far behind. Fails if the checkpoint is failing.
    pub(super) fn wait_for_capacity(&self) -> Result<(), StoreError> {
        if self.memtables().active.bytes() < BEHIND_BYTES_MAX {
            return Ok(());
        }
        let mut checkpoints = self.checkpoints.lock();
        loop {
            if self.memtables().active.bytes() < BEHIND_BYTES_MAX {
                return Ok(());
            }
            if let Some(failure) = checkpoints.failed {
                return Err(failure.error());
            }
            self.changed.wait_for(&mut checkpoints, POLL_INTERVAL);
        }
    }

    /// Waits until the memtables are flushed or a checkpoint fails.
    pub(super) fn wait_until_flushed(&self) {
        let mut checkpoints = self.checkpoints.lock();
        while checkpoints.failed.is_none() && !self.memtables().are_empty() {
            checkpoints.wanted = true;
            self.changed.notify_all();
            self.changed.wait_for(&mut checkpoints, POLL_INTERVAL);
        }
    }

    /// Freezes the active memtable for the checkpoint thread, unless it is empty or another is still frozen.
    ///
    /// # Errors
    /// A new segment could not be started. The active memtable is not frozen and keeps growing.
    pub(super) fn freeze(&self, log: &mut Log) -> Result<(), StoreError> {
        // A staged record belongs to the current segment, so sync it before rotating.
        if let Err(error) = self.settle(log) {
            log.failed = Some(error);
        }
        let memtables = self.memtables();
        if memtables.frozen.is_some() || memtables.active.is_empty() {
            return Ok(());
        }
        // Readers must not wait for the rotation's sync. Only the log's holder fills or freezes a memtable.
        drop(memtables);
        log.rotate()?;
        let mut memtables = self.memtables_mut();
        memtables.frozen = Some(Arc::new(std::mem::take(&mut memtables.active)));
        memtables.active_since = None;
        drop(memtables);
        let mut checkpoints = self.checkpoints.lock();
        checkpoints.flushed_rows = 0;
        checkpoints.frozen = Some(Applied {
            seq: log.last_seq(),
            oldest: log.id(),
        });
        drop(checkpoints);
        self.changed.notify_all();
        Ok(())
    }

    /// The checkpoint thread's main loop.
    pub(super) fn checkpoint_until_stopped(&self) {
        Log::prepare(self.log.lock());
        loop {
            let stopping = self.wait_for_work();
            #[cfg(test)]
            if self.checkpoints.lock().crashed {
                return;
            }
            // Survive a panic: without this thread, writers would block forever.
            let outcome = catch_unwind(AssertUnwindSafe(|| self.checkpoint()));
            let outcome = outcome.unwrap_or_else(|_| Err(Failure::Other.error()));
            let failed = outcome.is_err();
            self.record(outcome);
            // Changes that could not be flushed are still in the journal.
            if stopping && (failed || self.memtables().active.is_empty()) {
                return;
            }
        }
    }

    fn checkpoint(&self) -> Result<(), StoreError> {
        if self.memtables().frozen.is_none() {
            self.freeze(&mut self.log.lock())?;
        }
        let frozen = self.checkpoints.lock().frozen;
        frozen.map_or(Ok(()), |applied| self.flush(&applied))
    }

    /// Waits until a checkpoint is due. Returns whether the store is shutting down.
    fn wait_for_work(&self) -> bool {
        let mut checkpoints = self.checkpoints.lock();
        if checkpoints.failed.is_some() && !checkpoints.stopping {
            self.changed.wait_for(&mut checkpoints, RETRY_BACKOFF);
            return checkpoints.stopping;
        }
        loop {
            let memtables = self.memtables();
            // A write that comes during this wait is not due before its end.
            let age = memtables
                .active_since
                .map_or(Duration::ZERO, |since| since.elapsed());
            let due = memtables.frozen.is_some()
                || memtables.active.bytes() >= ACTIVE_BYTES_MAX
                || age >= ACTIVE_AGE_MAX;
            drop(memtables);
            if due || checkpoints.stopping || checkpoints.wanted {
                return checkpoints.stopping;
            }
            self.changed
                .wait_for(&mut checkpoints, ACTIVE_AGE_MAX - age);
        }
    }

    /// Flushes the frozen memtable to the base and drops it.
    ///
    /// The flush is split so that each transaction's dirty pages fit in the base's cache. Otherwise
    /// redb would evict pages, then read and write them again. The base is inconsistent between two
    /// parts, which is safe: the frozen memtable shadows it for readers, and recovery replays all
    /// of the memtable's records because only the last part writes the checkpoint position.
    fn flush(&self, applied: &Applied) -> Result<(), StoreError> {
        let Some(frozen) = self.memtables().frozen.clone() else {
            return Ok(());
        };
        // Resume a failed flush. If it restarted, a large memtable might never finish on a disk
        // with intermittent errors.
        let flushed_rows = self.checkpoints.lock().flushed_rows;
        let mut rows = frozen.iter().skip(flushed_rows).peekable();
        let mut is_whole = false;
        while !is_whole {
            let mut count = 0;
            let written = self.base.write(&mut |writer| {
                (count, is_whole) = flush_part(&mut rows, writer)?;
                if is_whole {
                    set_applied(writer, applied)?;
                }
                Ok(Finish::Commit)
            });
            if written.is_err() {
                return self.reopen_failed_base(written);
            }
            self.checkpoints.lock().flushed_rows += count;
        }
        self.checkpoints.lock().flushed_seq = applied.seq;
        {
            let mut memtables = self.memtables_mut();
            memtables.renew_base(&*self.base)?;
            memtables.frozen = None;
        }
        // A writer may have frozen the next memtable already.
        self.checkpoints
            .lock()
            .frozen
            .take_if(|mark| mark == applied);
        let mut log = self.log.lock();
        log.remove_before(applied.oldest);
        Log::prepare(log);
        Ok(())
    }

    fn record(&self, outcome: Result<(), StoreError>) {
        let mut checkpoints = self.checkpoints.lock();
        checkpoints.failed = match outcome {
            Ok(()) => None,
            Err(StoreError::Full(_)) => Some(Failure::Full),
            Err(_) => Some(Failure::Other),
        };
        if checkpoints.failed.is_none() && self.memtables().are_empty() {
            checkpoints.wanted = false;
        }
        self.changed.notify_all();
    }

    /// Waits until everything committed before the call is in the base.
    ///
    /// It must not poll the base. A concurrent read shares redb's page cache and pins pages, so the
    /// writes of the flush would depend on thread timing, and a seed of the power loss tests could
    /// not be replayed.
    pub(super) fn checkpoint_now(&self) -> Result<(), StoreError> {
        let goal = self.log.lock().last_seq();
        let mut checkpoints = self.checkpoints.lock();
        checkpoints.failed = None;
        while checkpoints.flushed_seq < goal {
            if let Some(failure) = checkpoints.failed {
                return Err(failure.error());
            }
            checkpoints.wanted = true;
            self.changed.notify_all();
            self.changed.wait_for(&mut checkpoints, POLL_INTERVAL);
        }
        Ok(())
    }

    /// Simulates a crash: unflushed changes stay in the journal.
    #[cfg(test)]
    pub(super) fn crash(&self) {
        let mut checkpoints = self.checkpoints.lock();
        checkpoints.crashed = true;
        checkpoints.stopping = true;
        drop(checkpoints);
        self.changed.notify_all();
    }

    /// Whether the checkpoint thread is idle.
    #[cfg(test)]
    pub(super) fn is_idle(&self) -> bool {
        let checkpoints = self.checkpoints.lock();
        !checkpoints.wanted && checkpoints.frozen.is_none()
    }

    pub(super) fn stop_checkpoints(&self) {
        self.checkpoints.lock().stopping = true;
        self.changed.notify_all();
    }
}

/// Writes the next part. Returns its row count and whether it was the last.
fn flush_part<'b>(
    rows: &mut Peekable<impl Iterator<Item = (Table, &'b [u8], Option<&'b [u8]>)>>,
    writer: &mut dyn Writer,
) -> Result<(usize, bool), StoreError> {
    let (mut count, mut bytes) = (0, 0);
    while let Some((table, ..)) = rows.peek().copied() {
        if bytes >= PART_BYTES {
            return Ok((count, false));
        }
        let mut of_table = std::iter::from_fn(|| {
            let next = |(other, ..): &(Table, _, _)| *other == table && bytes < PART_BYTES;
            let (_, key, value) = rows.next_if(next)?;
            bytes += key.len() + value.map_or(0, <[u8]>::len);
            count += 1;
            Some((key, value))
        });
        writer.apply(table, &mut of_table)?;
    }
    Ok((count, true))
}
