//! Tells how long a fact stays true, from the system's own signals.
//!
//! Begin a [`Validity`] before observing, and tell it what the result depends on. Observe again once it has ended.
//!
//! - `units`: systemd's signals, which `bus` receives.
//! - `paths`: the kernel's, by inotify.
//!
//! Some changes have no signal, such as those on a network file system. So every validity also ends at the next
//! *safety poll*, which comes at one moment for the whole process.

mod bus;
#[cfg(target_os = "linux")]
mod paths;
mod units;

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use tracing::debug;

use crate::unit::{Properties, SAFETY_POLL};

/// The time for which an observation stays true.
#[derive(Debug)]
pub struct Validity {
    began: Instant,
    /// How long it lasts if a signal that it needs cannot be had.
    fallback: Duration,
    lacks_signals: bool,
    /// The count of systemd's signals when the first unit was named.
    units_since: Option<u64>,
    /// By their paths on the bus.
    units: BTreeSet<String>,
    follows_all_units: bool,
    #[cfg(target_os = "linux")]
    paths: paths::Subscription,
}

/// The entries of a directory that matter.
#[derive(Clone, Debug)]
#[cfg_attr(
    not(target_os = "linux"),
    allow(dead_code, reason = "only inotify reads it")
)]
enum Filter {
    Name(Box<OsStr>),
    /// The subdirectories, and the files whose names pass.
    Files(fn(&Path) -> bool),
}

impl Validity {
    pub fn begin(fallback: Duration) -> Self {
        LazyLock::force(&FIRST_USE);
        Self {
            began: Instant::now(),
            fallback,
            lacks_signals: false,
            units_since: None,
            units: BTreeSet::new(),
            follows_all_units: false,
            #[cfg(target_os = "linux")]
            paths: paths::Subscription::default(),
        }
    }

    /// Ends it when systemd reloads its units, or when one is enabled or disabled.
    pub fn follow_unit_files(&mut self) {
        self.units_since
            .get_or_insert_with(|| units::signals().borrow().count);
    }

    /// Also ends it when any lasting service or timer starts or stops.
    pub fn follow_all_units(&mut self) {
        self.follow_unit_files();
        self.follows_all_units = true;
    }

    /// Asks systemd for a unit's properties, and follows the state of that unit. `names` are separated by commas.
    pub async fn show(&mut self, unit: &str, names: &str) -> io::Result<Properties> {
        self.follow_unit_files();
        let shown = Properties::of(unit, &format!("Id,{names}")).await;
        match &shown {
            // The signals have the unit's own name, and not an alias.
            Ok(properties) => drop(self.units.insert(units::bus_path(properties.get("Id")))),
            Err(_) => self.lacks_signals = true,
        }
        shown
    }

    /// Ends it when a directory gains or loses a subdirectory, or one of its files that `matters` by its name changes.
    pub fn follow_entries(&mut self, directory: &Path, matters: fn(&Path) -> bool) {
        self.watch(directory, Filter::Files(matters));
    }

    /// Ends it when the path, which need not exist, leads to another file or to other content.
    pub fn follow_path(&mut self, path: &Path) {
        let spellings = [std::path::absolute(path), path.canonicalize()];
        let steps = BTreeSet::from_iter(
            spellings
                .iter()
                .flatten()
                .flat_map(|spelling| spelling.ancestors()),
        );
        for (parent, name) in steps
            .into_iter()
            .filter_map(|step| step.parent().zip(step.file_name()))
        {
            self.watch(parent, Filter::Name(name.into()));
        }
    }

    /// Ends it at this age at the latest, for a fact that can change without a signal.
    pub fn limit_to(&mut self, age: Duration) {
        self.fallback = self.fallback.min(age);
        self.lacks_signals = true;
    }

    /// It costs at most one system call.
    pub fn lasts(&self) -> bool {
        #[cfg(target_os = "linux")]
        if self.paths.has_changed() {
            return false;
        }
        let has_changed = self.units_since.is_some_and(|since| {
            units::signals()
                .borrow()
                .has_news(since, &self.units, self.follows_all_units)
        });
        !has_changed && Instant::now() < self.deadline()
    }

    /// Waits for its end by a unit or by its age. Changes of files wake nobody, and show only in [`Validity::lasts`].
    pub async fn end(&self) {
        let mut signals = units::signals().subscribe();
        while self.lasts() {
            let _ = tokio::time::timeout_at(self.deadline().into(), signals.changed()).await;
        }
    }

    fn deadline(&self) -> Instant {
        if self.lacks_signals
            || self.units_since.is_some() && !units::signals().borrow().is_connected
        {
            return self.began + self.fallback;
        }
        let polls = self.began.duration_since(*FIRST_USE).as_secs() / SAFETY_POLL.as_secs();
        *FIRST_USE + Duration::from_secs((polls + 1) * SAFETY_POLL.as_secs())
    }

    fn watch(&mut self, directory: &Path, filter: Filter) {
        #[cfg(target_os = "linux")]
        let outcome = self.paths.add(directory, filter);
        #[cfg(not(target_os = "linux"))]
        let outcome = Err::<Filter, _>(io::Error::from(io::ErrorKind::Unsupported)).and(Ok(filter));
        // The parent's watch shows when a missing directory appears.
        if let Err(unknown) = crate::host::files::present(directory, outcome)
            && !std::mem::replace(&mut self.lacks_signals, true)
        {
            debug!(%unknown, "a directory cannot be watched, so it is polled");
        }
    }
}

static FIRST_USE: LazyLock<Instant> = LazyLock::new(Instant::now);

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn it_ends_with_a_file_that_matters_or_a_link_on_the_way() {
        let top = tempfile::tempdir().unwrap();
        let at = |name: &str| top.path().join(name);
        fs::create_dir(at("one")).unwrap();
        symlink("one", at("current")).unwrap();
        let begin = || {
            let mut validity = Validity::begin(Duration::ZERO);
            validity.follow_path(&at("current/conf/missing"));
            validity.follow_entries(&at("one"), |path| {
                path.extension().is_some_and(|extension| extension == "py")
            });
            validity
        };
        let ends = |change: &dyn Fn() -> io::Result<()>| {
            let (first, second) = (begin(), begin());
            drop(begin());
            change().unwrap();
            assert_eq!(first.lasts(), second.lasts());
            !first.lasts()
        };
        assert!(!ends(&|| fs::write(at("one/app.log"), "")));
        assert!(!ends(&|| fs::create_dir(at("two"))));
        assert!(ends(&|| fs::write(at("one/app.py"), "")));
        assert!(ends(&|| fs::write(at("one/app.py"), "changed")));
        assert!(ends(&|| fs::create_dir(at("one/conf"))));
        assert!(ends(&|| fs::write(at("one/conf/missing"), "")));
        assert!(!ends(&|| symlink("two", at("next"))));
        assert!(ends(&|| fs::rename(at("next"), at("current"))));
    }
}
