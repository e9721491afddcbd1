//! A change of the settings, and a node's record of it.
//!
//! The records are files in the data directory, and not in the replicated store. A change can name programs, and a token
//! of the API can restore a backup of that store.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};
use std::{fs, io};

pub(crate) use basic_agent_cluster::settings::named_file::NamedFile;
use basic_os::{atomic, paths};
use serde::{Deserialize, Serialize};

use super::edits::Edit;
use super::server::NewServer;
use crate::error::{Error, Result, about, refuse};
use crate::public::site::SiteFiles;
pub(crate) use basic_agent_cluster::settings::ownership::NamedAccess;

/// A node that has missed more changes than this gets a finding about its settings instead.
const RECORDS_MAX: usize = 64;

/// It may hold secrets.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Change {
    /// It begins with the time in milliseconds, so changes sort by age.
    pub id: String,
    pub edits: Vec<Edit>,
    /// The scripts and the other files that the edits name.
    pub(crate) files: Vec<NamedFile>,
    /// A node's file with other content is replaced, and not refused.
    pub(crate) replaces_files: bool,
    /// Who may use each new directory.
    pub(crate) owners: BTreeMap<PathBuf, NamedAccess>,
    /// A node's previous peer address and its new one, for the others' seeds.
    pub moved: Option<(String, String)>,
    /// The web server's files, for `configure --public`.
    pub(crate) site: Option<SiteFiles>,
    /// How the site has responded on the node on which the change was made.
    #[serde(skip)]
    pub(crate) visits: Vec<crate::public::visits::Visit>,
    /// New directories whose files are not merged. A node sets its own aside, and gets those of the first node.
    pub(crate) replaced: Vec<PathBuf>,
    /// The further database server whose table the edits are.
    pub(crate) server: Option<NewServer>,
    /// The Redis whose table the edits are.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) redis: Option<super::redis::NewRedis>,
    /// Unset in the changes that releases up to 0.2.0 have stored or sent, in which a job without a user ran as root.
    pub(crate) has_safe_defaults: bool,
    /// New directories that have files on the host of the command. The writer refuses the change if one of them has none
    /// there, because all hosts would get that empty copy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) filled: Vec<PathBuf>,
    /// This copy is for the node on which the change was made.
    #[serde(skip)]
    pub(crate) is_own: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Record {
    pub change: Change,
    pub phase: Phase,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// The command has asked the node to apply it, ...
    Requested,
    /// ... or the node has found out that it missed it, ...
    Following,
    /// ... or the command has asked the node to take it back.
    Reverting,
    /// This node has it, and the command is not through with the others.
    Applied,
    /// Every node that was running has it, so the others are to follow.
    Committed,
    Reverted,
    /// It has failed here for this reason, and was taken back.
    Failed(String),
}

/// The records of one node.
#[derive(Clone, Debug)]
pub struct Records(PathBuf);

impl Change {
    /// Reads the files that the edits name on this host.
    pub fn new(edits: Vec<Edit>, replaces_files: bool) -> Result<Self> {
        let time = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_millis();
        let random = getrandom::u32().map_err(|error| Error::Failed(error.to_string()))?;
        let mut change = Self {
            id: format!("{time:013}-{random:08x}"),
            replaces_files,
            has_safe_defaults: true,
            ..Self::default()
        };
        for edit in &edits {
            for (index, text) in edit.texts().into_iter().enumerate() {
                let path = PathBuf::from(text);
                if edit.field() == "directories" {
                    let found = paths::if_present(paths::metadata(&path)).map_err(about(&path))?;
                    let missing = || {
                        refuse(
                            format!("{} is no directory", path.display()),
                            "correct the path, or create it for the app's user",
                        )
                    };
                    let owner = NamedAccess::of_directory(
                        &found.filter(|it| it.is_dir()).ok_or_else(missing)?,
                        &path,
                    )?;
                    change.owners.insert(path, owner);
                } else if edit.names_file() || edit.is_command() {
                    change.files.extend(NamedFile::read(path, index > 0)?);
                }
            }
        }
        change
            .files
            .sort_by_key(|it| (it.path.clone(), it.is_argument));
        change.files.dedup_by_key(|it| it.path.clone());
        Ok(Self { edits, ..change })
    }

    /// The copy for the node on which it was made.
    pub fn for_origin(&self) -> Self {
        Self {
            is_own: true,
            ..self.clone()
        }
    }

    /// The copy that the writer checks if the change was made on another node.
    pub fn for_writer(&self) -> Result<Self> {
        let mut change = self.clone();
        for path in self.owners.keys() {
            if paths::read_dir(path).map_err(about(path))?.next().is_some() {
                change.filled.push(path.clone());
            }
        }
        Ok(change)
    }

    /// When it was made, in milliseconds since the Unix epoch.
    pub(crate) fn time_of(id: &str) -> Option<u64> {
        let (time, random) = id.split_once('-')?;
        u32::from_str_radix(random, 16).ok()?;
        time.parse().ok()
    }
}

impl Phase {
    /// Whether a process is still at work on it.
    pub fn is_pending(&self) -> bool {
        matches!(self, Self::Requested | Self::Following | Self::Reverting)
    }
}

impl Records {
    pub fn in_data_dir(data_dir: &Path) -> Self {
        Self(data_dir.join("changes"))
    }

    /// The oldest first.
    pub(crate) fn all(&self) -> io::Result<Vec<Record>> {
        self.ids()?.iter().map(|id| self.read(id)).collect()
    }

    pub(crate) fn read(&self, id: &str) -> io::Result<Record> {
        Ok(serde_json::from_slice(&fs::read(self.file(id)?)?)?)
    }

    pub fn write(&self, change: &Change, phase: Phase) -> io::Result<()> {
        paths::create_dir_all(&self.0, 0o700)?;
        let record = Record {
            change: change.clone(),
            phase,
        };
        atomic::replace(&self.file(&change.id)?, &serde_json::to_vec(&record)?)?;
        let ids = self.ids()?;
        let oldest = &ids[..ids.len().saturating_sub(RECORDS_MAX)];
        oldest
            .iter()
            .try_for_each(|id| fs::remove_file(self.file(id)?))
    }

    /// The time before which changes may have been forgotten here.
    pub(crate) fn horizon(records: &[Record]) -> u64 {
        let oldest = records.first().filter(|_| records.len() >= RECORDS_MAX);
        oldest
            .and_then(|it| Change::time_of(&it.change.id))
            .unwrap_or(0)
    }

    fn ids(&self) -> io::Result<Vec<String>> {
        let names = paths::if_present(paths::names(&self.0))?.unwrap_or_default();
        let mut ids = Vec::from_iter(
            names
                .iter()
                .filter_map(|it| Some(it.to_str()?.strip_suffix(".json")?.to_owned())),
        );
        ids.sort();
        Ok(ids)
    }

    /// An id comes from a peer, and must not lead out of the directory.
    fn file(&self, id: &str) -> io::Result<PathBuf> {
        Change::time_of(id).ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.0.join(format!("{id}.json")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_records_are_kept_and_no_id_leads_elsewhere() {
        let directory = tempfile::tempdir().unwrap();
        let records = Records::in_data_dir(directory.path());
        let change = |id: String| Change {
            id,
            ..Change::default()
        };
        for time in 0..=RECORDS_MAX {
            records
                .write(&change(format!("{time:013}-1f")), Phase::Committed)
                .unwrap();
        }
        let all = records.all().unwrap();
        assert_eq!((all.len(), Records::horizon(&all)), (RECORDS_MAX, 1));
        assert!(
            records
                .write(&change("../1-1".to_owned()), Phase::Requested)
                .is_err()
        );
    }
}
