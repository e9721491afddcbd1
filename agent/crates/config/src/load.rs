//! Merges the sources, reads each key once and collects all errors.

mod application;
mod backup;
mod backup_setup;
mod compose;
mod database;
mod databases;
mod deploy;
mod https;
mod observe;
mod public;
mod reader;
mod redis;
mod sink;
mod stores;
pub mod upgrade;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use self::reader::Reader;
use super::access::Auth;
use super::application::RunOn;
use super::autopilot::ScalingConfig;
use super::check;
use super::config::{
    ApiConfig, AppConfig, CollectionSettings, EventsConfig, GossipConfig, LogConfig, NodeConfig,
    PeerConfig, ProxyConfig, ReplicationConfig, RouteSettings, SyncConfig,
};
use super::layer::Layer;
use super::origins::Origins;
use super::problem::ConfigErrors;
use super::public::PublicConfig;
use super::schema;
use super::secrets::PeerSecretSource;
use super::settings::Config;
use super::sources::Sources;

/// A configuration that may be started with.
#[derive(Debug, Clone)]
pub struct Loaded {
    /// The settings.
    pub config: Config,
    /// Where each of them came from.
    pub origins: Origins,
    /// The file that was read, if there was one.
    pub file: Option<PathBuf>,
    /// Where the secret that all agents of the cluster share is to be found.
    pub peer_secret: PeerSecretSource,
}

impl Config {
    /// Reads all sources and checks every value, also against the others.
    ///
    /// # Errors
    /// Everything that is wrong with any of the sources.
    pub fn load(sources: &Sources) -> Result<Loaded, ConfigErrors> {
        Self::resolve(sources, sources.read())
    }

    /// Parses some flags, with defaults for the rest. Unlike [`Config::load`], it reads nothing from a data directory.
    ///
    /// # Errors
    /// Everything that is wrong with the flags.
    pub fn of_flags(flags: Vec<crate::FlagValue>) -> Result<Loaded, ConfigErrors> {
        let layer = crate::flag::read(&flags);
        let sources = Sources {
            flags,
            ..Sources::default()
        };
        Self::resolve(&sources, layer)
    }

    /// Checks what has been read from the sources.
    pub(super) fn resolve(sources: &Sources, layer: Layer) -> Result<Loaded, ConfigErrors> {
        let mut reader = Reader::new(layer.clone());
        let mut config = reader.config();
        if config.database.replicates_pages() {
            config.run_on = RunOn::Writer;
        }
        reader.refuse_shared_names(&config);
        reader.fence_writer(&mut config);
        config.compose = reader.compose(&mut config);
        config.databases = reader.databases(&mut config);
        config.stores = reader.stores();
        config.deploy = reader.deploy(config.compose.as_ref());
        config.public = reader.public(&config);
        if reader.is_witness {
            config
                .node
                .labels
                .insert(crate::WITNESS_LABEL.to_owned(), true.to_string());
            config.app.weight = 0;
        }
        reader.check_continuous(&config);
        reader.check_mirror(&config);
        reader.check_pages(&config);
        reader.check_stores(&config);
        let Reader {
            mut problems,
            effective,
            effective_of_named,
            faulty,
            ..
        } = reader;
        let origins = Origins {
            keys: effective,
            named: effective_of_named,
            sources: sources.clone(),
            layer,
        };
        let peer_secret = PeerSecretSource::of(&sources.environment, &config);
        problems.extend(check::conflicts(
            &config,
            &origins,
            &faulty,
            peer_secret.is_given(),
        ));
        match ConfigErrors::of(problems) {
            Some(errors) => Err(errors),
            None => Ok(Loaded {
                config,
                origins,
                file: sources.file(),
                peer_secret,
            }),
        }
    }
}

impl Sources {
    /// Reads only where the API listens, for a client on the same host: it may lack what the agent itself needs, such
    /// as the secret.
    ///
    /// # Errors
    /// A file that cannot be read or is not TOML, and whatever is wrong with `[api] listen`.
    pub fn api_listen(&self) -> Result<SocketAddr, ConfigErrors> {
        let mut reader = Reader::new(self.read());
        let listen = reader.required(&schema::api::LISTEN);
        match ConfigErrors::of(reader.problems) {
            Some(errors) => Err(errors),
            None => Ok(listen),
        }
    }
}

impl Default for CollectionSettings {
    /// What holds for a collection that is not configured.
    fn default() -> Self {
        Reader::default().collection_settings()
    }
}

impl Reader {
    /// Also reads the next key, which becomes a label.
    fn labels(&mut self) -> BTreeMap<String, String> {
        let labels = self.required(&schema::node::LABELS);
        self.is_witness = self.required(&schema::node::WITNESS);
        labels
    }

    /// Whether `--insecure` is given for an API that other hosts reach.
    fn is_api_insecure(&self) -> bool {
        let listen = self.peek(&schema::api::LISTEN);
        self.peek(&schema::peer::INSECURE) == Some(true)
            && listen.is_some_and(|address| !address.ip().is_loopback())
    }

    fn auth(&mut self) -> Auth {
        let mut mode = self.required(&schema::api::AUTH);
        // `--insecure` with an address for other hosts names the choice of an API without tokens.
        if !self.is_given(schema::api::AUTH.id()) && self.is_api_insecure() {
            mode = Auth::Auto;
            let shown = self.effective.last_mut().expect("it has just been read");
            shown.value = "auto".into();
            shown.unredacted = "auto".into();
        }
        if mode == Auth::Accounts && !cfg!(target_os = "linux") {
            let expected = "possible on this system, which does not report a connection's account; choose \"always\" or \"remote\"";
            self.refuse(schema::api::AUTH.id(), "accounts".to_owned(), expected);
        }
        mode
    }

    fn node(&mut self) -> NodeConfig {
        NodeConfig {
            cluster: self.required(&schema::node::CLUSTER),
            id: self.optional(&schema::node::ID),
            data_dir: self.required(&schema::node::DATA_DIR),
            labels: self.labels(),
        }
    }

    fn app(&mut self) -> AppConfig {
        AppConfig {
            url: self.required(&schema::app::URL),
            tls_ca: self.optional(&schema::app::TLS_CA),
            http2: self.required(&schema::app::HTTP2),
            health: self.required(&schema::app::HEALTH),
            weight: self.required(&schema::app::WEIGHT),
            advertise: self.optional(&schema::app::ADVERTISE),
            probe: self.required(&schema::app::PROBE),
            probe_host: self.optional(&schema::app::PROBE_HOST),
            probe_headers: self.required(&schema::app::PROBE_HEADERS),
            probe_statuses: self.required(&schema::app::PROBE_STATUSES),
            probe_interval: self.required(&schema::app::PROBE_INTERVAL),
            probe_timeout: self.required(&schema::app::PROBE_TIMEOUT),
            probes_up: self.required(&schema::app::PROBES_UP),
            probes_down: self.required(&schema::app::PROBES_DOWN),
        }
    }

    /// The keys of a table are shown in the order in which they are read, so the order of the calls matters.
    fn config(&mut self) -> Config {
        let node = self.node();
        let app = self.app();
        let mut launch = self.launch();
        let process = self.app_process(&mut launch);
        let run_on = self.required(&schema::app::RUN_ON);
        let directories = self.directories();
        let database = self.database();
        let has_pages = database.replicates_pages();
        let (backup, offsite) = self.backup();
        let mirror = self.optional(&schema::app::MIRROR);
        Config {
            node,
            peer: PeerConfig {
                listen: self.required(&schema::peer::LISTEN),
                advertise: self.optional(&schema::peer::ADVERTISE),
                seeds: self
                    .required(&schema::peer::SEEDS)
                    .into_iter()
                    .map(|seed| seed.0)
                    .collect(),
                secret_file: self.optional(&schema::peer::SECRET_FILE),
                tls_cert: self.optional(&schema::peer::TLS_CERT),
                tls_key: self.optional(&schema::peer::TLS_KEY),
                tls_ca: self.optional(&schema::peer::TLS_CA),
                insecure: self.required(&schema::peer::INSECURE),
            },
            gossip: GossipConfig {
                interval: self.required(&schema::gossip::INTERVAL),
                phi: self.required(&schema::gossip::PHI),
            },
            app,
            process,
            run_on,
            dismiss: self.dismiss(),
            mirror: mirror == Some(true),
            declines_mirror: mirror == Some(false),
            mirror_paths: self.mirror_paths(),
            ports: self.app_ports(&launch),
            launch,
            jobs: self.tables(&schema::job::JOBS, Self::job),
            services: self.tables(&schema::service::SERVICES, Self::service),
            database,
            redis: self.redis(&directories),
            directories,
            api: ApiConfig {
                listen: self.required(&schema::api::LISTEN),
                watches_max: self.required(&schema::api::WATCHES_MAX),
            },
            access: crate::AccessConfig {
                auth: self.auth(),
                admin_group: self.required(&schema::api::ADMIN_GROUP).0,
                tls_cert: self.optional(&schema::api::TLS_CERT),
                tls_key: self.optional(&schema::api::TLS_KEY),
                hosts: self.required(&schema::api::HOSTS),
                probe_listen: self.optional(&schema::api::PROBE_LISTEN),
            },
            proxy: ProxyConfig {
                listen: self.required(&schema::proxy::LISTEN),
                strategy: self.required(&schema::proxy::STRATEGY),
                prefer: self.required(&schema::proxy::PREFER),
                tls_cert: self.optional(&schema::proxy::TLS_CERT),
                tls_key: self.optional(&schema::proxy::TLS_KEY),
                hash: self.required(&schema::proxy::HASH),
                trusted: self.required(&schema::proxy::TRUSTED),
                app_networks: self.required(&schema::proxy::APP_NETWORKS),
                affinity: self.required(&schema::proxy::AFFINITY),
                requests_max: self.required(&schema::proxy::REQUESTS_MAX),
                app_requests_max: self.required(&schema::proxy::APP_REQUESTS_MAX),
                queue_timeout: self.required(&schema::proxy::QUEUE_TIMEOUT),
                queue_max: self.required(&schema::proxy::QUEUE_MAX),
                client_connections_max: self.required(&schema::proxy::CLIENT_CONNECTIONS_MAX),
                connection_requests_max: self.required(&schema::proxy::CONNECTION_REQUESTS_MAX),
                workers: self.required(&schema::proxy::WORKERS),
                connect_timeout: self.required(&schema::proxy::CONNECT_TIMEOUT),
                response_timeout: self.required(&schema::proxy::RESPONSE_TIMEOUT),
                body_timeout: self.required(&schema::proxy::BODY_TIMEOUT),
                app_idle_timeout: self.required(&schema::proxy::APP_IDLE_TIMEOUT),
                shutdown_timeout: self.optional(&schema::proxy::SHUTDOWN_TIMEOUT),
                retry_body_max: self.required(&schema::proxy::RETRY_BODY_MAX),
                access_log: self.optional(&schema::proxy::ACCESS_LOG),
                access_log_format: self.required(&schema::proxy::ACCESS_LOG_FORMAT),
                access_log_sample: self.required(&schema::proxy::ACCESS_LOG_SAMPLE),
            },
            buffers: self.buffers(),
            https: self.https(),
            replication: ReplicationConfig {
                pull_interval: self.required(&schema::replication::PULL_INTERVAL),
                push_buffer: self.required(&schema::replication::PUSH_BUFFER),
                tombstone_age: self.required(&schema::replication::TOMBSTONE_AGE),
                absent_max: self.required(&schema::replication::ABSENT_MAX),
                verify_interval: self.required(&schema::replication::VERIFY_INTERVAL),
            },
            sync: SyncConfig {
                workers: self.required(&schema::sync::WORKERS),
                queue_max: self.required(&schema::sync::QUEUE_MAX),
                retries: self.required(&schema::sync::RETRIES),
                retry_interval: self.required(&schema::sync::RETRY_INTERVAL),
                task_timeout: self.required(&schema::sync::TASK_TIMEOUT),
            },
            backup,
            offsite,
            scaling: ScalingConfig {
                concurrency: self.optional(&schema::scaling::CONCURRENCY),
                latency: self.optional(&schema::scaling::LATENCY),
                nodes_min: self.required(&schema::scaling::NODES_MIN),
                nodes_max: self.required(&schema::scaling::NODES_MAX),
                window: self.required(&schema::scaling::WINDOW),
            },
            events: EventsConfig {
                command: self.required(&schema::events::COMMAND),
                webhook: self.optional(&schema::events::WEBHOOK),
                on: self.required(&schema::events::ON),
                hooks_on: self.required(&schema::events::HOOKS_ON),
            },
            log: LogConfig {
                level: self.required(&schema::log::LEVEL),
                format: self.required(&schema::log::FORMAT),
            },
            alerts: self.alerts(),
            traces: self.traces(),
            log_store: crate::LogStoreConfig {
                files: self.required(&schema::log::FILES).0,
                store_max: self.required(&schema::log::STORE_MAX),
                redact: self.optional(&schema::log::REDACT).map(|pattern| pattern.0),
            },
            collections: self.tables(&schema::COLLECTIONS, Self::collection_settings),
            routes: self.tables(&schema::ROUTES, Self::route_settings),
            files: self.tables(&schema::files::FILES, Self::file_settings),
            sinks: self.sinks(has_pages),
            // These depend on the others, so `Config::resolve` reads them afterwards.
            compose: None,
            databases: BTreeMap::new(),
            stores: BTreeMap::new(),
            deploy: None,
            public: PublicConfig::default(),
        }
    }

    fn route_settings(&mut self) -> RouteSettings {
        RouteSettings {
            strategy: self.optional(&schema::ROUTE_STRATEGY),
            hash: self.optional(&schema::ROUTE_HASH),
            response_timeout: self.optional(&schema::ROUTE_RESPONSE_TIMEOUT),
            repeat: self.required(&schema::ROUTE_REPEAT),
            access: self.optional(&schema::ROUTE_ACCESS),
            retry_stalled: self.required(&schema::ROUTE_RETRY_STALLED),
            respond: self.optional(&schema::ROUTE_RESPOND),
        }
    }

    fn file_settings(&mut self) -> crate::FileSettings {
        use schema::files;
        let path = self.optional(&files::PATH);
        let name = self
            .table
            .as_ref()
            .and_then(|(_, id)| id.rsplit('/').next());
        crate::FileSettings {
            path: path.unwrap_or_else(|| name.unwrap_or_default().into()),
            check: self.required(&files::CHECK),
            command: self.required(&files::COMMAND),
            signal: self.optional(&files::SIGNAL),
            pid_file: self.optional(&files::PID_FILE),
            reload_url: self.optional(&files::RELOAD_URL),
            timeout: self.required(&files::TIMEOUT),
            observe: self.required(&files::OBSERVE),
            drain: self.required(&files::DRAIN),
            restart: self.required(&files::RESTART),
        }
    }

    fn collection_settings(&mut self) -> CollectionSettings {
        CollectionSettings {
            merge: self.required(&schema::COLLECTION_MERGE),
            document_max: self.required(&schema::COLLECTION_DOCUMENT_MAX),
            ttl: self.optional(&schema::COLLECTION_TTL),
            history: self.required(&schema::COLLECTION_HISTORY),
            history_age: self.optional(&schema::COLLECTION_HISTORY_AGE),
        }
    }
}
