//! Moves the cluster to a new version one node at a time, and judges how that version serves.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant, SystemTime};

use basic_agent_api_types::app_reason::{AppReason, Cause};
use basic_agent_api_types::autopilot::{AppProcess, ProcessState, ServiceProcess};
use basic_agent_api_types::deploy::{Deployment, DeploymentState, DeploymentStep};
use basic_agent_api_types::{millis, rfc3339};
use basic_agent_config::{CommandLine, DeployConfig};
use basic_agent_control::operations::Actor;
use serde_json::json;
use tokio::time::sleep;
use tracing::{info, warn};

use super::node::{CHECK, Fitness, PROGRESS, Request, STEP, Step};
use super::{DeployError, Deployments, POLL_INTERVAL, TABLE, current};
use crate::CALL_TIMEOUT;
use crate::error_rate::Responses;

const VERSION_BYTES_MAX: usize = 200;
const HISTORY_MAX: usize = 50;
/// A step may wait for another script, run its own, and drain and restart the app. This is the time for the last two.
const STEP_MARGIN: Duration = Duration::from_secs(900);
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(30);
const JUDGING_INTERVAL: Duration = Duration::from_millis(250);

/// A deployment that this agent coordinates.
struct Run {
    deployments: Arc<Deployments>,
    config: DeployConfig,
    record: Deployment,
    /// Those that take part, in the order of their updates. The one that serves most comes last.
    nodes: Vec<String>,
    /// The nodes on which the update has begun.
    touched: Vec<String>,
    /// The nodes that serve the new version.
    serving: Vec<String>,
    /// What they had responded before that.
    before_switch: Responses,
    /// What the old version responded during this deployment.
    baseline: Responses,
}

impl Deployments {
    /// Starts a deployment, which goes on in the background. Without a version, it returns to the previous one.
    pub async fn start(
        self: &Arc<Self>,
        version: Option<String>,
        actor: Actor,
    ) -> Result<Deployment, DeployError> {
        let this = self.clone();
        // The task finishes even if the caller stops waiting.
        let starting = tokio::spawn(async move {
            // The flag is set before the others are asked, so that two nodes that start at once see each other.
            if this.is_coordinating.swap(true, SeqCst) {
                return Err(DeployError::Busy(this.node().to_owned()));
            }
            let prepared = this.prepare(version, &actor).await;
            let run = prepared.inspect_err(|_| this.is_coordinating.store(false, SeqCst))?;
            let record = run.record.clone();
            tokio::spawn(run.complete());
            Ok(record)
        });
        starting
            .await
            .unwrap_or_else(|error| Err(DeployError::Unfit(error.to_string())))
    }

    /// Ends the deployments that this agent coordinated before it was restarted.
    pub(super) async fn abandon_own(&self) {
        let is_own = |it: &Deployment| it.state.is_active() && it.coordinator == self.node();
        for (id, mut deployment) in self.parts.records.some(TABLE, is_own).unwrap_or_default() {
            deployment.state = DeploymentState::Interrupted;
            if let Err(error) = self.parts.records.put(TABLE, &id, &deployment).await {
                warn!(%error, "cannot mark a deployment as interrupted");
            }
        }
    }

    async fn prepare(
        self: &Arc<Self>,
        version: Option<String>,
        actor: &Actor,
    ) -> Result<Run, DeployError> {
        let unfit = |cause| DeployError::Unfit(format!("{}: {cause}", self.node()));
        let mut config = self.config().map_err(unfit)?.clone();
        if !self.parts.apps.supervisor().is_started() {
            return Err(unfit("its agent is starting; use another node".to_owned()));
        }
        let history = self.list()?.items;
        let current = current(&history);
        if version.is_none() {
            config.migrate = CommandLine::default();
        }
        let version = version.or_else(|| current?.previous.clone());
        let version = version.ok_or(DeployError::Invalid(
            "there is no earlier deployment to return to",
        ))?;
        check_version(&version)?;
        let now = SystemTime::now();
        // The order must not depend on the clocks.
        let last = history
            .first()
            .and_then(|it| it.id.split('-').next()?.parse::<u64>().ok());
        let number = millis(now).max(last.map_or(0, |last| last + 1));
        let mut record = Deployment {
            id: format!("{number:015}-{}", self.node()),
            version,
            previous: current.map(|it| it.version.clone()),
            state: DeploymentState::Running,
            coordinator: self.node().to_owned(),
            by: self.parts.audit.order(actor).by,
            started: rfc3339(now),
            ..Deployment::default()
        };
        let nodes = self.participants(&mut record).await?;
        self.parts
            .audit
            .note("deploy", actor, json!({ "version": record.version }))
            .await?;
        self.parts.records.put(TABLE, &record.id, &record).await?;
        let is_current = |it: &Deployment| current.is_some_and(|current| current.id == it.id);
        for old in history
            .iter()
            .skip(HISTORY_MAX - 1)
            .filter(|it| !is_current(it))
        {
            // The next deployment tries again.
            let _ = self.parts.records.delete(TABLE, &old.id).await;
        }
        Ok(Run {
            deployments: self.clone(),
            config,
            record,
            nodes,
            touched: Vec::new(),
            serving: Vec::new(),
            before_switch: Responses::default(),
            baseline: Responses::default(),
        })
    }

    /// The nodes to update, in order. The record gets a line for each that is left out.
    async fn participants(&self, record: &mut Deployment) -> Result<Vec<String>, DeployError> {
        let responses = self
            .parts
            .rpc
            .call_all::<Fitness>(CHECK, &(), CALL_TIMEOUT)
            .await;
        let reached = responses.iter().filter(|(_, it)| it.is_ok()).count();
        let has_writer = responses
            .iter()
            .any(|(_, it)| it.as_ref().is_ok_and(|it| it.is_writer));
        // The other side of a partition must not be able to deploy too.
        if 2 * reached <= responses.len() && !has_writer {
            return Err(DeployError::Unfit(
                "neither the writer nor a majority of the nodes responds".to_owned(),
            ));
        }
        let apps = self.parts.apps.list().await;
        let mut nodes = Vec::new();
        for (node, response) in responses {
            let node = node.to_string();
            let fitness = match response {
                Ok(fitness) => fitness,
                Err(_) if !self.member(&node).is_some_and(|it| it.is_present()) => {
                    record.steps.push(step(format!(
                        "{node} is down; it is updated when it returns"
                    )));
                    continue;
                }
                Err(error) => {
                    return Err(DeployError::Unfit(format!(
                        "{node} does not respond, or runs an older agent: {error}"
                    )));
                }
            };
            let is_busy = if node == self.node() {
                self.is_migrating.load(SeqCst)
            } else {
                fitness.is_busy
            };
            if is_busy {
                return Err(DeployError::Busy(node));
            } else if let Some(problem) = fitness.problem {
                return Err(DeployError::Unfit(format!("{node}: {problem}")));
            } else if !fitness.is_passive {
                let is_serving = apps.iter().any(|it| it.node == node && it.serving);
                nodes.push(((fitness.is_writer, !fitness.is_withdrawn, is_serving), node));
            }
        }
        nodes.sort();
        Ok(nodes.into_iter().map(|(_, node)| node).collect())
    }
}

impl Run {
    async fn complete(mut self) {
        self.record.state = match self.advance().await {
            Ok(()) => DeploymentState::Succeeded,
            Err(cause) => {
                warn!(
                    version = self.record.version,
                    cause, "a deployment has failed"
                );
                self.record.error = Some(cause);
                self.retreat().await
            }
        };
        self.warn_of_replicated_writes().await;
        info!(version = self.record.version, state = ?self.record.state, "a deployment has ended");
        // The other nodes wait for the outcome.
        while self.store().await.is_err() {
            sleep(CALL_TIMEOUT).await;
        }
        self.deployments.is_coordinating.store(false, SeqCst);
    }

    /// Such a write has reached the nodes that still ran the old version, and no rollback takes it back.
    async fn warn_of_replicated_writes(&mut self) {
        for node in self.touched.clone() {
            let fitness = self.fitness(&node).await.into_iter();
            for file in fitness.flat_map(|it| it.replicated_writes) {
                self.record.steps.push(step(format!(
                    "warning: the update on {node} has written {} in a replicated directory, so all nodes got that at once; see `basic-agent status`",
                    file.display()
                )));
            }
        }
    }

    async fn advance(&mut self) -> Result<(), String> {
        let nodes = self.nodes.clone();
        let (first, rest) = nodes.split_first().ok_or("no node runs the app")?;
        let at_start = self.responses(&nodes).await;
        self.update(first).await?;
        let has_migration = !self.config.migrate.words().is_empty();
        let moves_writer = self.deployments.is_app_on_writer() && !rest.is_empty();
        let migrates_after_handover =
            has_migration && moves_writer && self.deployments.migrates_on_writer();
        if has_migration && !migrates_after_handover {
            self.migrate(first).await?;
        }
        if let Some(writer) = rest.last().filter(|_| moves_writer) {
            self.await_jobs(writer).await?;
        }
        self.baseline = self.responses(&nodes).await.since(at_start);
        self.begin_to_judge(first).await;
        if migrates_after_handover {
            self.call(first, Step::AwaitMigration).await?;
            self.hand_over(first).await?;
            self.migrate(first).await?;
            self.activate(first).await?;
        } else {
            self.activate(first).await?;
            if moves_writer {
                self.hand_over(first).await?;
            }
        }
        self.await_serving(first).await?;
        self.observe().await?;
        for node in rest {
            if Some(node) == rest.last()
                && !moves_writer
                && self.new_responses().await.all == 0
                && self.baseline.all > 0
            {
                // The proxies prefer this node, so the new version has not been tried yet.
                self.call(node, Step::Withdraw).await?;
                self.observe().await?;
            }
            self.update(node).await?;
            if !moves_writer {
                self.begin_to_judge(node).await;
            }
            self.activate(node).await?;
            if !moves_writer {
                self.await_serving(node).await?;
            }
            self.judge().await?;
            if !moves_writer
                && self
                    .writer_services()
                    .await?
                    .iter()
                    .any(|it| it.node == *node)
            {
                // No earlier node has run the new version of these.
                self.observe().await?;
            }
        }
        Ok(())
    }

    /// Takes the new version out of service at once, and waits until the nodes have returned to the previous one.
    async fn retreat(&mut self) -> DeploymentState {
        let untouched = fallback(&self.nodes, &self.touched, |it| self.is_present(it)).cloned();
        if let Some(node) = &untouched {
            // That node has been withdrawn if the new version needed its requests.
            let is_withdrawn = self.fitness(node).await.is_some_and(|it| it.is_withdrawn);
            if is_withdrawn {
                let _ = self.call(node, Step::Activate).await;
            }
            if self.deployments.is_app_on_writer() {
                let _ = self.hand_over(node).await;
            }
        }
        // It may have died meanwhile, and then only the updated nodes can serve.
        let untouched = untouched.filter(|it| self.is_present(it));
        if untouched.is_some() {
            for node in self.touched.clone() {
                let _ = self.call(&node, Step::Withdraw).await;
            }
        }
        let Some(previous) = self.record.previous.clone() else {
            // The nodes return to a project's own image by themselves.
            let untouched = untouched.filter(|_| self.deployments.deploys_tags().is_none());
            self.record.held = untouched.map(|_| self.touched.clone()).unwrap_or_default();
            return DeploymentState::Failed;
        };
        self.record.state = DeploymentState::RollingBack;
        let wanted = self
            .deployments
            .list()
            .ok()
            .and_then(|list| Some(current(&list.items)?.id.clone()));
        let _ = self.note(format!("returning to {previous}")).await;
        let began = Instant::now();
        let limit = self.config.timeout + self.start_timeout();
        let mut state = DeploymentState::RolledBack;
        for node in self.touched.clone() {
            loop {
                match self.fitness(&node).await {
                    Some(fitness) if fitness.installed == wanted && fitness.is_settled => break,
                    Some(fitness) if !fitness.is_outdated && began.elapsed() < limit => {
                        sleep(JUDGING_INTERVAL).await;
                    }
                    _ => {
                        self.record.steps.push(step(format!(
                            "{node} has not returned to {previous} yet, and keeps trying"
                        )));
                        state = DeploymentState::Failed;
                        break;
                    }
                }
            }
        }
        state
    }

    /// The only node is updated in place, as a single server would be.
    async fn update(&mut self, node: &str) -> Result<(), String> {
        self.note(format!("updating {node}")).await?;
        if self.nodes.len() > 1 {
            self.call(node, Step::Withdraw).await?;
        }
        self.await_jobs(node).await?;
        self.touched.push(node.to_owned());
        self.call(node, Step::Install).await
    }

    async fn migrate(&mut self, node: &str) -> Result<(), String> {
        self.record.migrated_at = Some(rfc3339(SystemTime::now()));
        self.note(format!("migrating on {node}")).await?;
        self.call(node, Step::Migrate).await
    }

    async fn activate(&mut self, node: &str) -> Result<(), String> {
        self.note(format!("starting {} on {node}", self.record.version))
            .await?;
        self.call(node, Step::Activate).await
    }

    /// A handover would interrupt the writer's scheduled runs, and an update would change their code. Only each job's
    /// first run is awaited, because jobs that overlap may never leave a pause.
    async fn await_jobs(&mut self, writer: &str) -> Result<(), String> {
        let began = Instant::now();
        let mut awaited = BTreeMap::new();
        let mut is_known = true;
        while began.elapsed() < self.config.timeout {
            let Some(Fitness { runs, .. }) = self.fitness(writer).await else {
                // A node that does not respond may be in the middle of a job.
                if !self.is_present(writer) {
                    return Err(format!("{writer} is down"));
                }
                is_known = false;
                sleep(JUDGING_INTERVAL).await;
                continue;
            };
            is_known = true;
            for (job, run) in &runs {
                if !awaited.contains_key(job) {
                    awaited.insert(job.clone(), *run);
                    self.note(format!("waiting for the job {job} on {writer}"))
                        .await?;
                }
            }
            if runs.iter().all(|(job, run)| awaited[job] != *run) {
                break;
            }
            sleep(JUDGING_INTERVAL).await;
        }
        is_known
            .then_some(())
            .ok_or_else(|| format!("{writer} does not report whether its jobs run"))
    }

    /// A standby that has just returned to the rotation may need a moment to qualify.
    async fn hand_over(&mut self, node: &str) -> Result<(), String> {
        let deployments = self.deployments.clone();
        let began = Instant::now();
        let mut cause = String::from("it has not taken over");
        let mut is_noted = false;
        while !self.fitness(node).await.is_some_and(|it| it.is_writer) {
            if !self.is_present(node) {
                return Err(format!("{node} is down"));
            } else if began.elapsed() > HANDOVER_TIMEOUT {
                return Err(format!("cannot make {node} the writer: {cause}"));
            } else if !std::mem::replace(&mut is_noted, true) {
                self.note(format!("handing over to {node}")).await?;
            }
            let is_fit = deployments
                .member(node)
                .is_some_and(|it| it.metadata.app.healthy);
            let is_named = deployments
                .parts
                .writer
                .status()
                .status
                .report
                .writer
                .as_deref()
                == Some(node);
            if is_fit
                && !is_named
                && let Err(error) = deployments.parts.writer.hand_over(node).await
            {
                cause = error.to_string();
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn await_serving(&self, node: &str) -> Result<(), String> {
        let began = Instant::now();
        loop {
            let app = self.app(node).await?;
            let is_used = self
                .deployments
                .member(node)
                .is_some_and(|it| it.weight() > 0 && !it.directive.drain);
            if app.state == ProcessState::Running && (app.serving || !is_used) {
                return Ok(());
            } else if began.elapsed() > self.start_timeout() {
                return Err(format!(
                    "the app on {node} does not serve after {:?}",
                    self.start_timeout()
                ));
            }
            self.judge_responses().await?;
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn begin_to_judge(&mut self, node: &str) {
        let node = [node.to_owned()];
        self.before_switch = self.before_switch.plus(self.responses(&node).await);
        self.serving.extend(node);
    }

    async fn observe(&mut self) -> Result<(), String> {
        self.note(format!(
            "watching {} for {:?}",
            self.record.version, self.config.observe
        ))
        .await?;
        let began = Instant::now();
        let at_start = self.writer_services().await?;
        loop {
            self.judge().await?;
            if let Some(it) = crashed(&at_start, &self.writer_services().await?) {
                return Err(format!("{}: its service {} has exited", it.node, it.name));
            }
            if began.elapsed() >= self.config.observe {
                return Ok(());
            }
            sleep(JUDGING_INTERVAL).await;
        }
    }

    async fn judge(&self) -> Result<(), String> {
        for node in &self.serving {
            let app = self.app(node).await?;
            let member = self
                .deployments
                .member(node)
                .ok_or_else(|| format!("{node} has left"))?;
            if let Some(cause) = self.deployments.parts.apps.failed_service(&member).await {
                return Err(format!("{node}: {cause}"));
            } else if app.state != ProcessState::Running {
                return Err(format!("the app on {node} has stopped running"));
            }
        }
        self.judge_responses().await
    }

    /// Those that run the new version.
    async fn writer_services(&self) -> Result<Vec<ServiceProcess>, String> {
        let mut services = Vec::new();
        for node in &self.serving {
            if let Some(member) = self.deployments.member(node) {
                let own = self.deployments.parts.apps.writer_services(&member).await;
                services.extend(own.map_err(|error| {
                    format!("the services of {node} cannot be checked: {error}")
                })?);
            }
        }
        Ok(services)
    }

    async fn judge_responses(&self) -> Result<(), String> {
        let new = self.new_responses().await;
        if new.is_worse_than(self.baseline) {
            return Err(format!(
                "{} of the new version's {} responses were 5xx, against {} of {} before",
                new.errors, new.all, self.baseline.errors, self.baseline.all
            ));
        }
        Ok(())
    }

    /// The app of a node, unless it has failed.
    async fn app(&self, node: &str) -> Result<AppProcess, String> {
        let apps = self.deployments.parts.apps.list().await;
        let app = apps
            .into_iter()
            .find(|it| it.node == node)
            .ok_or_else(|| format!("{node} has left"))?;
        let has_exited = matches!(app.state, ProcessState::Backoff | ProcessState::CrashLoop);
        let announced = self
            .deployments
            .member(node)
            .map(|it| it.metadata.app.clone());
        let is_withdrawn = |reason: &String| AppReason::parse(reason).cause == Cause::Update;
        let unhealthy = announced
            .filter(|it| !it.healthy)
            .and_then(|it| it.reason)
            .filter(|it| !is_withdrawn(it));
        match app
            .failure()
            .filter(|_| has_exited)
            .or(app.error.clone())
            .or(unhealthy)
        {
            Some(cause) => Err(format!("the app on {node} fails: {cause}")),
            None => Ok(app),
        }
    }

    async fn new_responses(&self) -> Responses {
        self.responses(&self.serving)
            .await
            .since(self.before_switch)
    }

    async fn responses(&self, nodes: &[String]) -> Responses {
        self.deployments.parts.apps.proxies.responses(nodes).await
    }

    async fn fitness(&self, node: &str) -> Option<Fitness> {
        let member = self.deployments.member(node)?;
        self.deployments
            .parts
            .rpc
            .call(&member, PROGRESS, &(), CALL_TIMEOUT)
            .await
            .ok()
    }

    /// A host that has died does not close its connection.
    async fn call(&self, node: &str, step: Step) -> Result<(), String> {
        let deployments = &self.deployments;
        let member = deployments
            .member(node)
            .ok_or_else(|| format!("{node} has left"))?;
        let request = Request {
            deployment: self.record.id.clone(),
            step,
        };
        let lost = async {
            while deployments.member(node).is_some_and(|it| it.is_present()) {
                sleep(JUDGING_INTERVAL).await;
            }
        };
        tokio::select! {
            outcome = deployments.parts.rpc.call(&member, STEP, &request, 2 * self.config.timeout + STEP_MARGIN) => {
                outcome.map_err(|error| format!("{node}: {error}"))
            }
            () = lost => Err(format!("{node} is down")),
        }
    }

    async fn note(&mut self, text: String) -> Result<(), String> {
        self.record.steps.push(step(text));
        self.store().await
    }

    async fn store(&self) -> Result<(), String> {
        let stored = self
            .deployments
            .parts
            .records
            .put(TABLE, &self.record.id, &self.record)
            .await;
        stored.map_err(|error| format!("cannot store the deployment's progress: {error}"))
    }

    fn is_present(&self, node: &str) -> bool {
        self.deployments
            .member(node)
            .is_some_and(|it| it.is_present())
    }

    fn start_timeout(&self) -> Duration {
        self.deployments
            .parts
            .apps
            .supervisor()
            .context
            .start_timeout()
    }
}

/// The node that can serve the previous version while the others return to it.
fn fallback<'a>(
    nodes: &'a [String],
    touched: &[String],
    is_present: impl Fn(&str) -> bool,
) -> Option<&'a String> {
    nodes
        .iter()
        .rfind(|it| !touched.contains(it) && is_present(it))
}

/// A unit without a health check is ready again as soon as systemd restarts it, so only its count shows a crash.
fn crashed<'a>(before: &[ServiceProcess], now: &'a [ServiceProcess]) -> Option<&'a ServiceProcess> {
    now.iter().find(|new| {
        before.iter().any(|old| {
            old.node == new.node
                && old.name == new.name
                && old.kind == new.kind
                && old.unit_crashes < new.unit_crashes
        })
    })
}

fn step(text: String) -> DeploymentStep {
    DeploymentStep {
        at: rfc3339(SystemTime::now()),
        text,
    }
}

fn check_version(version: &str) -> Result<(), DeployError> {
    let is_text =
        (1..=VERSION_BYTES_MAX).contains(&version.len()) && !version.contains(char::is_control);
    if is_text && !version.starts_with('-') {
        return Ok(());
    }
    Err(DeployError::Invalid(
        "a version has 1 to 200 bytes without control characters, and does not begin with -",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rollback_never_falls_back_on_a_node_that_is_down() {
        let nodes = ["n1", "n2", "n3"].map(str::to_owned);
        assert_eq!(fallback(&nodes, &nodes[..1], |_| true), Some(&nodes[2]));
        assert_eq!(
            fallback(&nodes, &nodes[..1], |it| it != "n3"),
            Some(&nodes[1])
        );
        assert_eq!(fallback(&nodes, &nodes[..2], |it| it != "n3"), None);
    }

    #[test]
    fn only_a_crash_during_the_observation_counts_against_a_service() {
        let service = |name: &str, crashes| {
            let mut service = ServiceProcess::default();
            service.name = name.to_owned();
            service.unit_crashes = crashes;
            service
        };
        let before = [service("mail", 0), service("queue", 7)];
        assert!(crashed(&before, &before).is_none());
        assert!(crashed(&[], &before).is_none());
        let now = [service("mail", 0), service("queue", 8)];
        assert_eq!(crashed(&before, &now).unwrap().name, "queue");
    }

    #[test]
    fn a_version_is_any_text_that_cannot_pass_for_an_option() {
        for version in ["v1.2", "feature/梁", "a b; $(c)"] {
            assert!(check_version(version).is_ok(), "{version}");
        }
        for version in ["", "-rf", "--help", "a\nb", &"a".repeat(201)] {
            assert!(check_version(version).is_err(), "{version}");
        }
    }
}
