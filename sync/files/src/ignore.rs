//! The paths that are not replicated because of their names.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use basic_os::host::names;
use parking_lot::RwLock;
use wildmatch::WildMatch;

use crate::AdoptedPath;
use crate::databases::main_of;
use crate::entry::parents;

/// Starts the name of a file that is still being received. Page replication uses it too, at any depth.
pub(crate) const STAGING_PREFIX: &str = ".basic-agent-incoming-";

const SCRATCH_DIRECTORIES: [&str; 6] = [".cache", "cache", "log", "logs", "temp", "tmp"];

/// Whether these patterns exclude a path, which is relative to its replicated directory.
pub fn is_ignored(patterns: &[String], path: &Path) -> bool {
    Ignore::new(patterns).covers(path.as_os_str().as_bytes())
}

#[derive(Clone)]
pub(crate) struct Ignore {
    patterns: Vec<Pattern>,
    adopted: Option<Adopted>,
}

#[derive(Clone)]
struct Adopted {
    path: AdoptedPath,
    dismissed: Arc<RwLock<Vec<PathBuf>>>,
}

#[derive(Clone)]
struct Pattern {
    glob: WildMatch,
    /// The pattern ends with `/`.
    needs_directory: bool,
    /// The pattern has a `/` before its end, and so matches the whole path instead of a name.
    is_anchored: bool,
}

impl Ignore {
    pub(crate) fn new(patterns: &[String]) -> Self {
        let patterns = patterns.iter().map(|text| Pattern {
            glob: WildMatch::new(text.trim_matches('/')),
            needs_directory: text.ends_with('/'),
            is_anchored: text.trim_end_matches('/').contains('/'),
        });
        Self {
            patterns: patterns.collect(),
            adopted: None,
        }
    }

    /// Ignores everything in the root of an adopted path but that path, and the `dismissed` paths in it.
    ///
    /// No pattern applies. Those were chosen for other directories, and nothing else would copy what they match here.
    pub(crate) fn beside(path: &AdoptedPath, dismissed: Arc<RwLock<Vec<PathBuf>>>) -> Self {
        let path = path.clone();
        Self {
            patterns: Vec::new(),
            adopted: Some(Adopted { path, dismissed }),
        }
    }

    /// Whether it is a cache, a log or a temporary file within an adopted directory. Those are copied, because they may be
    /// data after all, but no response waits for them. A configured directory has its patterns instead.
    pub(crate) fn is_scratch(&self, key: &[u8]) -> bool {
        self.adopted.as_ref().is_some_and(|own| {
            let path = Path::new(OsStr::from_bytes(key));
            let inner = path.strip_prefix(own.path.entry().unwrap_or_default());
            inner.is_ok_and(|inner| {
                let is_named = |name| SCRATCH_DIRECTORIES.iter().any(|known| name == *known);
                inner.iter().any(is_named) || names::is_log(inner)
            })
        })
    }

    /// Whether everything in a directory is ignored.
    pub(crate) fn covers_contents(&self, key: &[u8]) -> bool {
        !key.is_empty() && self.patterns.iter().any(|pattern| pattern.matches(key))
    }

    /// Whether the path or a directory above it is ignored. A pattern with a final `/` excludes only the contents of a
    /// directory, because an app may expect that directory on every node.
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        let name = key.rsplit(|byte| *byte == b'/').next().unwrap_or(key);
        name.starts_with(STAGING_PREFIX.as_bytes())
            || key == b"lost+found"
            || self.adopted.as_ref().is_some_and(|own| own.excludes(key))
            || self.patterns.iter().any(|pattern| {
                !pattern.needs_directory && pattern.matches(key)
                    || parents(key).any(|parent| pattern.matches(parent))
            })
    }
}

impl Adopted {
    fn excludes(&self, key: &[u8]) -> bool {
        if key.is_empty() {
            return false;
        }
        let top = key.split(|byte| *byte == b'/').next().unwrap_or(key);
        let is_own =
            |entry: &str| top == entry.as_bytes() || main_of(key) == Some(entry.as_bytes());
        if !self.path.entry().is_none_or(is_own) {
            return true;
        }
        let path = self.path.root().join(OsStr::from_bytes(key));
        (self.dismissed.read().iter()).any(|dismissed| path.starts_with(dismissed))
    }
}

impl Pattern {
    fn matches(&self, key: &[u8]) -> bool {
        let path = String::from_utf8_lossy(key);
        let name = path.rsplit('/').next().filter(|_| !self.is_anchored);
        self.glob.matches(name.unwrap_or(&path))
    }
}
