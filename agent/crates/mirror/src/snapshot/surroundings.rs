//! What a scan of the whole server leaves out on this host, beyond the fixed list in `hosts_own.txt`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use basic_os::atomic::directory_of;
use basic_os::host::listing::entries;
use basic_os::host::mounts::Mounts;
use basic_os::host::names::file_name;
use basic_os::host::process::Process;
use basic_os::paths::if_present;

use super::{Retained, Scope, disk, sqlite};
use crate::error::{Result, about};
use crate::programs::{UNIT_DIRECTORY, is_packaged};
use crate::system::cron;
use crate::system::dpkg::Files;

/// A smaller file costs little to store again.
const IN_USE_BYTES_MIN: u64 = 1 << 20;

/// What the scan must know about single files.
#[derive(Default)]
pub(crate) struct Surroundings {
    pub(super) packaged: Files,
    /// The large files outside the app's trees that a program has open for writing, such as those of another database.
    pub(crate) in_use: BTreeSet<PathBuf>,
    /// The SQLite files that a service has open for writing, each with that service.
    pub(crate) open_databases: BTreeMap<PathBuf, String>,
    /// The directories in `/proc` of the processes whose open files this agent may not see.
    pub(super) unseen: Vec<PathBuf>,
}

impl Surroundings {
    /// Adds the trees that are left out to the scope's exclusions. The app's trees are never among them.
    pub(super) fn exclude_from(scope: &mut Scope, retained: &Retained) -> Result<Self> {
        let packaged = Files::read(&retained.packages)?;
        let mut left_out = foreign_trees(&packaged)?;
        left_out.extend(retained.paths.iter().cloned());
        left_out.retain(|path| scope.contains(path) && !scope.is_apps(path));
        scope.excluded.extend(left_out);
        let uses_cron = scope.system.as_ref().is_some_and(|system| system.uses_cron);
        scope
            .excluded
            .extend(cron::hosts_own(uses_cron).map(Path::to_owned));

        let mut this = Self {
            packaged,
            ..Self::default()
        };
        for process in Process::all() {
            this.note_open_files(&process, scope)?;
        }
        Ok(this)
    }

    fn note_open_files(&mut self, process: &Process, scope: &mut Scope) -> Result<()> {
        let listed = PathBuf::from(format!("/proc/{}/fd", process.pid));
        let descriptors = match process.descriptors() {
            // The process has just ended.
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                self.unseen.push(listed);
                return Ok(());
            }
            descriptors => descriptors.map_err(about(&listed))?,
        };
        for descriptor in descriptors {
            let path = &descriptor.target;
            let is_copied = path.is_absolute() && path.to_str().is_some() && scope.contains(path);
            if !is_copied || !process.writes_to(&descriptor) {
                continue;
            }
            if process.appends_to(&descriptor) && is_named_as_log(path) {
                scope.excluded.insert(path.clone());
            } else if let Some(database) = database_of(path, scope)? {
                // The scan checks its copy of a database.
                self.open_databases
                    .extend(process.unit().map(|unit| (database, unit)));
            } else if !scope.is_apps(path) && is_large(path)? {
                scope.excluded.insert(path.clone());
                self.in_use.insert(path.clone());
            }
        }
        Ok(())
    }
}

/// The SQLite database that a file is, or belongs to. It opens no file outside the scope, because closing one of the agent's
/// own databases would release its locks.
fn database_of(file: &Path, scope: &Scope) -> Result<Option<PathBuf>> {
    let Some((directory, name)) = disk::open_directory(directory_of(file))?.zip(file.file_name())
    else {
        return Ok(None);
    };
    let name = sqlite::owner_of(name).unwrap_or(name);
    let database = file.with_file_name(name);
    let is_database =
        scope.contains(&database) && sqlite::is_database(&directory, name).map_err(about(file))?;
    Ok(is_database.then_some(database))
}

/// The paths that are no part of the server: other mounts than disks, swap files, the directories of the host's packages,
/// and the links by which systemd masks and names packages' units.
pub(super) fn foreign_trees(packaged: &Files) -> Result<BTreeSet<PathBuf>> {
    let mounts = Mounts::read().map_err(about("/proc"))?;
    let mut trees = BTreeSet::from_iter(mounts.remote.into_iter().chain(mounts.diskless));
    let swaps = if_present(fs::read_to_string("/proc/swaps")).map_err(about("/proc/swaps"))?;
    let lines = swaps.iter().flat_map(|text| text.lines().skip(1));
    trees.extend(lines.filter_map(|line| line.split_whitespace().next().map(PathBuf::from)));
    trees.extend(packaged.hosts_trees.iter().cloned());
    let is_systemds = |link: &PathBuf| {
        link.read_link()
            .is_ok_and(|target| target == Path::new("/dev/null") || is_packaged(&target))
    };
    trees.extend(
        entries(UNIT_DIRECTORY.as_ref())
            .into_iter()
            .filter(is_systemds),
    );
    Ok(trees)
}

fn is_large(path: &Path) -> Result<bool> {
    let metadata = if_present(path.symlink_metadata()).map_err(about(path))?;
    Ok(metadata.is_some_and(|found| found.is_file() && found.size() >= IN_USE_BYTES_MIN))
}

/// A program also appends to the journal of its data, so the file or its directory must have the word in its name. The
/// numbered files of LevelDB and Kafka are data wherever they are.
fn is_named_as_log(path: &Path) -> bool {
    let has_word = |path: &Path| {
        let mut words = file_name(path).split(|c: char| !c.is_ascii_alphabetic());
        words.any(|word| matches!(word, "log" | "logs"))
    };
    let stem = file_name(path).split('.').next().unwrap_or_default();
    !stem.bytes().all(|byte| byte.is_ascii_digit()) && path.ancestors().take(2).any(has_word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_journal_of_data_is_not_taken_for_a_log() {
        for (path, is_log) in [
            ("/srv/shop/access_log", true),
            ("/srv/shop/logs/web.txt", true),
            ("/srv/shop/orders.jsonl", false),
            ("/srv/blog/appendonly.aof", false),
            ("/srv/kafka-logs/00000000.log", false),
        ] {
            assert_eq!(is_named_as_log(path.as_ref()), is_log, "{path}");
        }
    }
}
