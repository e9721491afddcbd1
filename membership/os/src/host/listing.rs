//! The entries of directories, and the paths that match a pattern.

use std::path::{Path, PathBuf};

use wildmatch::WildMatch;

use crate::host::files::{self, Kind, PathFacts as _};
use crate::host::names::file_name;

/// A directory with more entries holds data, and is not searched to its end.
pub const DIRECTORY_ENTRIES_MAX: usize = 1000;

/// The entries of a directory that is not huge.
pub fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = files::list(directory, DIRECTORY_ENTRIES_MAX);
    entries.into_iter().map(|(path, _)| path).collect()
}

/// The subdirectories, also linked ones, of a directory that is not huge.
pub fn children(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = files::list(directory, DIRECTORY_ENTRIES_MAX).into_iter();
    entries.filter_map(|(path, kind)| {
        (kind == Kind::Directory || kind == Kind::Link && path.is_directory()).then_some(path)
    })
}

/// The existing paths that match a pattern with `*` and `?`, in order. As in a shell, those match no hidden name.
pub fn matching(pattern: &Path) -> Vec<PathBuf> {
    let mut found = vec![PathBuf::new()];
    for part in pattern {
        let text = part.to_string_lossy();
        if text.contains(['*', '?']) {
            let wanted = WildMatch::new(&text);
            let fits = |entry: &PathBuf| {
                wanted.matches(file_name(entry)) && !file_name(entry).starts_with('.')
            };
            let below = found
                .iter()
                .flat_map(|directory| entries(directory))
                .filter(fits);
            found = below.take(DIRECTORY_ENTRIES_MAX).collect();
        } else {
            found.iter_mut().for_each(|path| path.push(part));
        }
    }
    found.retain(|path| path.is_present());
    found.sort();
    found
}
