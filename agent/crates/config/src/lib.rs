//! Configuration: one file, the environment and the flags become one checked [`Config`].
//!
//! Owns the schema of every key (`schema/`), from which parsing, flags, `config show` and `config default` follow, and
//! the one place where [secrets](PeerSecret) are resolved. In go the [`Sources`]: at most one TOML file, the variables
//! `BASIC_AGENT_*` and the flags, each overriding the one before. Out comes [`Loaded`]: typed settings that need no
//! second look, each with its [`Origin`].
//!
//! Everything that is wrong is found in one pass, before anything is opened or bound, and told together in
//! [`ConfigErrors`]: place, key, what is wrong and what would be right. Values that a later source overrides are held
//! to the same rules, because a wrong line is a wrong line even while it has no effect.

mod access;
mod address;
mod alerts;
mod autopilot;
mod backup_key;
mod check;
mod collection;
mod database;
pub mod durations;
mod environment;
mod family;
mod file;
mod flag;
mod hook;
mod label;
mod layer;
mod load;
mod log_filter;
mod log_store;
mod name;
mod origin;
mod printable;
mod probe;
mod problem;
mod redact;
mod reload;
mod render;
mod route;
mod schema;
mod secrets;
mod settings;
pub mod sink;
mod suggestion;
mod value;

#[cfg(test)]
mod tests;

pub use access::{AccessConfig, Auth, HostName};
pub use address::{AppUrl, HealthPath, HostPort, HttpUrl, UrlFault};
pub use alerts::{AlertFormat, AlertReceiver, AlertRule, AlertsConfig, PrivateUrl, TracesConfig};
pub use autopilot::{BackupConfig, LaunchConfig, ScalingConfig};
pub use backup_key::read_backup_key;
pub use check::Conflict;
pub use collection::CollectionFault;
pub use database::{DatabaseConfig, DatabaseUrl, Topology, Writes};
pub use environment::Environment;
pub use file::FileError;
pub use flag::FlagValue;
pub use flag::SET;
pub use hook::{CommandLine, EventKinds, HooksOn, WebhookUrl};
pub use label::labels;
pub use load::{Loaded, Sources};
pub use log_filter::LogFilter;
pub use log_store::LogStoreConfig;
pub use name::{ClusterName, NodeName};
pub use origin::{Origin, Origins};
pub use printable::Printable;
pub use probe::{ProbeHeader, ProbeHost, ProbeMode, StatusRange};
pub use problem::{ConfigErrors, Fault, Problem};
pub use reload::{LiveConfig, SHARED_SETTINGS, check_shared};
pub use render::{default_file, reference};
pub use route::check_path;
pub use schema::files::{FileSettings, ReloadSignal};
pub use schema::{FlagShape, Initial, KEYS};
pub use secrets::{KEYS_FILE_NAME, SECRET_FILE_NAME, write_secret};
pub use secrets::{PeerSecret, PeerSecretSource, SecretError};
pub use settings::{
    AccessLogFormat, Affinity, ApiConfig, AppConfig, CollectionSettings, Config, EventsConfig,
    GossipConfig, LogConfig, LogFormat, NodeConfig, PeerConfig, Preference, ProxyConfig,
    ReplicationConfig, RouteSettings, Strategy, SyncConfig,
};
pub use suggestion::Hint;
pub use suggestion::nearest;
pub use value::ValueError;
