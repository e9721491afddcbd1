//! The mirror on one node.
//!
//! Only the node that runs the app makes snapshots (`capture`, `publish`). It names the newest in its `report`, and each standby
//! fetches that (`transfer`) and has its `helper` install it (`follow`), after its `packages`. `requests` has what operators and other nodes ask for.
//! `units` has the team's timers and services, and `commands` lets a handover wait for those of cron.
//! `adoption` passes the paths that the app writes to on to the replicated directories.
//! `withheld` has the one case in which a snapshot travels while the site fails.

mod adoption;
mod backups;
mod capture;
#[cfg_attr(not(target_os = "linux"), path = "unwatched.rs")]
mod changes;
mod commands;
mod follow;
pub mod helper;
mod packages;
mod placement;
mod publish;
mod report;
mod requests;
mod transfer;
mod units;
mod withheld;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use basic_agent_app::compose::Compose;
use basic_agent_cluster::conditions::Observer;
use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_config::Config;
use basic_agent_types::candidacy::ConditionKind;
use basic_agent_types::finding::Finding;
use basic_membership::Cluster;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use self::changes::Watch;
pub use self::follow::Tenure;
use self::report::{Failure, Report, Role};
pub use self::requests::{Client, Proposal};
pub use self::transfer::Source;
use crate::error::{Error, Result};
use crate::exchange::Exchange;
use crate::programs::UNIT_DIRECTORY;
use crate::snapshot::{Head, Retained, Scan, Scope, State, Store, is_in_cache, is_output};
use crate::system;
use crate::{Parts, RETRY_INTERVAL, SAFETY_INTERVAL, WAIT_INTERVAL, blocking};

const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);
const REPORTS: &str = "mirror.reports.1";
/// A scan waits until no file has changed for this long, so that it does not see half of an update...
const QUIET_TIME: Duration = Duration::from_secs(2);
/// ...but no longer than this.
const QUIET_TIMEOUT: Duration = Duration::from_secs(10);
/// A build or a pull changes no file of the project.
const IMAGES_INTERVAL: Duration = Duration::from_secs(10);
/// The changes in caches and logs cause at most one scan in this time.
const CACHES_INTERVAL: Duration = Duration::from_secs(300);
pub(crate) const COLLECTION_INTERVAL: Duration = Duration::from_secs(3600);

pub struct Mirror {
    parts: Parts,
    store: Store,
    compose: Option<Compose>,
    /// The agent has started alone, with the mirror on. This host's files are the right ones, whoever joins before their first snapshot.
    is_founder: bool,
    own: watch::Sender<Report>,
    reports: Exchange<Report>,
    /// The scope of the last scan, whose directories are watched.
    scope: Mutex<Arc<Scope>>,
    /// The files that the last scan has left out, because a program was writing them.
    in_use: Mutex<BTreeSet<PathBuf>>,
    /// The SQLite files that a service had open for writing at the last scan, each with that service.
    open_databases: Mutex<BTreeMap<PathBuf, String>>,
    package_attempt: Mutex<Option<packages::Attempt>>,
    /// It exists from the first scan on.
    watch: tokio::sync::SetOnce<Watch>,
    /// Counts the changes of files.
    changes: watch::Sender<u64>,
    /// Held while the host's snapshot changes, and while the node becomes the writer.
    turn: tokio::sync::Mutex<()>,
    /// Set after the first attempt to store the mirror with the backups.
    backup_attempted: tokio::sync::SetOnce<()>,
}

impl Mirror {
    /// Also begins to serve other agents' calls. It does nothing else until `[app] mirror` is set.
    pub fn new(parts: Parts) -> Arc<Self> {
        let settings = parts.settings();
        let is_alone = parts.conditions.cluster().roster().len() <= 1;
        let this = Arc::new(Self {
            is_founder: settings.mirror && settings.peer.seeds.is_empty() && is_alone,
            reports: Exchange::new(REPORTS, parts.conditions.cluster(), &parts.rpc),
            compose: Compose::of(&settings),
            store: Store::of_host(),
            own: watch::Sender::new(Report {
                accepts_whole: system::apt::is_present(),
                adopted: parts.directories.iter().flat_map(adoption::names).collect(),
                ..Report::default()
            }),
            parts,
            scope: Mutex::default(),
            in_use: Mutex::default(),
            open_databases: Mutex::default(),
            package_attempt: Mutex::default(),
            watch: tokio::sync::SetOnce::new(),
            changes: watch::Sender::default(),
            turn: tokio::sync::Mutex::default(),
            backup_attempted: tokio::sync::SetOnce::new(),
        });
        this.serve_requests();
        this
    }

    /// Never returns.
    pub async fn run(self: Arc<Self>) {
        // The services and the adopted paths stay as they are if the mirror is turned off.
        tokio::join!(
            self.keep_placing_services(),
            self.keep_following_adoptions(),
            self.copy()
        );
    }

    async fn copy(self: &Arc<Self>) {
        let _ = self
            .parts
            .settings
            .clone()
            .wait_for(|loaded| loaded.config.mirror)
            .await;
        let serving = transfer::serve(self.store.clone(), self.parts.rpc.accept(transfer::METHOD));
        tokio::join!(
            serving,
            self.reports.run(),
            self.keep_reporting(),
            self.keep_watching(),
            self.keep_watching_images(),
            self.keep_watching_shared_files(),
            self.start_relays(),
            self.keep_equal(),
            self.keep_fetching_withheld(),
            self.keep_notice()
        );
    }

    async fn keep_equal(self: &Arc<Self>) {
        let mut settings = self.parts.settings.clone();
        let mut changes = self.changes.subscribe();
        let mut collected = Instant::now();
        loop {
            let _ = settings.wait_for(|loaded| loaded.config.mirror).await;
            changes.mark_unchanged();
            let situation = self.situation();
            let outcome = match &situation {
                (Role::Writer, _) => self.publish_observed().await,
                (_, wanted) => self.follow(wanted.as_ref()).await,
            };
            debug!(role = ?situation.0, ?outcome, "the mirror has done a round");
            let (delay, failure) =
                match outcome.and_then(|()| self.watch.get().map_or(Ok(()), Watch::check)) {
                    Ok(()) if self.own.borrow().package_failure.is_some() => {
                        (packages::ATTEMPT_INTERVAL, None)
                    }
                    Ok(()) => (SAFETY_INTERVAL, None),
                    Err(Error::Deploying | Error::Installing | Error::SiteFails) => {
                        (WAIT_INTERVAL, None)
                    }
                    Err(error) => {
                        warn!(%error, "the mirror fails");
                        (
                            RETRY_INTERVAL,
                            Some(Failure {
                                wanted: situation.1.clone(),
                                cause: error.to_string(),
                            }),
                        )
                    }
                };
            // Taking a snapshot back changes files too, which must not lead to the next attempt at once.
            let heeds_files = failure.is_none() || situation.0 == Role::Writer;
            self.update(|own| own.failure = failure);
            if collected.elapsed() > COLLECTION_INTERVAL {
                collected = Instant::now();
                if let Err(error) = self.locked(|this| this.store.collect_garbage()).await {
                    warn!(%error, "cannot delete the mirror's old files");
                }
            }
            let changed = async {
                let _ = changes.changed().await;
                let _ = timeout(QUIET_TIMEOUT, async {
                    while timeout(QUIET_TIME, changes.changed()).await.is_ok() {}
                })
                .await;
            };
            tokio::select! {
                () = changed, if heeds_files => {}
                () = self.until(|| self.situation() != situation) => {}
                Ok(()) = settings.changed() => {}
                () = sleep(delay) => {}
            }
        }
    }

    async fn keep_watching(&self) {
        let watch = self.watch.wait().await;
        let in_cache = Notify::new();
        let matters = |path: &Path, is_closing: bool| {
            if is_closing {
                return self.in_use.lock().contains(path);
            } else if path.file_name().is_some_and(is_output) && !path.is_dir() {
                return false;
            }
            let scope = self.scope.lock();
            if scope.contains(path) && is_in_cache(path) {
                in_cache.notify_one();
                return false;
            }
            scope.contains(path)
                || scope.leads_through(path)
                || path.starts_with(UNIT_DIRECTORY)
                || scope.is_whole() && system::is_source(path)
        };
        let at_once = async {
            loop {
                watch.changed(matters).await;
                self.note_change();
            }
        };
        let at_intervals = async {
            loop {
                in_cache.notified().await;
                self.note_change();
                sleep(CACHES_INTERVAL).await;
            }
        };
        tokio::join!(at_once, at_intervals);
    }

    /// A shared file that has a version is in no snapshot, and its edits travel as versions.
    async fn keep_watching_shared_files(&self) {
        loop {
            self.parts.files.edit_found().await;
            self.note_change();
        }
    }

    /// Returns at once without a Compose project.
    async fn keep_watching_images(&self) {
        let Some(compose) = &self.compose else { return };
        let mut known = None;
        loop {
            // The round that follows reports a failure.
            let versions = crate::snapshot::image_versions(compose).await.ok();
            if versions != known {
                known = versions;
                self.note_change();
            }
            sleep(IMAGES_INTERVAL).await;
        }
    }

    fn note_change(&self) {
        self.changes.send_modify(|count| *count += 1);
        self.update(|own| own.is_outstanding = own.role != Role::Standby);
    }

    /// Starts the mail relay once the app runs here. It keeps running after a handover, so that it delivers its queue.
    async fn start_relays(self: &Arc<Self>) {
        self.until(|| self.has_running_code() && self.own.borrow().head.is_some())
            .await;
        loop {
            let failure = self.try_relays().await.err().map(|error| error.to_string());
            self.update(|own| own.relay_failure.clone_from(&failure));
            let Some(cause) = failure else { return };
            warn!(cause, "cannot start the mail relay");
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn try_relays(self: &Arc<Self>) -> Result<()> {
        let index = self
            .state()
            .await?
            .current()
            .ok_or(Error::NoSnapshot)?
            .index;
        let store = self.store.clone();
        blocking(move || helper::start_relays(&crate::snapshot::Index::scope_of(&store, index)?))
            .await
    }

    /// Whether this host has a snapshot of the whole server, and goes on following the writer's.
    pub fn has_whole_server(&self) -> bool {
        let own = self.own.borrow();
        self.is_on() && own.head.as_ref().is_some_and(|head| head.trees.is_some())
    }

    /// The services that this host had before it got the whole server; `None` until then. It blocks.
    pub(crate) fn hosts_services(&self) -> Option<BTreeSet<String>> {
        // After an error they count as the server's, which can only raise a needless warning.
        let retained = || Retained::of_writer(&self.store).unwrap_or_default();
        self.has_whole_server().then(|| retained().services)
    }

    pub(crate) fn open_databases(&self) -> BTreeMap<PathBuf, String> {
        self.open_databases.lock().clone()
    }

    /// Why a node lacks some of the server's packages.
    pub(crate) fn package_failure(&self, node: &str) -> Option<String> {
        self.reports.all().get(node)?.package_failure.clone()
    }

    /// Whether a snapshot needs a restart of the app on this node.
    fn has_running_code(&self) -> bool {
        self.role() == Role::Writer || self.runs_on_all()
    }

    fn runs_on_all(&self) -> bool {
        self.parts.settings.borrow().config.run_on == basic_agent_config::RunOn::All
    }

    async fn keep_reporting(&self) {
        let mut settings = self.parts.settings.clone();
        let mut own = self.own.subscribe();
        let mut peers = self.reports.changes();
        loop {
            let can_widen = self.may_be_whole();
            self.update(|own| {
                own.can_widen =
                    can_widen && own.head.as_ref().is_some_and(|head| head.trees.is_none());
            });
            self.reports
                .set(self.is_on().then(|| own.borrow_and_update().clone()));
            self.parts.conditions.report(
                Observer::Mirror,
                report::condition(&self.reports.all(), self.node()),
            );
            tokio::select! {
                _ = own.changed() => {}
                _ = peers.changed() => {}
                Ok(()) = settings.changed() => {}
            }
        }
    }

    async fn keep_notice(self: &Arc<Self>) {
        let mut settings = self.parts.settings.clone();
        let wanted = || {
            self.writer()
                .ok()
                .filter(|writer| self.is_on() && writer != self.node())
        };
        loop {
            let writer = wanted();
            let request = helper::Request::Notice {
                writer: writer.clone(),
            };
            if (writer.is_some() || helper::has_notice())
                && let Err(error) = self.ask_helper(request).await
            {
                warn!(%error, "cannot change the notice for logins");
            }
            tokio::select! {
                () = self.until(|| wanted() != writer) => {}
                Ok(()) = settings.changed() => {}
            }
        }
    }

    /// This node's role, and the snapshot that the writer has published if that is another node.
    fn situation(&self) -> (Role, Option<Head>) {
        let reports = self.reports.all();
        let published = report::writer(&reports).and_then(|(node, report)| {
            report
                .head
                .clone()
                .filter(|head| head.node == *node && node != self.node())
        });
        (self.role(), published)
    }

    /// Waits for a condition on the nodes' reports.
    async fn until(&self, holds: impl Fn() -> bool) {
        let mut own = self.own.subscribe();
        let mut peers = self.reports.changes();
        while !holds() {
            tokio::select! {
                _ = own.changed() => {}
                _ = peers.changed() => {}
            }
        }
    }

    fn update(&self, change: impl FnOnce(&mut Report)) {
        self.own.send_if_modified(|own| {
            let before = own.clone();
            change(own);
            *own != before
        });
    }

    /// Runs work that blocks, with the store's lock.
    async fn locked<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        if !self.is_on() {
            return Err(Error::Off);
        }
        let this = self.clone();
        blocking(move || {
            let _lock = this.store.lock()?;
            work(&this)
        })
        .await
    }

    /// Reads the store's state, which the helper changes too, and reports it.
    async fn state(self: &Arc<Self>) -> Result<State> {
        self.locked(|this| {
            let state = this.store.state()?;
            let conflicts = this.store.conflicts()?;
            this.update(|own| {
                own.head = state.current().cloned();
                own.is_mixed = state.pending.is_some();
                own.withheld_until = state.withheld_until;
                own.conflicts = conflicts;
            });
            Ok(state)
        })
        .await
    }

    /// Runs a scan of a scope, and watches that from now on unless it is transient. It blocks.
    fn watching(
        &self,
        scope: &Scope,
        scan: impl FnOnce(&dyn Fn(&Path)) -> Result<Scan>,
    ) -> Result<Scan> {
        if scope.is_transient {
            return scan(&|_| {});
        } else if !self.watch.initialized() {
            let _ = self.watch.set(Watch::new());
        }
        let watch = self.watch.get().expect("it was set above");
        watch.add(UNIT_DIRECTORY.as_ref());
        watch.add(system::timers::ENABLED.as_ref());
        watch.add(system::services::ENABLED.as_ref());
        // The last scan's exclusions stay in force meanwhile, or a busy log would cause the next scan during each one.
        let mut watched = scope.clone();
        watched
            .excluded
            .extend(self.scope.lock().excluded.iter().cloned());
        *self.scope.lock() = Arc::new(watched);
        let scan = scan(&|directory| watch.add(directory))?;
        *self.scope.lock() = Arc::new(scan.index.scope.clone());
        self.in_use.lock().clone_from(&scan.surroundings.in_use);
        (self.open_databases.lock()).clone_from(&scan.surroundings.open_databases);
        Ok(scan)
    }

    async fn ask_helper(&self, request: helper::Request) -> Result<()> {
        let store = self.store.clone();
        blocking(move || helper::ask(&store, &request)).await
    }

    /// The id of the newest deployment. Fails while the files are a deployment's to change.
    fn deployment(&self) -> Result<Option<String>> {
        let Parts {
            deployments,
            conditions,
            ..
        } = &self.parts;
        if deployments.is_in_progress()
            || conditions.has(ConditionKind::Updating)
            || conditions.has(ConditionKind::Withdrawn)
        {
            return Err(Error::Deploying);
        }
        deployments.last_id().map_err(Error::Deployments)
    }

    fn writer(&self) -> Result<String> {
        if self.role() == Role::Writer {
            return Ok(self.node().to_owned());
        }
        let mut others = self.reports.all();
        others.remove(self.node());
        report::writer(&others)
            .map(|(node, _)| node.clone())
            .ok_or(Error::NoWriter)
    }

    fn role(&self) -> Role {
        self.own.borrow().role
    }

    fn is_on(&self) -> bool {
        self.parts.settings.borrow().config.mirror
    }

    fn settings(&self) -> Config {
        self.parts.settings()
    }

    fn cluster(&self) -> &Cluster {
        self.parts.conditions.cluster()
    }

    fn node(&self) -> &str {
        self.cluster().identity().id.as_str()
    }
}

impl Monitored for Mirror {
    fn findings(&self) -> Vec<Finding> {
        if self.parts.settings.borrow().config.lacks_mirror() {
            return vec![report::lack_of_mirror()];
        }
        self.reports
            .all()
            .iter()
            .filter(|_| self.is_on())
            .flat_map(|(node, report)| report.findings(node))
            .collect()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let reports = self.reports.all();
        encoder.gauge(
            "app_code_differs",
            "Nodes whose code or settings files differ from the writer's.",
            reports
                .values()
                .filter(|report| report.has_other_trees())
                .count(),
        )
    }
}

impl fmt::Debug for Mirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mirror").finish_non_exhaustive()
    }
}
