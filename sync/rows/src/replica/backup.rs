//! What a backup needs to know beyond the rows, and loading a dump in place of the database.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::Replica;
use crate::dump;
use crate::error::Result;

/// The state of a database that its replicated rows lack.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Inventory {
    /// By `table.column`. The rows do not show the ids of deleted ones.
    pub(crate) last_ids: BTreeMap<String, u64>,
    /// The tables that are not replicated.
    pub(crate) tables: Vec<String>,
    /// Views, routines and triggers.
    pub(crate) objects: Vec<String>,
    /// Applying rows would fire one of the application's triggers.
    pub(crate) fires_triggers: bool,
}

impl Replica {
    pub(crate) fn inventory(&mut self) -> Result<Inventory> {
        let last_ids = self.last_ids()?;
        let tables = self.catalog.tables.iter();
        let skipped = tables.filter(|(_, local)| local.table.skip.is_some());
        let objects = self.catalog.object_names.iter();
        let objects = objects.filter(|name| !name.starts_with("sequence "));
        Ok(Inventory {
            last_ids,
            tables: skipped.map(|(label, _)| label.clone()).collect(),
            objects: objects.cloned().collect(),
            fires_triggers: (self.catalog.replicable())
                .any(|table| self.check_triggers(&table.label()).is_err()),
        })
    }

    /// Whether the application has created anything.
    pub(crate) fn has_tables(&mut self) -> Result<bool> {
        self.read_catalog()?;
        Ok(!self.catalog.tables.is_empty() || !self.catalog.object_names.is_empty())
    }

    /// Replaces the database, which then has to found a lineage. Returns where the old one was saved.
    pub(crate) fn load(&mut self, dump: &mut File) -> Result<Option<PathBuf>> {
        let has_tables = self.has_tables()?;
        let loaded = dump::load(&self.config, dump, has_tables);
        self.inspection.fingerprint.clear();
        let reloaded = self.reload();
        loaded.and_then(|saved| reloaded.map(|()| saved))
    }
}
