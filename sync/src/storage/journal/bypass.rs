//! Transactions that bypass the journal during bootstrap.
//!
//! The journal pays off for small transactions of scattered rows. A snapshot delivers megabytes at
//! a time, in key order and with each row once. The journal would only double the disk writes and
//! buffer the data in memory. Each transaction therefore commits directly to the base, with the
//! same atomicity and durability. (PostgreSQL loads new tables this way, with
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
    /// Whether a snapshot is being installed.
    pub(super) fn is_bootstrapping(&self) -> bool {
        self.filling.load(Ordering::Relaxed)
    }

    /// Whether the next transaction bypasses the journal.
    pub(super) fn bypasses_log(&self, log: &Log) -> bool {
        self.is_bootstrapping() && !log.is_in_doubt() && self.memtables().are_empty()
    }

    /// Commits changes to the base and makes them visible to readers.
    ///
    /// # Errors
    /// [`StoreError`]: the base has all of the changes or none, and readers see the same.
    pub(super) fn write_to_base(&self, changes: &Batch) -> Result<(), StoreError> {
        let written = self.base.write(&mut |writer| {
            for table in Table::ALL {
                writer.apply(table, &mut changes.rows(table).range(&[], None))?;
            }
            Ok(Finish::Commit)
        });
        // Renew even after an error, because the commit may have failed in its last step: the next
        // transaction must build on what recovery would find. If renewal fails, readers retry it.
        let _ = self.memtables_mut().renew_base(&*self.base);
        written
    }
}
