//! How the engines behave differently, where replication has to know.

use super::Dialect;

impl Dialect {
    /// DDL commits the open transaction, and others see each step of a migration.
    pub(crate) fn commits_ddl(self) -> bool {
        self == Self::Mysql
    }

    /// DDL blocks a table's readers until the transaction ends.
    pub(crate) fn ddl_blocks_reads(self) -> bool {
        self == Self::Postgres
    }

    /// It refuses to change what a view or trigger uses.
    pub(crate) fn tracks_dependencies(self) -> bool {
        self == Self::Postgres
    }

    /// Migrations change a table by copying it, even to add a column.
    pub(crate) fn alters_by_copying(self) -> bool {
        self == Self::Sqlite
    }

    /// A failed statement aborts the transaction, unless it has a savepoint.
    pub(crate) fn aborts_on_error(self) -> bool {
        self == Self::Postgres
    }

    /// REPLACE deletes the rows in its way without firing a trigger.
    pub(crate) fn replaces_silently(self) -> bool {
        self == Self::Sqlite
    }

    /// Reading an id counter takes a `SHOW CREATE TABLE`, and advancing it takes DDL.
    pub(crate) fn has_slow_counters(self) -> bool {
        self == Self::Mysql
    }

    /// The triggers of a table without a key log rowids, which VACUUM and dumps may change.
    pub(crate) fn logs_rowids(self) -> bool {
        self == Self::Sqlite
    }

    /// A file without a server. It has one writer at a time, and its storage is only page numbers.
    pub(crate) fn is_embedded(self) -> bool {
        self == Self::Sqlite
    }
}
