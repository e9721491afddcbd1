//! Keeps inspecting this node's app, and reports its state that no setting covers.
//!
//! A *sample* looks at all processes, sockets, units and crontabs, and walks the app's directories. A service takes one
//! only when something may have changed. Any other agent has no signals, and takes one at intervals.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::activity::Activity;
use super::adoption::Adopter;
use super::pacing::{Pacing, Reason};
use super::{Inspector, servers};
use crate::inspect::app::Hidden;
use crate::inspect::findings;
use crate::inventory::observer::Observer;
use crate::inventory::{self, Barrier, Scope};
use crate::node::Mirror;
use basic_agent_cluster::advice;
use basic_agent_cluster::backups::unreplicated;
use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_cluster::records::Records;
use basic_agent_config::{Config, Loaded, RunOn};
use basic_agent_site::listeners::Listener;
use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::inspection::{Inspection, InventoryClass as Class};
use basic_agent_types::rfc3339;
use basic_directories::Directories;
use basic_membership::Cluster;
use basic_os::host::facts::{Purpose, Snapshot};
use basic_os::host::signals::Validity;
use futures_util::future::OptionFuture;
use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::debug;

const FIRST_DELAY: Duration = Duration::from_secs(2);
/// How often the signals are read.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// News often comes in bursts. A response that waits for it ends this delay.
const NEWS_DELAY: Duration = Duration::from_secs(1);
/// Further findings appear once these are settled. The inventory lists all places.
const FINDINGS_MAX: usize = 40;
/// This many file conflicts in a day are no accident.
const RECURRING_CONFLICTS: u64 = 3;
/// What a failover can lose without the watcher.
const UNWATCHED: &str = "newly written paths";

/// The results of the inspections.
#[derive(Debug)]
pub struct Inspections {
    node: String,
    settings: watch::Receiver<Loaded>,
    directories: Option<Directories>,
    /// Nothing is dismissed here, so that a reload takes effect at once.
    last: watch::Sender<Report>,
    listeners: watch::Sender<Vec<Listener>>,
}

/// The result of one inspection.
#[derive(Clone, Debug, Default)]
struct Report {
    inspection: Inspection,
    /// The last check of the signals has found no reason for a sample, and no scan runs.
    is_settled: bool,
    /// The cluster adopts paths, but the watcher keeps failing.
    is_unwatched: bool,
}

impl Inspections {
    /// There are no results until [`Inspections::run`] runs.
    pub fn new(
        node: &str,
        settings: watch::Receiver<Loaded>,
        directories: Option<Directories>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: node.to_owned(),
            settings,
            directories,
            last: watch::Sender::default(),
            listeners: watch::Sender::default(),
        })
    }

    /// The ports of the app and its services, as last seen.
    pub fn listeners(&self) -> watch::Receiver<Vec<Listener>> {
        self.listeners.subscribe()
    }

    /// Returns only if an inspection panics. With a mirror, it also adopts the paths that the app writes to.
    pub async fn run(self: Arc<Self>, mirror: Option<Arc<Mirror>>) {
        let settings = self.settings.borrow().config.clone();
        let changed = Arc::new(Notify::new());
        let barrier = Arc::new(Barrier::default());
        if let Some(directories) = &self.directories {
            directories.set_discovery(barrier.clone());
        }
        let (news, shared) = (changed.clone(), barrier.clone());
        let starting = spawn_blocking(move || {
            let mut worker = Worker::start(settings, news, shared, mirror);
            worker.choose_evidence();
            worker
        });
        let Ok(mut worker) = starting.await else {
            return;
        };
        let mut due = Instant::now() + FIRST_DELAY;
        let mut reloads = self.settings.clone();
        loop {
            // The watcher's news must not wait for the next sample, which may be minutes away.
            let mirror = worker.mirror.as_ref();
            let switching = mirror.map(|mirror| mirror.until_adopts(!barrier.is_on()));
            let has_news = tokio::select! {
                () = changed.notified(), if worker.is_sampled => true,
                // No response waits for a first write until the worker has seen this.
                Some(()) = OptionFuture::from(switching) => false,
                () = sleep_until(due) => false,
            };
            if has_news {
                let _ = timeout(NEWS_DELAY, barrier.awaited()).await;
                worker.is_unsettled = true;
            }
            let is_due = Instant::now() >= due;
            let is_reloaded = reloads.has_changed().unwrap_or(false);
            let settings = reloads.borrow_and_update().config.clone();
            let working = spawn_blocking(move || {
                if is_reloaded {
                    worker.reload(settings.clone());
                }
                worker.choose_evidence();
                if is_due {
                    // A sample may take seconds.
                    if worker.barrier.is_awaited() {
                        worker.adopt(&settings);
                    }
                    worker.sample_if_needed(&settings);
                }
                worker.adopt(&settings);
                (worker.report(&settings.dismiss), worker)
            });
            let Ok((inspection, returned)) = working.await else {
                return;
            };
            worker = returned;
            self.last.send_replace(inspection);
            self.listeners.send_replace(worker.listeners.clone());
            if is_due {
                due = Instant::now() + CHECK_INTERVAL;
            }
        }
    }

    /// Keeps telling the other nodes what this one has that no backup can hold. Never returns.
    pub async fn publish(self: Arc<Self>, records: Records, cluster: Cluster) {
        let mut results = self.last.subscribe();
        while results.changed().await.is_ok() {
            let Report {
                inspection: report,
                is_unwatched,
                ..
            } = self.current();
            let open = report
                .inventory
                .iter()
                .filter(|entry| entry.class == Class::Open);
            let open = open
                .take(FINDINGS_MAX)
                .map(|entry| format!("{} on {}, which no setting covers", entry.place, self.node));
            let stores = self.settings.borrow().config.stores.clone().into_iter();
            let open =
                open.chain(stores.map(|(name, store)| {
                    format!("the store {name}, which stays on {}", store.node)
                }));
            let mut lists = unreplicated::Lists {
                omissions: open.collect(),
                at_risk: Vec::new(),
            };
            // Without the mirror, the cluster promises nothing beyond what its settings name.
            if self.settings.borrow().config.mirror {
                let findings = report.findings.iter();
                let at_risk = findings.filter(|finding| finding.is(Kind::StateNotReplicated));
                lists.at_risk = at_risk
                    .filter_map(|finding| finding.subject.clone())
                    .collect();
                lists
                    .at_risk
                    .retain(|subject| subject != findings::ATTRIBUTES);
                lists
                    .at_risk
                    .extend(is_unwatched.then(|| UNWATCHED.to_owned()));
            }
            // The next result tries again.
            if let Err(error) = unreplicated::publish(&records, &cluster, &lists).await {
                debug!(%error, "cannot publish the list of the app's unreplicated state");
            }
        }
    }

    /// The last result.
    pub fn report(&self) -> Inspection {
        self.current().inspection
    }

    fn current(&self) -> Report {
        let mut report = self.last.borrow().clone();
        let settings = self.settings.borrow().config.clone();
        let directories = self.directories.iter().flat_map(Directories::status);
        let worst = directories.max_by_key(|directory| directory.recent_conflicts);
        let conflicts = worst
            .filter(|directory| {
                settings.run_on == RunOn::All && directory.recent_conflicts >= RECURRING_CONFLICTS
            })
            .map(|directory| findings::conflicts(&directory.path, directory.recent_conflicts));
        let inspection = &mut report.inspection;
        let found = std::mem::take(&mut inspection.findings);
        (inspection.dismissed, inspection.findings) = found
            .into_iter()
            .chain(conflicts)
            .map(|finding| finding.about(&self.node))
            .partition(|finding| advice::is_dismissed(finding, &settings.dismiss));
        inspection.findings.truncate(FINDINGS_MAX);
        for entry in &mut inspection.inventory {
            inventory::apply_dismissals(entry, &settings.dismiss);
        }
        report
    }
}

/// The part of the inspections that blocks.
struct Worker {
    inspector: Inspector,
    /// `None` for a Compose project.
    observer: Option<Observer>,
    mirror: Option<Arc<Mirror>>,
    adopter: Option<Adopter>,
    barrier: Arc<Barrier>,
    configured: Scope,
    began: SystemTime,
    is_sampled: bool,
    /// Ends when the units or the crontabs change.
    host: Option<Validity>,
    activity: Activity,
    pacing: Pacing,
    /// The app has been active since the last sample.
    was_active: bool,
    /// What the last check of the signals has found.
    reason: Option<Reason>,
    /// The watcher has had news, or the last sample has found other processes than the one before.
    is_unsettled: bool,
    /// Why the last sample has failed.
    hidden: Option<Hidden>,
    /// The last findings about what runs beside the app.
    beside: Vec<Finding>,
    listeners: Vec<Listener>,
}

impl Worker {
    fn start(
        settings: Config,
        changed: Arc<Notify>,
        barrier: Arc<Barrier>,
        mirror: Option<Arc<Mirror>>,
    ) -> Self {
        let inspector = Inspector::of(settings);
        let configured = inspector.configured_scope();
        let start = || {
            Observer::start(
                inspector.inventory.clone(),
                inspector.scope(&configured),
                changed,
                barrier.clone(),
            )
        };
        Self {
            observer: (!inspector.has_containers()).then(start),
            adopter: mirror.clone().map(Adopter::new),
            barrier,
            mirror,
            inspector,
            configured,
            began: SystemTime::now(),
            is_sampled: false,
            host: None,
            activity: Activity::new(),
            pacing: Pacing::new(Instant::now()),
            was_active: false,
            reason: None,
            is_unsettled: true,
            hidden: None,
            beside: Vec::new(),
            listeners: Vec::new(),
        }
    }

    fn choose_evidence(&mut self) {
        let adopts = self.adopter.as_ref().is_some_and(Adopter::is_on);
        self.barrier.set_on(adopts);
        let before = std::mem::replace(&mut self.inspector.inventory.lock().adopts, adopts);
        if before != adopts
            && let Some(observer) = &mut self.observer
        {
            observer.set_scope(self.inspector.scope(&self.configured));
        }
    }

    fn adopt(&mut self, settings: &Config) {
        let Some(adopter) = &mut self.adopter else {
            return;
        };
        let began = Instant::now();
        let inventory = &self.inspector.inventory;
        inventory.lock().set_dismissed(&settings.dismiss);
        let has_changed = adopter.step(&self.inspector, settings, &self.configured);
        self.barrier.note_decided(began.into_std());
        if has_changed && let Some(observer) = &mut self.observer {
            observer.set_scope(self.inspector.scope(&self.configured));
        }
    }

    fn sample_if_needed(&mut self, settings: &Config) {
        let began = Instant::now();
        self.reason = self.reason_to_sample(settings);
        if let Some(reason) = self
            .reason
            .filter(|reason| self.pacing.allows(*reason, began))
        {
            debug!(?reason, "inspecting the app");
            self.inspector
                .inventory
                .lock()
                .set_dismissed(&settings.dismiss);
            self.sample();
            self.pacing.record(began, Instant::now());
        }
    }

    fn report(&mut self, dismissed: &[String]) -> Report {
        self.inspector.inventory.lock().set_dismissed(dismissed);
        let mut inspection = Inspection {
            findings: self.inspector.findings(),
            ..Inspection::default()
        };
        inspection.findings.extend(self.beside.iter().cloned());
        inspection.inventory = self.inspector.entries();
        inspection.skipped = self.hidden.as_ref().map(Hidden::to_string);
        inspection.next = self
            .hidden
            .as_ref()
            .and_then(Hidden::remedy)
            .map(str::to_owned);
        inspection.watched_since = self
            .observer
            .as_ref()
            .and_then(Observer::watched_since)
            .map(rfc3339);
        inspection.basis = Some(match &self.observer {
            Some(observer) => observer.basis(),
            None => format!(
                "the containers' mounts, own files and networks are examined since {}",
                rfc3339(self.began)
            ),
        });
        inspection.at = Some(rfc3339(SystemTime::now()));
        self.inspector.inventory.lock().save();
        Report {
            inspection,
            is_unwatched: self.barrier.has_given_up(),
            is_settled: self.reason.is_none()
                && !self.is_unsettled
                && !self.observer.as_ref().is_some_and(Observer::has_scan_ahead),
        }
    }

    /// A reload can add and remove services.
    fn reload(&mut self, settings: Config) {
        self.inspector.settings.services = settings.services;
        self.inspector.settings.dismiss = settings.dismiss;
        self.configured = self.inspector.configured_scope();
        self.inspector.inventory.lock().verdicts.clear();
        self.is_unsettled = true;
    }

    fn is_watched(&self) -> bool {
        self.observer
            .as_ref()
            .is_some_and(|observer| observer.watched_since().is_some())
    }

    fn reason_to_sample(&mut self, settings: &Config) -> Option<Reason> {
        let is_stopped = self.hidden == Some(Hidden::NotRunning);
        let service = self
            .observer
            .as_ref()
            .filter(|observer| observer.is_service());
        if is_stopped && (service.is_none() || settings.process.unit.is_none()) {
            return Some(Reason::MayHaveStarted);
        }
        let Some(observer) = service.filter(|_| is_stopped || self.is_watched()) else {
            return Some(Reason::Unwatched);
        };
        self.was_active = self.was_active || self.activity.has_news();
        let has_host_changed = !self.host.as_ref().is_some_and(Validity::lasts);
        let is_scan_due = observer
            .pending_scan()
            .is_some_and(|time| Instant::from_std(time) <= Instant::now());
        let mut reported = self.inspector.sampled.iter().chain(&self.beside);
        Some(if is_stopped && has_host_changed {
            Reason::MayHaveStarted
        } else if is_scan_due {
            Reason::ScanDue
        } else if has_host_changed {
            Reason::HostChanged
        } else if self.is_unsettled {
            Reason::AppChanged
        } else if self.hidden.is_some() && !is_stopped {
            Reason::LastFailed
        } else if reported.any(|finding| !advice::is_dismissed(finding, &settings.dismiss)) {
            Reason::OpenFinding
        } else if self.was_active {
            Reason::AppActive
        } else {
            return None;
        })
    }

    fn sample(&mut self) {
        self.was_active = false;
        if self.observer.as_ref().is_some_and(Observer::is_service)
            && !self.host.as_ref().is_some_and(Validity::lasts)
        {
            self.host = Some(self.inspector.follow_host());
        }
        let mut before = std::mem::take(&mut self.beside);
        let ((), facts) = Snapshot::record(Purpose::Inspection, || self.look());
        // What could not be seen this time has not gone.
        if let Some(unknown) = facts.unknown().iter().find(|unknown| !unknown.is_denied) {
            self.hidden = Some(Hidden::Unknown(unknown.to_string()));
            before.retain(|old| {
                self.beside
                    .iter()
                    .all(|finding| finding.subject != old.subject)
            });
            self.beside.extend(before);
        }
        self.is_unsettled = self.activity.reset(self.inspector.processes());
    }

    fn look(&mut self) {
        let inspector = &mut self.inspector;
        self.is_sampled = true;
        self.hidden = inspector.sample().err();
        self.beside = inspector.unmanaged();
        if let Some(hosts_own) = self
            .mirror
            .as_ref()
            .and_then(|mirror| mirror.hosts_services())
        {
            let servers = servers::unreplicated(&inspector.settings, &inspector.sampled, hosts_own);
            self.beside.extend(servers);
        }
        self.listeners = inspector.listeners();
        if self.hidden == Some(Hidden::Container) {
            self.beside.extend(inspector.beside_container());
        }
        if let Some(observer) = &mut self.observer {
            observer.set_scope(inspector.scope(&self.configured));
            observer.scan_if_due(inspector.accounts(), inspector.clues());
        }
    }
}

impl Monitored for Inspections {
    fn findings(&self) -> Vec<Finding> {
        self.report().findings
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let Report {
            inspection: report,
            is_settled,
            ..
        } = self.current();
        let findings = report.findings.iter();
        let unreplicated = findings.filter(|finding| !finding.is(Kind::CodeReplicated));
        encoder.flag(
            "app_inspected",
            "Whether the last attempt to inspect the app succeeded.",
            report.at.is_some() && report.skipped.is_none(),
        )?;
        encoder.flag(
            "app_inspection_settled",
            "Whether the agent has no reason to inspect the app again.",
            is_settled,
        )?;
        encoder.gauge(
            "app_unreplicated",
            "Findings about state of the app that no setting covers.",
            unreplicated.count(),
        )
    }
}
