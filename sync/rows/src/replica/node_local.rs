//! Tables that are not replicated. Other nodes get empty copies where they can.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use basic_database_types::Code;

use super::Replica;
use super::delta::Header;
use crate::engine::Mode;
use crate::error::Result;
use crate::schema::{Entry, Skip, Table};

/// An older copy of an unreplicated table is never dropped, because the peer may be being wiped.
const SCRATCH_AGE_MAX: Duration = Duration::from_secs(3600);

impl Replica {
    /// The tables that are neither replicated nor excluded, and whether each has rows.
    pub(crate) fn unreplicated_tables(&mut self) -> Result<BTreeMap<String, bool>> {
        let tables = self.catalog.tables.values().map(|local| &local.table);
        let tables = tables.filter(|table| {
            table
                .skip
                .as_ref()
                .is_some_and(|skip| *skip != Skip::Excluded)
        });
        let mut found = BTreeMap::new();
        for table in tables.cloned().collect::<Vec<_>>() {
            let has_rows = match self.has_rows(&table) {
                Err(error) if error.code == Code::Connection => return Err(error),
                // Row security or a missing module may hide them.
                result => result.unwrap_or(true),
            };
            found.insert(table.label(), has_rows);
        }
        Ok(found)
    }

    /// Creates and drops unreplicated tables like a peer. They are recorded under the peer's dot,
    /// because a change of this node's own would bring a dropped table back to the peer.
    pub(super) fn follow_node_local_tables(
        &mut self,
        header: &Header,
        is_joining: bool,
    ) -> Result<()> {
        let missing: Vec<_> = header
            .schema
            .keys()
            .filter(|label| self.catalog.table(label).is_none())
            .collect();
        self.create_node_local_tables(header);
        let mut followed: Vec<_> = missing
            .into_iter()
            .filter(|label| self.catalog.table(label).is_some())
            .collect();
        self.inspection
            .scratch
            .retain(|_, created| created.elapsed() < SCRATCH_AGE_MAX);
        if !is_joining {
            self.inspection.scratch.extend(
                followed
                    .iter()
                    .map(|label| ((*label).clone(), Instant::now())),
            );
        }
        for (label, theirs) in &header.schema {
            // Without an entry, the next inspection could replicate a table that the peer does not.
            if theirs.table.as_ref().is_some_and(Table::is_keyless)
                && !self.schema.entries.contains_key(label)
                && self.catalog.table(label).is_some()
            {
                followed.push(label);
            }
            let is_seen = self
                .schema
                .entries
                .get(label)
                .is_some_and(|own| header.head.vector.contains(own.dot));
            if let Some(table) = self
                .catalog
                .table(label)
                .filter(|table| table.skip.is_some())
                .cloned()
                && theirs.table.is_none()
                && is_seen
                && self.inspection.scratch.contains_key(label)
                && !self.excludes(label)
                && self.count_rows(&table)? == 0
            {
                self.ddl(&[format!("DROP TABLE {}", self.dialect.table(&table))])?;
                followed.push(label);
            }
        }
        if followed.is_empty() {
            return Ok(());
        }
        self.read_catalog()?;
        self.transaction(Mode::Capture, |this| {
            for label in followed {
                let local = this.catalog.tables.get(label).cloned();
                if local
                    .as_ref()
                    .is_none_or(|local| local.table.skip.is_some())
                {
                    let (table, storage) = local.map(|local| (local.table, local.storage)).unzip();
                    let entry = Entry {
                        table,
                        storage: storage.unwrap_or_default(),
                        epoch: this.head.epoch(label),
                        ..header.schema[label].clone()
                    };
                    this.schema.entries.insert(label.clone(), entry);
                }
            }
            this.save_schema()
        })
    }

    /// The application needs its unreplicated tables on every node. A failure must not stop replication.
    pub(super) fn create_node_local_tables(&mut self, header: &Header) {
        for table in header
            .schema
            .values()
            .filter_map(|entry| entry.table.as_ref())
        {
            // A copy must not turn out replicable, as that of a partitioned table would.
            let stays_local = (table.is_keyless() && table.skip.is_some())
                || table.options.contains("ENGINE=MyISAM")
                || matches!(table.skip, Some(Skip::ColumnType(_)));
            if (stays_local || self.excludes(&table.label()))
                && let Err(error) = self.create_tables([table], header.is_foreign)
            {
                tracing::warn!(%error, "could not create an unreplicated table; create it on this node");
            }
        }
    }
}
