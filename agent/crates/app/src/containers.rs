//! Keeps this node's Compose project in order, whatever an operator, a boot or the engine does to it.
//!
//! It updates the override file, keeps the servers' idle containers running with the relays' listeners in them, removes
//! containers that only the writer may run, and reports what it cannot repair.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_config::Config;
use basic_agent_types::finding::{Finding, Kind};
use basic_database::{Entrance, Primary};
use basic_redis::Redis;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::compose::engine::Summary;
use crate::compose::overrides::IDLE_LABEL;
use crate::compose::process::Process;
use crate::compose::server::{self, Server};
use crate::compose::{Compose, Staleness};
use crate::supervisor::Supervisor;

const INTERVAL: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long an operator's command may take to start a server's container.
const OPERATOR_WAIT: Duration = Duration::from_secs(30);
/// How often the images are looked at.
const IMAGE_INTERVAL: Duration = Duration::from_secs(10);
/// How long a repair is reported.
const REPAIR_NOTICE: Duration = Duration::from_secs(60);

/// The guard of one node's project.
pub struct Containers {
    compose: Arc<Compose>,
    supervisor: Arc<Supervisor>,
    servers: Vec<Server>,
    primary: Option<Primary>,
    redis: Option<Redis>,
    report: Mutex<Report>,
}

#[derive(Default)]
struct Report {
    failure: Option<String>,
    images: Vec<Finding>,
    /// Why a clean-up could leave this node without its volumes or images.
    spares: Option<String>,
    /// The last repair of each service.
    repairs: BTreeMap<String, Repair>,
    repair_count: u64,
}

struct Repair {
    at: Instant,
    cause: &'static str,
}

/// The tasks that serve the clients in the servers' containers. Each ends with its container.
#[derive(Default)]
struct Relays {
    tasks: JoinSet<String>,
    open: BTreeSet<String>,
}

impl Containers {
    /// `None` without `[compose]`.
    pub fn new(
        settings: &Config,
        supervisor: Arc<Supervisor>,
        primary: Option<Primary>,
        redis: Option<Redis>,
    ) -> Option<Arc<Self>> {
        Some(Arc::new(Self {
            compose: supervisor.context.compose()?.clone(),
            supervisor,
            servers: Server::all(settings),
            primary,
            redis,
            report: Mutex::default(),
        }))
    }

    /// Never returns.
    pub async fn run(self: Arc<Self>) {
        tokio::join!(
            self.keep_override(),
            self.keep_containers(),
            self.keep_spares()
        );
    }

    /// Copying an image may take minutes, during which the containers must still be looked after.
    async fn keep_spares(&self) {
        loop {
            let volumes = self.compose.keep_volumes().await;
            let outcome = volumes.and(self.compose.keep_images().await);
            let failure = outcome.err().map(|error| error.to_string());
            if let Some(cause) = failure
                .as_ref()
                .filter(|_| self.report.lock().spares != failure)
            {
                warn!(cause, "cannot keep the project's volumes and images ready");
            }
            self.report.lock().spares = failure;
            sleep(IMAGE_INTERVAL).await;
        }
    }

    /// The file follows a change of the writer at once, so that no `compose up` starts a second worker.
    async fn keep_override(&self) {
        let mut changed = self.supervisor.context.changed.subscribe();
        let mut written = None;
        loop {
            let kept = self
                .supervisor
                .containers()
                .filter(|(_, service)| service.is_kept_running());
            let placed = BTreeSet::from_iter(kept.map(|(name, _)| name.to_owned()));
            if written.as_ref() != Some(&placed) {
                self.compose.place(placed.clone());
                // The next round reports a failure.
                let _ = self.compose.write_override().await;
                written = Some(placed);
            }
            let _ = changed.changed().await;
        }
    }

    async fn keep_containers(&self) {
        let mut relays = Relays::default();
        let mut images_due = Instant::now();
        let mut finished = Vec::new();
        loop {
            let mut outcome = self.put_in_order(&mut relays).await;
            let is_due = Instant::now() >= images_due || self.report.lock().failure.is_some();
            if outcome.is_ok() && is_due {
                outcome = self.look_at_images().await;
                finished = self.remove_commands(&finished).await.unwrap_or_default();
                images_due = Instant::now() + IMAGE_INTERVAL;
            }
            self.note_failure(outcome.err().map(|error| error.to_string()));
            match timeout(INTERVAL, relays.tasks.join_next()).await {
                Ok(Some(ended)) => {
                    // Without the name, all relays are opened again.
                    relays
                        .open
                        .retain(|name| ended.as_ref().is_ok_and(|ended| ended != name));
                    self.supervisor
                        .context
                        .are_relays_reachable
                        .send_replace(false);
                }
                Ok(None) => sleep(INTERVAL).await,
                Err(_) => {}
            }
        }
    }

    async fn put_in_order(&self, relays: &mut Relays) -> io::Result<()> {
        let overriding = async {
            self.compose.write_override().await?;
            self.compose.announce_override()
        };
        let overridden = overriding.await;
        let containers = self.compose.containers().await?;
        self.remove_strays(&containers).await?;
        for server in &self.servers {
            if !relays.open.contains(&server.service) {
                self.open_relay(server, relays).await?;
            }
        }
        let context = &self.supervisor.context;
        context.are_relays_reachable.send_replace(true);
        overridden
    }

    /// A stopped container is removed too, because `compose start` and `restart` ignore the number of replicas.
    async fn remove_strays(&self, containers: &[Summary]) -> io::Result<()> {
        for (name, service) in self.supervisor.containers() {
            let Some(_stopped) = service.hold_stopped() else {
                continue;
            };
            for listed in containers
                .iter()
                .filter(|container| container.service() == name)
            {
                // The list may be older than the end of its last run.
                if self.compose.engine.kill_and_remove(&listed.id).await? {
                    self.note_repair(
                        name,
                        "it ran although this node is not the writer, so it was removed",
                    );
                }
            }
        }
        Ok(())
    }

    /// Removes the containers of commands one round after their exit, when Compose has read their codes. Returns the others.
    async fn remove_commands(&self, earlier: &[String]) -> io::Result<Vec<String>> {
        let engine = &self.compose.engine;
        let project = self.compose.project().await?;
        let finished = engine.finished_commands(&project.name).await?.into_iter();
        let (old, new): (Vec<_>, _) = finished.partition(|id| earlier.contains(id));
        for id in old {
            engine.remove_finished(&id).await?;
        }
        Ok(new)
    }

    async fn open_relay(&self, server: &Server, relays: &mut Relays) -> io::Result<()> {
        let name = server.service.clone();
        let (pid, process) = self.await_idle(&name).await?;
        let entrance = Entrance {
            process: pid,
            port: server
                .kind
                .port(self.compose.project().await?.service(&name)?),
            sockets: server.kind.sockets(),
        };
        let serving = match (server.kind, &self.redis, self.primary_of(&name)) {
            (server::Kind::Redis, Some(redis), _) => redis
                .serve_container(&entrance)
                .map(|serving| serving.boxed()),
            (_, _, Some(primary)) => primary
                .serve_container(&entrance)
                .map(|serving| serving.boxed()),
            _ => Err(io::Error::other("this node runs no such server")),
        };
        let serving = serving.map_err(|error| {
            io::Error::other(format!("cannot listen in the container of {name}: {error}"))
        })?;
        relays.open.insert(name.clone());
        relays.tasks.spawn(async move {
            tokio::select! {
                () = serving => {}
                () = process.exit() => {}
            }
            name
        });
        Ok(())
    }

    /// The database server whose clients connect to this service.
    fn primary_of(&self, service: &str) -> Option<&Primary> {
        match self.compose.config.further_database_of(service) {
            Some(name) => Some(&self.supervisor.context.databases.get(name)?.primary),
            None => self.primary.as_ref(),
        }
    }

    /// Returns the process of a server's idle container. An operator's command may be starting it, and then waits for the relay.
    async fn await_idle(&self, name: &str) -> io::Result<(i32, Process)> {
        let began = Instant::now();
        loop {
            let is_awaited = began.elapsed() < OPERATOR_WAIT && self.compose.is_being_changed();
            match self.idle_process(name).await {
                Ok(found) => return Ok(found),
                Err(_) if is_awaited => sleep(POLL_INTERVAL).await,
                Err(_) => break,
            }
        }
        self.compose.start_idle(&[name]).await?;
        let cause =
            "it was stopped, or started without the agent's override file, so it was started again";
        self.note_repair(name, cause);
        self.idle_process(name).await
    }

    async fn idle_process(&self, name: &str) -> io::Result<(i32, Process)> {
        let containers = self.compose.containers().await?;
        let is_idle = |container: &&Summary| {
            container.service() == name
                && container.is_running()
                && !container.label(IDLE_LABEL).is_empty()
        };
        let missing = || io::Error::other(format!("the container of {name} does not keep running"));
        let id = &containers.iter().find(is_idle).ok_or_else(missing)?.id;
        let pid = self.compose.engine.container(id).await?.state.pid;
        Ok((pid, Process::open(pid)?))
    }

    async fn look_at_images(&self) -> io::Result<()> {
        let node = &self.supervisor.context.node;
        let project = self.compose.project().await?;
        let mut findings = Vec::new();
        let mut first_cause = None;
        for (name, _) in self.supervisor.containers() {
            let Ok(service) = project.service(name) else {
                let fact =
                    format!("the Compose project on {node} no longer has the service {name}");
                let next = "remove it from the agent's file on every node, restart the agents, and run `compose up -d --remove-orphans`";
                findings.push(
                    Finding::warning(Kind::ContainerUnavailable, fact)
                        .subject(name)
                        .next(next),
                );
                continue;
            };
            let image = self.compose.image_of(&project, service);
            if self.compose.engine.image(&image).await?.is_none() {
                let cause = format!("its host lacks the image {image}");
                let finding = Finding::warning(
                    Kind::ContainerUnavailable,
                    format!("{node} cannot run the container {name}"),
                );
                let next = "pull or build that image there";
                findings.push(finding.subject(name).cause(&cause).next(next));
                first_cause.get_or_insert(cause);
            }
        }
        self.set_unavailable(first_cause);
        for server in &self.servers {
            let name = &server.service;
            // An operator's command may be replacing it.
            let Ok(container) = self.compose.container_of(name).await else {
                continue;
            };
            if server.kind != server::Kind::Redis
                && project
                    .service(name)?
                    .has_new_password(&container.config.env)
            {
                findings.extend(self.renew_password(name).await?);
                continue;
            }
            let fact =
                format!("the server {name} on {node} does not run as the Compose project now says");
            let finding = Finding::warning(Kind::RestartRequired, fact).subject(name);
            findings.extend(match self.compose.staleness(server, &container).await? {
                Some(Staleness::Changed) => Some(
                    (finding.cause("its image, command, configuration or mounts have changed"))
                        .next("restart the agents one at a time, the writer's last; for a new password of Redis, restart all at once"),
                ),
                Some(Staleness::Incompatible) => Some(
                    (finding.cause("the new image has another major version, which cannot take over the data, so the old one stays in use"))
                        .next("name the old image again, or upgrade the server as compose.md in the manual says"),
                ),
                None => None,
            });
        }
        self.report.lock().images = findings;
        Ok(())
    }

    /// Replaces a database's idle container, whose variables a dump with `compose exec` logs in with. The mirror brings a
    /// new password to a standby, where nobody runs `compose up`. Where the app runs, it would lose its connections.
    async fn renew_password(&self, name: &str) -> io::Result<Option<Finding>> {
        if !self
            .supervisor
            .containers()
            .any(|(_, service)| service.is_kept_running())
        {
            return self.compose.start_idle(&[name]).await.map(|()| None);
        }
        let node = &self.supervisor.context.node;
        let fact = format!("the container {name} on {node} has another password than the project");
        let finding = Finding::warning(Kind::RestartRequired, fact)
            .subject(name)
            .cause("the project has changed since the container was created, so a dump with `compose exec` may fail")
            .next("run `compose up -d` there");
        Ok(Some(finding))
    }

    fn note_failure(&self, failure: Option<String>) {
        let mut report = self.report.lock();
        if let Some(cause) = failure.as_ref().filter(|_| report.failure != failure) {
            warn!(cause, "cannot keep the Compose project in order");
            self.set_unavailable(failure.clone());
        }
        // Docker's published ports end with its daemon, so the containers have failed only because of the engine.
        if report.failure.is_some() && failure.is_none() {
            self.supervisor
                .all()
                .for_each(|service| service.forget_container_failure());
        }
        report.failure = failure;
    }

    fn set_unavailable(&self, cause: Option<String>) {
        let app = self.supervisor.app();
        if app.container().is_some() {
            app.set_unavailable(cause);
        }
    }

    fn note_repair(&self, service: &str, cause: &'static str) {
        warn!(service, cause, "repaired a container");
        let mut report = self.report.lock();
        report.repair_count += 1;
        let at = Instant::now();
        report
            .repairs
            .insert(service.to_owned(), Repair { at, cause });
    }
}

impl Monitored for Containers {
    fn findings(&self) -> Vec<Finding> {
        let node = &self.supervisor.context.node;
        let report = self.report.lock();
        let mut findings = report.images.clone();
        findings.extend(report.failure.iter().map(|cause| {
            let fact = format!("{node} cannot keep its Compose project in order");
            let next =
                "start the container engine there, and check the project with `compose config`";
            Finding::warning(Kind::ContainerUnavailable, fact)
                .cause(cause)
                .next(next)
        }));
        let spares = report.spares.iter().filter(|_| report.failure.is_none());
        findings.extend(spares.map(|cause| {
            let fact = format!("{node} cannot protect its volumes and images against a clean-up");
            let next =
                "remove the cause; until then, do not prune the engine's images or volumes there";
            Finding::warning(Kind::ContainerUnavailable, fact)
                .subject("spares")
                .cause(cause)
                .next(next)
        }));
        let recent = report
            .repairs
            .iter()
            .filter(|(_, repair)| repair.at.elapsed() < REPAIR_NOTICE);
        findings.extend(recent.map(|(name, repair)| {
            let fact = format!("the agent has put the container {name} on {node} right");
            let next = "to stop a node's containers, stop its agent; run Compose without -f. This clears after a minute";
            Finding::warning(Kind::ContainerRepaired, fact).subject(name).cause(repair.cause).next(next)
        }));
        let evidence = "`compose ps --all` in the project's directory on that host";
        findings
            .into_iter()
            .map(|finding| finding.about(node).evidence(evidence))
            .collect()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let help = "Containers that the agent has started or removed against an outside change.";
        encoder.counter("container_repairs", help, self.report.lock().repair_count)
    }
}

impl fmt::Debug for Containers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Containers").finish_non_exhaustive()
    }
}
