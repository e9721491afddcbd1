//! Tells a recovered cluster from the one that it replaces.
//!
//! Both have the same name and keys, and may have the same addresses. If the old hosts returned and met the new ones,
//! they would outvote them with old data. So every recovery and every promotion begins a new generation, and nodes of
//! different generations can neither gossip nor connect. They can only ask each other for the generation.
//!
//! ```text
//! generation.json   a Generation. A cluster that `init` has founded has none
//! replaced.json     a Replacement. While it exists, the agent runs neither the app nor its stores
//! ```

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use basic_agent_types::millis;
use basic_os::{atomic, paths};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// How much of the cluster's name fits into its name for gossip, beside the scope.
const NAME_BYTES_MAX: usize = 40;

/// One life of a cluster. The default is the first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Generation {
    /// When it began, in milliseconds since 1970, or later if its predecessor has that number. A counter would give two
    /// recoveries from one backup the same number.
    pub number: u64,
    /// A rehearsal runs beside the cluster, so it replaces none, and none replaces it.
    #[serde(default)]
    pub is_rehearsal: bool,
}

/// How this node has learned that a later generation has replaced its cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Replacement {
    /// When, in RFC 3339 format.
    pub noticed: String,
    pub evidence: Evidence,
    /// The peer address that this node had.
    pub advertised: SocketAddr,
    /// The directory or the URL of its continuous backup, which a standby site can follow.
    pub place: Option<String>,
}

/// What shows that a cluster was replaced.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Evidence {
    /// A node of a later generation responds at this address.
    Peer(SocketAddr),
    /// The owner record of the backups in this directory or URL says so.
    Storage(String),
}

impl Generation {
    pub fn file_in(data_dir: &Path) -> PathBuf {
        data_dir.join("generation.json")
    }

    /// The generation of the node with this data directory.
    pub fn read(data_dir: &Path) -> io::Result<Self> {
        Ok(read(&Self::file_in(data_dir))?.unwrap_or_default())
    }

    pub fn write(self, data_dir: &Path) -> io::Result<()> {
        atomic::replace(&Self::file_in(data_dir), self.to_file().as_bytes())
    }

    /// The content of its file.
    pub fn to_file(self) -> String {
        serde_json::json!(self).to_string()
    }

    /// The generation that a recovery of this one begins.
    pub fn next(self, now: SystemTime) -> Self {
        Self {
            number: millis(now).max(self.number.saturating_add(1)),
            is_rehearsal: false,
        }
    }

    pub fn replaces(self, other: Self) -> bool {
        !self.is_rehearsal && !other.is_rehearsal && self.number > other.number
    }

    /// The suffix of the protocols' names on the peer port. The first generation has none.
    pub fn scope(self) -> String {
        match self {
            Self {
                is_rehearsal: true,
                number,
            } => format!(".r{number}"),
            Self { number: 0, .. } => String::new(),
            Self { number, .. } => format!(".g{number}"),
        }
    }

    /// The name under which the nodes of the cluster `name` gossip.
    pub fn gossip_name(self, name: &str) -> String {
        if self == Self::default() {
            return name.to_owned();
        }
        name.chars()
            .take(NAME_BYTES_MAX)
            .chain(self.scope().chars())
            .collect()
    }
}

impl Replacement {
    pub fn file_in(data_dir: &Path) -> PathBuf {
        data_dir.join("replaced.json")
    }

    /// `None` unless the node with this data directory was replaced.
    pub fn read(data_dir: &Path) -> io::Result<Option<Self>> {
        read(&Self::file_in(data_dir))
    }

    pub fn write(&self, data_dir: &Path) -> io::Result<()> {
        atomic::replace(&Self::file_in(data_dir), &serde_json::to_vec(self)?)
    }
}

fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    let content = paths::if_present(paths::read(path))?;
    Ok(content
        .map(|bytes| serde_json::from_slice(&bytes))
        .transpose()?)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn a_recovery_replaces_its_predecessor_whatever_the_clock_says() {
        let first = Generation::default();
        let second = first.next(UNIX_EPOCH + Duration::from_secs(1000));
        let third = second.next(UNIX_EPOCH);
        assert!(second.replaces(first) && third.replaces(second));
        assert!(!first.replaces(second) && !second.replaces(second));
    }

    #[test]
    fn a_rehearsal_is_apart_from_every_other_generation() {
        let recovered = Generation::default().next(SystemTime::now());
        let rehearsal = Generation {
            is_rehearsal: true,
            ..recovered
        };
        assert!(!rehearsal.replaces(Generation::default()));
        assert!(!recovered.next(SystemTime::now()).replaces(rehearsal));
        assert_ne!(rehearsal.scope(), recovered.scope());
    }

    #[test]
    fn the_first_generation_keeps_the_released_names_and_every_name_is_valid() {
        assert_eq!(Generation::default().scope(), "");
        let longest = "c".repeat(64);
        assert_eq!(Generation::default().gossip_name(&longest), longest);
        let last = Generation {
            number: u64::MAX,
            is_rehearsal: false,
        };
        assert!(
            last.gossip_name(&longest)
                .parse::<basic_membership::ClusterName>()
                .is_ok()
        );
    }

    #[test]
    fn a_corrupt_file_is_not_taken_for_the_first_generation() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(
            Generation::read(directory.path()).unwrap(),
            Generation::default()
        );
        std::fs::write(Generation::file_in(directory.path()), "{").unwrap();
        assert!(Generation::read(directory.path()).is_err());
    }
}
