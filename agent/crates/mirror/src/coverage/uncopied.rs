//! What replicated directories hold, and their copies lack.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use basic_os::host::files::{self, Kind, PathFacts as _};
use basic_os::host::listing::DIRECTORY_ENTRIES_MAX;
use basic_os::paths::Intent;

use crate::inspect::files::ENTRIES_MAX;

/// An app that uses extended attributes sets them on most files, so a sample finds them.
const SAMPLED_FILES_MAX: usize = 200;
/// Browsers, desktops and file servers set these, and no app needs them.
const INCIDENTAL_ATTRIBUTES: [&str; 3] = ["user.xdg.", "user.com.", "user.DOSATTRIB"];

#[derive(Debug, Default, PartialEq)]
pub(super) struct Uncopied {
    /// The directories to which links lead. A link is copied, but not its target.
    pub(super) linked: Vec<PathBuf>,
    /// A file with an extended attribute of the app's.
    pub(super) with_attributes: Option<PathBuf>,
}

impl Uncopied {
    /// Searches breadth first, and only where `is_copied` holds.
    pub(super) fn search(directories: &[PathBuf], is_copied: impl Fn(&Path) -> bool) -> Self {
        let mut found = Self::default();
        let mut queue = VecDeque::from_iter(directories.iter().cloned());
        let mut entry_count = 0;
        let mut file_count = 0;
        while let Some(directory) = queue.pop_front().filter(|_| entry_count < ENTRIES_MAX) {
            for (path, kind) in files::list(&directory, DIRECTORY_ENTRIES_MAX) {
                entry_count += 1;
                match kind {
                    Kind::Directory if is_copied(&path) => queue.push_back(path),
                    Kind::Link if path.is_directory() && is_copied(&path) => {
                        found.linked.extend(path.resolved_for(Intent::Read));
                    }
                    Kind::File if file_count < SAMPLED_FILES_MAX => {
                        file_count += 1;
                        if has_attributes(&path) && is_copied(&path) {
                            found.with_attributes.get_or_insert(path);
                        }
                    }
                    _ => {}
                }
            }
        }
        found
    }
}

fn has_attributes(path: &Path) -> bool {
    let is_own = |name: &str| {
        name.starts_with("user.")
            && !INCIDENTAL_ATTRIBUTES
                .iter()
                .any(|prefix| name.starts_with(prefix))
    };
    files::attribute_names(path).iter().any(|name| is_own(name))
}
