//! `[jobs.NAME]`: commands on a schedule, and workers. Also the timers of `[services]`. [`crate::placement`] decides where they run.
//!
//! Each job's last runs are one record of the replicated store, so a new writer goes on from them.

mod timer;

use std::collections::BTreeMap;
use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_cluster::records::{Records, Table};
use basic_agent_cluster::rpc::Rpc;
use basic_agent_config::JobSettings;
use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::jobs::{Job, JobOutcome, JobRun};
use basic_directories::Directories;
use basic_membership::{Cluster, Member};
use basic_os::pace;
use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::CALL_TIMEOUT;
use crate::life_cycle::STABLE_AFTER;
use crate::service::{Definition, Ending, Service};
use crate::supervisor::Supervisor;

const HISTORY: Table = Table::new("agent.state.jobs");
/// For each job, its schedule and when a writer first followed it.
const SCHEDULES: Table = Table::new("agent.state.job-schedules");
const RUN: &str = "jobs.run";
const RUNS_MAX: usize = 20;
/// A scheduled run is not interrupted before it is this old, so that a handover does not cost a short one.
const RUN_GRACE: Duration = Duration::from_secs(3);
/// How long a run waits for the other nodes to store its record. A writer that is cut off has lost its lease by then.
const COPY_TIMEOUT: Duration = Duration::from_secs(4);
/// The wall clock is read this often, because it may be set.
const CLOCK_INTERVAL: Duration = Duration::from_secs(1);
/// As in cron, a clock that is set back further has been corrected, and the schedule follows it at once.
const SETBACK_MAX: Duration = Duration::from_secs(3 * 3600);
/// A lost run is not reported if the job is due again within this time, because that run does its work.
const REPEAT_WAIT_MAX: Duration = Duration::from_secs(15 * 60);

/// This node's jobs.
#[derive(Debug)]
pub struct Jobs {
    cluster: Cluster,
    rpc: Rpc,
    records: Records,
    /// Jobs have the app's user, environment and stop timeout.
    app: Arc<Supervisor>,
    /// [`Jobs::entries`] keeps them in step with the supervisor's tasks.
    entries: Mutex<BTreeMap<String, Arc<Entry>>>,
    /// The jobs may empty them, and a new writer catches up with them first.
    pub(crate) directories: Option<Directories>,
}

#[derive(Debug)]
struct Entry {
    /// `None` for a timer.
    settings: Option<JobSettings>,
    service: Arc<Service>,
    /// When a timer that this node follows is due next.
    timer_due: watch::Sender<Option<Timestamp>>,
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

impl Entry {
    /// `None` unless it is a job or a timer.
    fn of(service: Arc<Service>) -> Option<Self> {
        let settings = match service.definition.clone()? {
            Definition::Job(settings) => Some(settings),
            Definition::Service(_) if service.has_schedule() => None,
            Definition::Service(_) => return None,
        };
        Some(Self {
            settings,
            service,
            timer_due: watch::Sender::new(None),
            state: watch::Sender::new(State::Elsewhere),
            requested: Notify::new(),
        })
    }
    fn next_due(&self) -> Option<Timestamp> {
        match &self.settings {
            Some(settings) => settings.due_after(Timestamp::now()),
            None => *self.timer_due.borrow(),
        }
    }
}

impl Jobs {
    /// Also begins to serve other agents' calls.
    pub fn new(
        cluster: Cluster,
        rpc: Rpc,
        records: Records,
        app: Arc<Supervisor>,
        directories: Option<Directories>,
    ) -> Arc<Self> {
        let this = Arc::new(Self {
            cluster,
            rpc,
            records,
            app,
            entries: Mutex::default(),
            directories,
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
        let describe = |(name, entry): (&String, &Arc<Entry>)| {
            let mut job = Job::default();
            job.name.clone_from(name);
            job.runs = self.history(name);
            if let Some(run) = job.runs.first_mut().filter(|run| self.is_lost(entry, run)) {
                run.outcome = JobOutcome::Interrupted;
            }
            if let Some(settings) = &entry.settings {
                job.schedule = settings.schedule.as_ref().map(ToString::to_string);
                job.time_zone = settings.time_zone.to_string();
            } else {
                job.schedule = entry.service.unit().map(str::to_owned);
                job.time_zone = "local".to_owned();
            }
            job.next_due = entry.next_due().map(|due| due.to_string());
            job
        };
        self.entries().iter().map(describe).collect()
    }

    /// Starts a job on the writer now, and returns that node's name.
    pub async fn request(&self, name: &str) -> Result<String, RunError> {
        self.entries().get(name).ok_or(RunError::Unknown)?;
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
    pub(crate) async fn run(&self, over: &CancellationToken) {
        let run = |task: Arc<Service>, stop| async move {
            if let Some(entry) = self
                .entries()
                .remove(&task.name)
                .filter(|entry| Arc::ptr_eq(&entry.service, &task))
            {
                self.run_job(&entry, &stop).await;
            }
        };
        self.app.run_each(over, run).await;
    }

    /// The jobs and the timers that the settings have now.
    fn entries(&self) -> BTreeMap<String, Arc<Entry>> {
        let mut entries = self.entries.lock();
        let current = self.app.all().filter_map(|task| {
            let known = entries
                .get(&task.name)
                .filter(|entry| Arc::ptr_eq(&entry.service, &task));
            Some((
                task.name.clone(),
                known.cloned().or_else(|| Entry::of(task).map(Arc::new))?,
            ))
        });
        *entries = current.collect();
        entries.clone()
    }

    async fn run_job(&self, entry: &Entry, over: &CancellationToken) {
        let service = &entry.service;
        match &entry.settings {
            Some(settings) if settings.schedule.is_some() => {
                service
                    .follow(self.follow_schedule(entry, settings, over))
                    .await;
            }
            Some(_) => {
                let run = |stop: CancellationToken| async move {
                    let ending = self.run_once(entry, None, &stop).await;
                    entry.state.send_replace(State::Waiting);
                    ending
                };
                service.keep_running(over, run).await;
            }
            None => {
                let timer = service.unit().unwrap_or_default();
                service.follow(self.follow_timer(entry, timer, over)).await;
            }
        }
        entry.state.send_replace(State::Elsewhere);
    }

    fn request_here(&self, name: &str) -> Result<(), RunError> {
        let entry = self.entries().remove(name).ok_or(RunError::NoWriter)?;
        let state = *entry.state.borrow();
        match state {
            State::Elsewhere => Err(RunError::NoWriter),
            State::Running(_) => Err(RunError::Running),
            State::Waiting => {
                if entry.service.has_schedule() {
                    entry.requested.notify_one();
                } else {
                    entry.service.restart();
                }
                Ok(())
            }
        }
    }

    /// The first due time that has passed without a writer.
    async fn missed(&self, name: &str, settings: &JobSettings) -> Option<Timestamp> {
        let schedule = format!("{} {}", settings.schedule.as_ref()?, settings.time_zone);
        let since = self.followed_since(name, schedule).await?;
        let runs = self.history(name).into_iter();
        let times = runs.flat_map(|run| [run.due, Some(run.started), run.ended]);
        let times = times.flatten().filter_map(|time| time.parse().ok());
        let last = times.fold(since, Timestamp::max);
        (settings.due_after(last)).filter(|due| *due <= Timestamp::now())
    }

    /// When a writer first followed this schedule. `None` if that is now.
    async fn followed_since(&self, name: &str, schedule: String) -> Option<Timestamp> {
        let stored: Option<(String, String)> = self.records.get(SCHEDULES, name).ok()?;
        if let Some((_, since)) = stored.filter(|(stored, _)| *stored == schedule) {
            return since.parse().ok();
        }
        let first = (schedule, now());
        let stored = timeout(CALL_TIMEOUT, self.records.put(SCHEDULES, name, &first)).await;
        if !matches!(stored, Ok(Ok(()))) {
            warn!(?stored, job = name, "cannot store a job's schedule");
        }
        None
    }

    /// A due time that passes during a run is left out. Those without a writer lead to one run or one skip. None is run twice, also
    /// if the clock is set back or is behind the last writer's, unless by more than [`SETBACK_MAX`].
    async fn follow_schedule(
        &self,
        entry: &Entry,
        settings: &JobSettings,
        over: &CancellationToken,
    ) {
        let name = entry.service.name.as_str();
        let missed = over.run_until_cancelled(self.missed(name, settings));
        let mut last = missed.await.flatten();
        if last.is_some() && settings.catch_up {
            self.run_once(entry, last, over).await;
        } else if let Some(due) = last {
            info!(job = name, %due, "skipping a due time that passed without a writer");
            let mut run = JobRun::default();
            (run.node, run.started) = (self.cluster.identity().id.to_string(), now());
            (run.due, run.ended) = (Some(due.to_string()), Some(now()));
            run.outcome = JobOutcome::Skipped;
            self.record(name, &run, false, 0).await;
        }
        loop {
            entry.state.send_replace(State::Waiting);
            let waiting = async {
                tokio::select! {
                    () = entry.requested.notified() => None,
                    due = next_due(settings) => Some(due),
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
            self.run_once(entry, due, over).await;
        }
    }

    /// Makes one run, and records it in the history.
    async fn run_once(
        &self,
        entry: &Entry,
        due: Option<Timestamp>,
        over: &CancellationToken,
    ) -> Ending {
        let service = &entry.service;
        let name = service.name.as_str();
        if over
            .run_until_cancelled(self.app.context.variables())
            .await
            .is_none()
        {
            return Ending::Stopped(None);
        }
        entry.state.send_replace(State::Running(Instant::now()));
        let mut run = JobRun {
            node: self.cluster.identity().id.to_string(),
            started: now(),
            due: due.map(|due| due.to_string()),
            outcome: JobOutcome::Running,
            ..JobRun::default()
        };
        let began = Timestamp::now();
        let stop = CancellationToken::new();
        // The next writer would repeat a due time of which it has no record.
        let copies = due.map_or(0, |_| self.copies_for_majority());
        if !self.record(name, &run, false, copies).await && copies > 0 && over.is_cancelled() {
            stop.cancel();
        }
        let mut is_updating = self.app.context.is_updating.subscribe();
        if service.has_schedule() && *is_updating.borrow() {
            info!(job = name, "a job waits for this node's update");
            let updated = async {
                is_updating
                    .wait_for(|is_updating| !is_updating)
                    .await
                    .is_ok()
            };
            if over.run_until_cancelled(updated).await.is_none() {
                stop.cancel();
            }
        }
        let scheduled = entry
            .settings
            .as_ref()
            .filter(|settings| settings.schedule.is_some());
        let limit = scheduled.map_or(Duration::MAX, |settings| settings.timeout);
        let interrupted = async {
            if service.has_schedule() {
                sleep(RUN_GRACE).await;
            }
            over.cancelled().await;
        };
        let writing = self.directories.as_ref().map(Directories::begin_job);
        let launched = Instant::now();
        let mut running = pin!(service.run_once(&stop));
        let mut has_timed_out = false;
        let ending = tokio::select! {
            biased;
            waited = timeout(limit, interrupted) => {
                has_timed_out = waited.is_err();
                stop.cancel();
                running.await
            }
            ending = &mut running => ending,
        };
        drop(writing);
        // A success is recorded only once a failover would keep the run's SQLite commits.
        let is_confirmed = match service.pages() {
            Some(pages) if matches!(ending, Ending::Exited(0)) => {
                let held = pages.hold_here(launched).await;
                held.inspect_err(
                    |error| warn!(%error, job = name, "a job's last commits are unconfirmed"),
                )
                .is_ok()
            }
            _ => true,
        };
        run.outcome = match &ending {
            Ending::Exited(_) if !is_confirmed => JobOutcome::Interrupted,
            Ending::Exited(0) => JobOutcome::Succeeded,
            Ending::Exited(_) => JobOutcome::Failed,
            Ending::Stopped(_) if has_timed_out => JobOutcome::TimedOut,
            Ending::Stopped(_) => JobOutcome::Interrupted,
            Ending::NotStarted(_) if over.is_cancelled() => JobOutcome::Interrupted,
            Ending::NotStarted(error) => {
                warn!(%error, job = name, "cannot start a job");
                JobOutcome::Failed
            }
        };
        if let Ending::Exited(code) | Ending::Stopped(Some(code)) = &ending
            && is_confirmed
        {
            run.exit_code = Some(*code);
        }
        run.ended = Some(now());
        run.was_overdue = (due.zip(scheduled))
            .and_then(|(due, settings)| settings.due_after(due.max(began)))
            .is_some_and(|next| next <= Timestamp::now());
        info!(job = name, outcome = ?run.outcome, exit_code = run.exit_code, "a job has ended");
        self.record(name, &run, true, 0).await;
        ending
    }

    /// Whether a run that has no recorded end cannot be running. Only the job's next run corrects the record.
    fn is_lost(&self, entry: &Entry, run: &JobRun) -> bool {
        let state = *entry.state.borrow();
        if run.outcome != JobOutcome::Running {
            return false;
        } else if run.node == self.cluster.identity().id.as_str() {
            return !matches!(state, State::Running(_));
        }
        let members = self.cluster.members();
        let is_up =
            (members.iter()).any(|member| member.id.as_str() == run.node && member.is_present());
        state != State::Elsewhere || !is_up
    }

    /// Newest first.
    fn history(&self, name: &str) -> Vec<JobRun> {
        self.records
            .get(HISTORY, name)
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    /// How many other nodes make a majority with this one. Those that have been gone for long have elected nobody.
    fn copies_for_majority(&self) -> usize {
        let members = self.cluster.members();
        let may_elect = |member: &&Member| {
            member.is_present() || member.since.elapsed().is_ok_and(|age| age < COPY_TIMEOUT)
        };
        members.iter().filter(may_elect).count() / 2
    }

    /// Returns whether that many other nodes have the record. A store that refuses writes has findings of its own, and
    /// must not stop the jobs.
    async fn record(&self, name: &str, run: &JobRun, has_ended: bool, copies: usize) -> bool {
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
        let storing = (self.records).put_with_copies(HISTORY, name, &runs, copies, COPY_TIMEOUT);
        match timeout(CALL_TIMEOUT, storing).await {
            Ok(Ok(is_copied)) => is_copied,
            stored => {
                warn!(?stored, job = name, "cannot store a job's run");
                false
            }
        }
    }

    /// The last finished run of each job of this writer, if it went wrong.
    fn failures(&self) -> impl Iterator<Item = (Arc<Service>, JobRun)> {
        self.entries().into_iter().filter_map(|(name, entry)| {
            let has_recovered = match *entry.state.borrow() {
                State::Elsewhere => true,
                State::Running(since) => {
                    !entry.service.has_schedule() && since.elapsed() >= STABLE_AFTER
                }
                State::Waiting => false,
            };
            let last = self
                .history(&name)
                .into_iter()
                .find(|run| !matches!(run.outcome, JobOutcome::Running | JobOutcome::Skipped))?;
            let has_failed = matches!(last.outcome, JobOutcome::Failed | JobOutcome::TimedOut)
                || last.was_overdue;
            (has_failed && !has_recovered).then(|| (entry.service.clone(), last))
        })
    }

    /// Reports a scheduled job of this writer whose newest run was skipped or did not finish.
    fn lost_run(&self, name: &str, entry: &Entry) -> Option<Finding> {
        let soon = Timestamp::now() + REPEAT_WAIT_MAX;
        if *entry.state.borrow() != State::Waiting
            || !entry.service.has_schedule()
            || entry.next_due().is_some_and(|due| due <= soon)
        {
            return None;
        }
        let run = self.history(name).into_iter().next()?;
        let (cause, evidence) = match run.outcome {
            JobOutcome::Skipped => (
                "there was no writer at its due time, and it lacks catch_up = true",
                format!("it was due at {}", run.due?),
            ),
            // No job runs here, so a run without an end was lost with its agent.
            JobOutcome::Interrupted | JobOutcome::Running => (
                "its node stopped being the writer before the run had ended",
                format!("it started on {} at {}", run.node, run.started),
            ),
            _ => return None,
        };
        let finding = Finding::warning(Kind::JobMissed, format!("the job {name} lost a run"))
            .subject(format!("job {name}"))
            .cause(cause)
            .evidence(evidence)
            .next(format!("if the job can safely be repeated, run `basic-agent jobs run {name}`; its next run ends this warning"));
        Some(finding)
    }
}

impl Monitored for Jobs {
    fn findings(&self) -> Vec<Finding> {
        let finding = |(job, run): (Arc<Service>, JobRun)| {
            let name = &job.name;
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
            let source = job.source();
            Finding::warning(kind, format!("the job {name} {fact}"))
                .subject(format!("job {name}"))
                .cause(cause)
                .evidence(format!("it started on {} at {}", run.node, run.started))
                .next(format!("`basic-agent logs --all --source {source}` shows its output, and `basic-agent jobs run {name}` runs it again"))
        };
        let lost = self
            .entries()
            .into_iter()
            .filter_map(|(name, entry)| self.lost_run(&name, &entry));
        self.failures().map(finding).chain(lost).collect()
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
        let next_look = pace::remaining(CLOCK_INTERVAL);
        sleep(left.map_or(next_look, |left| left.min(next_look))).await;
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
