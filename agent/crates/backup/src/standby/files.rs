//! The directory `standby` in the agent's data directory. A node that has it is a standby site.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use basic_agent_cluster::generation::Generation;
use basic_agent_cluster::settings::choices::Choices;
use basic_os::atomic;
use serde::{Deserialize, Serialize};
use toml_edit::{DocumentMut, Item};

use crate::restore::{Recovery, Remainder};

const ORIGIN: &str = "origin.json";
const PROMOTED: &str = "promoted";
const KEYS: &str = "keys.json";
/// The tables without whose changes a promoted site would work differently from the one that it replaces.
const COMPARED_TABLES: [&str; 6] = [
    "jobs",
    "services",
    "routes",
    "sinks",
    "collections",
    "databases",
];

#[derive(Clone, Debug)]
pub struct StandbyFiles(PathBuf);

/// What `init --recover --follow` has found.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Origin {
    /// The directory or the URL of the backups.
    pub(super) place: String,
    /// The [`fingerprint`] of the other site's settings.
    settings: String,
    /// The hash of its [`directories_and_sites`]. Earlier releases did not record it.
    #[serde(default)]
    directories_and_sites: Option<String>,
}

impl Origin {
    fn new(place: String, choices: &Choices) -> io::Result<Self> {
        Ok(Self {
            place,
            settings: fingerprint(choices)?,
            directories_and_sites: Some(directories_and_sites(choices)?),
        })
    }

    /// Whether a promoted site would work differently from one with these choices.
    pub(super) fn is_outdated(&self, choices: &Choices) -> io::Result<bool> {
        let now = directories_and_sites(choices)?;
        let then = self.directories_and_sites.as_ref();
        Ok(fingerprint(choices)? != self.settings || then.is_some_and(|then| *then != now))
    }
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
        let origin = Origin::new(recovery.location.to_string(), &recovery.choices)?;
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
fn fingerprint(choices: &Choices) -> io::Result<String> {
    let settings = settings_of(choices)?;
    let mut hasher = blake3::Hasher::new();
    for name in COMPARED_TABLES {
        let table = settings.get(name).and_then(|it| it.as_table());
        for (key, _) in table.into_iter().flatten() {
            hasher.update(format!("{name}.{key}\n").as_bytes());
        }
    }
    Ok(hasher.finalize().to_string())
}

fn settings_of(choices: &Choices) -> io::Result<DocumentMut> {
    // The parser's message could quote a secret.
    let invalid = |_| io::Error::other("the other site's settings cannot be read");
    choices.settings.parse().map_err(invalid)
}

/// A hash of the names of the replicated directories, and of the web server's sites.
fn directories_and_sites(choices: &Choices) -> io::Result<String> {
    let settings = settings_of(choices)?;
    let directories = settings.get("app").and_then(|it| it.get("directories"));
    let directories = directories.and_then(Item::as_table_like);
    let names = directories.into_iter().flat_map(|it| it.iter());
    let mut hasher = blake3::Hasher::new();
    for name in BTreeSet::from_iter(names.map(|(name, _)| name)) {
        hasher.update(format!("{name}\n").as_bytes());
    }
    // The parser's message could quote a key.
    let unreadable = |_| io::Error::other("the copy of the web server's files cannot be read");
    hasher.update(choices.sites_digest().map_err(unreadable)?.as_bytes());
    Ok(hasher.finalize().to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn choices(directories: &str, site: &str, key: &str) -> Choices {
        let file =
            |text, defines_site| json!({ "text": { "text": text }, "defines_site": defines_site });
        Choices {
            settings: format!("[app]\ndirectories = {{ {directories} }}"),
            site: Some(json!({ "files": [file(site, true), file(key, false)] }).to_string()),
            ..Choices::default()
        }
    }

    #[test]
    fn a_new_directory_or_an_edited_site_outdates_a_standby_site() {
        let origin = Origin::new(String::new(), &choices("a = '/a'", "site", "key")).unwrap();
        let is_outdated = |choices| origin.is_outdated(&choices).unwrap();
        assert!(!is_outdated(choices("a = '/moved'", "site", "renewed")));
        assert!(is_outdated(choices("a = '/a', b = '/b'", "site", "key")));
        assert!(is_outdated(choices("a = '/a'", "edited", "key")));
        assert!(origin.is_outdated(&choices("a =", "site", "key")).is_err());
    }

    #[test]
    fn the_origin_of_an_earlier_release_is_not_outdated_by_what_it_lacks() {
        let choices = choices("a = '/a'", "site", "key");
        let stored = json!({ "place": "", "settings": fingerprint(&choices).unwrap() });
        let origin: Origin = serde_json::from_value(stored).unwrap();
        assert!(!origin.is_outdated(&choices).unwrap());
    }
}
