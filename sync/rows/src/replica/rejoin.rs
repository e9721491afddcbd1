//! Joining again after a migration tool has dropped the agent's tables, without losing the migration.
//!
//! A peer's copy restores the shadow. Rows that changed elsewhere meanwhile are the cluster's, and
//! every other difference is a local change.

use std::collections::{BTreeMap, BTreeSet};

use basic_database_types::{Code, Error};

use super::audit::Trust;
use super::shadow::Shadow;
use super::{Delta, Lineage, Merge, Replica};
use crate::engine::Mode;
use crate::error::Result;
use crate::object::digest;
use crate::record::Record;
use crate::vector::Vector;

/// What a database held when its connection ended.
#[derive(Clone)]
pub(crate) struct Former {
    lineage: Lineage,
    vector: Vector,
    /// The storage of each replicated table.
    storage: BTreeMap<String, String>,
    /// The objects that it had not been able to create.
    pending: BTreeSet<String>,
}

impl Replica {
    pub(crate) fn former(&self) -> Option<Former> {
        let tables = self
            .schema
            .entries
            .iter()
            .filter(|(_, entry)| entry.replicated().is_some());
        let pending = self
            .objects
            .registers
            .iter()
            .filter(|(_, register)| register.is_pending);
        Some(Former {
            pending: pending.map(|(label, _)| label.clone()).collect(),
            lineage: self.stored.head.lineage?,
            vector: self.stored.head.vector.clone(),
            storage: tables
                .map(|(label, entry)| (label.clone(), entry.storage.clone()))
                .collect(),
        })
    }

    /// Whether a table has outlived the agent's, which rules out that the database was loaded from a dump.
    pub(crate) fn has_table_of(&self, former: &Former) -> bool {
        let file = |storage: &str| storage.split('/').next().map(str::to_owned);
        let is_same = |(label, storage): (&String, &String)| {
            let local = self.catalog.tables.get(label);
            !storage.is_empty() && local.is_some_and(|local| file(&local.storage) == file(storage))
        };
        // Another SQLite file may well have the same pages.
        !self.dialect.is_embedded() && former.storage.iter().any(is_same)
    }

    /// Fails with [`Code::DifferentRows`] if the database must join like any other.
    pub(crate) fn rejoin(&mut self, mut delta: Delta, former: &Former) -> Result<()> {
        let refusal = |cause| Err(Error::new(Code::DifferentRows, cause));
        let (theirs, header) = (delta.header.head.clone(), &delta.header);
        if theirs.lineage.map(|lineage| lineage.id) != Some(former.lineage.id)
            || !former.vector.covers(&theirs.schema_dots)
            || !(self.policy.follows && theirs.is_upgraded)
        {
            return refusal("the cluster cannot follow its migration");
        }
        let (schema, mut registers) = (header.schema.clone(), header.objects.clone());
        for (label, register) in &mut registers {
            register.found = digest(register.wanted.as_ref());
            register.is_pending = former.pending.contains(label);
        }
        self.read_catalog()?;
        self.await_rest()?;
        self.install()?;
        // The cluster may know dots of this origin that this delta lacks.
        self.origin += 1;
        let recorded = self.transaction(Mode::Capture, |this| {
            (this.schema.entries, this.objects.registers) = (schema, registers);
            this.head.vector = former.vector.clone();
            this.head.vector.meet(&theirs.vector);
            this.head.counters = theirs.counters.only_pragmas();
            (this.head.term, this.head.is_upgraded) = (theirs.term, true);
            this.save_schema()?;
            let tables = this
                .schema
                .tables
                .values()
                .map(|table| (table.label(), Trust::All));
            this.head.unchecked = tables.collect();
            this.store_known_records(&mut delta)
        })?;
        // The schema decides which tables without a key are replicated.
        self.inspection.fingerprint.clear();
        if self.size()?.0 * 2 < recorded
            || self.catalog.replicable().count() * 2 < self.schema.tables.len()
        {
            return refusal("it has lost most of its tables or rows");
        }
        self.inspect()?;
        self.merge_delta(&mut delta.rewind()?, Merge::Converge)
    }

    /// Stores the records that the vector contains, and returns how many have a row.
    fn store_known_records(&mut self, delta: &mut Delta) -> Result<u64> {
        let (mut rows, none) = (0, Record::default());
        while let Some(page) = delta.page()? {
            for (table, records) in self.schema.by_table(page) {
                let is_news = |(dot, _): &(_, _)| !self.head.vector.contains(*dot);
                if table.is_keyless() && records.iter().any(is_news) {
                    let message = "it has no key, and has changed on another node meanwhile";
                    return Err(Error::new(Code::DifferentRows, message).table(&table.label()));
                }
                let known = records
                    .into_iter()
                    .filter(|(dot, _)| self.head.vector.contains(*dot));
                let known: Vec<_> = known
                    .map(|(dot, record)| {
                        (
                            &none,
                            Shadow {
                                dot,
                                record,
                                staged: false,
                            },
                        )
                    })
                    .collect();
                let visible = known
                    .iter()
                    .filter_map(|(_, shadow)| shadow.record.visible());
                rows += visible.count() as u64;
                self.store(&table, &known)?;
            }
        }
        Ok(rows)
    }
}
