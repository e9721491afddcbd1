//! Saved copies: data that the agent has replaced, and keeps for an operator.
//!
//! A directory or file stays beside the original, as `NAME.saved-TIME`. Other copies share a directory, and the prefix
//! of their names tells their kind.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

const INFIX: &str = ".saved-";
/// This precedes the time in the name of a copy that an override of the voters has displaced.
const DISPLACED: &str = "displaced-";

/// A saved file.
#[derive(Clone, Debug)]
pub struct SavedCopy {
    /// Where it is.
    pub path: PathBuf,
    /// Its size.
    pub bytes: u64,
    /// The time since it was last modified.
    pub age: Duration,
}

/// The totals of the copies that are newer than a given one.
#[derive(Clone, Copy, Debug, Default)]
pub struct Newer {
    /// Their number.
    pub count: usize,
    /// Their size.
    pub bytes: u64,
}

/// The current time as part of a name, such as `20240131T235959.123Z`. Such names sort by age.
pub fn timestamp() -> String {
    let time = humantime::format_rfc3339_millis(SystemTime::now());
    time.to_string().replace(['-', ':'], "")
}

/// The path for a new saved copy of `original`.
pub fn path(original: &Path) -> PathBuf {
    let mut path = original.to_owned().into_os_string();
    path.push(format!("{INFIX}{}", timestamp()));
    path.into()
}

/// Like [`path`], for data that may have acknowledged writes which the cluster lacks since an override of the voters.
pub fn displaced_path(original: &Path) -> PathBuf {
    let mut path = original.to_owned().into_os_string();
    path.push(format!("{INFIX}{DISPLACED}{}", timestamp()));
    path.into()
}

/// Whether [`displaced_path`] has named this copy.
pub fn is_displaced(name: &str) -> bool {
    name.rsplit_once(INFIX)
        .is_some_and(|(_, rest)| rest.starts_with(DISPLACED))
}

/// Whether this is the very name of a saved copy, and not that of its WAL, or of one that an operator has renamed.
pub fn is_copy(name: &str) -> bool {
    name.contains(INFIX) && name.ends_with('Z')
}

/// Whatever is named like a saved copy of these paths, sorted. Each directory is read once.
pub fn copies(originals: impl IntoIterator<Item = PathBuf>) -> Vec<String> {
    let mut directories = BTreeMap::<_, BTreeSet<_>>::new();
    for path in originals {
        if let Some((directory, name)) = path.parent().zip(path.file_name()) {
            let names = directories.entry(directory.to_owned()).or_default();
            names.insert(name.to_string_lossy().into_owned());
        }
    }
    let mut saved = Vec::new();
    for (directory, names) in directories {
        let is_saved = |name: &str| {
            let parts = name.rsplit_once(INFIX);
            parts.is_some_and(|(original, _)| names.contains(original))
        };
        let paths = paths(&directory, is_saved).unwrap_or_default();
        saved.extend(paths.iter().map(|path| path.display().to_string()));
    }
    saved.sort();
    saved
}

/// The copies in `directory` whose names start with `prefix`, the greatest name first. With a [`timestamp`] after the
/// prefix, that is the newest.
pub fn list(directory: &Path, prefix: &str) -> io::Result<Vec<SavedCopy>> {
    let mut paths = paths(directory, |name| name.starts_with(prefix))?;
    paths.sort();
    let describe = |path: PathBuf| {
        let metadata = path.symlink_metadata()?;
        Ok(SavedCopy {
            path,
            bytes: metadata.len(),
            age: metadata.modified()?.elapsed().unwrap_or_default(),
        })
    };
    paths.into_iter().rev().map(describe).collect()
}

/// Deletes the expired ones of `copies`, which must be sorted newest first.
pub fn evict(
    copies: &[SavedCopy],
    is_expired: impl Fn(&SavedCopy, Newer) -> bool,
) -> io::Result<()> {
    let mut newer = Newer::default();
    for copy in copies {
        if is_expired(copy, newer) {
            crate::paths::remove_file(&copy.path)?;
        }
        newer.count += 1;
        newer.bytes += copy.bytes;
    }
    Ok(())
}

fn paths(directory: &Path, is_wanted: impl Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    let entries = crate::paths::read_dir(directory)?.flatten();
    let wanted = entries.filter(|entry| is_wanted(&entry.file_name().to_string_lossy()));
    Ok(wanted
        .map(|entry| directory.join(entry.file_name()))
        .collect())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_timestamp_has_milliseconds_and_no_separators() {
        let shape = timestamp().replace(|c: char| c.is_ascii_digit(), "0");
        assert_eq!(shape, "00000000T000000.000Z");
    }

    #[test]
    fn only_the_copies_of_the_given_originals_are_found() {
        let directory = tempfile::tempdir().unwrap();
        let original = directory.path().join("app.db");
        let own = path(&original);
        for file in [&original, &own, &path(&directory.path().join("app"))] {
            fs::write(file, "").unwrap();
        }
        let own = own.to_str().unwrap();
        assert_eq!(copies([original]), [own]);
        assert!(is_copy(own));
        assert!(!is_copy(&format!("{own}-wal")));
    }

    #[test]
    fn eviction_counts_from_the_newest_and_spares_other_files() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["rows-2", "rows-1", "rows-3", "other"] {
            fs::write(directory.path().join(name), "12345").unwrap();
        }
        let rows = list(directory.path(), "rows-").unwrap();
        evict(&rows, |_, newer| newer.bytes >= 10).unwrap();
        let left = list(directory.path(), "").unwrap();
        let names = Vec::from_iter(left.iter().map(|copy| copy.path.file_name().unwrap()));
        assert_eq!(names, ["rows-3", "rows-2", "other"]);
    }
}
