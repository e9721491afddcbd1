//! What the app, the services and the jobs of one node have in common.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use basic_agent_cluster::conditions::Conditions;
use basic_agent_cluster::records::Records;
use basic_agent_cluster::stores::databases::Databases;
use basic_agent_config::WITNESS_LABEL;
use basic_agent_config::{Config, LaunchConfig};
use basic_agent_types::candidacy::NodeCondition;
use basic_balancer::Target;
use basic_database::Primary;
use basic_os::process::{Lease, Options, User};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::Service;
use crate::compose::Compose;
use crate::diagnosis::Blame;
use crate::proxies::Proxies;
use crate::responses::Responses;
use crate::syntax::parse_env;

pub type Variables = Vec<(String, String)>;

#[derive(Debug)]
pub struct Context {
    pub node: String,
    pub(crate) launch: LaunchConfig,
    pub app: Target,
    /// The settings in force, which change on reload.
    pub(crate) settings: watch::Receiver<Arc<Config>>,
    /// Those of the shared file, or `None` while that is missing.
    pub shared_variables: watch::Sender<Option<Variables>>,
    pub(crate) user: Option<User>,
    pub(crate) surroundings: Surroundings,
    /// Set by the placement, which is built from the supervisor.
    pub(crate) lease: OnceLock<Lease>,
    /// Whether all requests go to the writer.
    pub(crate) is_app_on_writer: bool,
    /// Set once the proxy runs. The proxy's routing needs the supervisor's health first.
    pub(crate) proxies: OnceLock<Proxies>,
    /// Why a deployment keeps the app out of rotation, if one does.
    pub withdrawal: watch::Sender<Option<NodeCondition>>,
    pub conditions: Conditions,
    pub(crate) records: Records,
    pub(crate) primary: Option<Primary>,
    pub(crate) databases: Databases,
    /// What the current failure of the writer's app is put down to.
    pub(crate) blame: watch::Sender<Blame>,
    /// While this is set, a new writer starts nothing, because its database is being migrated.
    pub is_migrating: watch::Sender<bool>,
    /// While this is set, nothing is launched, because the code may be half installed or lack its migration.
    pub is_updating: watch::Sender<bool>,
    /// Set while the servers' containers lead to the relays.
    pub(crate) are_relays_reachable: watch::Sender<bool>,
    /// The connections to the forwarded ports of the app and the services.
    pub forwarded: crate::connections::Connections,
    /// The app and the services of the agent's start, which include all containers. They are built from this context.
    pub(crate) services: OnceLock<Vec<Weak<Service>>>,
    /// Signals each time that a rollout asks how this node does.
    pub watched: watch::Sender<()>,
    /// The app's responses that were counted meanwhile, if no proxy sees them.
    pub sampled: watch::Sender<Responses>,
    /// Signals a change of any service's state.
    pub(crate) changed: watch::Sender<()>,
}

/// Where and how the app, the services and the jobs run.
#[derive(Debug)]
pub struct Surroundings {
    pub(crate) unit: Option<String>,
    compose: Option<Arc<Compose>>,
    directory: Option<PathBuf>,
    /// `[app] environment_file`, and its variables at the agent's start.
    environment_file: Option<PathBuf>,
    variables: Variables,
}

impl Surroundings {
    /// Fails if `[app] environment_file` is unreadable or invalid.
    pub fn new(settings: &Config) -> io::Result<Self> {
        let process = &settings.process;
        let variables = process.environment_file.as_deref().map(read_variables);
        Ok(Self {
            unit: process.unit.clone(),
            compose: Compose::of(settings).map(Arc::new),
            directory: process.working_dir.clone(),
            environment_file: process.environment_file.clone(),
            variables: variables.transpose()?.unwrap_or_default(),
        })
    }
}

impl Context {
    pub fn is_app_on_writer(&self) -> bool {
        self.is_app_on_writer
    }

    /// The conditions of each other running node that could run the app.
    pub(crate) fn others(&self) -> Vec<Vec<NodeCondition>> {
        let members = self.conditions.cluster().members();
        let others = members.iter().filter(|member| {
            !member.is_self
                && member.state.is_running()
                && !member.metadata.labels.contains_key(WITNESS_LABEL)
        });
        others.map(|member| self.conditions.of(member)).collect()
    }

    pub fn compose(&self) -> Option<&Arc<Compose>> {
        self.surroundings.compose.as_ref()
    }

    pub fn start_timeout(&self) -> Duration {
        self.settings.borrow().process.start_timeout
    }

    /// Whether the site's ports lead through the agent to a web server.
    pub(crate) fn has_web_server(&self) -> bool {
        self.settings.borrow().public.server.is_some()
    }

    pub(crate) fn trial_timeout(&self) -> Option<Duration> {
        self.settings.borrow().process.trial_timeout
    }

    pub(crate) fn busy_timeout(&self) -> Duration {
        self.settings.borrow().process.busy_timeout
    }

    /// The app's user, directory and stop timeout, without a lease.
    pub(crate) fn options(&self) -> Options {
        Options {
            user: self.user.clone(),
            directory: self.surroundings.directory.clone(),
            ..Options::new(self.launch.stop_timeout)
        }
    }

    /// The app's variables. Waits until the shared file with the environment exists.
    pub(crate) async fn variables(&self) -> Variables {
        let shared = {
            let mut variables = self.shared_variables.subscribe();
            let known = variables.wait_for(Option::is_some).await;
            known.ok().and_then(|variables| variables.clone())
        };
        let mut variables = self.local_variables().await;
        variables.extend(shared.unwrap_or_default());
        variables
    }

    async fn local_variables(&self) -> Variables {
        if let Some(path) = self.surroundings.environment_file.clone() {
            match load_variables(path).await {
                Ok(variables) => return variables,
                Err(error) => {
                    warn!(%error, "using [app] environment_file as it was when the agent started");
                }
            }
        }
        self.surroundings.variables.clone()
    }
}

/// Reads a file of `NAME=value` lines.
pub(crate) async fn load_variables(path: PathBuf) -> io::Result<Variables> {
    spawn_blocking(move || read_variables(&path)).await?
}

pub(crate) fn read_variables(path: &Path) -> io::Result<Variables> {
    let content = basic_os::paths::open(path).and_then(basic_os::text::read_from);
    let read = content.and_then(|content| parse_env(content.as_bytes()).map_err(io::Error::other));
    read.map_err(|error| io::Error::other(format!("{}: {error}", path.display())))
}
