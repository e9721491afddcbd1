//! Scheduled backups in a directory, where every node keeps its own.
//!
//! The schedule follows the names of the files, `NODE-TIME.backup`, so it survives restarts. Old files are deleted only
//! once a new one is durable, and only those of the same data directory and database: an empty replacement must not
//! delete the backups of the original.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use basic_agent_config::{BackupConfig, Config, read_backup_key};
use basic_agent_types::autopilot::{BackupFile, KeptBackup};
use basic_database_types::Omission;
use basic_os::atomic::{draft, persist, replace};
use basic_os::paths::{self, Intent};
use basic_rows::Position;
use basic_sync::backup::Sealer;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::Contents;
use crate::file::Source;
use crate::storage::{MARKER_FILE, backup_name, misdated, note_misdated, time_of};

/// This file is in the data directory.
const SERIES_FILE: &str = "backups.json";

/// After a reload, a backup with the earlier settings may still be writing the partial file.
static STORING: Mutex<()> = Mutex::new(());

/// All methods block.
#[derive(Debug)]
pub(super) struct Local {
    pub(super) directory: PathBuf,
    series: PathBuf,
    node: String,
    config: BackupConfig,
}

/// The backups that a new one supersedes.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Series {
    /// Identifies the history of the backups' rows.
    position: Position,
    /// The files' names, newest first.
    names: Vec<String>,
    /// What each lacks, by name.
    omitted: BTreeMap<String, Vec<String>>,
    /// The same, with the reasons. An earlier release has stored none.
    omissions: BTreeMap<String, Vec<Omission>>,
    /// The directory in which the marker file was created.
    marked: Option<PathBuf>,
}

impl Local {
    /// `None` without `[backup] dir`.
    pub(super) fn new(config: &Config, node: &str) -> Option<Self> {
        Some(Self {
            directory: config.backup.dir.clone()?,
            series: config.node.data_dir.join(SERIES_FILE),
            node: node.to_owned(),
            config: config.backup.clone(),
        })
    }

    /// This node's backups, newest first.
    pub(super) fn kept(&self) -> Vec<KeptBackup> {
        // Without the series, the omissions of each backup are `None`, which means unknown and not complete. The next
        // backup fails on the same error, and that is a finding.
        let mut series = self.stored_series().unwrap_or_else(|error| {
            warn!(%error, "cannot read what the backups omit");
            Series::default()
        });
        let describe = |file: BackupFile| KeptBackup {
            omitted: series.omitted.remove(&file.name),
            omissions: series.omissions.remove(&file.name),
            file,
        };
        self.files().into_iter().map(describe).collect()
    }

    /// Whether there is a key, and the newest backup was taken without one.
    pub(super) fn lacks_encrypted(&self) -> bool {
        let newest = self.files().into_iter().next();
        self.config.key_file.is_some()
            && newest.is_some_and(|file| !Source::needs_key(&self.directory.join(file.name)))
    }

    /// `begun` gets the backup's date.
    pub(super) fn store(
        &self,
        contents: Contents,
        position: Position,
        begun: impl FnOnce(Timestamp),
    ) -> io::Result<()> {
        let _turn = STORING.lock().unwrap_or_else(PoisonError::into_inner);
        // The directory may have been unmounted during the dump.
        self.prepare_directory()?;
        let series = self.stored_series()?;
        let taken = Timestamp::now();
        begun(taken);
        let name = self.name(taken);
        let partial = format!("{}.backup.partial", self.node);
        // The directory's owner could put a link in its place at any time.
        let directory = paths::directory(&self.directory, Intent::Write)?;
        let mut file = draft(&directory.join(partial))?;
        let omitted = self.write(file.as_file_mut(), contents)?;
        persist(file, &directory.join(&name))?;
        note_misdated(&self.directory, taken)?;
        info!(name, "scheduled backup completed");
        if !omitted.is_empty() {
            warn!(name, omitted = ?Omission::sentences(&omitted), "the scheduled backup omits some data");
        }
        self.rotate(series, name, omitted, position)
    }

    /// Backups below an empty mount point would be lost with the host, unnoticed.
    pub(super) fn prepare_directory(&self) -> io::Result<()> {
        let series = self.stored_series()?;
        let marker = self.directory.join(MARKER_FILE);
        // A link that is refused must not look like a missing mount.
        if let Err(error) = paths::directory(&self.directory, Intent::Write)
            && paths::is_refusal(&error)
        {
            return Err(error);
        }
        if fs::exists(&marker)? {
            return Ok(());
        } else if series.marked.as_ref() == Some(&self.directory) {
            return Err(io::Error::other(format!(
                "the directory is unmounted or was replaced; mount it, or create the file {} to use it as it is",
                marker.display()
            )));
        }
        paths::create_dir_all(&self.directory, 0o700)?;
        paths::create(marker, 0o666).map(drop)
    }

    fn stored_series(&self) -> io::Result<Series> {
        let json = match fs::read(&self.series) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Series::default()),
            json => json?,
        };
        // A corrupt file would stop the backups for good. Without it, the earlier backups only stay longer.
        let mut series: Series = serde_json::from_slice(&json).unwrap_or_else(|error| {
            let file = self.series.display();
            warn!(%error, %file, "the list of backups is corrupt; starting a new one");
            Series::default()
        });
        for (name, sentences) in &series.omitted {
            series
                .omissions
                .entry(name.clone())
                .or_insert_with(|| Omission::of_stored(None, sentences));
        }
        Ok(series)
    }

    fn rotate(
        &self,
        mut series: Series,
        newest: String,
        omitted: Vec<Omission>,
        position: Position,
    ) -> io::Result<()> {
        let is_continued = series.position.shares_lineage(&position);
        let is_superseded = |name: &String| is_continued && series.names.contains(name);
        let files: Vec<_> = self.files().into_iter().map(|file| file.name).collect();
        let older = files
            .iter()
            .filter(|name| **name != newest && is_superseded(name));
        let mut names = vec![newest.clone()];
        names.extend(older.cloned());
        series.omitted.retain(|name, _| files.contains(name));
        series.omissions.retain(|name, _| files.contains(name));
        series
            .omitted
            .insert(newest.clone(), Omission::sentences(&omitted));
        series.omissions.insert(newest, omitted);
        for expired in expire(&mut names, self.config.keep.into(), &series.omissions) {
            paths::remove_file(self.directory.join(expired))?;
        }
        series.position = position;
        series.names = names;
        series.marked = Some(self.directory.clone());
        replace(&self.series, &serde_json::to_vec(&series)?)
    }

    /// Returns what the backup omits.
    fn write(&self, file: &mut File, mut contents: Contents) -> io::Result<Vec<Omission>> {
        let mut sealer = self.sealer()?;
        file.write_all(&sealer.header())?;
        contents.for_each_frame(|frame| {
            let sealed = sealer.frame(frame.kind, frame.packed());
            file.write_all(&sealed.map_err(io::Error::other)?)
        })?;
        Ok(contents.omissions().to_vec())
    }

    fn sealer(&self) -> io::Result<Sealer> {
        let Some(path) = &self.config.key_file else {
            return Ok(Sealer::plain());
        };
        let key = read_backup_key(path).map_err(|fault| {
            io::Error::other(format!("the key file {} {fault}", path.display()))
        })?;
        Sealer::sealed(&key).map_err(io::Error::other)
    }

    fn name(&self, taken: Timestamp) -> String {
        backup_name(&self.node, taken) + ".backup"
    }

    /// The files that this node's schedule named, newest first.
    fn files(&self) -> Vec<BackupFile> {
        let names = paths::names(&self.directory).unwrap_or_default();
        let own = names.into_iter().filter_map(|name| {
            let name = name.into_string().ok()?;
            let taken = time_of(&name)?;
            let bytes = self.directory.join(&name).symlink_metadata().ok()?.len();
            (name == self.name(taken)).then(|| BackupFile {
                name,
                bytes,
                taken: taken.to_string(),
            })
        });
        let mut files: Vec<_> = own.collect();
        let misdated = misdated(&self.directory);
        files.sort_by_key(|file| (misdated.contains(&file.name), Reverse(file.name.clone())));
        files
    }
}

/// Takes the backups beyond `keep` out of `names`, except the newest that has something which each of the others lacks.
///
/// A bucket keeps the last copy of everything. Here each one is a whole file, so that rule could fill the disk.
fn expire(
    names: &mut Vec<String>,
    keep: usize,
    omitted: &BTreeMap<String, Vec<Omission>>,
) -> Vec<String> {
    let mut expired = names.split_off(names.len().min(keep));
    let staying = Vec::from_iter(names.iter().filter_map(|name| omitted.get(name)));
    let has_more = |name: &String| {
        omitted.get(name).is_some_and(|own| {
            !staying.is_empty() && staying.iter().all(|newer| Omission::lacks_more(newer, own))
        })
    };
    if let Some(at) = expired.iter().position(has_more) {
        names.push(expired.remove(at));
    }
    expired
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_backups_do_not_expire_the_last_complete_one() {
        let mut names: Vec<_> = ["e", "d", "c", "b", "a"].map(String::from).into();
        let gaps = |name: &String| {
            (
                name.clone(),
                vec![Omission::failed("routines", "denied"); usize::from(name.as_str() > "b")],
            )
        };
        let omitted = names.iter().map(gaps).collect();
        assert_eq!(expire(&mut names, 2, &omitted), ["c", "a"]);
        assert_eq!(names, ["e", "d", "b"]);
    }
}
