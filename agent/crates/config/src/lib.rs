//! The agent's own settings: turns a file, the environment and flags into one validated `Config`.
//!
//! The `Sources` are at most one TOML file, the `BASIC_AGENT_*` variables and the flags, each overriding the one before.
//! The result is `Loaded`: typed settings, each with its `Origin`. All errors are found in one pass, before anything is
//! opened or bound, and reported together in `ConfigErrors`. Overridden values are validated too.
//!
//! In the order of loading:
//! - `schema`, `key`, `family`, `value`: describe every key. Parsing, flags, `config show` and `config default` are
//!   derived from them.
//! - `file`, `environment`, `flag`, `sources`, `layer`: read the sources.
//! - `load`, `origin`, `origins`: merge them, and read each key once. `secrets` resolves the cluster's secret.
//! - `check`, `conflict`, `root_commands`, `exposure`: the rules that span several settings.
//! - `problem`, `suggestion`, `printable`: the errors and their text.
//! - `settings`, `config`: the result.
//!
//! Afterwards:
//! - `reload`: which settings can change while the agent runs.
//! - `render`, `redact`: print the settings without their passwords.
//! - `by_name`: settings by their dotted names, for commands that edit a file.
//! - `installation`: the record that `--detect` writes.
//!
//! Each other module has one section of the settings, such as `database` or `deploy`, or one type of value, such as
//! `address` or `durations`.

mod access;
mod address;
mod alerts;
mod application;
mod autopilot;
mod backup_key;
mod buffers;
pub mod by_name;
mod check;
pub mod client_certificate;
mod collection;
mod compose;
mod config;
mod conflict;
mod database;
mod deploy;
pub mod durations;
mod environment;
mod exposure;
mod family;
mod file;
mod flag;
mod hook;
mod https;
mod installation;
mod key;
mod label;
mod layer;
mod listen;
mod load;
mod log_filter;
mod log_store;
mod name;
mod offsite;
mod origin;
mod origins;
mod printable;
mod probe;
mod problem;
mod public;
mod receiver;
mod redact;
mod redis;
mod reload;
mod render;
mod root_commands;
mod route;
mod schema;
mod secrets;
mod service;
mod settings;
pub mod sink;
mod sources;
mod store;
mod suggestion;
mod value;

#[cfg(test)]
mod tests;

pub use access::{AccessConfig, Auth, HostName};
pub use address::{AppUrl, HealthPath, HostPort, HttpUrl};
pub use alerts::{AlertRule, AlertsConfig, PrivateUrl, TracesConfig};
pub use application::{JobSettings, RunOn, Schedule, Zone, directory_name};
pub use autopilot::{BackupConfig, LaunchConfig, ScalingConfig};
pub use backup_key::{read_backup_key, read_backup_secret};
pub use buffers::BufferConfig;
pub use collection::CollectionFault;
pub use compose::ComposeConfig;
pub use config::{
    AccessLogFormat, Affinity, ApiConfig, AppConfig, CollectionSettings, EventsConfig,
    GossipConfig, LogConfig, LogFormat, NodeConfig, PeerConfig, Preference, ProxyConfig,
    ReplicationConfig, RouteSettings, Strategy, SyncConfig, WITNESS_LABEL,
};
pub use config::{REHEARSAL_LABEL, REPLACED_LABEL, STANDBY_SITE_LABEL};
pub use conflict::Conflict;
pub use database::FURTHER_DATABASES_MAX;
pub use database::{DatabaseConfig, DatabaseUrl, PrimaryConfig, Topology, Writes};
pub use deploy::{DeployConfig, SHARED_ENVIRONMENT, VERSION_FILE_NAME};
pub use environment::Environment;
pub use exposure::{CLOSED_FILE_NAME, STATUS_TOKEN_FILE_NAME};
pub use flag::FlagValue;
pub use flag::SET;
pub use hook::{CommandLine, EventKinds, HooksOn, WebhookUrl};
pub use https::HttpsConfig;
pub use installation::Installation;
pub use key::Initial;
pub use label::labels;
pub use load::{Loaded, upgrade};
pub use log_filter::LogFilter;
pub use log_store::LogStoreConfig;
pub use name::{ClusterName, NodeName};
pub use offsite::{OffsiteConfig, StorageUrl};
pub use origin::Origin;
pub use origins::Origins;
pub use printable::{Printable, counted};
pub use probe::{ProbeHeader, ProbeHost, ProbeMode, StatusRange};
pub use problem::{ConfigErrors, Fault, FileError, Problem};
pub use public::{ForwardedPort, PublicConfig, WebServerConfig, WebServerKind};
pub use receiver::{Destination, Mailing, Receiver, WebFormat};
pub use redis::{RedisConfig, RedisUrl};
pub use reload::{LiveConfig, SHARED_SETTINGS};
pub use render::{default_file, reference};
pub use route::RouteResponse;
pub use route::check_path;
pub use schema::KEYS;
pub use schema::files::{FileSettings, ReloadSignal};
pub use secrets::{KEYS_FILE_NAME, SECRET_FILE_NAME, write_secret};
pub use secrets::{PeerSecret, PeerSecretSource, SecretError};
pub use service::ServiceLaunch;
pub use service::{ProcessOverrides, ServiceSettings};
pub use settings::{Config, DirectorySettings, ProcessSettings};
pub use sources::Sources;
pub use store::StoreSettings;
pub use suggestion::Hint;
pub use suggestion::nearest;
pub use value::{FlagShape, UrlFault, ValueError};
