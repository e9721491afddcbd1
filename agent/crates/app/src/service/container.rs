//! Runs the app or a service as containers of a Compose project, which an operator's commands change too.

use std::io;
use std::sync::Weak;
use std::time::{Duration, Instant};

use basic_agent_config::ServiceLaunch;
use basic_agent_types::autopilot::{Phase, ProcessState};
use basic_os::process::Options;
use rustix::process::{Pid, test_kill_process};
use tokio::sync::MutexGuard;
use tokio::time::{sleep, timeout};

use super::{Launch, Problem, Service};
use crate::compose::Compose;

/// How long a launch waits for the relays, and for the services that it depends on.
const DEPENDENCY_WAIT: Duration = Duration::from_secs(30);
/// How long the engine may take to report an exit, or to remove a container.
const ENGINE_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

impl Service {
    /// Its service in the Compose project.
    pub fn container(&self) -> Option<&str> {
        match &self.launch {
            ServiceLaunch::Container(name) => Some(name),
            _ => None,
        }
    }

    /// Whether it is the app, and its container only passes the requests to the one that has the code.
    pub(super) fn is_front(&self) -> bool {
        let code = (self.context.compose()).and_then(|compose| compose.config.code.as_deref());
        self.is_app() && code.is_some_and(|code| Some(code) != self.container())
    }

    /// An operator is replacing this container. If it has the code, the front fails its checks until the new one has
    /// started. So the front counts as starting too: visitors wait, and the writer does not move.
    pub(super) fn let_front_wait(&self) {
        let code = (self.context.compose()).and_then(|compose| compose.config.code.as_deref());
        if code.is_none() || code != self.container() {
            return;
        }
        let services = self.context.services.get().into_iter().flatten();
        for front in services
            .filter_map(Weak::upgrade)
            .filter(|service| service.is_front())
        {
            front.update(|state| {
                if matches!(state.life.phase(), Phase::Ready | Phase::Busy) {
                    state.life.lose(Instant::now());
                    state.life.launch(Instant::now());
                }
            });
        }
    }

    /// While this is held, it is not launched. `None` if it is meant to run here, or is still stopping.
    pub(crate) fn hold_stopped(&self) -> Option<MutexGuard<'_, ()>> {
        self.turn.try_lock().ok().filter(|_| self.is_on_writer())
    }

    /// Notes why this host could not run it, so that other nodes are preferred as the writer.
    pub(crate) fn set_unavailable(&self, cause: Option<String>) {
        let problem = cause.map(Problem::UnitMissing);
        if self.state.borrow().problem != problem {
            self.update(|state| state.problem = problem);
        }
    }

    /// Lets this node be chosen as the writer again, although its container was failing when it last ran here.
    pub(crate) fn forget_container_failure(&self) {
        if self.container().is_some() {
            self.forget_failure();
        }
    }

    /// Delays a failed check while a command of Compose may be its cause. The exit that follows discards the check.
    pub(super) async fn await_container_exit(&self) {
        let Some(compose) = self.container().and(self.context.compose()) else {
            return;
        };
        compose.await_operator().await;
        let pid = self.state.borrow().pid.and_then(Pid::from_raw);
        if pid.is_some_and(|pid| test_kill_process(pid).is_err()) {
            sleep(ENGINE_WAIT).await;
        }
    }

    /// Whether a command of Compose explains its exit: one is running, or has started its container again.
    pub(super) async fn was_ended_by_operator(&self) -> bool {
        let Some((name, compose)) = self.container().zip(self.context.compose()) else {
            return false;
        };
        if compose.is_being_changed() {
            return true;
        }
        let containers = compose.containers().await.unwrap_or_default();
        (containers.iter()).any(|container| container.service() == name && container.is_running())
    }

    /// Ends what an operator has started since the last exit, before another node takes over.
    pub(super) async fn remove_running_containers(&self) {
        let name = self.container().filter(|_| self.is_on_writer());
        let Some((name, compose)) = name.zip(self.context.compose()) else {
            return;
        };
        let removing = async {
            for listed in compose.containers().await? {
                if listed.service() == name && listed.is_running() {
                    compose.engine.kill_and_remove(&listed.id).await?;
                }
            }
            io::Result::Ok(())
        };
        // The project's guard reports an engine that fails, and tries again.
        let _ = timeout(ENGINE_WAIT, removing).await;
    }

    pub(super) async fn prepare_container(
        &self,
        name: &str,
        mut options: Options,
    ) -> io::Result<Launch> {
        let compose = self
            .context
            .compose()
            .expect("the settings need a project for a container");
        let project = compose.project().await?;
        let own = project.service(name)?;
        let needed = project.dependencies(name);
        for step in needed
            .iter()
            .filter(|dependency| project.is_one_shot(dependency))
        {
            await_success(compose, step).await?;
        }
        let words = compose.create(name).await?;
        let services = self.context.services.get().into_iter().flatten();
        let mut services = Vec::from_iter(services.filter_map(Weak::upgrade));
        services.retain(|service| {
            service
                .container()
                .is_some_and(|name| needed.contains(name))
        });
        // As `depends_on` asks. A web server resolves the name of its upstream only at its start.
        let dependencies = async {
            let _ = (self.context.are_relays_reachable.subscribe())
                .wait_for(|are_reachable| *are_reachable)
                .await;
            for service in services {
                let may_start = |state: &super::State| {
                    state.life.is_up()
                        || state.round.is_none()
                        || state.process == ProcessState::Backoff
                };
                service.until(may_start).await;
            }
        };
        let _ = timeout(DEPENDENCY_WAIT, dependencies).await;
        if self.overrides.stop_timeout.is_none() && own.stop_grace_period.is_some() {
            options.stop_timeout = own.stop_timeout();
        }
        options.engine = Some(compose.engine.socket().to_owned());
        Ok(Launch {
            words,
            variables: Vec::new(),
            options,
        })
    }
}

/// Waits for an operator's run of a service such as a migration, as Compose does before it starts the dependents.
async fn await_success(compose: &Compose, step: &str) -> io::Result<()> {
    compose.await_operator().await;
    loop {
        let containers = compose.containers().await?;
        let Some(found) = containers
            .iter()
            .find(|container| container.service() == step)
        else {
            return Ok(());
        };
        let state = compose.engine.container(&found.id).await?.state;
        match state.exit_code {
            _ if state.running => sleep(POLL_INTERVAL).await,
            0 => return Ok(()),
            _ => {
                let message = format!(
                    "the service {step} has failed; see `compose logs {step}`, and repeat `compose up -d`"
                );
                return Err(io::Error::other(message));
            }
        }
    }
}
