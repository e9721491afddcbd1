//! Tells the paths that programs have added or removed from those of an import or a purge. No IO.
//!
//! inotify does not say who has caused an event. A [`Discovery`](crate::Discovery) may know.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::entry::{Key, parents};

/// A change that a request may have made, because no command of a person or a schedule has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramChange {
    /// An absolute path.
    pub path: PathBuf,
    /// What has happened there.
    pub kind: ProgramChangeKind,
}

/// What a program has done to a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProgramChangeKind {
    /// It has created a file or a link, or has moved one there.
    Arrival,
    /// It has removed a file or a link, or has moved one away.
    Removal,
    /// It has made an empty directory.
    NewDirectory,
    /// Anything in this directory may have changed, as when it is renamed.
    Contents,
}

/// The programs' changes in one tree, from a few seconds before a request until after it.
#[derive(Debug, Default)]
pub(crate) struct Programs(HashMap<Key, ProgramChangeKind>);

impl Programs {
    /// `changes` are in order. Those for which no response waits are left out.
    pub(crate) fn new(
        root: &Path,
        changes: &[ProgramChange],
        is_awaited: impl Fn(&[u8]) -> bool,
    ) -> Self {
        let mut kinds = HashMap::new();
        for ProgramChange { path, kind } in changes {
            let inner = path.strip_prefix(root).map(Path::as_os_str);
            let (key, kind) = match inner {
                Ok(inner) => (inner.as_encoded_bytes(), *kind),
                Err(_) => (&b""[..], ProgramChangeKind::Contents),
            };
            if key.is_empty() || is_awaited(key) {
                let known = kinds.entry(key.to_vec()).or_insert(kind);
                if *known != ProgramChangeKind::Contents {
                    *known = kind;
                }
            }
        }
        Self(kinds)
    }

    pub(crate) fn may_have_changed(&self, key: &[u8]) -> bool {
        let has_all = |above: &[u8]| self.0.get(above) == Some(&ProgramChangeKind::Contents);
        self.0.contains_key(key) || has_all(b"") || parents(key).any(has_all)
    }

    /// Whether [`Programs::paths`] has every path that they have added or removed.
    pub(crate) fn is_complete(&self) -> bool {
        !self.0.values().any(|it| *it == ProgramChangeKind::Contents)
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = (&Key, ProgramChangeKind)> {
        self.0.iter().map(|(key, kind)| (key, *kind))
    }
}
