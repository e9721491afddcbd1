//! Gathers the inventory's evidence while the agent runs: it keeps the watcher going, and repeats the scan.

use std::path::Path;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime};

use basic_agent_types::rfc3339;
use basic_os::host::names;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::warn;

use super::protocol::Doubt;
use super::scan::Scan;
use super::watch::{State, Watch};
use super::{Barrier, Clues, Inventory, Scope};
use crate::inspect::account::Account;

/// The scan also finds what a person has copied to the host, or what the app has written while no agent ran.
const SCAN_INTERVAL: Duration = Duration::from_secs(24 * 3600);
const UNWATCHED_SCAN_INTERVAL: Duration = Duration::from_secs(3600);
/// A shorter scan is repeated in between without the watcher, and otherwise runs when that asks for it. It leaves out the system's programs, logs and caches.
const RESCAN_INTERVAL_MIN: Duration = Duration::from_secs(20);
/// The pause after a shorter scan is this many times as long as the CPU time that the scan took. A busy host
/// must not delay the next one.
const RESCAN_IDLE_RATIO: u32 = 200;

#[derive(Debug)]
pub(crate) struct Observer {
    inventory: Arc<Mutex<Inventory>>,
    changed: Arc<Notify>,
    watch: Option<Arc<Watch>>,
    scope: Scope,
    /// Whether some account of the app can be scanned for.
    has_accounts: bool,
    /// It returns when the next shorter scan is due.
    scanning: Option<JoinHandle<Instant>>,
    rescan_due: Instant,
}

impl Observer {
    /// `changed` is notified of news in the inventory.
    pub(crate) fn start(
        inventory: Arc<Mutex<Inventory>>,
        scope: Scope,
        changed: Arc<Notify>,
        barrier: Arc<Barrier>,
    ) -> Self {
        let start = || Watch::start(inventory.clone(), scope.clone(), changed.clone(), barrier);
        Self {
            watch: Watch::is_possible().then(start),
            inventory,
            changed,
            scope,
            has_accounts: false,
            scanning: None,
            rescan_due: Instant::now() + RESCAN_INTERVAL_MIN,
        }
    }

    /// Follows a change of the app's processes.
    pub(crate) fn set_scope(&mut self, scope: Scope) {
        if let Some(watch) = &self.watch {
            watch.set_scope(scope.clone());
        }
        self.scope = scope;
    }

    /// Starts a scan for the accounts of the running app, if one is due.
    pub(crate) fn scan_if_due(&mut self, mut accounts: Vec<Account>, mut clues: Clues) {
        // The mirror has the files that a scan would find, and the next write to them is seen.
        let is_needless = self.inventory.lock().adopts;
        accounts.retain(|account| !is_needless && Scan::is_useful(account, self.watch.is_some()));
        self.has_accounts = !accounts.is_empty();
        if let Some(ended) = self.scanning.take_if(|thread| thread.is_finished()) {
            self.rescan_due = ended
                .join()
                .unwrap_or_else(|_| Instant::now() + UNWATCHED_SCAN_INTERVAL);
        }
        let is_watched = self.watched_since().is_some();
        let interval = if is_watched {
            SCAN_INTERVAL
        } else {
            UNWATCHED_SCAN_INTERVAL
        };
        let scanned = self.inventory.lock().ledger.scanned;
        let is_full = !scanned.is_some_and(|time| time.elapsed().is_ok_and(|age| age < interval));
        let may_rescan = Instant::now() >= self.rescan_due;
        if !is_full && !may_rescan || self.scanning.is_some() || accounts.is_empty() {
            return;
        }
        if let Some(watch) = self.watch.as_ref().filter(|_| is_watched) {
            let unclear = watch.take_unclear();
            if unclear.is_none() && !is_full {
                return;
            }
            clues.started = unclear
                .filter(|(_, doubt)| *doubt == Doubt::Any)
                .map(|(since, _)| since);
            accounts.retain(|account| is_full || account.user != 0 || clues.started.is_some());
        }
        let (inventory, changed) = (self.inventory.clone(), self.changed.clone());
        let scanning = move || {
            let began = Instant::now();
            scan(&inventory, &accounts, &clues, is_full, is_watched);
            changed.notify_one();
            let cost = cpu_time().unwrap_or_else(|| began.elapsed());
            let pause = cost * if is_full { 0 } else { RESCAN_IDLE_RATIO };
            Instant::now() + pause.max(RESCAN_INTERVAL_MIN)
        };
        match thread::Builder::new()
            .name("disk scan".to_owned())
            .spawn(scanning)
        {
            Ok(thread) => self.scanning = Some(thread),
            Err(error) => warn!(%error, "cannot start the scan for the app's files"),
        }
    }

    /// When a scan that the watcher has asked for can start.
    pub(crate) fn pending_scan(&self) -> Option<Instant> {
        let is_asked =
            self.has_accounts && self.watch.as_ref().is_some_and(|watch| watch.is_unclear());
        is_asked.then_some(self.rescan_due)
    }

    /// Whether a scan runs, or waits for its time.
    pub(crate) fn has_scan_ahead(&self) -> bool {
        self.pending_scan().is_some()
            || self
                .scanning
                .as_ref()
                .is_some_and(|scan| !scan.is_finished())
    }

    /// Whether the agent is a service of root's, which gets the signals of systemd.
    pub(crate) fn is_service(&self) -> bool {
        self.watch.is_some()
    }

    /// Whether the watcher knows who writes, or will once it has started.
    fn can_watch(&self) -> bool {
        self.watch
            .as_ref()
            .is_some_and(|watch| watch.is_supported())
    }

    pub(crate) fn watched_since(&self) -> Option<SystemTime> {
        match self.state() {
            State::Watching { since, .. } => Some(since),
            State::Unwatched(_) => None,
        }
    }

    /// What the inventory rests on, in words.
    pub(crate) fn basis(&self) -> String {
        let text = match self.state() {
            State::Watching { since, refused } => {
                let mut writers = Vec::from_iter(self.scope.units.iter().map(String::as_str));
                writers.push("the app's jobs");
                let mut text = format!(
                    "the writes of {} are watched since {}",
                    writers.join(", "),
                    rfc3339(since)
                );
                if !refused.is_empty() {
                    text += &format!(", but not {}", refused.join(", "));
                }
                text
            }
            State::Unwatched(cause) if self.scope.adopts && !self.can_watch() => format!(
                "{cause}, so its writes are told only by their owners and times, which is weaker evidence"
            ),
            State::Unwatched(cause) => format!(
                "its writes are not watched, because {cause}, so this rests on repeated searches, which is weaker evidence"
            ),
        };
        let inventory = self.inventory.lock();
        if inventory.adopts {
            return format!("{text}; the cluster adopts the paths that they write to");
        }
        let ledger = &inventory.ledger;
        let scan = match (ledger.scanned.map(rfc3339), &ledger.scan_gap) {
            (Some(time), None) => format!("the disks were scanned at {time}"),
            (Some(time), Some(gap)) => {
                format!("the scan of the disks at {time} is incomplete, because {gap}")
            }
            (None, _) if self.has_accounts => "the disks are being scanned".to_owned(),
            (None, _) => {
                "the app has no account of its own, so older files elsewhere cannot be found"
                    .to_owned()
            }
        };
        format!("{text}; {scan}")
    }

    fn state(&self) -> State {
        let impossible =
            || State::Unwatched("the agent does not run as a service of root's".to_owned());
        self.watch
            .as_ref()
            .map_or_else(impossible, |watch| watch.state())
    }
}

fn scan(
    inventory: &Mutex<Inventory>,
    accounts: &[Account],
    clues: &Clues,
    is_full: bool,
    is_watched: bool,
) {
    let covered = inventory.lock().covered.clone();
    let is_systems = |path: &Path| {
        if path.starts_with("/usr") {
            // With the watcher a shorter scan is rare, and must find what that has missed.
            return !is_watched;
        }
        names::is_system(path) && !path.starts_with("/etc")
    };
    let is_skipped = |path: &Path| covered.trees_contain(path) || !is_full && is_systems(path);
    let scans = Vec::from_iter(
        accounts
            .iter()
            .map(|account| Scan::of(account, &is_skipped)),
    );
    let mut inventory = inventory.lock();
    for scan in &scans {
        inventory.note_scan(scan, clues);
    }
    if is_full {
        inventory.note_complete(scans.iter());
    }
}

/// How long this thread has run.
fn cpu_time() -> Option<Duration> {
    let fields = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    fields
        .split(' ')
        .next()?
        .parse()
        .ok()
        .map(Duration::from_nanos)
}
