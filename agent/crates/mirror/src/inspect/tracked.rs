//! The files of an app that git tracks. A deployment writes those, so they are no data.
//!
//! The index is read directly, as gitformat-index(5) describes it, because git would run programs that the
//! repository's settings name.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use basic_os::host::facts::observe;
use basic_os::host::files::{PathFacts as _, present};
use basic_os::host::listing::entries;
use basic_os::host::names::{self, file_name};

const INDEX_BYTES_MAX: u64 = 64 << 20;
const DEPTH_MAX: usize = 4;
/// Files that keep an empty directory in a repository, or close it to a web server.
const PLACEHOLDERS: [&str; 4] = [".", "index.", "readme", "web.config"];

/// Each file with the time of modification that git has noted, since the epoch.
#[derive(Debug, Default)]
pub struct Tracked(BTreeMap<PathBuf, Duration>);

impl Tracked {
    /// Those of the repositories around `directories`. One without code is an app's way to store data.
    pub fn around<'a>(directories: impl Iterator<Item = &'a Path>) -> Self {
        let top = |path: &'a Path| {
            path.ancestors()
                .find(|ancestor| ancestor.join(".git/index").is_regular_file())
        };
        let mut tracked = BTreeMap::new();
        for top in BTreeSet::from_iter(directories.filter_map(top)) {
            let path = top.join(".git/index");
            let look = || {
                let mut index = Vec::new();
                let read = basic_os::paths::open(&path)
                    .and_then(|file| file.take(INDEX_BYTES_MAX).read_to_end(&mut index));
                Ok(present(&path, read)?
                    .and_then(|_| parse(&index))
                    .unwrap_or_default())
            };
            let files: Vec<(PathBuf, Duration)> =
                observe(format_args!("tracked {top:?}"), look).unwrap_or_default();
            if files.iter().any(|(file, _)| names::is_code(file)) {
                tracked.extend(files.iter().map(|(file, time)| (top.join(file), *time)));
            }
        }
        Self(tracked)
    }

    pub fn contains(&self, file: &Path) -> bool {
        self.0.contains_key(file)
    }

    /// Whether a file is as git has last checked it out or committed it, so that the app has not written it since.
    pub(crate) fn is_unchanged(&self, file: &Path) -> bool {
        self.0.get(file).is_some_and(|time| {
            file.lstat()
                .is_some_and(|stat| stat.modified() == UNIX_EPOCH + *time)
        })
    }

    /// Whether a directory has tracked content, and no other.
    pub fn fills(&self, directory: &Path) -> bool {
        let is_placeholder = |file: &PathBuf| {
            let name = file_name(file).to_ascii_lowercase();
            PLACEHOLDERS.iter().any(|start| name.starts_with(start))
        };
        !self.below(directory).all(is_placeholder) && self.covers(directory, DEPTH_MAX)
    }

    fn covers(&self, path: &Path, depth: usize) -> bool {
        if !path.is_directory() || path.is_link() || depth == 0 {
            return self.below(path).next().is_some() || names::is_disposable_file(path);
        }
        let is_covered = |entry: &PathBuf| self.covers(entry, depth - 1);
        let entries = entries(path);
        names::is_disposable_directory(path)
            || !entries.is_empty() && entries.iter().all(is_covered)
    }

    pub(crate) fn has_files_in(&self, directory: &Path) -> bool {
        self.below(directory).next().is_some()
    }

    pub(crate) fn below<'a>(&'a self, path: &'a Path) -> impl Iterator<Item = &'a PathBuf> {
        let from = self.0.range(path.to_owned()..).map(|(file, _)| file);
        from.take_while(move |file| file.starts_with(path))
    }
}

/// The paths and times of an index with SHA-1 hashes, in any version.
fn parse(index: &[u8]) -> Option<Vec<(PathBuf, Duration)>> {
    const MODIFIED_AT: usize = 8;
    const FLAGS_AT: usize = 60;
    const IS_EXTENDED: u8 = 0x40;
    let number = |at: usize| Some(u32::from_be_bytes(*index.get(at..)?.first_chunk()?));
    let is_compressed = number(4)? == 4;
    let mut rest = index.strip_prefix(b"DIRC")?.get(8..)?;
    let mut name: Vec<u8> = Vec::new();
    let mut paths = Vec::new();
    for _ in 0..number(8)? {
        let mut at = FLAGS_AT
            + if rest.get(FLAGS_AT)? & IS_EXTENDED == 0 {
                2
            } else {
                4
            };
        let mut dropped = name.len();
        // Version 4 says how much of the previous name's end is replaced, in groups of seven bits.
        if is_compressed {
            dropped = usize::from(rest.get(at)? & 0x7f);
            while rest.get(at)? & 0x80 != 0 {
                at += 1;
                dropped =
                    dropped.checked_add(1)?.checked_mul(0x80)? | usize::from(rest.get(at)? & 0x7f);
            }
            at += 1;
        }
        name.truncate(name.len().checked_sub(dropped)?);
        let suffix = rest.get(at..)?.split(|byte| *byte == 0).next()?;
        name.extend_from_slice(suffix);
        let time_at = index.len() - rest.len() + MODIFIED_AT;
        let time = Duration::new(number(time_at)?.into(), number(time_at + 4)?);
        paths.push((PathBuf::from(OsStr::from_bytes(&name)), time));
        let end = at + suffix.len() + 1;
        rest = rest.get(
            if is_compressed {
                end
            } else {
                end.next_multiple_of(8)
            }..,
        )?;
    }
    Some(paths)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use basic_os::program::Program;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_directory_is_filled_only_by_tracked_content() {
        let long = format!("mails/{}", "a".repeat(200));
        for version in ["2", "4"] {
            let directory = tempfile::tempdir().unwrap();
            let top = directory.path().canonicalize().unwrap();
            let write = |files: &[&str]| {
                for file in files.iter().map(|name| top.join(name)) {
                    fs::create_dir_all(file.parent().unwrap()).unwrap();
                    fs::write(file, "").unwrap();
                }
            };
            let git = |words: &[&str]| {
                let mut git = Program::new("git");
                git.inherit(|name| name == "PATH").directory(&top);
                git.args(words).run().unwrap()
            };
            write(&[
                "a.py",
                &long,
                "mails/b/梁.txt",
                "photos/logo.png",
                "scans/.gitkeep",
            ]);
            git(&["init"]);
            git(&["add", "."]);
            git(&["update-index", "--index-version", version]);
            write(&["photos/2030/ann.png"]);
            let tracked = Tracked::around([&*top.join("mails")].into_iter());
            let filled =
                ["mails", "photos", "scans", "mail"].map(|name| tracked.fills(&top.join(name)));
            assert_eq!(filled, [true, false, false, false], "{version}");
            let code = top.join("a.py");
            assert!(tracked.is_unchanged(&code));
            fs::File::open(&code)
                .unwrap()
                .set_modified(UNIX_EPOCH)
                .unwrap();
            assert!(!tracked.is_unchanged(&code));
        }
    }

    proptest! {
        #[test]
        fn no_input_makes_the_parser_panic(version in 2..5_u8, entries: Vec<u8>) {
            parse(&[&b"DIRC\0\0\0"[..], &[version, 0, 0, 0, 2], &[0; 60], &entries[..]].concat());
        }
    }
}
