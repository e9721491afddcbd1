//! The scans of this node's code, by which a deployment finds what a person has changed.
//!
//! `files` finds and hashes the app's code and settings files, and `project` adds those of a Compose project.

mod files;
mod project;

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_agent_app::command::UnitFacts;
use basic_agent_app::compose::Compose;
use basic_agent_config::Loaded;
use basic_os::host::signals::Validity;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use self::files::{Hashes, Places, Scanner, exempted};

/// While files keep changing, a scan is reused for `IDLE_RATIO` times as long as it took, within these limits.
const REUSE_MIN: Duration = Duration::from_secs(5);
const REUSE_MAX: Duration = Duration::from_secs(30);
const IDLE_RATIO: u32 = 100;
/// How long a unit's settings are reused without systemd's signals.
const PLACES_REUSE: Duration = Duration::from_secs(300);

pub(crate) struct Scans {
    settings: watch::Receiver<Loaded>,
    compose: Option<Arc<Compose>>,
    state: Arc<tokio::sync::Mutex<State>>,
    /// How long the last scan took without its hashing.
    cost: Arc<Mutex<Duration>>,
}

#[derive(Default)]
pub(crate) struct Scan {
    /// The app's directory, in which the relative names are.
    directory: PathBuf,
    hashes: Hashes,
    /// The files that are known to hold the app's settings.
    pub(crate) settings: BTreeSet<PathBuf>,
}

#[derive(Default)]
struct State {
    scanner: Scanner,
    places: Option<(Validity, Places)>,
    last: Option<Last>,
}

/// The last scan, and what it has rested on.
struct Last {
    scan: Arc<Scan>,
    ended: Instant,
    files: Validity,
    of_project: Vec<PathBuf>,
    settings: watch::Receiver<Loaded>,
}

impl Scans {
    pub(crate) fn new(settings: watch::Receiver<Loaded>, compose: Option<Arc<Compose>>) -> Self {
        Self {
            settings,
            compose,
            state: Arc::default(),
            cost: Arc::default(),
        }
    }

    /// The age up to which a periodic check reuses a scan.
    pub(crate) fn usual_age(&self) -> Duration {
        (*self.cost.lock() * IDLE_RATIO).clamp(REUSE_MIN, REUSE_MAX)
    }

    /// The Compose project, if a version is a tag. An update then replaces only the name of the image.
    pub(crate) fn tagged_project(&self) -> Option<&Compose> {
        let loaded = self.settings.borrow();
        let has_script = loaded
            .config
            .deploy
            .iter()
            .any(|deploy| !deploy.update.words().is_empty());
        self.compose.as_deref().filter(|_| !has_script)
    }

    /// `[app] dismiss`.
    pub(crate) fn dismissed(&self) -> Vec<String> {
        self.settings.borrow().config.dismiss.clone()
    }

    /// Scans again, unless the last scan is younger than `age`, or nothing has changed since. An `age` of zero relies on
    /// no signal.
    pub(crate) async fn at_most(&self, age: Duration) -> io::Result<Arc<Scan>> {
        let mut state = self.state.clone().lock_owned().await;
        if let Some(last) = state
            .last
            .as_ref()
            .filter(|last| last.ended.elapsed() < age)
        {
            return Ok(last.scan.clone());
        }
        let is_reloaded = state
            .last
            .as_ref()
            .is_some_and(|last| last.settings.has_changed().unwrap_or(true));
        let mut reloads = self.settings.clone();
        let loaded = reloads.borrow_and_update().clone();
        let mut unit = None;
        let mut of_places = Validity::begin(PLACES_REUSE);
        if is_reloaded
            || state
                .places
                .as_ref()
                .is_none_or(|(validity, _)| !validity.lasts())
        {
            of_places.follow_unit_files();
            unit = Some(match &loaded.config.process.unit {
                Some(name) => UnitFacts::of(name).await?,
                None => UnitFacts::default(),
            });
        }
        let of_project = match &self.compose {
            Some(compose) => project::places(&*compose.project().await?, &compose.config.directory),
            None => Vec::new(),
        };
        if let Some(last) = &state.last
            && !age.is_zero()
            && unit.is_none()
            && last.of_project == of_project
            && last.files.lasts()
        {
            return Ok(last.scan.clone());
        }
        let cost = self.cost.clone();
        // The scan keeps the lock, so that a caller's timeout does not start a second one.
        let scanning = spawn_blocking(move || {
            let settings = &loaded.config;
            if let Some(unit) = unit {
                state.places = Some((
                    of_places,
                    Places::new(settings, loaded.file.as_deref(), unit),
                ));
            }
            let (_, places) = state
                .places
                .as_ref()
                .expect("they are recent, or were set above");
            let mut places = places.clone();
            places.exclude_adopted(settings);
            let mut files = Validity::begin(Duration::ZERO);
            places.others.extend_from_slice(&of_project);
            places.exempted = exempted(settings, &mut files);
            let hashes = state.scanner.scan(&places, &mut files);
            *cost.lock() = state.scanner.cost;
            let scan = Arc::new(Scan {
                directory: places.directory.unwrap_or_default(),
                hashes,
                settings: places.settings,
            });
            state.last = Some(Last {
                scan: scan.clone(),
                ended: Instant::now(),
                files,
                of_project,
                settings: reloads,
            });
            scan
        });
        Ok(scanning.await?)
    }
}

impl Scan {
    /// The files with their paths on this host.
    pub(crate) fn files(&self) -> impl Iterator<Item = (PathBuf, &blake3::Hash)> {
        let files = self.hashes.iter();
        files.map(|(name, hash)| (self.directory.join(name), hash))
    }
}
