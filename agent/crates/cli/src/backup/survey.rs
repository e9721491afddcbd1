//! Counts and prints the contents of a backup.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use basic_agent_api_types::restore::BackupNotes;
use basic_agent_control::keys::data::DATA_KEYS;
use basic_sync::backup::{Item, Manifest, Piece, Totals};
use bytesize::ByteSize;
use serde_json::json;

use super::super::CliError;
use super::super::output::Output;
use super::super::table::{Cell, Table};
use basic_agent_config::Printable;

/// Maximum number of collections that are counted separately.
const COLLECTIONS_MAX: usize = 1024;
/// The name under which further collections are counted.
const OTHERS: &str = "(others)";

/// A summary of a backup's contents.
#[derive(Debug, Default)]
pub(super) struct Survey {
    pub(super) manifest: Manifest,
    pub(super) totals: Totals,
    pub(super) frames: u64,
    pub(super) file_bytes: u64,
    pub(super) encrypted: bool,
    /// It holds the rows of a database.
    pub(super) database: bool,
    /// It holds the files of replicated directories.
    pub(super) directories: bool,
    /// It holds a snapshot of Redis.
    pub(super) redis: bool,
    pub(super) notes: BackupNotes,
    /// The ids of the cluster keys that decrypt its secret files.
    pub(super) keys: BTreeSet<String>,
    pub(super) collections: BTreeMap<String, u64>,
}

impl Survey {
    pub(super) fn new(encrypted: bool, file_bytes: u64) -> Self {
        Self {
            encrypted,
            file_bytes,
            ..Self::default()
        }
    }

    /// Adds a piece to the summary.
    pub(super) fn note(&mut self, piece: &Piece) {
        self.frames += 1;
        self.database |= piece.frame.is_attachment();
        self.directories |= piece.frame.has_files();
        self.redis |= piece.frame.has_redis();
        if let Ok(Some(notes)) = piece.frame.notes() {
            self.notes = serde_json::from_slice(&notes).unwrap_or_default();
        }
        match &piece.item {
            Item::Manifest(manifest) => self.manifest = manifest.clone(),
            Item::End(totals) => self.totals = *totals,
            Item::Claim(_) => {}
            Item::Writes(writes) => {
                for delta in writes {
                    let name = delta.key.collection().as_str();
                    if name == DATA_KEYS.name() && self.keys.len() < COLLECTIONS_MAX {
                        let key = delta.key.name().split_once('/');
                        self.keys.extend(key.map(|(_, key)| key.to_owned()));
                    }
                    if let Some(count) = self.collections.get_mut(name) {
                        *count += 1;
                        continue;
                    }
                    let full = self.collections.len() >= COLLECTIONS_MAX;
                    let name = if full { OTHERS } else { name };
                    *self.collections.entry(name.to_owned()).or_default() += 1;
                }
            }
        }
    }

    /// A one-line summary.
    pub(super) fn line(&self, file: &str) -> String {
        let Totals {
            writes, deletions, ..
        } = self.totals;
        let seal = if self.encrypted { ", encrypted" } else { "" };
        let redis = if self.redis { ", Redis" } else { "" };
        let rows = match (self.database, self.directories) {
            (true, true) => ", the database and the directories",
            (true, false) => " and the database",
            (false, true) => " and the directories",
            (false, false) => "",
        };
        format!(
            "{}: {writes} writes ({deletions} deletions){redis}{rows} of cluster {} as of {}, read from {}; {}{seal}",
            Printable::plain(file),
            Printable::plain(&self.manifest.cluster),
            moment(self.totals.ended_ms),
            Printable::plain(&self.manifest.node),
            ByteSize(self.file_bytes)
        )
    }

    /// The summary as JSON.
    pub(super) fn json(&self, file: &str) -> String {
        json!({
            "file": file,
            "cluster": self.manifest.cluster,
            "node": self.manifest.node,
            "agent": self.manifest.agent,
            "began": moment(self.manifest.began_ms),
            "taken": moment(self.totals.ended_ms),
            "selected": self.manifest.collections,
            "writes": self.totals.writes,
            "deletions": self.totals.deletions,
            "bytes": self.totals.bytes,
            "file_bytes": self.file_bytes,
            "frames": self.frames,
            "passes": self.totals.passes,
            "encrypted": self.encrypted,
            "database": self.database,
            "directories": self.directories,
            "redis": self.redis,
            "omitted": self.notes.omitted,
            "collections": self.collections,
        })
        .to_string()
    }

    /// Prints what the backup lacks.
    pub(super) fn print_omitted(&self, output: &mut Output) {
        for what in &self.notes.omitted {
            output.remark(format_args!(
                "not in the backup: {}",
                Printable::plain(what)
            ));
        }
    }

    /// Prints how many writes each collection has.
    pub(super) fn print_collections(&self, output: &mut Output) -> Result<(), CliError> {
        let mut table = Table::new(&["COLLECTION", "WRITES"]);
        for (name, writes) in &self.collections {
            table.row(vec![Cell::new(name), Cell::new(writes.to_string())]);
        }
        let text = table.render(output);
        output.text(&text)
    }
}

/// Formats milliseconds since the Unix epoch as RFC 3339.
pub(super) fn moment(ms: u64) -> String {
    // Later times come from a broken clock and cannot be formatted.
    const YEAR_10000_MS: u64 = 253_402_300_800_000;
    let since = Duration::from_millis(ms.min(YEAR_10000_MS - 1));
    humantime::format_rfc3339_seconds(UNIX_EPOCH + since).to_string()
}
