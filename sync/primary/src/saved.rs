//! Saved copies: a data directory or SQLite file that a copy has replaced stays beside it, as `NAME.saved-TIME`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use crate::directory::timestamp;

const INFIX: &str = ".saved-";

/// The path for a new saved copy of `original`.
pub(crate) fn path(original: &Path) -> PathBuf {
    let mut path = original.to_owned().into_os_string();
    path.push(format!("{INFIX}{}", timestamp()));
    path.into()
}

/// The name of the original, if `name` is that of a saved copy.
pub(crate) fn original_name(name: &str) -> Option<&str> {
    Some(name.strip_suffix('Z')?.rsplit_once(INFIX)?.0)
}

/// The saved copies of these paths, with those of each oldest first. Each directory is read once.
pub(crate) fn copies(originals: impl IntoIterator<Item = PathBuf>) -> Vec<String> {
    let mut directories = BTreeMap::<_, BTreeSet<_>>::new();
    for path in originals {
        if let Some((directory, name)) = path.parent().zip(path.file_name()) {
            let names = directories.entry(directory.to_owned()).or_default();
            names.insert(name.to_string_lossy().into_owned());
        }
    }
    let mut saved = Vec::new();
    for (directory, names) in directories {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            let name = entry.file_name();
            if original_name(&name.to_string_lossy()).is_some_and(|it| names.contains(it)) {
                saved.push(entry.path().display().to_string());
            }
        }
    }
    saved.sort();
    saved
}
