//! Counts the contents of a backup.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use basic_agent_cluster::console::Console;
use basic_agent_cluster::keys::data::DATA_KEYS;
use basic_agent_config::Printable;
use basic_agent_types::restore::BackupNotes;
use basic_database_types::{Omission, OmissionKind};
use basic_sync::backup::{Item, Manifest, Piece, Totals};

/// Maximum number of collections that are counted separately.
const COLLECTIONS_MAX: usize = 1024;
/// The name under which further collections are counted.
const OTHERS: &str = "(others)";

/// A summary of a backup's contents.
#[derive(Debug, Default)]
pub struct Survey {
    pub manifest: Manifest,
    pub totals: Totals,
    pub frames: u64,
    pub file_bytes: u64,
    pub encrypted: bool,
    /// The backup holds the rows of a database.
    pub database: bool,
    /// The backup holds the files of replicated directories.
    pub directories: bool,
    /// The backup holds a snapshot of Redis.
    pub redis: bool,
    pub notes: BackupNotes,
    /// The ids of the cluster keys that decrypt its secret files.
    pub keys: BTreeSet<String>,
    pub collections: BTreeMap<String, u64>,
}

impl Survey {
    pub fn new(encrypted: bool, file_bytes: u64) -> Self {
        Self {
            encrypted,
            file_bytes,
            ..Self::default()
        }
    }

    /// Adds a piece to the summary.
    pub fn note(&mut self, piece: &Piece) {
        self.frames += 1;
        self.database |= piece.frame.is_attachment();
        self.directories |= piece.frame.has_files();
        self.redis |= piece.frame.has_redis();
        let notes = piece.frame.notes().map_err(|error| error.to_string());
        let parse = |notes: &[u8]| serde_json::from_slice(notes).map_err(|error| error.to_string());
        match notes.and_then(|notes| notes.as_deref().map(parse).transpose()) {
            Ok(Some(notes)) => self.notes = notes,
            Ok(None) => {}
            Err(cause) => self.notes.omitted.push(format!(
                "whatever its notes name, which cannot be read: {cause}"
            )),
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

    /// Whether the backup lacks only what the settings or the engine exclude from every backup.
    pub fn is_complete(&self) -> bool {
        self.missing().is_empty()
    }

    /// What the backup lacks besides that.
    pub(crate) fn missing(&self) -> Vec<Omission> {
        let notes = &self.notes;
        let mut omissions = Omission::of_stored(notes.omissions.as_deref(), &notes.omitted);
        omissions.retain(|omission| omission.kind != OmissionKind::Inherent);
        omissions
    }

    /// Prints what the backup lacks.
    pub fn print_omitted(&self, output: &mut dyn Console) {
        for what in &self.notes.omitted {
            output.remark(&format!("not in the backup: {}", Printable::plain(what)));
        }
    }
}

/// Formats milliseconds since the Unix epoch as RFC 3339.
pub fn moment(ms: u64) -> String {
    // Later times come from a broken clock and cannot be formatted.
    const YEAR_10000_MS: u64 = 253_402_300_800_000;
    let since = Duration::from_millis(ms.min(YEAR_10000_MS - 1));
    humantime::format_rfc3339_seconds(UNIX_EPOCH + since).to_string()
}
