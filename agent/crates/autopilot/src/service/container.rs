//! Prepares the launch of the app or a service as containers of a Compose project.

use std::io;
use std::sync::Weak;
use std::time::Duration;

use basic_agent_api_types::autopilot::ProcessState;
use basic_agent_config::ServiceLaunch;
use tokio::sync::MutexGuard;
use tokio::time::timeout;

use super::units::Problem;
use super::{Launch, Service};
use crate::process::Options;

/// How long a launch waits for the relays, and for the services that it depends on.
const DEPENDENCY_WAIT: Duration = Duration::from_secs(30);

impl Service {
    /// Its service in the Compose project.
    pub(crate) fn container(&self) -> Option<&str> {
        match &self.launch {
            ServiceLaunch::Container(name) => Some(name),
            _ => None,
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
        let words = compose.create(name).await?;
        let needed = project.dependencies(name);
        let services = self.context.services.get().into_iter().flatten();
        let mut services = Vec::from_iter(services.filter_map(Weak::upgrade));
        services.retain(|it| it.container().is_some_and(|name| needed.contains(name)));
        // As `depends_on` asks. A web server resolves the name of its upstream only at its start.
        let dependencies = async {
            let _ = (self.context.are_relays_reachable.subscribe())
                .wait_for(|it| *it)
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
