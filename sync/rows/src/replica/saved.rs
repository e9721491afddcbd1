//! Private JSON Lines files with the rows and definitions that the agent is about to replace.
//!
//! A file is named after its content, so a retry does not add another.

use std::io::{BufWriter, Write};
use std::path::PathBuf;
use std::time::Duration;

use basic_os::{atomic, saved};
use serde_json::{Value as Json, json};
use tempfile::NamedTempFile;

use super::Replica;
use super::rows::row_json;
use crate::Config;
use crate::error::Result;
use crate::object::Object;
use crate::schema::Table;

/// Starts the names of the files that migrations leave. An application may truncate a table all day,
/// so the oldest are deleted beyond these limits.
const MIGRATED: &str = "rows-migrated-";
const MIGRATED_BYTES_MAX: u64 = 1 << 30;
const MIGRATED_FILES_MAX: usize = 1000;
const MIGRATED_AGE_MIN: Duration = Duration::from_secs(3600);

pub(super) struct SavedFile {
    directory: PathBuf,
    file: BufWriter<NamedTempFile>,
    hasher: blake3::Hasher,
}

impl SavedFile {
    pub(super) fn new(config: &Config) -> Result<Self> {
        Ok(Self {
            directory: config.directory.clone(),
            file: BufWriter::new(NamedTempFile::new_in(&config.directory)?),
            hasher: blake3::Hasher::new(),
        })
    }

    pub(super) fn add_object(&mut self, label: &str, object: &Object) -> Result<()> {
        self.add(&json!({ "object": label, "statements": object.create }))
    }

    /// Keeps the file until an operator deletes it. Returns its path, unless it is empty.
    pub(super) fn keep(self) -> Result<Option<PathBuf>> {
        self.persist("rows-")
    }

    pub(super) fn keep_for_a_while(self) -> Result<Option<PathBuf>> {
        let directory = self.directory.clone();
        let Some(path) = self.persist(MIGRATED)? else {
            return Ok(None);
        };
        let mut files = saved::list(&directory, MIGRATED)?;
        files.sort_by_key(|file| file.age);
        saved::evict(&files, |file, newer| {
            file.age > MIGRATED_AGE_MIN
                && (newer.count >= MIGRATED_FILES_MAX || newer.bytes > MIGRATED_BYTES_MAX)
        })?;
        Ok(Some(path))
    }

    fn add(&mut self, line: &Json) -> Result<()> {
        let line = format!("{line}\n");
        self.hasher.update(line.as_bytes());
        Ok(self.file.write_all(line.as_bytes())?)
    }

    fn persist(self, prefix: &str) -> Result<Option<PathBuf>> {
        if self.hasher.count() == 0 {
            return Ok(None);
        }
        let file = self.file.into_inner().map_err(|error| error.into_error())?;
        let name = format!("{prefix}{}.jsonl", &self.hasher.finalize().to_hex()[..16]);
        let path = self.directory.join(name);
        file.persist(&path)
            .map_err(|error| error.error)?
            .sync_all()?;
        atomic::sync_directory(&self.directory)?;
        tracing::info!(file = %path.display(), "saved rows or definitions before replacing them");
        Ok(Some(path))
    }
}

impl Replica {
    /// Saves the withheld rows of tables, and optionally their triggers and all rows.
    pub(super) fn save_tables<'l>(
        &mut self,
        labels: impl IntoIterator<Item = &'l String>,
        with_rows: bool,
    ) -> Result<Option<PathBuf>> {
        let mut file = SavedFile::new(&self.config)?;
        for label in labels {
            if let Some(local) = self.catalog.tables.get(label).filter(|_| with_rows) {
                for trigger in local.app_triggers() {
                    file.add(&json!({ "table": label, "trigger": trigger.sql }))?;
                }
                let columns: Vec<_> = local.table.stored().collect();
                let sql = self.dialect.select(&local.table, &columns).text + "1=1";
                self.db.stream(&sql, &[], &mut |values| {
                    let row = columns.iter().map(|column| column.id).zip(values).collect();
                    file.add(&json!({ "table": label, "row": row_json(&local.table, &row) }))
                })?;
            }
            if let Some(table) = self.schema.recorded(label) {
                self.add_records(&mut file, &table.clone(), false)?;
            }
        }
        file.keep()
    }

    pub(crate) fn save_all(&mut self) -> Result<Option<PathBuf>> {
        self.read_catalog()?;
        let labels: Vec<_> = self.catalog.replicable().map(Table::label).collect();
        self.save_tables(&labels, true)
    }

    /// Saves the rows that the shadow has for a table which a migration changes or has changed.
    pub(super) fn save_records(&mut self, table: &Table) -> Result<()> {
        let mut file = SavedFile::new(&self.config)?;
        self.add_records(&mut file, table, true)?;
        file.keep_for_a_while().map(drop)
    }

    fn add_records(&mut self, file: &mut SavedFile, table: &Table, with_rows: bool) -> Result<()> {
        let label = table.label();
        self.shadow().records(table.id(), None, "", |record| {
            for instance in &record.instances {
                let field = match instance.withheld {
                    Some(_) => "withheld",
                    None if with_rows => "row",
                    None => continue,
                };
                file.add(&json!({ "table": label, field: row_json(table, &instance.row()) }))?;
            }
            Ok(())
        })
    }
}
