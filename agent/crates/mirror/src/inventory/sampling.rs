//! Decides which writes the watcher may skip for the rest of a period, so that a busy app or database does not pay for it.
//!
//! A finding needs only a sample of a directory's writes. An adoption needs the app's first one, so where the cluster
//! adopts, a directory is muted only if it is replicated or holds no data. Nothing here does IO.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};

use basic_os::host::names;

use super::protocol::Scope;
use crate::inspect::suggest::{self, Harmless};

/// Each write takes from its directory's budget. Once that is spent, the kernel drops the directory's events.
const BUDGET: u32 = 128;
/// The cost of a write after which the directory has little more to tell. Any other costs 1: the app's own write may still
/// be to come there, or the files are renamed to many places.
const CONCLUSIVE_COST: u32 = 16;
/// How often one file is reported, and how many files of a directory ...
const REPORTS_MAX: usize = 4;
/// ... unless they may be adopted. That is more than a directory can have adopted one by one.
const DATA_REPORTS_MAX: usize = 16;
const SQLITE_SUFFIXES: [&str; 3] = ["-journal", "-shm", "-wal"];

/// The counts of one period.
#[derive(Default)]
pub(super) struct Sampling {
    spent: HashMap<PathBuf, u32>,
    /// How often each file has been reported, by its directory and class.
    reports: HashMap<(PathBuf, Class), HashMap<PathBuf, usize>>,
}

/// Logs and code must not use up the reports of the data beside them.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Class {
    Disposable,
    Code,
    Data,
}

impl Sampling {
    /// Notes a write. Returns the file's directory if that is to be muted now.
    pub(super) fn charge<'a>(
        &mut self,
        file: &'a Path,
        is_by_app: bool,
        scope: &Scope,
    ) -> Option<&'a Path> {
        let directory = file.parent()?;
        let is_conclusive = match suggest::of_directory(directory, &BTreeSet::new()) {
            Some((_, Harmless::Temporary)) | None if scope.adopts && !scope.covers(directory) => {
                return None;
            }
            Some((_, Harmless::Temporary)) => false,
            Some(_) => true,
            None => scope.covers(file) || is_by_app && !names::is_disposable_file(file),
        };
        let spent = self.spent.entry(directory.to_owned()).or_default();
        let had_budget = *spent < BUDGET;
        *spent = spent.saturating_add(if is_conclusive { CONCLUSIVE_COST } else { 1 });
        (had_budget && *spent >= BUDGET).then_some(directory)
    }

    /// Counts a report, and returns whether it is to be sent.
    pub(super) fn admits_report(&mut self, file: &Path, scope: &Scope) -> bool {
        let (class, files_max) = match file {
            _ if names::is_disposable_file(file) => (Class::Disposable, REPORTS_MAX),
            _ if names::is_code(file) => (Class::Code, REPORTS_MAX),
            _ if scope.adopts => (Class::Data, DATA_REPORTS_MAX),
            _ => (Class::Data, REPORTS_MAX),
        };
        let directory = file.parent().unwrap_or(file).to_owned();
        let files = self.reports.entry((directory, class)).or_default();
        if files.len() >= files_max && !files.contains_key(file) {
            return false;
        }
        let count = files.entry(file.to_owned()).or_default();
        *count += 1;
        *count <= REPORTS_MAX
    }
}

/// Whether it is a log, or is replicated without its directory. Such a file is muted by itself, and hides no other.
pub(super) fn has_nothing_to_tell(file: &Path, scope: &Scope) -> bool {
    let is_alone = !file.parent().is_some_and(|parent| scope.covers(parent));
    names::is_log(file) || is_alone && scope.covers(database_of(file).unwrap_or(file))
}

pub(super) fn is_sqlite_sidecar(file: &Path) -> bool {
    database_of(file).is_some()
}

pub(super) fn database_of(file: &Path) -> Option<&Path> {
    let path = file.to_str()?;
    let database = SQLITE_SUFFIXES
        .iter()
        .find_map(|end| path.strip_suffix(end));
    database.map(Path::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scope(adopts: bool) -> Scope {
        Scope {
            adopts,
            covered: vec!["/data/uploads".into(), "/srv/shop/site.db".into()],
            ..Scope::default()
        }
    }

    #[test]
    fn where_the_cluster_adopts_no_directory_that_may_get_data_is_muted() {
        for (file, is_muted) in [
            ("/data/import/a.pdf", false),
            ("/srv/shop/page.php", false),
            ("/srv/shop/site.db", false),
            ("/tmp/php3a", false),
            ("/data/uploads/a.pdf", true),
            ("/data/uploads/tmp/a", true),
            ("/srv/shop/cache/a", true),
        ] {
            for (adopts, is_by_app) in [(false, false), (true, false), (true, true)] {
                let mut sampling = Sampling::default();
                let scope = scope(adopts);
                let charge = |_| sampling.charge(file.as_ref(), is_by_app, &scope);
                let mutes = (0..1000).filter_map(charge).count();
                assert_eq!(mutes, usize::from(is_muted || !adopts), "{file}");
            }
        }
    }

    #[test]
    fn other_files_do_not_use_up_the_report_of_a_data_file() {
        let mut sampling = Sampling::default();
        let scope = scope(true);
        let mut admits = |name: &str| sampling.admits_report(&Path::new("/d").join(name), &scope);
        let names = (0..100).flat_map(|it| [format!("{it}.php"), "a.log".into(), "a.json".into()]);
        assert_eq!(names.filter(|name| admits(name)).count(), 3 * REPORTS_MAX);
        assert!((0..8).all(|number| admits(&format!("{number}.json"))));
    }

    #[test]
    fn a_single_replicated_file_is_muted_with_its_journals() {
        for (file, expected) in [
            ("/srv/shop/site.db-wal", true),
            ("/srv/shop/app.log", true),
            ("/srv/shop/other.db-wal", false),
            ("/data/uploads/a.pdf", false),
        ] {
            assert_eq!(has_nothing_to_tell(file.as_ref(), &scope(true)), expected);
        }
    }
}
