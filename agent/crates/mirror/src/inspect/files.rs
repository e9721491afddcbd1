//! What an app has written below its roots.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use basic_os::host::files::{self, Format, Kind, PathFacts as _, Stat};
use basic_os::host::listing::DIRECTORY_ENTRIES_MAX;
use basic_os::host::names::{self, file_name};

use super::account::Account;
use super::app::{App, Usage};
use super::roots::Roots;
use super::tracked::Tracked;

/// The limits of one search. It goes breadth first, so they cut off the deepest entries.
pub(crate) const ENTRIES_MAX: usize = 20_000;
const DEPTH_MAX: usize = 8;
/// A lock file holds at most a process id and a host name, unlike a package manager's.
const LOCK_BYTES_MAX: u64 = 128;
/// So many changed files of a program's kind are the app's own work.
const EDITS_MAX: usize = 3;

/// The files of an app.
#[derive(Clone, Debug, Default)]
pub struct Files {
    /// Files that its user has written since it started, and that it has open for writing.
    pub written: BTreeSet<PathBuf>,
    /// SQLite databases that were written in that time, or are open. They are not in `written`.
    pub databases: BTreeSet<PathBuf>,
    /// The other SQLite databases of the app's user.
    pub idle_databases: BTreeSet<PathBuf>,
    /// Lock files, and other files that it has locked.
    pub locks: BTreeSet<PathBuf>,
}

impl Files {
    /// Of the files for which `is_known` holds, only locks are listed, and none is opened. It must hold for every
    /// SQLite file that this process has open, because closing any descriptor of a file releases the process's locks.
    pub fn search(
        (app, account): (&App, Option<&Account>),
        usage: &Usage,
        roots: &Roots,
        is_known: &dyn Fn(&Path) -> bool,
    ) -> Self {
        let mut files = Self::default();
        for path in &usage.files {
            if names::is_disposable_file(path) {
            } else if names::is_lock(path) {
                files.locks.insert(path.clone());
            } else if is_known(path) {
            } else if is_sqlite(path) {
                files.databases.insert(path.clone());
            } else {
                files.written.insert(path.clone());
                files.locks.extend(usage.locked.get(path).cloned());
            }
        }
        let user = app.user();
        let started = app.main.start_time();
        files.locks.retain(|path| roots.contain(path));
        let mut deployed = Vec::new();
        walk(roots, |path, metadata| {
            if metadata.user != user || usage.logs.contains(path) || usage.files.contains(path) {
                return;
            }
            let is_written = is_modified_after(metadata, started);
            if names::is_lock(path) {
                let is_small = metadata.size <= LOCK_BYTES_MAX;
                files.locks.extend(is_small.then(|| path.to_owned()));
            } else if names::is_disposable_file(path) || is_known(path) {
            } else if may_be_sqlite(path, metadata) && is_sqlite(path) {
                if is_written {
                    files.databases.insert(path.to_owned())
                } else {
                    files.idle_databases.insert(path.to_owned())
                };
            } else if is_written && may_be_deployed(path) {
                deployed.push(path.to_owned());
            } else if is_written {
                files.written.insert(path.to_owned());
            }
        });
        // Root or a person who runs the app also edits it. A service's account changes much only in a deployment.
        if account.is_some_and(|account| account.is_for_service) && deployed.len() <= EDITS_MAX {
            files.written.extend(deployed);
        }
        // `git pull` writes as the app's account too, and the app may have run since before that.
        let tracked = Tracked::around(files.written.iter().filter_map(|file| file.parent()));
        files
            .written
            .retain(|file| usage.files.contains(file) || !tracked.is_unchanged(file));
        files
    }
}

/// The text of a configuration file or a script. It is empty if the file is large, special or unreadable.
pub(crate) fn small_text(path: &Path) -> String {
    files::text(path, basic_os::host::redact::commands)
}

/// Calls `visit` for each regular file. Links are not followed.
fn walk(roots: &Roots, mut visit: impl FnMut(&Path, &Stat)) {
    let mut queue: VecDeque<_> = roots.iter().map(|root| (root.path.clone(), 0)).collect();
    for path in &roots.databases {
        if let Some(metadata) = path.stat() {
            visit(path, &metadata);
        }
    }
    let mut seen = HashSet::new();
    let mut count = 0;
    while let Some((directory, depth)) = queue.pop_front().filter(|_| count < ENTRIES_MAX) {
        if !seen.insert(directory.clone()) || names::is_disposable_directory(&directory) {
            continue;
        }
        let entries = files::list(&directory, DIRECTORY_ENTRIES_MAX).into_iter();
        let is_huge = entries.len() == DIRECTORY_ENTRIES_MAX;
        let is_shared = names::is_shared(&directory);
        for (path, kind) in entries {
            count += 1;
            match kind {
                _ if is_shared && file_name(&path).starts_with('.') => {}
                Kind::File => path.lstat().iter().for_each(|stat| visit(&path, stat)),
                Kind::Directory if depth < DEPTH_MAX => queue.push_back((path, depth + 1)),
                _ => {}
            }
        }
        // A new file among the unread ones has changed the directory's own time.
        if is_huge && let Some(metadata) = directory.stat() {
            visit(&directory.join("*"), &metadata);
        }
    }
}

fn is_modified_after(metadata: &Stat, time: Option<SystemTime>) -> bool {
    time.is_some_and(|time| metadata.modified() >= time)
}

/// Whether a file is of a kind that comes with a program. Some apps store their data in such files.
fn may_be_deployed(path: &Path) -> bool {
    let mut above = path.ancestors().skip(1).take(2);
    (names::is_code(path) || names::is_edited(path))
        && !above.any(|ancestor| names::means_state(file_name(ancestor)))
}

/// Spares opening most files. A database consists of whole pages.
fn may_be_sqlite(path: &Path, metadata: &Stat) -> bool {
    let is_named = names::is_database(path) || path.extension().is_none();
    is_named && metadata.size.is_multiple_of(512)
}

/// A database stays empty until its first commit.
fn is_sqlite(path: &Path) -> bool {
    let format = files::format(path);
    format == Some(Format::Sqlite) || format == Some(Format::Empty) && names::is_database(path)
}
