//! Saved copies: a data directory or SQLite file that a copy has replaced stays beside it, as `NAME.saved-TIME`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

const INFIX: &str = ".saved-";

/// The path for a new saved copy of `original`.
pub(crate) fn path(original: &Path) -> PathBuf {
    let mut path = original.to_owned().into_os_string();
    path.push(format!("{INFIX}{}", timestamp()));
    path.into()
}

/// Whether this is the very name of a saved copy, and not that of its WAL, or of one that an operator has renamed.
pub(crate) fn is_copy(name: &str) -> bool {
    name.contains(INFIX) && name.ends_with('Z')
}

/// Whatever is named like a saved copy of these paths, sorted. Each directory is read once.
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
            let name = name.to_string_lossy();
            if (name.rsplit_once(INFIX)).is_some_and(|(original, _)| names.contains(original)) {
                saved.push(entry.path().display().to_string());
            }
        }
    }
    saved.sort();
    saved
}

/// The time, for the name of a file.
pub(crate) fn timestamp() -> String {
    jiff::Timestamp::now()
        .strftime("%Y%m%dT%H%M%S%.3fZ")
        .to_string()
}
