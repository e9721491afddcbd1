//! The directory `standby` in the agent's data directory. A node that has it is a standby site.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use basic_agent_control::generation::Generation;
use basic_agent_wiring::choices::Choices;
use basic_os::atomic;
use serde::{Deserialize, Serialize};
use toml_edit::DocumentMut;

use crate::restore::{Recovery, Remainder};

const ORIGIN: &str = "origin.json";
const PROMOTED: &str = "promoted";
const KEYS: &str = "keys.json";
/// The tables without whose changes a promoted site would work differently from the one that it replaces.
const COMPARED_TABLES: [&str; 5] = ["jobs", "services", "routes", "sinks", "collections"];

#[derive(Clone, Debug)]
pub struct StandbyFiles(PathBuf);

/// What `init --recover --follow` has found.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Origin {
    /// The directory or the URL of the backups.
    pub(super) place: String,
    /// The [`fingerprint`] of the other site's settings.
    pub(super) settings: String,
}

impl StandbyFiles {
    pub fn in_data_dir(data_dir: &Path) -> Self {
        Self(data_dir.join("standby"))
    }

    /// Makes the node a standby site for the cluster of `recovery`.
    pub fn create(&self, recovery: &Recovery) -> io::Result<()> {
        self.remove()?;
        DirBuilder::new().mode(0o700).create(&self.0)?;
        self.keep(recovery)?;
        let origin = Origin {
            place: recovery.location.to_string(),
            settings: fingerprint(&recovery.choices),
        };
        atomic::replace(&self.0.join(ORIGIN), &serde_json::to_vec(&origin)?)
    }

    pub fn exist(&self) -> bool {
        self.0.join(ORIGIN).exists()
    }

    /// Whether the data is in place, apart from the [`Self::remainder`].
    pub fn is_promoted(&self) -> bool {
        self.exist() && self.0.join(PROMOTED).exists()
    }

    /// The settings that the node will have once it is promoted.
    pub fn node_settings(&self) -> PathBuf {
        self.0.join("node.toml")
    }

    /// The settings with which the agent runs until then.
    pub fn agent_settings(&self) -> PathBuf {
        self.0.join("agent.toml")
    }

    /// The other site's cluster keys, which it may have rotated since the set-up.
    pub fn keys(&self) -> PathBuf {
        self.0.join(KEYS)
    }

    pub fn remainder(&self) -> Remainder {
        Remainder(self.0.clone())
    }

    /// Makes the node an ordinary one.
    pub fn remove(&self) -> io::Result<()> {
        if self.exist() {
            fs::remove_file(self.0.join(ORIGIN))?;
            atomic::sync_directory(&self.0)?;
        }
        match fs::remove_dir_all(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    pub(super) fn origin(&self) -> io::Result<Origin> {
        Ok(serde_json::from_slice(&fs::read(self.0.join(ORIGIN))?)?)
    }

    /// Keeps what the continuous backup lacks, so that a promotion can do without the storage.
    pub(super) fn keep(&self, recovery: &Recovery) -> io::Result<()> {
        if let Some(keys) = &recovery.choices.keys {
            atomic::replace(&self.keys(), keys.as_bytes())?;
        }
        recovery.choices.generation.write(&self.0)?;
        self.remainder().keep_documents(recovery)
    }

    /// The generation of the other site, which a promotion must exceed.
    pub(super) fn followed_generation(&self) -> io::Result<Generation> {
        Generation::read(&self.0)
    }

    pub(super) fn mark_promoted(&self) -> io::Result<()> {
        atomic::replace(&self.0.join(PROMOTED), b"")
    }
}

/// A hash of the names in the [`COMPARED_TABLES`]. Their values hold paths, which may differ between that site's nodes.
pub(super) fn fingerprint(choices: &Choices) -> String {
    let settings = choices.settings.parse::<DocumentMut>().unwrap_or_default();
    let mut hasher = blake3::Hasher::new();
    for name in COMPARED_TABLES {
        let table = settings.get(name).and_then(|it| it.as_table());
        for (key, _) in table.into_iter().flatten() {
            hasher.update(format!("{name}.{key}\n").as_bytes());
        }
    }
    hasher.finalize().to_string()
}
