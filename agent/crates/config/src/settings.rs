//! The settings that the agent computes with, and their conversion from the released types.
//!
//! [`Config`], [`Loaded`] and [`Topology`] are released, so they cannot gain a field or a variant. They carry the newer
//! settings in `DatabaseUrl` and `Origins`, and report topology `primary` as [`Topology::Shared`]. Only this module
//! interprets them. A program may change a `Config` before it passes it on, so [`Settings`] is never stored in one:
//! each released function converts its arguments.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::time::Duration;

use basic_sql_types::DatabaseUrl;

use crate::{
    ApplicationConfig, Config, DatabaseConfig, HttpsConfig, JobSettings, Loaded, OffsiteConfig,
    PrimaryConfig, RedisConfig, RunOn, ServiceSettings, Topology,
};

/// Every setting of one agent. It dereferences to [`Config`] for the sections that are complete there.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The app's database.
    pub database: DatabaseSettings,
    /// The further servers, by name. See [`Settings::further_databases`].
    pub databases: BTreeMap<String, DatabaseConfig>,
    /// Whether `[database] migrations` is `pause`.
    pub pauses_on_migrations: bool,
    /// The stores that stay on one host, by name.
    pub stores: BTreeMap<String, crate::StoreSettings>,
    /// The Redis that the agent runs.
    pub redis: Option<RedisConfig>,
    /// Certificates through ACME, and the redirect to HTTPS.
    pub https: HttpsConfig,
    /// The site's own ports and names.
    pub public: crate::PublicConfig,
    /// The app's ports that every node accepts connections on.
    pub ports: Vec<crate::ForwardedPort>,
    /// The proxy's buffers.
    pub buffers: crate::BufferConfig,
    /// The jobs, by name.
    pub jobs: BTreeMap<String, JobSettings>,
    /// The services, by name.
    pub services: BTreeMap<String, ServiceSettings>,
    /// The Compose project whose containers the agent runs.
    pub compose: Option<crate::ComposeConfig>,
    /// The replicated directories.
    pub directories: DirectorySettings,
    /// Which nodes run the app. [`DatabaseSettings::Pages`] implies the writer.
    pub run_on: RunOn,
    /// The processes of the app and the jobs.
    pub process: ProcessSettings,
    /// The subjects of findings about unreplicated state that are not reported. It can be reloaded.
    pub dismiss: Vec<String>,
    /// Whether the writer's code and settings are copied to the other hosts. It can be reloaded.
    pub mirror: bool,
    /// Further paths for that.
    pub mirror_paths: Vec<PathBuf>,
    /// Off-site and continuous backups, and drills.
    pub offsite: OffsiteConfig,
    config: Config,
}

/// The app's database, and how it is replicated. Each `url` includes the password file.
///
/// With `auto_adopt`, a new node's own data gives way to the cluster's without an operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DatabaseSettings {
    /// The agent knows of no database.
    None,
    /// Topology `per-node`: each node has its own, and the agents replicate rows.
    PerNode { url: DatabaseUrl, auto_adopt: bool },
    /// Topology `shared`: all nodes use one that the agents neither run nor replicate.
    Shared { url: DatabaseUrl },
    /// Topology `primary` with PostgreSQL or MySQL: each agent runs a server, and one of them is the writer.
    Server {
        url: DatabaseUrl,
        auto_adopt: bool,
        server: PrimaryConfig,
    },
    /// Topology `primary` with SQLite: the agents replicate the writer's pages.
    Pages { url: DatabaseUrl, auto_adopt: bool },
}

/// The replicated directories.
#[derive(Debug, Clone)]
pub struct DirectorySettings {
    /// By the name that matches them between nodes.
    pub paths: BTreeMap<String, PathBuf>,
    /// Patterns of paths in them that are not replicated.
    pub ignore: Vec<String>,
    /// Whether `[app] wipes` is `replicate`.
    pub replicates_wipes: bool,
}

/// How the processes of the app and the jobs are started.
#[derive(Debug, Clone)]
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

impl Settings {
    /// Converts the released types.
    pub fn new(config: &Config, application: &ApplicationConfig) -> Self {
        let application = application.clone();
        Self {
            database: DatabaseSettings::of(config),
            databases: application.databases,
            pauses_on_migrations: application.pauses_on_migrations,
            stores: application.stores,
            redis: application.redis,
            https: application.https,
            public: application.public,
            ports: application.ports,
            buffers: application.buffers,
            jobs: application.jobs,
            services: application.services,
            compose: application.compose,
            directories: DirectorySettings {
                paths: application.directories,
                ignore: application.ignore,
                replicates_wipes: application.replicates_wipes,
            },
            run_on: application.run_on,
            process: ProcessSettings {
                user: application.user,
                unit: application.unit,
                working_dir: application.working_dir,
                environment_file: application.environment_file,
                start_timeout: application.start_timeout,
                trial_timeout: application.trial_timeout,
                busy_timeout: application.busy_timeout,
            },
            dismiss: application.dismiss,
            mirror: application.mirror,
            mirror_paths: application.mirror_paths,
            offsite: application.offsite,
            config: config.clone(),
        }
    }

    /// For a released function or type that takes a [`Config`].
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// For each of `[databases.NAME]`, its name, and settings in which it is `[database]`. So whatever handles the first
    /// server also handles these. They have no other store, and a data directory of their own for the agent's state.
    pub fn further_databases(&self) -> impl Iterator<Item = (&str, Self)> {
        self.databases.iter().map(|(name, database)| {
            let mut own = self.clone();
            own.config.database = database.clone();
            own.config.node.data_dir = Self::state_of_database(&self.node.data_dir, name);
            own.database = DatabaseSettings::of(&own.config);
            own.databases.clear();
            own.directories.paths.clear();
            own.redis = None;
            own.compose = None;
            (name.as_str(), own)
        })
    }

    /// One of [`Settings::further_databases`].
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
        let further = self.databases.values().filter_map(DatabaseConfig::primary);
        self.database.server().into_iter().chain(further)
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
    pub fn forwarded_ports(&self) -> impl Iterator<Item = &crate::ForwardedPort> {
        let services = self.services.values().flat_map(|it| &it.ports);
        self.ports.iter().chain(services)
    }

    /// The store that has this port, with its name.
    pub fn store_at(&self, port: u16) -> Option<(&String, &crate::StoreSettings)> {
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
        let own = self.app.url.host_port().map(crate::HostPort::port);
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

    /// Whether the SQLite files in the app's directories are replicated. They need the writer record for themselves.
    pub fn replicates_sqlite_files(&self) -> bool {
        use DatabaseSettings::{PerNode, Server};
        self.run_on == RunOn::Writer && !matches!(self.database, PerNode { .. } | Server { .. })
    }
}

impl Deref for Settings {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.config
    }
}

impl DatabaseSettings {
    /// Converts the released `[database]`.
    pub fn of(config: &Config) -> Self {
        let database = &config.database;
        let Some(url) = &database.url else {
            return Self::None;
        };
        let auto_adopt = database.auto_adopt();
        let url = url
            .parsed()
            .with_password_file(database.password_file.clone());
        match (database.primary().cloned(), database.topology) {
            (Some(server), _) => Self::Server {
                url,
                auto_adopt,
                server,
            },
            (None, _) if database.replicates_pages() => Self::Pages { url, auto_adopt },
            (None, Topology::PerNode) => Self::PerNode { url, auto_adopt },
            (None, Topology::Shared) => Self::Shared { url },
        }
    }

    /// How the agent connects to the database.
    pub fn url(&self) -> Option<&DatabaseUrl> {
        match self {
            Self::None => None,
            Self::PerNode { url, .. }
            | Self::Shared { url }
            | Self::Server { url, .. }
            | Self::Pages { url, .. } => Some(url),
        }
    }

    /// The database's file, if it is SQLite.
    pub fn sqlite_file(&self) -> Option<&Path> {
        self.url()?.sqlite_path().map(Path::new)
    }

    /// The server that the agent runs.
    pub fn server(&self) -> Option<&PrimaryConfig> {
        match self {
            Self::Server { server, .. } => Some(server),
            _ => None,
        }
    }

    /// Whether the topology is `per-node`.
    pub fn is_per_node(&self) -> bool {
        matches!(self, Self::PerNode { .. })
    }

    /// Whether the topology is `primary`.
    pub fn is_primary(&self) -> bool {
        matches!(self, Self::Server { .. } | Self::Pages { .. })
    }

    /// Whether a new node's own data gives way to the cluster's without an operator.
    pub fn auto_adopt(&self) -> bool {
        match self {
            Self::None | Self::Shared { .. } => false,
            Self::PerNode { auto_adopt, .. }
            | Self::Server { auto_adopt, .. }
            | Self::Pages { auto_adopt, .. } => *auto_adopt,
        }
    }
}

impl Loaded {
    /// The settings as they are now, with any change to [`Loaded::config`].
    pub fn settings(&self) -> Settings {
        Settings::new(&self.config, self.application())
    }
}
