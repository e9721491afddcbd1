//! `[jobs.NAME]`: commands on a schedule, and workers. [`crate::placement`] decides where they run.
//!
//! Each job's last runs are one record of the replicated store, so a new writer goes on from them.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Write as _};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use basic_agent_api_types::exact::{Finding, Kind};
use basic_agent_api_types::jobs::{Job, JobOutcome, JobRun};
use basic_agent_config::JobSettings;
use basic_agent_control::instrumentation::{Encoder, Monitored};
use basic_agent_control::records::{Records, Table};
use basic_agent_control::rpc::Rpc;
use basic_agent_http::retry::RetryPolicy;
use basic_agent_observe::logs;
use basic_directories::Directories;
use basic_membership::Cluster;
use futures_util::future::join_all;
use jiff::Timestamp;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::CALL_TIMEOUT;
use crate::process::{Lease, Options, Process};
use crate::supervisor::Supervisor;

const HISTORY: Table = Table::new("agent.state.jobs");
/// For each job, its schedule and when a writer first followed it.
const SCHEDULES: Table = Table::new("agent.state.job-schedules");
const RUN: &str = "jobs.run";
const RUNS_MAX: usize = 20;
const BACKOFF: RetryPolicy =
    RetryPolicy::unlimited(Duration::from_millis(500), Duration::from_secs(60));
/// A worker that has run for this long has recovered.
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// The wall clock is read this often, because it may be set.
const CLOCK_INTERVAL: Duration = Duration::from_secs(1);
/// As in cron, a clock that is set back further has been corrected, and the schedule follows it at once.
const SETBACK_MAX: Duration = Duration::from_secs(3 * 3600);

/// This node's jobs.
#[derive(Debug)]
pub struct Jobs {
    cluster: Cluster,
    rpc: Rpc,
    records: Records,
    /// Jobs have the app's user, environment and stop timeout.
    app: Arc<Supervisor>,
    jobs: BTreeMap<String, Entry>,
    /// The released `Placement::include` sets it late.
    pub(crate) directories: OnceLock<Directories>,
}

#[derive(Debug)]
struct Entry {
    settings: JobSettings,
    state: watch::Sender<State>,
    requested: Notify,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    /// This node is not the writer.
    Elsewhere,
    Waiting,
    Running(Instant),
}

/// Why a job was not started.
#[derive(Debug, thiserror::Error, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub enum RunError {
    /// This node's settings lack it.
    #[error("there is no such job")]
    Unknown,
    /// It never runs twice at once.
    #[error("the job is running already")]
    Running,
    /// There is no writer, or its settings lack the job.
    #[error("no node runs this job at the moment")]
    NoWriter,
}

impl Jobs {
    /// Also begins to serve other agents' calls.
    pub fn new(
        settings: &BTreeMap<String, JobSettings>,
        cluster: Cluster,
        rpc: Rpc,
        records: Records,
        app: Arc<Supervisor>,
    ) -> Arc<Self> {
        Self::with_directories(settings, cluster, rpc, records, app, None)
    }

    /// Like [`Jobs::new`]. The jobs may empty `directories`, and a new writer catches up with them first.
    #[doc(hidden)]
    pub fn with_directories(
        settings: &BTreeMap<String, JobSettings>,
        cluster: Cluster,
        rpc: Rpc,
        records: Records,
        app: Arc<Supervisor>,
        directories: Option<Directories>,
    ) -> Arc<Self> {
        let entry = |(name, settings): (&String, &JobSettings)| {
            let (state, requested) = (watch::Sender::new(State::Elsewhere), Notify::new());
            (
                name.clone(),
                Entry {
                    settings: settings.clone(),
                    state,
                    requested,
                },
            )
        };
        let jobs = settings.iter().map(entry).collect();
        let this = Arc::new(Self {
            cluster,
            rpc,
            records,
            app,
            jobs,
            directories: directories.map(OnceLock::from).unwrap_or_default(),
        });
        let asked = Arc::downgrade(&this);
        this.rpc.handle(RUN, move |name: String| {
            std::future::ready(Ok(asked
                .upgrade()
                .map_or(Err(RunError::NoWriter), |this| this.request_here(&name))))
        });
        this
    }

    /// The jobs of this node's settings, with their runs on any node.
    pub fn list(&self) -> Vec<Job> {
        let describe = |(name, entry): (&String, &Entry)| {
            let (mut job, settings) = (Job::default(), &entry.settings);
            (job.name, job.runs) = (name.clone(), self.history(name));
            job.schedule = settings.schedule.as_ref().map(ToString::to_string);
            job.time_zone = settings.time_zone.to_string();
            job.next_due = settings
                .due_after(Timestamp::now())
                .map(|due| due.to_string());
            job
        };
        self.jobs.iter().map(describe).collect()
    }

    /// Starts a job on the writer now, and returns that node's name.
    pub async fn request(&self, name: &str) -> Result<String, RunError> {
        self.jobs.get(name).ok_or(RunError::Unknown)?;
        for (node, response) in self.rpc.call_all(RUN, &name, CALL_TIMEOUT).await {
            match response {
                Ok(Ok(())) => return Ok(node.to_string()),
                Ok(Err(RunError::Running)) => return Err(RunError::Running),
                _ => {}
            }
        }
        Err(RunError::NoWriter)
    }

    /// Runs all jobs until `over`, and returns once their processes are gone.
    pub(crate) async fn run(&self, lease: Lease, over: &CancellationToken) {
        let keep = async |(name, entry): (&String, &Entry)| {
            match entry.settings.schedule {
                Some(_) => self.follow_schedule(name, entry, &lease, over).await,
                None => self.keep_running(name, entry, &lease, over).await,
            }
            entry.state.send_replace(State::Elsewhere);
        };
        let running: Vec<_> = self.jobs.iter().map(keep).collect();
        join_all(running).await;
    }

    fn request_here(&self, name: &str) -> Result<(), RunError> {
        let entry = self.jobs.get(name).ok_or(RunError::NoWriter)?;
        let state = *entry.state.borrow();
        match state {
            State::Elsewhere => Err(RunError::NoWriter),
            State::Running(_) => Err(RunError::Running),
            State::Waiting => {
                entry.requested.notify_one();
                Ok(())
            }
        }
    }

    /// The first due time that has passed without a writer.
    async fn missed(&self, name: &str, settings: &JobSettings) -> Option<Timestamp> {
        let schedule = format!("{} {}", settings.schedule.as_ref()?, settings.time_zone);
        let stored: Option<(String, String)> = self.records.get(SCHEDULES, name).ok()?;
        let Some((_, since)) = stored.filter(|(stored, _)| *stored == schedule) else {
            let first = (schedule, now());
            let stored = timeout(CALL_TIMEOUT, self.records.put(SCHEDULES, name, &first)).await;
            if !matches!(stored, Ok(Ok(()))) {
                warn!(?stored, job = name, "cannot store a job's schedule");
            }
            return None;
        };
        let runs = self.history(name).into_iter();
        let times = runs.flat_map(|run| [run.due, Some(run.started), run.ended]);
        let times = times.flatten().chain([since]);
        let last = times.filter_map(|time| time.parse().ok()).max()?;
        (settings.due_after(last)).filter(|due| *due <= Timestamp::now())
    }

    /// A due time that passes during a run is left out. Those without a writer lead to one run or one skip. None is run twice, also
    /// if the clock is set back or is behind the last writer's, unless by more than [`SETBACK_MAX`].
    async fn follow_schedule(
        &self,
        name: &str,
        entry: &Entry,
        lease: &Lease,
        over: &CancellationToken,
    ) {
        let missed = over.run_until_cancelled(self.missed(name, &entry.settings));
        let mut last = missed.await.flatten();
        if last.is_some() && entry.settings.catch_up {
            self.run_once(name, entry, last, lease, over).await;
        } else if let Some(due) = last {
            info!(job = name, %due, "skipping a due time that passed without a writer");
            let mut run = JobRun::default();
            (run.node, run.started) = (self.cluster.identity().id.to_string(), now());
            (run.due, run.ended) = (Some(due.to_string()), Some(now()));
            run.outcome = JobOutcome::Skipped;
            self.record(name, &run, false).await;
        }
        loop {
            entry.state.send_replace(State::Waiting);
            let waiting = async {
                tokio::select! {
                    () = entry.requested.notified() => None,
                    due = next_due(&entry.settings) => Some(due),
                }
            };
            let Some(due) = over.run_until_cancelled(waiting).await else {
                return;
            };
            if let Some(due) = due {
                let runs = self.history(name).into_iter();
                let recorded = runs.filter_map(|run| run.due?.parse::<Timestamp>().ok());
                let covers = |ran: Timestamp| {
                    Duration::try_from(ran.duration_since(due))
                        .is_ok_and(|ahead| ahead <= SETBACK_MAX)
                };
                if recorded.chain(last).any(covers) {
                    info!(job = name, %due, "skipping a due time, because the clock was set back");
                    continue;
                }
                last = Some(due);
            }
            self.run_once(name, entry, due, lease, over).await;
        }
    }

    async fn keep_running(
        &self,
        name: &str,
        entry: &Entry,
        lease: &Lease,
        over: &CancellationToken,
    ) {
        let mut failures = 0;
        while !over.is_cancelled() {
            let began = Instant::now();
            self.run_once(name, entry, None, lease, over).await;
            entry.state.send_replace(State::Waiting);
            failures = if began.elapsed() >= STABLE_AFTER {
                1
            } else {
                failures + 1
            };
            let backoff = timeout(BACKOFF.backoff(failures), entry.requested.notified());
            over.run_until_cancelled(backoff).await;
        }
    }

    async fn run_once(
        &self,
        name: &str,
        entry: &Entry,
        due: Option<Timestamp>,
        lease: &Lease,
        over: &CancellationToken,
    ) {
        let Some(variables) = over.run_until_cancelled(self.app.variables()).await else {
            return;
        };
        entry.state.send_replace(State::Running(Instant::now()));
        let (mut run, settings) = (JobRun::default(), &entry.settings);
        (run.node, run.started) = (self.cluster.identity().id.to_string(), now());
        (run.due, run.outcome) = (due.map(|due| due.to_string()), JobOutcome::Running);
        let began = Timestamp::now();
        self.record(name, &run, false).await;
        let source = format!("job:{name}");
        let on_line = move |line: &[u8]| {
            logs::append(&source, line);
            let _ = io::stdout().write_all(&[line, b"\n"].concat());
        };
        let options = Options {
            lease: Some(lease.clone()),
            ..self.app.options()
        };
        let limit = settings
            .schedule
            .as_ref()
            .map_or(Duration::MAX, |_| settings.timeout);
        let running = self.directories.get().map(Directories::begin_job);
        // Storing the record may have outlasted this node's time as the writer.
        let spawned = (!over.is_cancelled())
            .then(|| Process::spawn_with(settings.command.words(), variables, options, on_line));
        (run.outcome, run.exit_code) = match spawned {
            None => (JobOutcome::Interrupted, None),
            Some(Err(error)) => {
                warn!(%error, job = name, "cannot start a job");
                (JobOutcome::Failed, None)
            }
            Some(Ok(mut process)) => match over
                .run_until_cancelled(timeout(limit, process.wait()))
                .await
            {
                Some(Ok(0)) => (JobOutcome::Succeeded, Some(0)),
                Some(Ok(code)) => (JobOutcome::Failed, Some(code)),
                Some(Err(_)) => (JobOutcome::TimedOut, Some(process.end().await)),
                None => (JobOutcome::Interrupted, Some(process.end().await)),
            },
        };
        drop(running);
        run.ended = Some(now());
        run.was_overdue = due
            .and_then(|due| settings.due_after(due.max(began)))
            .is_some_and(|next| next <= Timestamp::now());
        info!(job = name, outcome = ?run.outcome, exit_code = run.exit_code, "a job has ended");
        self.record(name, &run, true).await;
    }

    /// Newest first.
    fn history(&self, name: &str) -> Vec<JobRun> {
        self.records
            .get(HISTORY, name)
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    /// A store that refuses writes has findings of its own, and must not stop the jobs.
    async fn record(&self, name: &str, run: &JobRun, has_ended: bool) {
        let mut runs = self.history(name);
        runs.retain(|other| {
            !has_ended || (&other.node, &other.started) != (&run.node, &run.started)
        });
        for lost in runs
            .iter_mut()
            .filter(|other| other.outcome == JobOutcome::Running)
        {
            lost.outcome = JobOutcome::Interrupted;
        }
        runs.insert(0, run.clone());
        runs.truncate(RUNS_MAX);
        let stored = timeout(CALL_TIMEOUT, self.records.put(HISTORY, name, &runs)).await;
        if !matches!(stored, Ok(Ok(()))) {
            warn!(?stored, job = name, "cannot store a job's run");
        }
    }

    /// The last finished run of each job of this writer, if it went wrong.
    fn failures(&self) -> impl Iterator<Item = (&String, JobRun)> {
        self.jobs.iter().filter_map(|(name, entry)| {
            let has_recovered = match *entry.state.borrow() {
                State::Elsewhere => true,
                State::Running(since) => {
                    entry.settings.schedule.is_none() && since.elapsed() >= STABLE_AFTER
                }
                State::Waiting => false,
            };
            let last = self
                .history(name)
                .into_iter()
                .find(|run| !matches!(run.outcome, JobOutcome::Running | JobOutcome::Skipped))?;
            let has_failed = matches!(last.outcome, JobOutcome::Failed | JobOutcome::TimedOut)
                || last.was_overdue;
            (has_failed && !has_recovered).then_some((name, last))
        })
    }
}

impl Monitored for Jobs {
    fn exact_findings(&self) -> Vec<Finding> {
        let finding = |(name, run): (&String, JobRun)| {
            let (fact, cause) = match (run.outcome, run.exit_code) {
                (JobOutcome::TimedOut, _) => (
                    "failed",
                    "it ran for longer than its timeout, and was stopped".to_owned(),
                ),
                (JobOutcome::Failed, Some(code)) => {
                    ("failed", format!("it exited with code {code}"))
                }
                (JobOutcome::Failed, None) => ("failed", "it could not be started".to_owned()),
                _ => (
                    "missed a due time",
                    "its last run outlasted the interval of its schedule".to_owned(),
                ),
            };
            let kind = match run.outcome {
                JobOutcome::TimedOut | JobOutcome::Failed => Kind::JobFailed,
                _ => Kind::JobMissed,
            };
            Finding::warning(kind, format!("the job {name} {fact}"))
                .subject(format!("job {name}"))
                .cause(cause)
                .evidence(format!("it started on {} at {}", run.node, run.started))
                .next(format!("`basic-agent logs --all --source job:{name}` shows its output, and `basic-agent jobs run {name}` runs it again"))
        };
        self.failures().map(finding).collect()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let count = u32::try_from(self.failures().count()).unwrap_or(u32::MAX);
        encoder.gauge(
            "jobs_failing",
            "Jobs of this writer whose last run failed or outlasted its interval.",
            count,
        )
    }
}

/// Waits for the next due time, and returns it.
async fn next_due(settings: &JobSettings) -> Timestamp {
    let mut now = Timestamp::now();
    let mut due = settings.due_after(now);
    loop {
        let left = due.and_then(|due| Duration::try_from(due.duration_since(now)).ok());
        sleep(left.map_or(CLOCK_INTERVAL, |left| left.min(CLOCK_INTERVAL))).await;
        if std::mem::replace(&mut now, Timestamp::now()) > now {
            due = settings.due_after(now);
        }
        if let Some(due) = due.filter(|due| *due <= now) {
            return due;
        }
    }
}

fn now() -> String {
    format!("{:.3}", Timestamp::now())
}
