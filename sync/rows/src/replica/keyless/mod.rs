//! Tables without a key, which replicate as multisets: which of them do, and since when.
//!
//! Their records are ordinary ones, under the keys of [`crate::multiset`]. No query finds a row by such
//! a key, so the shadow stands in for the table. `capture` and `delete` keep the two equal, and
//! `compare` checks that they are.

mod capture;
mod compare;
mod delete;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use basic_database_types::{Code, Error};

pub(super) use capture::Logs;

use super::Replica;
use super::delta::Header;
use crate::error::Result;
use crate::schema::{Catalog, Skip, Table};

/// By label, whether a table without a key is to be replicated, whatever the schema says so far.
pub(super) type Expected = BTreeMap<String, bool>;

impl Header {
    pub(super) fn keyless_tables(&self) -> Expected {
        let tables = self.schema.values().filter_map(|it| it.table.as_ref());
        let keyless = tables.filter(|table| table.is_keyless());
        keyless
            .map(|table| (table.label(), table.skip.is_none()))
            .collect()
    }
}

impl Replica {
    /// Whether a new table without a key is replicated.
    pub(crate) fn starts_multisets(&self) -> bool {
        self.policy.is_fenced && (self.head.is_upgraded || self.head.lineage.is_none())
    }

    /// The tables that could be replicated as multisets, but are not.
    pub(crate) fn waiting_multisets(&self) -> BTreeSet<String> {
        let tables = self.catalog.tables.values().map(|local| &local.table);
        let waiting = tables.filter(|table| can_be_multiset(table));
        waiting.map(Table::label).collect()
    }

    /// Starts to replicate these tables. Their rows replace those of the other nodes.
    pub(crate) fn start_multisets(&mut self, labels: BTreeSet<String>) -> Result<()> {
        let expected = labels.into_iter().map(|label| (label, true));
        self.expecting(expected.collect(), Self::inspect)
    }

    /// Runs `work` with a catalog that shows tables without a key as `expected`.
    pub(super) fn expecting<T>(
        &mut self,
        expected: Expected,
        work: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        if expected.is_empty() {
            return work(self);
        }
        let outer = mem::replace(&mut self.inspection.expected, expected);
        self.inspection.fingerprint.clear();
        let result = self.read_catalog().and_then(|()| work(self));
        self.inspection.expected = outer;
        (self.inspection.fingerprint, self.inspection.is_current) = (String::new(), false);
        result
    }

    /// Marks the tables of a new catalog that are replicated although they have no key.
    pub(super) fn admit_multisets(&self, catalog: &mut Catalog) {
        let locals = catalog.tables.iter_mut();
        for (label, local) in locals.filter(|(_, local)| can_be_multiset(&local.table)) {
            let entry = self.schema.entries.get(label);
            let is_replicated = match (
                entry.and_then(|entry| entry.table.as_ref()),
                self.inspection.expected.get(label),
            ) {
                (Some(old), _) if old.is_keyless() && old.skip.is_none() => true,
                (_, Some(expected)) => *expected,
                // The nodes may hold different rows, so one of them must start it for all.
                (Some(old), None) if old.skip.is_some() => false,
                // A table that others refer to usually gets its key back in a moment.
                (Some(old), None) if !self.schema.children(old).is_empty() => false,
                _ => self.starts_multisets(),
            };
            local.table.skip.take_if(|_| is_replicated);
        }
    }

    /// A table stays replicated when the cluster gives up its fenced writer.
    pub(super) fn unfenced_multisets(&self) -> impl Iterator<Item = Error> {
        let is_unfenced = !self.policy.is_fenced && !self.config.shared;
        let tables = self.catalog.replicable();
        tables
            .filter(move |table| is_unfenced && table.is_keyless())
            .map(|table| {
                let message = "it has no key and the writer is not fenced, so equal rows that two nodes insert at once merge into one";
                Error::new(Code::Advice, message)
                    .table(&table.label())
                    .next("remove [database] writes = anywhere, or give the table a key")
            })
    }
}

/// A deferrable unique key is checked by a row's key, and SQLite's triggers need `_rowid_`.
pub(super) fn can_be_multiset(table: &Table) -> bool {
    table.skip == Some(Skip::NoKey)
        && table.is_keyless()
        && table.stored().next().is_some()
        && table.uniques.iter().all(|unique| !unique.deferrable)
        && (table.columns.iter()).all(|column| !column.name.eq_ignore_ascii_case("_rowid_"))
}
