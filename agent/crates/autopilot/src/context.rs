//! What the app, the services and the jobs of one node have in common.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use basic_agent_api_types::candidacy::NodeCondition;
use basic_agent_compose::Compose;
use basic_agent_config::Loaded;
use basic_agent_config::WITNESS_LABEL;
use basic_agent_config::{Config, LaunchConfig, RunOn, ServiceSettings, Settings};
use basic_agent_control::conditions::Conditions;
use basic_agent_control::records::Records;
use basic_agent_rollout::files::parse_env;
use basic_agent_rollout::responses::Responses;
use basic_balancer::Target;
use basic_primary::Primary;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tracing::warn;

use crate::probing::diagnosis::Blame;
use crate::process::{Lease, Options, User};
use crate::proxies::Proxies;
use crate::service::Service;

/// These apply to a supervisor that was given no [`Surroundings`].
const START_TIMEOUT: Duration = Duration::from_secs(120);
const BUSY_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) type Variables = Vec<(String, String)>;

#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) node: String,
    pub(crate) launch: LaunchConfig,
    pub(crate) app: Target,
    /// The health check can be reloaded.
    pub(crate) settings: watch::Receiver<Arc<Config>>,
    /// So can the timeouts. The released constructor lacks this, so the rollouts set it late.
    pub(crate) loaded: OnceLock<watch::Receiver<Loaded>>,
    /// Those of the shared file, or `None` while that is missing.
    pub(crate) shared_variables: watch::Sender<Option<Variables>>,
    /// The released `Supervisor::run_as` sets it late.
    pub(crate) user: OnceLock<User>,
    /// It is set before the start.
    pub(crate) surroundings: OnceLock<Surroundings>,
    /// Set by the placement, which is built from the supervisor.
    pub(crate) lease: OnceLock<Lease>,
    /// Whether all requests go to the writer. The released `Placement::new` may set it late.
    pub(crate) is_app_on_writer: AtomicBool,
    /// Set once the proxy exists.
    pub(crate) proxies: OnceLock<Proxies>,
    /// Why a deployment keeps the app out of rotation, if one does.
    pub(crate) withdrawal: watch::Sender<Option<NodeCondition>>,
    /// The released constructor lacks it, so `Supervisor::observe_with` sets it late.
    pub(crate) cluster: OnceLock<ClusterParts>,
    /// The further database servers, which are opened after the supervisor.
    pub(crate) databases: OnceLock<basic_agent_wiring::databases::Databases>,
    /// What the current failure of the writer's app is put down to.
    pub(crate) blame: watch::Sender<Blame>,
    /// While this is set, a new writer starts nothing, because its database is being migrated.
    pub(crate) is_migrating: watch::Sender<bool>,
    /// While this is set, nothing is launched, because the code may be half installed or lack its migration.
    pub(crate) is_updating: watch::Sender<bool>,
    /// Set while the servers' containers lead to the relays.
    pub(crate) are_relays_reachable: watch::Sender<bool>,
    /// The connections to the forwarded ports of the app and the services.
    pub(crate) forwarded: crate::ports::relay::Connections,
    /// The app and the services of the agent's start, which include all containers.
    pub(crate) services: OnceLock<Vec<Weak<Service>>>,
    /// Signals each time that a rollout asks how this node does.
    pub(crate) watched: watch::Sender<()>,
    /// The app's responses that were counted meanwhile, if no proxy sees them.
    pub(crate) sampled: watch::Sender<Responses>,
    /// Signals a change of any service's state.
    pub(crate) changed: watch::Sender<()>,
}

/// Where the app's conditions go, and where the evidence about a failure comes from.
#[derive(Debug)]
pub(crate) struct ClusterParts {
    pub(crate) conditions: Conditions,
    pub(crate) records: Records,
    pub(crate) primary: Option<Primary>,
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
    pub(crate) run_on: RunOn,
    pub(crate) services: BTreeMap<String, ServiceSettings>,
    start_timeout: Duration,
    trial_timeout: Option<Duration>,
    busy_timeout: Duration,
}

impl Surroundings {
    /// Fails if `[app] environment_file` is unreadable or invalid.
    pub fn new(settings: &Settings) -> io::Result<Self> {
        let process = &settings.process;
        let variables = process.environment_file.as_deref().map(read_variables);
        Ok(Self {
            unit: process.unit.clone(),
            compose: Compose::of(settings).map(Arc::new),
            directory: process.working_dir.clone(),
            environment_file: process.environment_file.clone(),
            variables: variables.transpose()?.unwrap_or_default(),
            run_on: settings.run_on,
            services: settings.services.clone(),
            start_timeout: process.start_timeout,
            trial_timeout: process.trial_timeout,
            busy_timeout: process.busy_timeout,
        })
    }
}

impl Context {
    pub(crate) fn is_app_on_writer(&self) -> bool {
        self.is_app_on_writer.load(SeqCst)
    }

    /// The conditions of each other running node that could run the app.
    pub(crate) fn others(&self) -> Vec<Vec<NodeCondition>> {
        let Some(ClusterParts { conditions, .. }) = self.cluster.get() else {
            return Vec::new();
        };
        let members = conditions.cluster().members();
        let others = members.iter().filter(|member| {
            !member.is_self
                && member.state.is_running()
                && !member.metadata.labels.contains_key(WITNESS_LABEL)
        });
        others.map(|member| conditions.of(member)).collect()
    }

    pub(crate) fn compose(&self) -> Option<&Arc<Compose>> {
        self.surroundings.get()?.compose.as_ref()
    }

    pub(crate) fn start_timeout(&self) -> Duration {
        let at_start = self
            .surroundings
            .get()
            .map_or(START_TIMEOUT, |own| own.start_timeout);
        self.reloaded(|settings| settings.process.start_timeout)
            .unwrap_or(at_start)
    }

    /// Whether the site's ports lead through the agent to a web server.
    pub(crate) fn has_web_server(&self) -> bool {
        self.reloaded(|settings| settings.public.server.is_some()) == Some(true)
    }

    pub(crate) fn trial_timeout(&self) -> Option<Duration> {
        self.reloaded(|settings| settings.process.trial_timeout)
            .unwrap_or(self.surroundings.get()?.trial_timeout)
    }

    pub(crate) fn busy_timeout(&self) -> Duration {
        let at_start = self
            .surroundings
            .get()
            .map_or(BUSY_TIMEOUT, |own| own.busy_timeout);
        self.reloaded(|settings| settings.process.busy_timeout)
            .unwrap_or(at_start)
    }

    /// A setting as it is in force, if this agent reloads its settings.
    pub(crate) fn reloaded<T>(&self, read: impl FnOnce(&Config) -> T) -> Option<T> {
        Some(read(&self.loaded.get()?.borrow().config))
    }

    /// The app's user, directory and stop timeout, without a lease.
    pub(crate) fn options(&self) -> Options {
        Options {
            user: self.user.get().cloned(),
            directory: (self.surroundings.get()).and_then(|it| it.directory.clone()),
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
        let Some(surroundings) = self.surroundings.get() else {
            return Vec::new();
        };
        if let Some(path) = surroundings.environment_file.clone() {
            match load_variables(path).await {
                Ok(variables) => return variables,
                Err(error) => {
                    warn!(%error, "using [app] environment_file as it was when the agent started");
                }
            }
        }
        surroundings.variables.clone()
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
