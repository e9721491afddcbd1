//! Gives each place at which the app has files exactly one class: replicated, code, dismissed or open.
//!
//! Names and paths only suggest a class. They never limit where the agent looks, and a place that nothing explains is open.
//! The plan, `status`, `doctor` and a backup's list of omissions all come from this one `Inventory`.
//!
//! | Evidence | Module | Finds |
//! |---|---|---|
//! | What the app's accounts own, on all local file systems | `scan`, `holdings` | Data that was written long ago |
//! | The writes of the app's processes | `watch` in the agent, and `watcher` in a process of its own | The first write to any other place, also by an app that runs as root |
//! | What has changed in the app's own directories | [`crate::inspect::files`] | The same for an agent that cannot watch, but only there |
//! | What the processes execute and map, and what git tracks | `code`, [`crate::inspect::tracked`] | Code |
//!
//! `observer` gathers the first two while the agent runs. `covered` says what the settings replicate, and `ledger` remembers the rest.
//! Where the mirror copies the whole server, `adoption` lets only writes count, and the cluster replicates those paths by itself.
//! `barrier` lets a response wait for that.
//! A Compose project has its own evidence, the running containers: see `crate::inspect::containers`.

mod adoption;
mod barrier;
pub mod code;
pub(crate) mod covered;
#[cfg(target_os = "linux")]
mod entries;
mod findings;
mod holdings;
mod ledger;
#[cfg(target_os = "linux")]
mod links;
pub(crate) mod observer;
mod obstacle;
#[cfg(target_os = "linux")]
mod programs;
mod protocol;
#[cfg(target_os = "linux")]
mod sampling;
pub mod scan;
#[cfg(test)]
mod tests;
#[cfg(target_os = "linux")]
mod unclosed;
mod watch;
#[cfg(target_os = "linux")]
mod watcher;
#[cfg(target_os = "linux")]
mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use basic_agent_config::{Config, Installation};
use basic_agent_types::inspection::{InventoryClass as Class, InventoryEntry as Entry};
use basic_os::host::files::PathFacts as _;
use tracing::{debug, warn};

use crate::inspect::suggest::{self, Harmless};
use crate::update;
pub(crate) use adoption::Verdict;
pub(crate) use barrier::Barrier;
use basic_os::host::{listing, names};
use code::{Code, Proof};
use covered::Covered;
pub(crate) use findings::release_link;
pub use holdings::Clues;
pub(crate) use ledger::Evidence;
use ledger::{Ledger, Sighting};
pub(crate) use obstacle::Obstacle;
use protocol::Write;
pub(crate) use protocol::{Scope, Unlisted};
use scan::Scan;

/// In the data directory.
const FILE: &str = "written-files.json";
const TEMPORARY_TREES: [&str; 2] = ["/tmp", "/var/tmp"];
/// A directory with this many open subdirectories, such as one for each user, is reported in their place.
const SIBLINGS_MAX: usize = 5;

/// The command `watch-writes`, which the agent starts.
///
/// # Errors
/// The agent cannot be reached at `socket`, or the system cannot watch.
pub fn watch_writes(socket: &Path) -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    let outcome = watcher::run(socket);
    #[cfg(not(target_os = "linux"))]
    let outcome = Err(std::io::ErrorKind::Unsupported.into());
    outcome
}

/// What is known about the files of one node's app.
#[derive(Debug)]
pub struct Inventory {
    data_dir: PathBuf,
    pub(crate) covered: Covered,
    /// The app's own directories. The names above them say nothing about its files.
    roots: BTreeSet<PathBuf>,
    /// The paths in `[app] dismiss`. Each stands for all below it, so that a dismissed tree cannot fill the ledger.
    dismissed: Vec<PathBuf>,
    /// The configuration files that the set-up has found.
    configuration: Vec<PathBuf>,
    pub(crate) ledger: Ledger,
    /// What the file has.
    saved: Ledger,
    /// A file of the program in each replicated directory that has one.
    replicated_code: Vec<(PathBuf, Proof)>,
    /// The cluster adopts the paths that the app writes to, so only writes count.
    pub adopts: bool,
    /// The data files that have been written since the last decision. The ledger keeps only a few of each place.
    written: BTreeSet<PathBuf>,
    /// The same for the paths that the app has removed, and the directories that it has moved in.
    unlisted: BTreeSet<Unlisted>,
    /// The written files that have not been adopted.
    pub(crate) verdicts: BTreeMap<PathBuf, Verdict>,
}

impl Inventory {
    /// With what an earlier run of the agent has noted.
    pub fn open(settings: &Config, installation: &Installation) -> Self {
        let data_dir = settings.node.data_dir.clone();
        let saved = Ledger::read(&data_dir.join(FILE)).unwrap_or_else(|error| {
            warn!(%error, "cannot read the earlier notes about the app's files; starting anew");
            Ledger::default()
        });
        Self {
            data_dir,
            covered: Covered::new(settings, installation),
            roots: BTreeSet::new(),
            dismissed: Vec::new(),
            configuration: installation.configuration.clone(),
            ledger: saved.clone(),
            saved,
            replicated_code: Vec::new(),
            adopts: false,
            written: BTreeSet::new(),
            unlisted: BTreeSet::new(),
            verdicts: BTreeMap::new(),
        }
    }

    /// Keeps the evidence for the agent's next run. The files stay on this host after a restart or a handover.
    pub fn save(&mut self) {
        if self.ledger == self.saved {
            return;
        }
        match self.ledger.write(&self.data_dir.join(FILE)) {
            Ok(()) => self.saved = self.ledger.clone(),
            Err(error) => warn!(%error, "cannot note which of the app's files are not replicated"),
        }
    }

    pub fn set_dismissed(&mut self, entries: &[String]) {
        self.dismissed = entries
            .iter()
            .map(PathBuf::from)
            .filter(|path| path.is_absolute())
            .collect();
    }

    pub fn add_roots<'a>(&mut self, roots: impl Iterator<Item = &'a Path>) {
        const ROOTS_MAX: usize = 1000;
        let free = ROOTS_MAX.saturating_sub(self.roots.len());
        self.roots.extend(roots.take(free).map(Path::to_owned));
    }

    /// Notes a write that the watcher has seen. Returns whether that was news.
    fn note_write(&mut self, write: Write) -> bool {
        let Write {
            file,
            by,
            is_deployment,
            is_guessed,
            time,
            changed,
        } = write;
        // An update script runs as the app's account too, and on a busy host its `git` or `tar` is gone at once.
        if is_guessed && self.was_updating_at(changed) {
            return false;
        }
        if is_deployment {
            let directory = self.covered.directory_of_file(&file);
            let noted = directory
                .map(|directory| update::note_replicated(&self.data_dir, directory, &file, time));
            return noted.transpose().unwrap_or_else(|error| {
                warn!(%error, "cannot note that a deployment has written to a replicated directory");
                None
            }) == Some(true);
        }
        self.note_file(&file, Evidence::Written { by })
    }

    /// In doubt the write counts as the app's, because a needless warning is better than unreported data.
    fn was_updating_at(&self, time: SystemTime) -> bool {
        update::was_running_at(&self.data_dir, time).unwrap_or_else(|error| {
            warn!(%error, "cannot read when the update script has run");
            false
        })
    }

    /// Notes a file that the app has written. Returns whether its place is new.
    pub(crate) fn note_file(&mut self, file: &Path, evidence: Evidence) -> bool {
        match suggest::of_file(file, &self.roots) {
            _ if self.covered.contains(file) => false,
            // A shop has vendors too, and a running app hardly installs documents.
            Some((place, _)) if place.ends_with("vendor") && !names::is_code(file) => {
                self.note_open(file, evidence)
            }
            // A word in a longer name, as in `tmp-orders`, is too weak a reason to risk data. Adopting a cache only costs time.
            Some((place, Harmless::Cache | Harmless::Temporary))
                if self.adopts
                    && place != file
                    && !names::is_disposable_name(names::file_name(&place)) =>
            {
                self.note_open(file, evidence)
            }
            Some((place, why)) => self.ledger.note_harmless(place, why),
            None => self.note_open(file, evidence),
        }
    }

    /// Notes what a scan has found.
    pub fn note_scan(&mut self, scan: &Scan, clues: &Clues) {
        let is_deployed = update::changes(&self.data_dir);
        if scan.is_root {
            for file in holdings::suspects(scan, &self.roots, clues, &is_deployed) {
                if !self.covered.trees_contain(file) {
                    self.note_open(file, Evidence::Suspected);
                }
            }
            return;
        }
        let judged = holdings::judge(scan, &self.roots, &self.configuration, &is_deployed);
        for (file, harmless) in judged {
            let account = scan.account.clone();
            match harmless {
                _ if self.covered.trees_contain(file) => false,
                Some((place, why)) => self.ledger.note_harmless(place, why),
                None => self.note_open(file, Evidence::Owned { account }),
            };
        }
    }

    /// Notes that these scans have covered all disks just now.
    pub fn note_complete<'a>(&mut self, mut scans: impl Iterator<Item = &'a Scan>) {
        self.ledger.scanned = Some(SystemTime::now());
        self.ledger.scan_gap = scans.find_map(|scan| scan.gap.clone());
    }

    /// The path and the text of the file from which a new agent takes over what the set-up has found.
    pub fn to_file(&self) -> serde_json::Result<(PathBuf, String)> {
        Ok((self.data_dir.join(FILE), self.ledger.to_file()?))
    }

    /// Notes a file that no setting covers, and that nothing explains. Returns whether that is news.
    fn note_open(&mut self, file: &Path, evidence: Evidence) -> bool {
        let is_queued = matches!(evidence, Evidence::Written { .. }) && self.queue_decision(file);
        self.note_place(file, evidence) || is_queued
    }

    /// Returns whether the file's place is new.
    fn note_place(&mut self, file: &Path, evidence: Evidence) -> bool {
        if let Some(place) = self.ledger.place_around(file) {
            self.ledger.note_open(place, file, evidence);
            // The place may be known only for files that are left to the mirror.
            return self.adopts && !self.verdicts.contains_key(file);
        } else if self.ledger.is_full() {
            return false;
        } else if let Some(place) = self
            .dismissed
            .iter()
            .find(|dismissed| file.starts_with(dismissed))
        {
            self.ledger.note_open(place.clone(), file, evidence);
            return true;
        }
        let place = self.place_of(file);
        if place == file
            && let Some(series) = self.series_around(file)
        {
            let is_new = self.ledger.place_around(&series).is_none();
            let dismissed = &self.dismissed;
            self.ledger
                .merge(&series, &|it| is_in_series(it, &series, dismissed));
            self.ledger.note_open(series, file, evidence);
            return is_new;
        }
        debug!(
            ?place,
            ?file,
            ?evidence,
            "found files that no setting covers"
        );
        self.ledger.note_open(place.clone(), file, evidence);
        self.ledger.merge_into(&place);
        if let Some(parent) = place.parent()
            && self.ledger.count_below(parent) >= SIBLINGS_MAX
            && self.may_replicate(parent)
        {
            self.ledger.merge_into(parent);
        }
        true
    }

    /// The pattern for a file whose directory cannot be advised, if another such file is open already. A template engine
    /// compiles one for each page, and they all have one cause.
    fn series_around(&self, file: &Path) -> Option<PathBuf> {
        let series = suggest::series_of(file).filter(|_| !file.is_directory())?;
        let is_known = self.dismissed.contains(&series)
            || self
                .ledger
                .open_places()
                .any(|(place, _)| place == series || is_in_series(place, &series, &self.dismissed));
        is_known.then_some(series)
    }

    fn place_of(&self, file: &Path) -> PathBuf {
        // A directory stands for a file whose name is not text.
        if file.is_directory() {
            return file.to_owned();
        } else if is_temporary(file) && !file.is_present() {
            return suggest::place_of(file, &|it| !names::is_shared(it));
        }
        let place = suggest::place_of(file, &|directory| self.may_replicate(directory));
        match file.parent() {
            // Its advice is about the ignored directory, so one finding is enough for all files there.
            Some(parent) if place == file && self.covered.takes_for_code(parent) => {
                parent.to_owned()
            }
            _ => self.widened(place),
        }
    }

    /// The only entry of a directory that the app has made, such as the first user's, is likely to get siblings.
    fn widened(&self, place: PathBuf) -> PathBuf {
        let owner = |path: &Path| path.stat().map(|stat| stat.user).filter(|user| *user != 0);
        let is_made_by_app = |parent: &Path| {
            let mut lineage = place.ancestors().take(3);
            owner(&place).is_some()
                && lineage.all(|ancestor| owner(ancestor) == owner(&place))
                && listing::entries(parent).len() == 1
        };
        let is_widened = |parent: &&Path| {
            place.is_directory()
                && !names::means_state(names::file_name(&place))
                && is_made_by_app(parent)
                && self.may_replicate(parent)
        };
        place
            .parent()
            .filter(is_widened)
            .unwrap_or(&place)
            .to_owned()
    }

    /// Whether it is safe to advise the replication of a whole directory.
    pub(crate) fn may_replicate(&self, directory: &Path) -> bool {
        directory.is_directory()
            && (!names::is_system(directory) || directory.parent().is_some_and(names::is_system))
            && !names::is_shared(directory)
            && !self.covered.is_below(directory)
            && !Code::default().is_program(directory, false)
    }

    /// Forgets the places that are replicated by now, or whose files are gone.
    pub fn prune(&mut self) {
        let covered = &self.covered;
        let is_left = |file: &Path| may_exist(file) && !covered.contains(file);
        self.ledger.prune(&is_left, &may_exist);
        let files = BTreeSet::from_iter(self.ledger.sightings().map(|sighting| &sighting.file));
        self.verdicts.retain(|file, _| files.contains(file));
    }

    /// Looks for the app's own code in the replicated directories. `is_exempt` holds for those in which it installs plugins.
    pub(crate) fn find_replicated_code(&mut self, code: &Code, is_exempt: &dyn Fn(&Path) -> bool) {
        let covered = &self.covered;
        let is_local = |path: &Path| !covered.copies_entry(path);
        let directories = covered
            .directories
            .iter()
            .filter(|directory| !is_exempt(directory));
        self.replicated_code = directories
            .filter_map(|directory| Some((directory.clone(), code.find_in(directory, &is_local)?)))
            .collect();
    }

    /// The places whose files no setting covers.
    pub(crate) fn open_places(&self) -> BTreeSet<PathBuf> {
        let places = self.ledger.open_places();
        places.map(|(path, _)| path.to_owned()).collect()
    }

    /// The open places, each with a file as evidence. While the cluster adopts paths, those are only the ones for which it cannot.
    fn reported_places(&self) -> Vec<(&Path, &Sighting)> {
        let is_reported = |sighting: &&Sighting| {
            let is_delayed = matches!(self.verdicts.get(&sighting.file), Some(Verdict::Delayed(_)));
            !self.adopts || is_delayed || self.is_dismissed(&sighting.file)
        };
        let places = self.ledger.sightings_by_place();
        places
            .filter_map(|(place, sightings)| Some((place, sightings.iter().find(is_reported)?)))
            .collect()
    }

    /// All places, whether or not `[app] dismiss` names them.
    pub fn entries(&self) -> Vec<Entry> {
        let replicated = self.covered.stores.iter();
        let replicated =
            replicated.map(|(path, why)| Entry::new(path.display(), Class::Replicated, why));
        let harmless = self.ledger.harmless.iter();
        let harmless = harmless.map(|(path, why)| why.entry(path.display()));
        let open = self.reported_places().into_iter();
        let open = open.map(|(path, first)| Entry::new(path.display(), Class::Open, first));
        replicated.chain(harmless).chain(open).collect()
    }
}

impl Harmless {
    pub fn entry(self, place: impl ToString) -> Entry {
        let class = match self {
            Self::Dependencies | Self::Installation | Self::Tracked => Class::Code,
            _ => Class::Dismissed,
        };
        Entry::new(place, class, self)
    }
}

/// An open place is dismissed if `[app] dismiss` names it, or a directory above it.
pub fn apply_dismissals(entry: &mut Entry, dismissed: &[String]) {
    let place = Path::new(&entry.place);
    if entry.class == Class::Open && dismissed.iter().any(|path| place.starts_with(path)) {
        *entry = Entry::new(&entry.place, Class::Dismissed, "[app] dismiss names it");
    }
}

/// Only the certainty that a file is gone ends a finding. A huge directory stands for its files.
fn may_exist(file: &Path) -> bool {
    let file = file
        .parent()
        .filter(|_| file.ends_with("*"))
        .unwrap_or(file);
    let is_gone = matches!(basic_os::host::files::lstat(file), Ok(None));
    !is_gone
        || behind_private_tmp(file)
            .iter()
            .any(|path| path.lstat().is_some())
}

fn is_in_series(place: &Path, series: &Path, dismissed: &[PathBuf]) -> bool {
    place != series
        && suggest::series_of(place).is_some_and(|own_series| own_series == series)
        && !dismissed.iter().any(|path| path == place)
        && !place.is_directory()
}

fn is_temporary(path: &Path) -> bool {
    TEMPORARY_TREES.iter().any(|tree| path.starts_with(tree))
}

/// Where a temporary file may really be. systemd gives both the agent and many apps a /tmp of their own.
fn behind_private_tmp(file: &Path) -> Vec<PathBuf> {
    let mut trees = TEMPORARY_TREES.iter();
    let Some((tree, rest)) = trees.find_map(|tree| Some((tree, file.strip_prefix(tree).ok()?)))
    else {
        return Vec::new();
    };
    let hosts = PathBuf::from(format!("/proc/1/root{tree}"));
    let listed = std::fs::read_dir(&hosts).into_iter().flatten().flatten();
    let private = listed.filter(|entry| {
        entry
            .file_name()
            .as_encoded_bytes()
            .starts_with(b"systemd-private-")
    });
    let tops = private
        .map(|entry| entry.path().join("tmp"))
        .chain([hosts.clone()]);
    tops.map(|top| top.join(rest)).collect()
}
