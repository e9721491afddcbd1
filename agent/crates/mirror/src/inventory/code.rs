//! Tells the app's code from its data.
//!
//! A file's extension only suggests code, because users upload scripts too. What proves it is that a process of the app
//! executes or maps the file, that it is a compiled program or part of a package, or that git tracks it.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::path::{Path, PathBuf};

use basic_os::host::files::{self, Format, Kind, PathFacts as _, Stat};
use basic_os::host::listing::{DIRECTORY_ENTRIES_MAX, entries};
use basic_os::host::names::{self, file_name};
use basic_os::host::process::Process;

use crate::inspect::app::App;
use crate::inspect::files::ENTRIES_MAX;
use crate::inspect::tracked::Tracked;

/// How far below a directory the names of files may suggest a program.
const DEPTH_MAX: usize = 3;
/// The workers of one server run the same code.
const PROCESSES_MAX: usize = 64;

/// The code of the app and of all its services. That of one service is code for all.
#[derive(Debug, Default)]
pub struct Code {
    /// What the processes execute or map.
    running: BTreeSet<PathBuf>,
    pub tracked: Tracked,
}

/// A file that is code beyond doubt.
#[derive(Debug)]
pub struct Proof {
    pub file: PathBuf,
    why: &'static str,
}

impl fmt::Display for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.file.display(), self.why)
    }
}

impl Code {
    /// `roots` are the directories that may be in a git repository.
    pub fn of<'a>(
        apps: impl Iterator<Item = &'a App>,
        roots: impl Iterator<Item = &'a Path>,
    ) -> Self {
        let mut running = BTreeSet::new();
        for app in apps {
            running.extend(app.family.iter().take(PROCESSES_MAX).flat_map(run_by));
            let served = app.front.iter().flat_map(|front| front.scripts());
            running
                .extend(served.filter_map(|scripts| Some(scripts.resolved()?.join("index.php"))));
        }
        running.retain(|path| !names::is_system(path));
        Self {
            running,
            tracked: Tracked::around(roots),
        }
    }

    /// Whether a directory is a program's, so that it must not be replicated whole. In one that `is_for_data`, a few
    /// files with the names of scripts are data too.
    pub fn is_program(&self, directory: &Path, is_for_data: bool) -> bool {
        if self.find_in(directory, &|_| false).is_some() {
            true
        } else if names::means_uploads(file_name(directory)) {
            false
        } else if is_for_data || names::means_state(file_name(directory)) {
            is_mostly_code(directory, 0) || is_mostly_code(directory, DEPTH_MAX)
        } else {
            // Without other entries, an `index.php` has nothing to guard.
            has_code(directory, DEPTH_MAX)
                || matches!(&entries(directory)[..], [only] if is_guard(only))
        }
    }

    /// The nearest file in a directory that is code beyond doubt. It does not look at what `is_skipped`.
    pub(crate) fn find_in(&self, top: &Path, is_skipped: &dyn Fn(&Path) -> bool) -> Option<Proof> {
        let proof = |file: &Path, why| Proof {
            file: file.to_owned(),
            why,
        };
        let mut running = self.running.iter();
        if let Some(file) = running.find(|file| file.starts_with(top) && !is_skipped(file)) {
            return Some(proof(file, "is run by the app"));
        }
        let nested = Tracked::around(
            [top]
                .into_iter()
                .filter(|directory| !self.tracked.has_files_in(directory)),
        );
        let mut queue = VecDeque::from([(top.to_owned(), nested)]);
        let mut entry_count = 0;
        while let Some((directory, nested)) =
            queue.pop_front().filter(|_| entry_count < ENTRIES_MAX)
        {
            let tracked = [&self.tracked, &nested]
                .into_iter()
                .flat_map(|index| index.below(&directory));
            let mut tracked = tracked.filter(|file| is_source(file) && !is_skipped(file));
            if let Some(file) = tracked.next() {
                return Some(proof(file, "is tracked by git"));
            }
            // Users may upload a program, and some apps make every upload executable.
            let mut own_names = directory
                .ancestors()
                .take_while(|ancestor| ancestor.starts_with(top));
            let has_uploads = own_names.any(|ancestor| names::means_uploads(file_name(ancestor)));
            for (path, kind) in files::list(&directory, DIRECTORY_ENTRIES_MAX) {
                entry_count += 1;
                if is_skipped(&path) {
                    continue;
                }
                let name = file_name(&path);
                if matches!(name, "__init__.py" | "__pycache__" | "node_modules") {
                    return Some(proof(&path, "is part of a package"));
                } else if kind == Kind::Directory && !names::is_disposable_name(name) {
                    let own = [&*path]
                        .into_iter()
                        .filter(|directory| directory.join(".git/index").is_present());
                    let nested = Tracked::around(own);
                    queue.push_back((path, nested));
                } else if !has_uploads
                    && path
                        .lstat()
                        .and_then(|stat| executable_format(&path, &stat))
                        == Some(Format::Program)
                {
                    return Some(proof(&path, "is a compiled program"));
                }
            }
        }
        None
    }
}

/// The program of a process, its libraries, and the script that its first arguments name.
fn run_by(process: &Process) -> Vec<PathBuf> {
    let directory = process.directory().unwrap_or_default();
    // A process that sets its title, as under pm2, has all its arguments in one.
    let arguments = process.arguments();
    let words = arguments.iter().flat_map(|argument| {
        [argument.as_str()]
            .into_iter()
            .chain(argument.split(' ').skip(1))
    });
    let words = words.filter(|word| !word.starts_with('-')).take(4);
    let named = words.filter_map(|word| directory.join(word).resolved());
    let scripts = named.filter(|path| path.is_regular_file() && looks_like_code(path));
    scripts
        .chain(process.program())
        .chain(process.executed_files())
        .collect()
}

/// Whether a file is named like code, or is an executable program or script.
pub fn looks_like_code(file: &Path) -> bool {
    names::is_code(file) || file.lstat().is_some_and(|stat| is_executable(file, &stat))
}

pub(super) fn is_executable(file: &Path, metadata: &Stat) -> bool {
    matches!(
        executable_format(file, metadata),
        Some(Format::Program | Format::Script)
    )
}

/// The format of a file that may be executed.
///
/// It never opens a SQLite database that the agent may have open, because closing that would release the agent's locks.
fn executable_format(file: &Path, metadata: &Stat) -> Option<Format> {
    if metadata.kind != Kind::File || metadata.mode & 0o111 == 0 || names::is_disposable_file(file)
    {
        return None;
    }
    let mut log = file.as_os_str().to_owned();
    log.push("-wal");
    if names::is_database(file) || Path::new(&log).is_present() {
        return None;
    }
    files::format(file)
}

/// An `index.php` often only keeps a web server from listing a directory of data.
pub(super) fn is_source(file: &Path) -> bool {
    names::is_code(file) && file_name(file) != "index.php"
}

/// Whether it is such an `index.php`, which is no longer than a licence's header and a redirect.
fn is_guard(file: &Path) -> bool {
    file_name(file) == "index.php" && file.stat().is_some_and(|stat| stat.size <= 2048)
}

/// Code in a subdirectory for data was uploaded.
fn has_code(directory: &Path, depth: usize) -> bool {
    entries(directory)
        .iter()
        .any(|entry| match entry.is_directory() {
            true if matches!(file_name(entry), ".git" | "site-packages") => true,
            true => {
                depth > 0
                    && !entry.is_link()
                    && !names::means_state(file_name(entry))
                    && has_code(entry, depth - 1)
            }
            false => looks_like_code(entry) && !is_guard(entry),
        })
}

/// Whether at least half of the files down to a depth are named like code. Caches and uploads do not count.
fn is_mostly_code(directory: &Path, depth: usize) -> bool {
    let mut level = entries(directory);
    let mut files = Vec::new();
    for _ in 0..=depth {
        let (directories, own): (Vec<_>, Vec<_>) =
            level.into_iter().partition(|path| path.is_directory());
        files.extend(
            own.into_iter()
                .filter(|file| !file_name(file).starts_with('.')),
        );
        let counts = |subdirectory: &&PathBuf| {
            let name = file_name(subdirectory);
            !subdirectory.is_link()
                && !names::is_disposable_name(name)
                && !names::means_uploads(name)
        };
        let below = directories
            .iter()
            .filter(counts)
            .flat_map(|subdirectory| entries(subdirectory));
        level = below.take(ENTRIES_MAX).collect();
    }
    let code_count = files.iter().filter(|file| is_source(file)).count();
    code_count > 0 && 2 * code_count >= files.len()
}

/// Whether the project ships a directory as code. One for data may hold what the app has installed by itself.
pub fn is_shipped_code(directory: &Path) -> bool {
    let name = file_name(directory);
    let tracked = Tracked::around([directory].into_iter());
    if crate::inspect::recipes::has_plugins(directory) {
        return false;
    } else if tracked.fills(directory) && !names::means_uploads(name) {
        return true;
    }
    let is_deep = |path: &Path| {
        path.strip_prefix(directory)
            .is_ok_and(|relative| relative.iter().count() > 2)
    };
    let proof = Code::default()
        .find_in(directory, &is_deep)
        .map(|proof| proof.file);
    if names::means_state(name) {
        return proof.is_some_and(|file| file.ends_with("__init__.py") || tracked.contains(&file));
    }
    proof.is_some()
        || crate::inspect::volumes::files_in(directory, &|it| it.is_directory())
            .iter()
            .any(|file| names::is_code(file))
}
