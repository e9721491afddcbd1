//! The scans of this node's code, which the comparison between nodes and the deployments share.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_agent_compose::Compose;
use basic_agent_config::Loaded;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use super::files::{Hashes, Places, Scanner, exempted, is_further};
use super::images::{self, Images};
use crate::command::UnitFacts;

/// A scan is reused for `IDLE_RATIO` times as long as it took, within these limits. With the upper one, two comparisons
/// still fit into a minute.
const REUSE_MIN: Duration = Duration::from_secs(5);
const REUSE_MAX: Duration = Duration::from_secs(30);
const IDLE_RATIO: u32 = 100;
/// How long a unit's settings are reused.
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
    pub(super) directory: PathBuf,
    /// Those of the files, and of a Compose project's images.
    pub(super) hashes: Hashes,
    /// Those of the files that earlier releases do not compare between nodes.
    pub(super) further: Hashes,
    /// The replicated directories, with their links resolved.
    pub(super) replicated: Vec<PathBuf>,
    /// The files that are known to hold the app's settings.
    pub(crate) settings: BTreeSet<PathBuf>,
}

#[derive(Default)]
struct State {
    scanner: Scanner,
    places: Option<(Instant, Places)>,
    last: Option<(Instant, Arc<Scan>)>,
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
            .application()
            .deploy
            .iter()
            .any(|deploy| !deploy.update.words().is_empty());
        self.compose.as_deref().filter(|_| !has_script)
    }

    /// `[app] dismiss`.
    pub(crate) fn dismissed(&self) -> Vec<String> {
        self.settings.borrow().application().dismiss.clone()
    }

    /// Scans again, unless the last scan is younger than `age`.
    pub(crate) async fn at_most(&self, age: Duration) -> io::Result<Arc<Scan>> {
        let mut state = self.state.clone().lock_owned().await;
        if let Some((_, scan)) = state.last.as_ref().filter(|(at, _)| at.elapsed() < age) {
            return Ok(scan.clone());
        }
        let loaded = self.settings.borrow().clone();
        let mut unit = None;
        if state
            .places
            .as_ref()
            .is_none_or(|(at, _)| at.elapsed() > PLACES_REUSE)
        {
            unit = Some(match &loaded.application().unit {
                Some(name) => UnitFacts::of(name).await?,
                None => UnitFacts::default(),
            });
        }
        let images = match &self.compose {
            Some(compose) => Images::of(compose).await?,
            None => Images::default(),
        };
        let cost = self.cost.clone();
        // The scan keeps the lock, so that a caller's timeout does not start a second one.
        let scanning = spawn_blocking(move || {
            let settings = loaded.settings();
            if let Some(unit) = unit {
                state.places = Some((
                    Instant::now(),
                    Places::new(&settings, loaded.file.as_deref(), unit),
                ));
            }
            let (_, mut places) = state
                .places
                .clone()
                .expect("they are recent, or were set above");
            places.others.extend_from_slice(&images.places);
            places.exempted = exempted(&settings);
            let mut hashes = state.scanner.scan(&places);
            *cost.lock() = state.scanner.cost;
            let directory = places.directory.unwrap_or_default();
            let home = directory.canonicalize().unwrap_or_default();
            let is_apart = |name: &String| {
                is_further(name.as_ref()) || places.exempted.contains(&home.join(name))
            };
            let further = hashes.extract_if(.., |name, _| is_apart(name)).collect();
            let replicated = settings.directories.paths.values();
            images.add_to(&mut hashes, &directory, &settings.node.data_dir);
            let scan = Arc::new(Scan {
                directory,
                hashes,
                further,
                replicated: replicated.filter_map(|it| it.canonicalize().ok()).collect(),
                settings: places.settings,
            });
            state.last = Some((Instant::now(), scan.clone()));
            scan
        });
        Ok(scanning.await?)
    }
}

impl Scan {
    /// The files with their paths on this host.
    pub(crate) fn files(&self) -> impl Iterator<Item = (PathBuf, &blake3::Hash)> {
        let files = self
            .hashes
            .iter()
            .filter(|(name, _)| !Path::new(name).starts_with(images::DIRECTORY));
        files
            .chain(&self.further)
            .map(|(name, hash)| (self.directory.join(name), hash))
    }
}
