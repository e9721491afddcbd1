//! Keeps inspecting this node's app, and reports its state that no setting covers.
//!
//! A *sample* looks at all processes, sockets, units and crontabs, and walks the app's directories. A service takes one
//! only when something may have changed. Any other agent has no signals, and takes one at intervals.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::app::Hidden;
use super::coverage::Inspector;
use super::findings;
use crate::activity::Activity;
use crate::inventory::observer::Observer;
use crate::inventory::{self, Class, Scope};
use crate::site::listeners::Listener;
use basic_agent_api_types::exact::{Finding, Kind};
use basic_agent_api_types::inspection::Inspection;
use basic_agent_api_types::rfc3339;
use basic_agent_backup::unreplicated;
use basic_agent_config::{Loaded, RunOn, Settings};
use basic_agent_control::instrumentation::{Encoder, Monitored};
use basic_agent_control::records::Records;
use basic_agent_host::facts::{Purpose, Snapshot};
use basic_agent_host::signals::Validity;
use basic_directories::Directories;
use basic_membership::Cluster;
use serde_json::{Value, json};
use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tracing::debug;

const FIRST_DELAY: Duration = Duration::from_secs(2);
const INTERVAL_MIN: Duration = Duration::from_secs(10);
const INTERVAL_MAX: Duration = Duration::from_secs(600);
const UNWATCHED_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// News often comes in bursts.
const NEWS_DELAY: Duration = Duration::from_secs(1);
/// Further findings appear once these are settled. The inventory lists all places.
const FINDINGS_MAX: usize = 40;
/// The interval is this many times as long as an inspection took, which bounds the cost on a large host.
const IDLE_RATIO: u32 = 100;
/// This many file conflicts in a day are no accident.
const RECURRING_CONFLICTS: u64 = 3;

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

/// An [`Inspection`] whose findings have their kinds. Its own lists of findings are empty.
#[derive(Clone, Debug, Default)]
struct Report {
    inspection: Inspection,
    findings: Vec<Finding>,
    dismissed: Vec<Finding>,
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
    #[doc(hidden)]
    pub fn listeners(&self) -> watch::Receiver<Vec<Listener>> {
        self.listeners.subscribe()
    }

    /// Returns only if an inspection panics.
    pub async fn run(self: Arc<Self>) {
        let settings = self.settings.borrow().settings();
        let changed = Arc::new(Notify::new());
        let news = changed.clone();
        let Ok(mut worker) = spawn_blocking(move || Worker::start(settings, news)).await else {
            return;
        };
        let mut due = Instant::now() + FIRST_DELAY;
        let mut took_before = Duration::ZERO;
        let mut reloads = self.settings.clone();
        loop {
            // The watcher's news must not wait for the next sample, which may be minutes away.
            if worker.is_sampled && timeout_at(due, changed.notified()).await.is_ok() {
                sleep(NEWS_DELAY).await;
                worker.is_unsettled = true;
            } else {
                sleep_until(due).await;
            }
            let began = Instant::now();
            let is_due = began >= due;
            let is_reloaded = reloads.has_changed().unwrap_or(false);
            let settings = reloads.borrow_and_update().settings();
            let working = spawn_blocking(move || {
                if is_reloaded {
                    worker.reload(settings.clone());
                }
                let samples = is_due && worker.needs_sample(&settings);
                (samples, worker.inspect(samples, &settings.dismiss), worker)
            });
            let Ok((has_sampled, inspection, returned)) = working.await else {
                return;
            };
            worker = returned;
            self.last.send_replace(inspection);
            self.listeners.send_replace(worker.listeners.clone());
            if is_due && !has_sampled {
                due = Instant::now() + INTERVAL_MIN;
            } else if is_due {
                // One slow inspection, such as the first, which asks systemd about every unit, delays no other.
                let took = began.elapsed();
                let usual = took.min(std::mem::replace(&mut took_before, took));
                let interval = match worker.hidden {
                    // A standby may become the writer at any time.
                    Some(Hidden::NotRunning) => INTERVAL_MIN,
                    // Without the watcher, only these samples and the scans that they start show a write.
                    _ if !worker.is_watched() => {
                        (usual * IDLE_RATIO).clamp(INTERVAL_MIN, UNWATCHED_INTERVAL_MAX)
                    }
                    _ => (usual * IDLE_RATIO).clamp(INTERVAL_MIN, INTERVAL_MAX),
                };
                due = Instant::now() + interval;
            }
            // A sample starts the scans.
            if let Some(time) = worker
                .observer
                .as_ref()
                .filter(|_| worker.is_watched())
                .and_then(Observer::pending_scan)
            {
                due = due.min(Instant::from_std(time).max(Instant::now() + INTERVAL_MIN));
            }
        }
    }

    /// Keeps telling the other nodes what this one has that no backup can hold. Never returns.
    #[doc(hidden)]
    pub async fn publish(self: Arc<Self>, records: Records, cluster: Cluster) {
        let mut results = self.last.subscribe();
        while results.changed().await.is_ok() {
            let report = self.report();
            let open = report.inventory.iter().filter(|it| it.class == Class::Open);
            let open = open
                .take(FINDINGS_MAX)
                .map(|it| format!("{} on {}, which no setting covers", it.place, self.node));
            // The next result tries again.
            if let Err(error) =
                unreplicated::publish(&records, &cluster, &Vec::from_iter(open)).await
            {
                debug!(%error, "cannot publish the list of the app's unreplicated state");
            }
        }
    }

    /// The last result as JSON, with the kinds of its findings.
    #[doc(hidden)]
    pub fn exact_report(&self) -> Value {
        let report = self.current();
        let mut body = json!(report.inspection);
        body["findings"] = json!(report.findings);
        body["dismissed"] = json!(report.dismissed);
        body
    }

    /// The last result.
    pub fn report(&self) -> Inspection {
        let Report {
            mut inspection,
            findings,
            dismissed,
        } = self.current();
        inspection.findings = Finding::strip(findings);
        inspection.dismissed = Finding::strip(dismissed);
        inspection
    }

    fn current(&self) -> Report {
        let mut report = self.last.borrow().clone();
        let settings = self.settings.borrow().settings();
        let directories = self.directories.iter().flat_map(Directories::status);
        let worst = directories.max_by_key(|directory| directory.recent_conflicts);
        let conflicts = worst
            .filter(|it| {
                settings.run_on == RunOn::All && it.recent_conflicts >= RECURRING_CONFLICTS
            })
            .map(|it| findings::conflicts(&it.path, it.recent_conflicts));
        (report.dismissed, report.findings) = (report.findings.drain(..).chain(conflicts))
            .map(|finding| finding.about(&self.node))
            .partition(|finding| findings::is_dismissed(finding, &settings.dismiss));
        report.findings.truncate(FINDINGS_MAX);
        for entry in &mut report.inspection.inventory {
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
    configured: Scope,
    began: SystemTime,
    is_sampled: bool,
    /// Ends when the units or the crontabs change.
    host: Option<Validity>,
    activity: Activity,
    /// The watcher has had news, or the last sample has found other processes than the one before.
    is_unsettled: bool,
    /// Why the last sample has failed.
    hidden: Option<Hidden>,
    /// The last findings about what runs beside the app.
    beside: Vec<Finding>,
    listeners: Vec<Listener>,
}

impl Worker {
    fn start(settings: Settings, changed: Arc<Notify>) -> Self {
        let inspector = Inspector::of(settings);
        let configured = inspector.configured_scope();
        let start = || {
            Observer::start(
                inspector.inventory.clone(),
                inspector.scope(&configured),
                changed,
            )
        };
        Self {
            observer: (!inspector.has_containers()).then(start),
            inspector,
            configured,
            began: SystemTime::now(),
            is_sampled: false,
            host: None,
            activity: Activity::new(),
            is_unsettled: true,
            hidden: None,
            beside: Vec::new(),
            listeners: Vec::new(),
        }
    }

    fn inspect(&mut self, samples: bool, dismissed: &[String]) -> Report {
        self.inspector.inventory.lock().set_dismissed(dismissed);
        if samples {
            self.sample();
        }
        let mut inspection = Inspection::default();
        let mut findings = self.inspector.findings();
        findings.extend(self.beside.iter().cloned());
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
            findings,
            dismissed: Vec::new(),
        }
    }

    /// A reload can add and remove services.
    fn reload(&mut self, settings: Settings) {
        self.inspector.settings.services = settings.services;
        self.inspector.settings.dismiss = settings.dismiss;
        self.configured = self.inspector.configured_scope();
        self.is_unsettled = true;
    }

    fn is_watched(&self) -> bool {
        self.observer
            .as_ref()
            .is_some_and(|it| it.watched_since().is_some())
    }

    fn needs_sample(&mut self, settings: &Settings) -> bool {
        let Some(observer) = self.observer.as_ref().filter(|it| it.is_service()) else {
            return true;
        };
        let has_signals = match self.hidden {
            None => self.is_watched(),
            Some(Hidden::NotRunning) => settings.process.unit.is_some(),
            Some(_) => false,
        };
        let mut reported = self.inspector.sampled.iter().chain(&self.beside);
        let reason = if !has_signals {
            "no signal would tell of a change"
        } else if self.is_unsettled || observer.pending_scan().is_some() {
            "its processes or files have changed"
        } else if reported.any(|it| !findings::is_dismissed(it, &settings.dismiss)) {
            "the operator may have corrected a finding"
        } else if !self.host.as_ref().is_some_and(Validity::lasts) {
            "the units or the crontabs may have changed"
        } else if self.activity.has_news() {
            "it has been active"
        } else {
            return false;
        };
        debug!(reason, "inspecting the app");
        true
    }

    fn sample(&mut self) {
        if self.observer.as_ref().is_some_and(Observer::is_service)
            && !self.host.as_ref().is_some_and(Validity::lasts)
        {
            self.host = Some(self.inspector.follow_host());
        }
        let mut before = std::mem::take(&mut self.beside);
        let ((), facts) = Snapshot::record(Purpose::Inspection, || self.look());
        // What could not be seen this time has not gone.
        if let Some(unknown) = facts.unknown().iter().find(|it| !it.is_denied) {
            self.hidden = Some(Hidden::Unknown(unknown.to_string()));
            before.retain(|old| self.beside.iter().all(|it| it.subject != old.subject));
            self.beside.extend(before);
        }
        self.is_unsettled = self.activity.reset(self.inspector.processes());
    }

    fn look(&mut self) {
        let inspector = &mut self.inspector;
        self.is_sampled = true;
        self.hidden = inspector.sample().err();
        self.beside = inspector.unmanaged();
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
    fn exact_findings(&self) -> Vec<Finding> {
        self.current().findings
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let Report {
            inspection: report,
            mut findings,
            ..
        } = self.current();
        findings.retain(|it| Kind::named(&it.kind) != Some(Kind::CodeReplicated));
        encoder.flag(
            "app_inspected",
            "Whether the last attempt to inspect the app succeeded.",
            report.at.is_some() && report.skipped.is_none(),
        )?;
        encoder.gauge(
            "app_unreplicated",
            "Findings about state of the app that no setting covers.",
            findings.len(),
        )
    }
}
