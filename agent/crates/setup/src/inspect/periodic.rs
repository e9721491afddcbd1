//! Keeps inspecting this node's app, and reports its state that no setting covers.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use super::app::Hidden;
use super::coverage::{self, Inspector};
use basic_agent_api_types::exact::Finding;
use basic_agent_api_types::inspection::Inspection;
use basic_agent_api_types::rfc3339;
use basic_agent_config::{Loaded, RunOn};
use basic_agent_control::instrumentation::{Encoder, Monitored};
use basic_directories::Directories;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

const FIRST_DELAY: Duration = Duration::from_secs(2);
const INTERVAL_MIN: Duration = Duration::from_secs(10);
const INTERVAL_MAX: Duration = Duration::from_secs(600);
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
    last: watch::Sender<Inspection>,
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
        })
    }

    /// Returns only if an inspection panics.
    pub async fn run(self: Arc<Self>) {
        let mut inspector = Inspector::of(self.settings.borrow().settings());
        let mut interval = FIRST_DELAY;
        let mut took_before = Duration::ZERO;
        loop {
            sleep(interval).await;
            let began = Instant::now();
            let Ok(((inspection, hidden), returned)) =
                spawn_blocking(move || (inspect(&mut inspector), inspector)).await
            else {
                return;
            };
            inspector = returned;
            // One slow inspection, such as the first, which asks systemd about every unit, delays no other.
            let took = began.elapsed();
            let usual = took.min(std::mem::replace(&mut took_before, took));
            interval = (usual * IDLE_RATIO).clamp(INTERVAL_MIN, INTERVAL_MAX);
            if hidden == Some(Hidden::NotRunning) {
                // A standby may become the writer at any time.
                interval = INTERVAL_MIN;
            }
            self.last.send_replace(inspection);
        }
    }

    /// The last result as JSON, with the kinds of its findings.
    #[doc(hidden)]
    pub fn exact_report(&self) -> Value {
        let report = self.report();
        let mut body = json!(report);
        body["findings"] = json!(coverage::with_kinds(report.findings));
        body["dismissed"] = json!(coverage::with_kinds(report.dismissed));
        body
    }

    /// The last result.
    pub fn report(&self) -> Inspection {
        let mut inspection = self.last.borrow().clone();
        let settings = self.settings.borrow().settings();
        let directories = self.directories.iter().flat_map(Directories::status);
        let worst = directories.max_by_key(|directory| directory.recent_conflicts);
        let conflicts = worst
            .filter(|it| {
                settings.run_on == RunOn::All && it.recent_conflicts >= RECURRING_CONFLICTS
            })
            .map(|it| coverage::recurring_conflicts(&it.path, it.recent_conflicts));
        (inspection.dismissed, inspection.findings) =
            (inspection.findings.drain(..).chain(conflicts))
                .map(|finding| finding.about(&self.node))
                .partition(|finding| coverage::is_dismissed(finding, &settings.dismiss));
        inspection
    }
}

/// Also returns why the app was not inspected.
fn inspect(inspector: &mut Inspector) -> (Inspection, Option<Hidden>) {
    let mut inspection = Inspection::default();
    let mut skipped = None;
    match inspector.inspect() {
        Ok(findings) => inspection.findings = findings,
        Err(hidden) => {
            inspection.findings = inspector.remembered();
            if hidden == Hidden::Container {
                inspection.findings.extend(inspector.beside_container());
            }
            inspection.skipped = Some(hidden.to_string());
            inspection.next = hidden.remedy().map(str::to_owned);
            skipped = Some(hidden);
        }
    }
    inspector.save();
    inspection.findings.extend(inspector.unmanaged());
    inspection.at = Some(rfc3339(SystemTime::now()));
    (inspection, skipped)
}

impl Monitored for Inspections {
    fn exact_findings(&self) -> Vec<Finding> {
        coverage::with_kinds(self.report().findings)
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let report = self.report();
        encoder.flag(
            "app_inspected",
            "Whether the last attempt to inspect the app succeeded.",
            report.at.is_some() && report.skipped.is_none(),
        )?;
        encoder.gauge(
            "app_unreplicated",
            "Findings about state of the app that no setting covers.",
            report.findings.len(),
        )
    }
}
