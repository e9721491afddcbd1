//! Transactions that bypass the journal during bootstrap.
//!
//! The journal pays off for small transactions of scattered rows. A snapshot brings megabytes at a
//! time, in the order of the keys and each row once: the journal would only double what the disk
//! has to write, and hold it in memory meanwhile. So each transaction commits directly to the base,
//! as atomic and as durable as any. (PostgreSQL loads new tables this way, with
//! `wal_level = minimal`.)
//!
//! This is safe only if no older data can shadow the transaction. There must be no memtable and no
//! record that would be replayed on open, including one whose write or sync failed. Otherwise, or
//! if the base fails, the transaction uses the journal as usual; replaying a record is idempotent.

use std::sync::atomic::Ordering;

use super::super::{Finish, StoreError, Table};
use super::Shared;
use super::log::Log;
use super::memtables::Batch;

impl Shared {
    /// Whether a snapshot is taken over.
    pub(super) fn is_filling(&self) -> bool {
        self.filling.load(Ordering::Relaxed)
    }

    /// Whether the next transaction is to go straight into the base.
    pub(super) fn writes_through(&self, log: &Log) -> bool {
        self.is_filling() && !log.is_in_doubt() && self.memtables().are_empty()
    }

    /// Makes changes durable in the base, and shows them to readers.
    ///
    /// # Errors
    /// [`StoreError`]: the base has all of them or none, and readers see which.
    pub(super) fn write_through(&self, changes: &Batch) -> Result<(), StoreError> {
        let written = self.base.write(&mut |writer| {
            for table in Table::ALL {
                writer.apply(table, &mut changes.rows(table).range(&[], None))?;
            }
            Ok(Finish::Commit)
        });
        // Also after a failure, which may have come in the very last step: the next transaction
        // must build on what an opening would find. Where no view can be had, readers try again.
        let _ = self.layers_mut().renew_base(&*self.base);
        written
    }
}
