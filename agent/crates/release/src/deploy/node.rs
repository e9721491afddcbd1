//! One node's part: the steps that a coordinator asks for, and the return to the current deployment.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, SystemTime};

use basic_agent_app::CALL_TIMEOUT;
use basic_agent_app::turn::{Cover, Purpose};
use basic_agent_types::autopilot::ProcessState;
use basic_agent_types::candidacy::{ConditionKind, NodeCondition};
use basic_agent_types::deploy::{Deployment, DeploymentState};
use basic_agent_types::rfc3339;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::history::{self, Duty, current};
use super::{Deployments, POLL_INTERVAL, script};
use crate::rollout::deployments::TABLE;
use crate::rollout::protocol::{Fitness, Request, Step};

/// How long requests may take to leave a node.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// How soon a node notices that a coordinator is gone.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY_MIN: Duration = Duration::from_secs(5);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(300);
/// The id of the deployment that stands for a lost cluster's history. It sorts before all others.
const RECOVERED: &str = "000000000000000-recovery";

impl Deployments {
    /// Waits until this node has the current version. Call it after catching up, before the app starts.
    pub async fn catch_up(&self) {
        if self.parts.settings.node.is_witness() {
            return;
        }
        let mut delay = RETRY_DELAY_MIN;
        // A coordinator that was restarted cannot continue.
        self.abandon_own().await;
        self.resume_history().await;
        loop {
            // The node must not become the writer while it waits here. A rollback waits for this node instead.
            let must_wait = self.must_wait().await;
            // The deployment's nodes must not wait for this one in turn.
            self.parts
                .rollouts
                .turns
                .is_stuck
                .store(must_wait || self.problem.lock().is_some(), SeqCst);
            if must_wait {
                self.withdraw(Some("waiting for a deployment to end".to_owned()));
                sleep(WATCH_INTERVAL).await;
                continue;
            }
            // Only another deployment can help a node that must stay out. It keeps its copy of the data meanwhile.
            if self.converge().await || self.has_duty(|duty| matches!(duty, Duty::StayOut(_))).await
            {
                return;
            }
            // The code's source may be lost with the cluster, and no other node would serve. `follow` tries again.
            if self.has_recovered_current() {
                return self.withdraw(None);
            }
            self.back_off(&mut delay).await;
        }
    }

    /// Keeps this node on the current version once its app has started. Never returns.
    pub async fn follow(self: Arc<Self>) {
        let mut delay = RETRY_DELAY_MIN;
        let mut changes = self.parts.records.changes(TABLE);
        while !self.parts.apps.supervisor().is_started() {
            sleep(WATCH_INTERVAL).await;
        }
        loop {
            if self.must_wait().await {
                let _ = timeout(WATCH_INTERVAL, changes.changed()).await;
            } else if !self.converge().await {
                self.back_off(&mut delay).await;
            } else {
                delay = RETRY_DELAY_MIN;
                // A coordinator that seemed dead may be back, without a change of its record.
                let _ = timeout(RETRY_DELAY_MAX, changes.changed()).await;
            }
        }
    }

    pub(super) async fn check(&self) -> Fitness {
        let mut fitness = self.progress().await;
        if !self.parts.settings.node.is_witness() {
            fitness.problem = self.check_scripts().await.err();
            match self.by_hand.look(Duration::ZERO).await {
                Ok(Some(changed)) => fitness.changed_by_hand = changed,
                Ok(None) => fitness.lacks_fingerprint = self.deploys_tags().is_none(),
                Err(error) => {
                    let cause = format!("cannot look for changes by hand: {error}");
                    fitness.problem.get_or_insert(cause);
                }
            }
        }
        fitness
    }

    pub(super) async fn progress(&self) -> Fitness {
        let installed = self.installed_id().await;
        let replicated_writes = self.replicated_writes().await;
        let settings = &self.parts.settings;
        let supervisor = self.parts.apps.supervisor();
        supervisor.context.watched.send_replace(());
        let is_withdrawn = supervisor.context.withdrawal.borrow().is_some();
        let runs = supervisor
            .all()
            .filter_map(|service| Some((service.name.clone(), service.run_began()?)));
        Fitness {
            is_passive: settings.node.is_witness() || !supervisor.is_started(),
            is_busy: self.is_coordinating.load(SeqCst) || self.is_migrating.load(SeqCst),
            is_writer: self.parts.writer.status().is_writer,
            has_other_rollout: self.parts.rollouts.is_entered(),
            is_withdrawn,
            is_settled: !is_withdrawn && self.working.try_lock().is_ok(),
            is_outdated: self.problem.lock().is_some(),
            installed,
            runs: runs.collect(),
            replicated_writes,
            trial_timeout: Some(supervisor.trial_timeout()),
            output: self.output.lock().clone(),
            saved_changes: self.by_hand.last_saved(),
            ..Fitness::default()
        }
    }

    async fn replicated_writes(&self) -> Vec<PathBuf> {
        let data_dir = self.parts.settings.node.data_dir.clone();
        // The inspection reports a record that cannot be read.
        let read =
            tokio::task::spawn_blocking(move || basic_agent_mirror::update::replicated(&data_dir))
                .await;
        read.into_iter()
            .flatten()
            .flat_map(|files| files.into_values())
            .collect()
    }

    pub(super) async fn step(&self, request: Request) -> Result<(), String> {
        self.await_record(&request.deployment).await?;
        let _working = self.working.lock().await;
        // The flag is set before the history is read. A later deployment either sees the flag, or is in that history.
        self.is_migrating
            .store(request.step == Step::Migrate, SeqCst);
        let outcome = self.take_step(&request).await;
        self.is_migrating.store(false, SeqCst);
        outcome
    }

    async fn take_step(&self, request: &Request) -> Result<(), String> {
        self.output.lock().clear();
        let mut turn = None;
        if matches!(request.step, Step::Withdraw | Step::Activate) {
            let rollouts = &self.parts.rollouts;
            // The steps of a rollback have no start timeout. They take visitors from a bad version, so they wait for nobody.
            let limit = request
                .start_timeout
                .map_or(Duration::ZERO, |_| rollouts.restart_max());
            turn = Some(rollouts.take_turn(Purpose::Update, limit).await);
        }
        let is_needed =
            turn.as_ref().is_some_and(|turn| turn.cover == Cover::Held) && !self.is_app_on_writer();
        let history = self.list().map_err(|error| error.to_string())?.items;
        let deployment = history::running(&history, &request.deployment).ok_or(
            "this node takes the deployment for ended, or has lost contact with its coordinator",
        )?;
        let installed = self.installed_id().await;
        if !history::fits(request.step, deployment, installed.as_deref()) {
            return Err("it no longer has the new version".to_owned());
        }
        let context = &self.parts.apps.supervisor().context;
        context
            .is_updating
            .send_replace(request.step.holds_launches());
        match request.step {
            // The only node that serves is updated in place, as a single server would be.
            Step::Withdraw if is_needed => {}
            Step::Withdraw => self.leave_rotation(deployment).await,
            Step::Revert | Step::Commit | Step::Visit => {
                return Err("a deployment has no such step".to_owned());
            }
            Step::Install => self.install(deployment).await?,
            Step::AwaitMigration => {
                context.is_migrating.send_replace(true);
                self.withdraw(None);
            }
            Step::Migrate => self.migrate().await?,
            Step::Activate => {
                let has_failed_before = deployment.error.is_some();
                tokio::select! {
                    outcome = self.activate(request.start_timeout) => outcome?,
                    // A start that only returns errors would otherwise delay the rollback until its timeout.
                    () = self.await_failure(&deployment.id), if !has_failed_before => {
                        return Err("the deployment has failed meanwhile".to_owned());
                    }
                }
                context.is_migrating.send_replace(false);
            }
        }
        Ok(())
    }

    async fn await_failure(&self, id: &str) {
        let has_failed = |deployment: Deployment| deployment.error.is_some();
        while !self
            .parts
            .records
            .get(TABLE, id)
            .is_ok_and(|record| record.is_some_and(has_failed))
        {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether a deployment is running, whose outcome decides which version this node must have.
    async fn must_wait(&self) -> bool {
        self.has_duty(|duty| duty == Duty::Wait).await
    }

    /// `converge` reports a history that cannot be read.
    async fn has_duty(&self, is_wanted: fn(Duty<'_>) -> bool) -> bool {
        let disk = self.disk().await;
        let is_started = self.parts.apps.supervisor().is_started();
        self.list()
            .is_ok_and(|list| is_wanted(history::duty(&list.items, self.node(), &disk, is_started)))
    }

    /// After a recovery, makes the backup's version the current one.
    async fn resume_history(&self) {
        if self.config().is_err() || !self.list().is_ok_and(|list| list.items.is_empty()) {
            return;
        }
        let Ok(version) = tokio::fs::read_to_string(self.version_file()).await else {
            return;
        };
        let record = Deployment {
            id: RECOVERED.to_owned(),
            version,
            state: DeploymentState::Succeeded,
            coordinator: self.node().to_owned(),
            by: "recovery".to_owned(),
            started: rfc3339(SystemTime::now()),
            ..Deployment::default()
        };
        if let Err(error) = self.parts.records.put(TABLE, RECOVERED, &record).await {
            warn!(%error, version = record.version, "cannot record the backup's version of the app");
        }
    }

    /// Whether the current version is that of the backup from which this node was recovered.
    fn has_recovered_current(&self) -> bool {
        let history = self.list().unwrap_or_default().items;
        current(&history).is_some_and(|deployment| {
            deployment.id == RECOVERED && deployment.coordinator == self.node()
        })
    }

    /// Returns whether this node now has the current version, or has nothing to return to and may serve.
    async fn converge(&self) -> bool {
        let working = self.working.lock().await;
        let outcome = self.return_to_current().await;
        // A store that cannot be read does not show that a migration is over.
        let is_over = |deployment: &Deployment| {
            !deployment.state.is_active() || deployment.state == DeploymentState::RollingBack
        };
        if self
            .list()
            .is_ok_and(|list| list.items.first().is_none_or(is_over))
        {
            let context = &self.parts.apps.supervisor().context;
            context.is_migrating.send_replace(false);
            // Code that is unfit for requests is unfit for jobs.
            let is_unfit = outcome.is_err() && context.withdrawal.borrow().is_some();
            context.is_updating.send_replace(is_unfit);
        }
        drop(working);
        if let Err(cause) = &outcome {
            warn!(cause, "this node lacks the deployed version of the app");
        }
        *self.problem.lock() = outcome.clone().err();
        self.parts
            .rollouts
            .turns
            .is_stuck
            .store(outcome.is_err(), SeqCst);
        outcome.is_ok()
    }

    async fn return_to_current(&self) -> Result<(), String> {
        // The history may change during the wait for the turn, so it is read again afterwards.
        let mut turn = None;
        if self.has_duty(|duty| matches!(duty, Duty::Install(_))).await {
            let rollouts = &self.parts.rollouts;
            let script = self
                .config()
                .map_or(Duration::ZERO, |config| config.timeout);
            if self.is_app_on_writer() && self.parts.writer.status().is_writer {
                // The standbys learn of their duty meanwhile, and go first. That saves a handover.
                sleep(WATCH_INTERVAL).await;
            }
            let is_needless = async {
                while self.has_duty(|duty| matches!(duty, Duty::Install(_))).await {
                    sleep(WATCH_INTERVAL).await;
                }
            };
            tokio::select! {
                taken = rollouts.take_turn(Purpose::Update, script + rollouts.restart_max()) => turn = Some(taken),
                () = is_needless => {}
            }
        }
        let history = self.list().map_err(|error| error.to_string())?.items;
        let supervisor = self.parts.apps.supervisor();
        let duty = history::duty(
            &history,
            self.node(),
            &self.disk().await,
            supervisor.is_started(),
        );
        let current = match duty {
            // A deployment has begun while this waited for its turn.
            Duty::Wait if supervisor.is_started() => return Ok(()),
            Duty::Wait => return Err("a deployment is running".to_owned()),
            Duty::Install(current) => current,
            Duty::Serve => {
                self.withdraw(None);
                return Ok(());
            }
            Duty::ServeOwn => return self.return_to_own_code().await,
            Duty::StayOut(Deployment { version, .. }) => {
                self.withdraw(Some(format!("it has the failed version {version}")));
                return Err(format!(
                    "the first deployment, of {version}, has failed or was cut off, and there is no earlier one to return to"
                ));
            }
        };
        // A recovered node has no other to hand over to.
        let is_recovering = !supervisor.is_started() && self.has_recovered_current();
        let turn = turn.ok_or("the history of the deployments has just changed")?;
        // Without cover, it is updated in place, as a single server would be.
        let is_spare = turn.cover == Cover::Another
            || !supervisor.is_started()
            || supervisor.withdrawal().is_some();
        if !is_recovering && is_spare {
            self.leave_rotation(current).await;
        }
        self.install(current).await?;
        if !supervisor.is_started() {
            supervisor.context.is_updating.send_replace(false);
            self.withdraw(None);
        } else if let Err(cause) = self.activate(None).await {
            // The supervisor reports and restarts an app that fails.
            warn!(
                cause,
                version = current.version,
                "the app has not come back"
            );
        }
        Ok(())
    }

    /// Only a Compose project still has the code from before its first deployment.
    async fn return_to_own_code(&self) -> Result<(), String> {
        if let Some(compose) = self.deploys_tags()
            && compose
                .uninstall()
                .await
                .map_err(|error| error.to_string())?
        {
            self.by_hand.record().await;
            if self.parts.apps.supervisor().is_started() {
                let rollouts = &self.parts.rollouts;
                let _turn = rollouts
                    .take_turn(Purpose::Restart, rollouts.restart_max())
                    .await;
                return self.activate(None).await;
            }
        }
        self.withdraw(None);
        Ok(())
    }

    async fn leave_rotation(&self, deployment: &Deployment) {
        let apps = &self.parts.apps;
        let updating = basic_agent_app::health::updating(&deployment.version);
        apps.supervisor().withdraw(Some(updating));
        if self.is_app_on_writer() {
            // The writer hands over by itself now. A standby must not be chosen before the others know.
            let is_relieved = async {
                while self.parts.writer.status().is_writer || !self.is_announced_as_withdrawn() {
                    sleep(POLL_INTERVAL).await;
                }
            };
            let _ = timeout(DRAIN_TIMEOUT, is_relieved).await;
        } else if apps.supervisor().is_started() {
            apps.await_idle(self.node(), DRAIN_TIMEOUT).await;
        }
    }

    fn is_announced_as_withdrawn(&self) -> bool {
        let app = self.parts.cluster.metadata().app;
        !app.healthy && app.hold.is_some()
    }

    async fn install(&self, deployment: &Deployment) -> Result<(), String> {
        info!(
            version = deployment.version,
            "installing a version of the app"
        );
        self.parts.apps.supervisor().begin_update().await;
        let saved = self.by_hand.save().await;
        saved
            .map_err(|error| format!("cannot save the changes that were made by hand: {error}"))?;
        self.note_installed(deployment, false).await?;
        match (self.update_command().await?, self.deploys_tags()) {
            (Some(mut command), _) => {
                command.words.push(deployment.version.clone());
                let data_dir = &self.parts.settings.node.data_dir;
                let outcome = script::run_update(command, data_dir, self.config()?.timeout).await;
                self.keep_output(outcome)?;
            }
            (None, Some(compose)) => {
                let installed = compose.install(&deployment.version).await;
                installed.map_err(|error| error.to_string())?;
            }
            (None, None) => return Err("it has no [deploy] update".to_owned()),
        }
        self.by_hand.record().await;
        self.note_installed(deployment, true).await?;
        *self.problem.lock() = None;
        self.parts.rollouts.turns.is_stuck.store(false, SeqCst);
        Ok(())
    }

    async fn migrate(&self) -> Result<(), String> {
        let config = self.config()?;
        let command = self.migrate_command().await?;
        // A standby's SQLite files are overwritten by the writer's.
        let deposed = async {
            while !self.migrates_on_writer() || self.is_named_writer() {
                sleep(POLL_INTERVAL).await;
            }
            "this node is no longer the writer".to_owned()
        };
        let data_dir = &self.parts.settings.node.data_dir;
        self.keep_output(script::run(command, data_dir, config.timeout, deposed).await)
    }

    /// The response to a step has room only for the cause, so the coordinator asks for the output afterwards.
    fn keep_output(&self, outcome: Result<(), script::Failure>) -> Result<(), String> {
        outcome.map_err(|failure| {
            *self.output.lock() = failure.output;
            failure.cause
        })
    }

    pub(super) async fn activate(&self, start_timeout: Option<Duration>) -> Result<(), String> {
        let apps = &self.parts.apps;
        let supervisor = apps.supervisor();
        let own = self
            .member(self.node())
            .ok_or("this node is not a member")?;
        let is_standby =
            self.is_app_on_writer() && supervisor.status().state == ProcessState::Stopped;
        supervisor.context.is_updating.send_replace(false);
        let limit = start_timeout.unwrap_or(supervisor.context.start_timeout());
        let launched = apps.launch(&own, limit, is_standby).await;
        let failure = apps.failed_service(&own).await;
        self.withdraw(None);
        launched?;
        failure.map_or(Ok(()), Err)
    }

    /// Whether the app's database is in files that only the writer may change.
    pub(super) fn migrates_on_writer(&self) -> bool {
        let settings = &self.parts.settings;
        if settings.replicates_sqlite_beside_server() {
            let files = self.parts.writer.databases().sqlite_files();
            return files.is_some_and(|files| files.pages().is_in_force());
        }
        settings.replicates_sqlite_files() && !settings.database.is_shared()
    }

    fn is_named_writer(&self) -> bool {
        self.parts.writer.status().status.report.writer.as_deref() == Some(self.node())
    }

    fn withdraw(&self, reason: Option<String>) {
        let condition = reason.map(|reason| NodeCondition::new(ConditionKind::Withdrawn, reason));
        self.parts.apps.supervisor().withdraw(condition);
    }

    /// The request may be faster than the replication of its deployment's record.
    async fn await_record(&self, id: &str) -> Result<(), String> {
        let arrival = async {
            while !matches!(self.parts.records.get::<Deployment>(TABLE, id), Ok(Some(_))) {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(2 * CALL_TIMEOUT, arrival)
            .await
            .map_err(|_| "the deployment's record has not reached it".to_owned())
    }

    /// A change of the history ends the wait early.
    async fn back_off(&self, delay: &mut Duration) {
        let _ = timeout(*delay, self.parts.records.changes(TABLE).changed()).await;
        *delay = RETRY_DELAY_MAX.min(*delay * 2);
    }
}
