//! Follows one table on any node, in either topology.

use basic_database_types::{Code, Error};
use parking_lot::Mutex;

use super::Database;
use super::view::View;
use crate::engine::HasDialect;
use crate::error::Result;
use crate::replica::{self, Delta, RowChange, RowChanges, TableCursor};
use crate::schema::{Table, table_id};
use crate::vector::Vector;

/// Reads the captured state of one table.
#[derive(Debug)]
pub struct TableReader {
    database: Database,
    label: String,
    /// The table's structure, as of a version of the schema.
    table: Mutex<Option<(Vector, Table)>>,
}

impl Database {
    /// A reader for the table of this name, which need not exist yet.
    pub fn table(&self, name: &str) -> TableReader {
        TableReader {
            database: self.clone(),
            label: name.to_owned(),
            table: Mutex::default(),
        }
    }

    /// Whether this node's database has caught up and responds.
    pub fn is_readable(&self) -> bool {
        self.view().own.is_ready()
    }
}

impl TableReader {
    /// Calls `notify` now and whenever the table may have changed. Never returns.
    pub async fn follow(&self, notify: impl Fn()) {
        // In a shared database, another node may be the one that captures.
        let commits = |view: &View| {
            let peers = view.peers.values().filter(|_| view.config.shared);
            let total = peers.fold(view.own.vector.total(), |sum, peer| {
                sum.wrapping_add(peer.vector.total())
            });
            (view.own.lineage, total)
        };
        loop {
            let seen = commits(&self.database.view());
            notify();
            self.database.until(|view| commits(view) != seen).await;
        }
    }

    /// The rows that changed after `cursor`; all rows for the default cursor.
    pub async fn changes(&self, cursor: &TableCursor) -> Result<RowChanges> {
        let mut delta = self.delta(cursor.vector.clone()).await?;
        let mut next = delta.cursor(&self.label);
        if next.lineage == cursor.lineage && next.epoch < cursor.epoch {
            return Err(Error::new(Code::Busy, "it is being rebuilt").table(&self.label));
        }
        let rebuilt = cursor.lineage.is_some()
            && (next.lineage, next.epoch) != (cursor.lineage, cursor.epoch);
        if rebuilt {
            delta = self.delta(Vector::default()).await?;
            next = delta.cursor(&self.label);
        } else {
            next.vector.join(&cursor.vector);
        }
        self.table
            .lock()
            .take_if(|(version, _)| version != delta.schema_version());
        let table = self.structure().await?;
        self.table
            .lock()
            .get_or_insert_with(|| (delta.schema_version().clone(), table.clone()));
        Ok(RowChanges {
            cursor: next,
            rebuilt,
            table,
            delta,
        })
    }

    /// The current state of a [`RowChange::id`], or `None` if not even a tombstone is left.
    pub async fn row(&self, id: &str) -> Result<Option<RowChange>> {
        let (table, id) = (self.structure().await?, id.to_owned());
        self.database
            .read(move |db, config| RowChange::read(db, config.url.dialect(), &table, &id))
            .await
    }

    async fn structure(&self) -> Result<Table> {
        if let Some((_, table)) = &*self.table.lock() {
            return Ok(table.clone());
        }
        let label = self.label.clone();
        self.database
            .read(move |db, config| replica::read_table(db, config.url.dialect(), &label))
            .await
    }

    async fn delta(&self, base: Vector) -> Result<Delta> {
        let (shared, table) = (&self.database.0, Some(table_id(&self.label)));
        let recent = shared.recent.lock().export(&shared.config, &base)?;
        let file = match recent {
            Some(file) => file,
            None => {
                let _slot = shared.table_slots.acquire().await;
                self.database
                    .read(move |db, config| replica::export(db, config, &base, table))
                    .await?
            }
        };
        Delta::open(file, shared.config.url.dialect())
    }
}
