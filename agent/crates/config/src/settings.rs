//! [`Config`]: every setting of one agent, typed, checked and complete, and what follows from several of them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::sink::SinkSettings;
use crate::{
    AccessConfig, AlertsConfig, ApiConfig, AppConfig, BackupConfig, BufferConfig,
    CollectionSettings, ComposeConfig, DatabaseConfig, DeployConfig, EventsConfig, FileSettings,
    ForwardedPort, GossipConfig, HostPort, HttpsConfig, JobSettings, LaunchConfig, LogConfig,
    LogStoreConfig, NodeConfig, OffsiteConfig, PeerConfig, PrimaryConfig, ProxyConfig,
    PublicConfig, RedisConfig, ReplicationConfig, RouteSettings, RunOn, ScalingConfig,
    ServiceSettings, StoreSettings, SyncConfig, TracesConfig,
};

/// Every setting of one agent.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// The node's identity.
    pub node: NodeConfig,
    /// The peer port and seeds.
    pub peer: PeerConfig,
    /// Gossip and failure detection.
    pub gossip: GossipConfig,
    /// The local app.
    pub app: AppConfig,
    /// How the agent launches the app.
    pub launch: LaunchConfig,
    /// The app's database.
    pub database: DatabaseConfig,
    /// The further servers, by name. See [`Config::further_databases`].
    pub databases: BTreeMap<String, DatabaseConfig>,
    /// The HTTP API and dashboard.
    pub api: ApiConfig,
    /// Access control for the API.
    pub access: AccessConfig,
    /// The proxy for clients.
    pub proxy: ProxyConfig,
    /// Document replication.
    pub replication: ReplicationConfig,
    /// Scheduled backups.
    pub backup: BackupConfig,
    /// Scaling advice.
    pub scaling: ScalingConfig,
    /// Sync tasks.
    pub sync: SyncConfig,
    /// Event hooks.
    pub events: EventsConfig,
    /// The log level and format.
    pub log: LogConfig,
    /// The log store.
    pub log_store: LogStoreConfig,
    /// Alert rules and receivers.
    pub alerts: AlertsConfig,
    /// Trace export.
    pub traces: TracesConfig,
    /// The collections of documents with a policy of their own, by name. For all others [`CollectionSettings::default`]
    /// holds.
    pub collections: BTreeMap<String, CollectionSettings>,
    /// The routes with their own proxy settings, by path.
    pub routes: BTreeMap<String, RouteSettings>,
    /// The shared files that are delivered to the app, by name.
    pub files: BTreeMap<String, FileSettings>,
    /// The services that receive changes, by name.
    pub sinks: BTreeMap<String, SinkSettings>,
    /// The stores that stay on one host, by name.
    pub stores: BTreeMap<String, StoreSettings>,
    /// The Redis that the agent runs.
    pub redis: Option<RedisConfig>,
    /// Certificates through ACME, and the redirect to HTTPS.
    pub https: HttpsConfig,
    /// The site's own ports and names.
    pub public: PublicConfig,
    /// The app's ports that every node accepts connections on.
    pub ports: Vec<ForwardedPort>,
    /// The proxy's buffers.
    pub buffers: BufferConfig,
    /// The jobs, by name.
    pub jobs: BTreeMap<String, JobSettings>,
    /// The services, by name.
    pub services: BTreeMap<String, ServiceSettings>,
    /// The Compose project whose containers the agent runs.
    pub compose: Option<ComposeConfig>,
    /// How a version of the app is installed.
    pub deploy: Option<DeployConfig>,
    /// The replicated directories.
    pub directories: DirectorySettings,
    /// Which nodes run the app. SQLite with topology `primary` implies the writer.
    pub run_on: RunOn,
    /// The processes of the app and the jobs.
    pub process: ProcessSettings,
    /// The subjects of findings about unreplicated state that are not reported. It can be reloaded.
    pub dismiss: Vec<String>,
    /// Whether the writer's code and settings are copied to the other hosts. It can be reloaded.
    pub mirror: bool,
    /// Whether the settings say `false`, instead of leaving it unset.
    pub declines_mirror: bool,
    /// Further paths for that.
    pub mirror_paths: Vec<PathBuf>,
    /// Off-site and continuous backups, and drills.
    pub offsite: OffsiteConfig,
}

/// The replicated directories.
#[derive(Debug, Clone, PartialEq)]
pub struct DirectorySettings {
    /// By the name that matches them between nodes.
    pub paths: BTreeMap<String, PathBuf>,
    /// Patterns of paths in them that are not replicated.
    pub ignore: Vec<String>,
    /// Whether `[app] wipes` is `replicate`.
    pub replicates_wipes: bool,
}

/// How the processes of the app and the jobs are started.
#[derive(Debug, Clone, PartialEq)]
pub struct ProcessSettings {
    /// Their user.
    pub user: Option<String>,
    /// The systemd unit that runs the app, with its suffix.
    pub unit: Option<String>,
    /// Their working directory.
    pub working_dir: Option<PathBuf>,
    /// A file of this host with variables for them.
    pub environment_file: Option<PathBuf>,
    /// How long the app and the services may take to pass a health check after a launch.
    pub start_timeout: Duration,
    /// How long visitors wait for a new version to start. Without it, the last start decides.
    pub trial_timeout: Option<Duration>,
    /// How long a probe may wait behind requests that make no progress.
    pub busy_timeout: Duration,
}

impl Config {
    /// How long a stopping agent waits for requests in flight.
    pub fn shutdown_timeout(&self) -> Duration {
        let routes = self
            .routes
            .values()
            .filter_map(|route| route.response_timeout);
        let longest = routes.fold(self.proxy.response_timeout, Duration::max);
        self.proxy.shutdown_timeout.unwrap_or(longest)
    }

    /// For each of `[databases.NAME]`, its name, and settings in which it is `[database]`. So whatever handles the first
    /// server also handles these. They have no other store, and a data directory of their own for the agent's state.
    pub fn further_databases(&self) -> impl Iterator<Item = (&str, Self)> {
        self.databases.iter().map(|(name, database)| {
            let mut own = self.clone();
            own.database = database.clone();
            own.node.data_dir = Self::state_of_database(&self.node.data_dir, name);
            own.databases.clear();
            own.directories.paths.clear();
            own.redis = None;
            own.compose = None;
            (name.as_str(), own)
        })
    }

    /// One of [`Config::further_databases`].
    pub fn further_database(&self, name: &str) -> Option<Self> {
        let found = self.further_databases().find(|(own, _)| *own == name);
        found.map(|(_, settings)| settings)
    }

    /// Where an agent with this data directory keeps its state for the named further server.
    pub fn state_of_database(data_dir: &Path, name: &str) -> PathBuf {
        data_dir.join("databases").join(name)
    }

    /// Every database server that the agent runs, that of `[database]` first.
    pub fn database_servers(&self) -> impl Iterator<Item = &PrimaryConfig> {
        let further = self.databases.values().flat_map(|own| &own.server);
        self.database.server.iter().chain(further)
    }

    /// Whether the app, a service or a job runs only on the writer, which must then be chosen by majority.
    pub fn needs_writer(&self) -> bool {
        self.run_on == RunOn::Writer
            || !self.jobs.is_empty()
            || self.mirror
            || (self.services.values()).any(|it| it.run_on == RunOn::Writer)
    }

    /// Whether the agent launches the app, a service or a job.
    pub fn launches_processes(&self) -> bool {
        !self.launch.command.words().is_empty()
            || !self.jobs.is_empty()
            || !self.services.is_empty()
    }

    /// The systemd units of the app and the services.
    pub fn units(&self) -> Vec<&str> {
        let services = self.services.values().filter_map(ServiceSettings::unit);
        self.process
            .unit
            .as_deref()
            .into_iter()
            .chain(services)
            .collect()
    }

    /// The forwarded ports of the app and the services.
    pub fn forwarded_ports(&self) -> impl Iterator<Item = &ForwardedPort> {
        let services = self.services.values().flat_map(|it| &it.ports);
        self.ports.iter().chain(services)
    }

    /// The store that has this port, with its name.
    pub fn store_at(&self, port: u16) -> Option<(&String, &StoreSettings)> {
        let mut stores = self.stores.iter();
        stores.find(|(_, store)| store.address_with(port).is_some())
    }

    /// Whether any of the site's own addresses works on every node.
    pub fn is_public(&self) -> bool {
        !self.public_ports().is_empty()
    }

    /// The site's own ports at which every node accepts clients of other hosts.
    pub fn public_ports(&self) -> BTreeSet<u16> {
        let forwarded = self
            .forwarded_ports()
            .filter(|own| !own.is_loopback)
            .map(|own| &own.port);
        forwarded
            .chain(&self.public.ports)
            .chain(&self.public.passthrough)
            .copied()
            .collect()
    }

    /// The ports of `[public] passthrough` that their programs keep, so that the kernel must divert them to the agent.
    pub fn diverted_ports(&self) -> BTreeSet<u16> {
        let is_bound = |port: &u16| self.forwarded_ports().any(|own| own.port == *port);
        self.public
            .passthrough
            .iter()
            .copied()
            .filter(|port| !is_bound(port))
            .collect()
    }

    /// The ports that the agent has taken from a Compose project, each with the loopback port that replaces it there.
    pub fn moved_ports(&self) -> BTreeMap<u16, u16> {
        let own = self.app.url.host_port().map(HostPort::port);
        let of_proxy = self.public.ports.first().copied().zip(own);
        let forwarded = self.forwarded_ports();
        let forwarded = forwarded.filter_map(|it| Some((it.port, it.local?)));
        forwarded.chain(of_proxy).collect()
    }

    /// The Compose services of the app and the services, with where they run.
    pub fn containers(&self) -> BTreeMap<&str, RunOn> {
        let app = self.compose.as_ref().and_then(|it| it.app.as_deref());
        let services = self.services.values();
        let services = services.filter_map(|it| Some((it.container()?, it.run_on)));
        services.chain(app.map(|it| (it, self.run_on))).collect()
    }

    /// The paths among the entries of `[app] dismiss`.
    pub fn dismissed_paths(&self) -> Vec<PathBuf> {
        let entries = self.dismiss.iter().map(PathBuf::from);
        entries.filter(|path| path.is_absolute()).collect()
    }

    /// Whether the mirror is off, although it could be on and nobody has declined it. Only a service can have it.
    pub fn lacks_mirror(&self) -> bool {
        let has_container = self.compose.as_ref().is_some_and(|it| it.app.is_some());
        let runs_app =
            has_container || self.process.unit.is_some() || !self.launch.command.words().is_empty();
        !self.mirror && !self.declines_mirror && runs_app && !self.has_service_apart_from_app()
    }

    /// Whether a service runs on the standbys, and the app does not.
    pub(crate) fn has_service_apart_from_app(&self) -> bool {
        self.run_on != RunOn::All && self.services.values().any(|it| it.run_on == RunOn::All)
    }

    /// Whether the node may replicate paths that the app writes to, and that no setting names. A recovery and a standby site
    /// take such paths from the backups.
    pub fn may_adopt_paths(&self) -> bool {
        let has_one_writer = self.run_on == RunOn::Writer && self.compose.is_none();
        has_one_writer && (self.mirror || self.node.is_rehearsal()) || self.node.is_standby_site()
    }

    /// Whether the SQLite files in the app's directories are replicated. Only one node may write them.
    pub fn replicates_sqlite_files(&self) -> bool {
        self.run_on == RunOn::Writer && !self.database.is_per_node()
    }

    /// Whether they need a writer record of their own for that, because a database server has the cluster's.
    pub fn replicates_sqlite_beside_server(&self) -> bool {
        self.replicates_sqlite_files() && self.database.server.is_some()
    }
}
