//! The `[database]` settings and their value types.

use std::cmp::Ordering;
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use basic_database_types::Endpoint;
use toml_edit::{Array, Value};

use super::hook::{CommandLine, strings, texts};
use super::redact::redact;
use super::value::{Choice, FlagShape, Setting, ValueError};

/// How many `[databases.NAME]` a node may have. A backup has that many kinds of frames for their dumps.
pub const FURTHER_DATABASES_MAX: usize = 8;

/// The app's database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatabaseConfig {
    /// How the agent connects to it. Without a URL, no database is replicated.
    pub url: Option<DatabaseUrl>,
    /// Separate credentials for installing the agent's tables and triggers.
    pub install_url: Option<DatabaseUrl>,
    /// A file that contains the password for `url`.
    pub password_file: Option<PathBuf>,
    /// How it is replicated. Without a URL, this has no effect.
    pub topology: Topology,
    /// Patterns of node-local tables, such as `cache_*`.
    pub exclude: Vec<String>,
    /// Where the proxy sends writes.
    pub writes: Writes,
    /// How long the response to a write is held for replication.
    pub apply_wait: Duration,
    /// Whether a node without a majority refuses writes.
    pub require_majority: bool,
    /// Whether the nodes' generated ids are kept apart.
    pub id_stride: bool,
    /// Whether a new node's own data gives way to the cluster's without an operator. It is false unless the database is
    /// replicated.
    pub auto_adopt: bool,
    /// Whether `migrations` is `pause`.
    pub pauses_on_migrations: bool,
    /// The server that the agent runs, in topology `primary` with PostgreSQL or MySQL.
    pub server: Option<PrimaryConfig>,
}

impl DatabaseConfig {
    /// The URL as the drivers take it, with the password file.
    pub fn connection_url(&self) -> Option<basic_database_types::DatabaseUrl> {
        let url = self.url.as_ref()?.parsed().clone();
        Some(url.with_password_file(self.password_file.clone()))
    }

    /// The parts of the URL, if it names a server.
    pub fn endpoint(&self) -> Option<Endpoint<'_>> {
        self.url.as_ref()?.parsed().endpoint()
    }

    /// The database's file, if it is SQLite.
    pub fn sqlite_file(&self) -> Option<&Path> {
        self.url.as_ref()?.parsed().sqlite_path().map(Path::new)
    }

    /// Whether there is a database with topology `per-node`.
    pub fn is_per_node(&self) -> bool {
        self.url.is_some() && self.topology == Topology::PerNode
    }

    /// Whether there is a database with topology `primary`.
    pub fn is_primary(&self) -> bool {
        self.url.is_some() && self.topology == Topology::Primary
    }

    /// Whether there is a database with topology `shared`.
    pub fn is_shared(&self) -> bool {
        self.url.is_some() && self.topology == Topology::Shared
    }

    /// Whether there is a database that the agents replicate.
    pub fn is_replicated(&self) -> bool {
        self.is_per_node() || self.is_primary()
    }

    /// Whether the topology is `primary` with SQLite, which has no server.
    pub fn replicates_pages(&self) -> bool {
        self.is_primary() && self.sqlite_file().is_some()
    }
}

/// The settings of topology `primary`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd)]
pub struct PrimaryConfig {
    /// The server's data directory.
    pub data_dir: PathBuf,
    /// The server and its options. Empty for the installed one.
    pub command: CommandLine,
    /// A Unix socket that also leads to the writer.
    pub socket: Option<PathBuf>,
    /// The server learns the system account of that socket's clients.
    pub peer_authentication: bool,
    /// Further addresses that lead to the writer.
    pub listen: Vec<SocketAddr>,
    /// The bytes of log that are kept for an absent standby.
    pub log_max: u64,
}

/// How the app's database is replicated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub enum Topology {
    /// Each node has its own database, and the agents replicate rows.
    PerNode,
    /// One node is the writer. The agents run a server on each node, or replicate the pages of a SQLite file.
    Primary,
    /// All nodes use one database that the agents neither run nor replicate.
    Shared,
}

impl Choice for Topology {
    const EXPECTED: &'static str = "\"per-node\", \"primary\" or \"shared\"";
    const CHOICES: &'static [(&'static str, Self)] = &[
        ("per-node", Self::PerNode),
        ("primary", Self::Primary),
        ("shared", Self::Shared),
    ];
}

/// Where the proxy sends writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd)]
pub enum Writes {
    /// To the preferred writer.
    #[default]
    Preferred,
    /// To any node, like reads.
    Anywhere,
}

impl Choice for Writes {
    const EXPECTED: &'static str = "\"preferred\" or \"anywhere\"";
    const CHOICES: &'static [(&'static str, Self)] =
        &[("preferred", Self::Preferred), ("anywhere", Self::Anywhere)];
}

/// The values of `[database] migrations`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub(crate) enum Migrations {
    Follow,
    Pause,
}

impl Choice for Migrations {
    const EXPECTED: &'static str = "\"follow\" or \"pause\"";
    const CHOICES: &'static [(&'static str, Self)] =
        &[("follow", Self::Follow), ("pause", Self::Pause)];
}

/// A connection string. `Debug` and `Display` hide its password.
#[derive(Clone, PartialEq, Eq)]
pub struct DatabaseUrl {
    text: String,
    parsed: basic_database_types::DatabaseUrl,
}

impl DatabaseUrl {
    /// The text as configured, including the password. Never log it.
    pub fn expose(&self) -> &str {
        &self.text
    }

    /// Its parts. To connect, use [`DatabaseConfig::connection_url`], which adds the password file.
    pub fn parsed(&self) -> &basic_database_types::DatabaseUrl {
        &self.parsed
    }
}

impl PartialOrd for DatabaseUrl {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        self.text.partial_cmp(&other.text)
    }
}

impl fmt::Display for DatabaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&redact(&self.text))
    }
}

impl fmt::Debug for DatabaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DatabaseUrl")
            .field(&redact(&self.text))
            .finish()
    }
}

impl Setting for DatabaseUrl {
    const EXPECTED: &'static str = "a database URL such as \"mysql://agent@127.0.0.1:3306/app\"";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        match text.parse() {
            Ok(parsed) if !text.contains(char::is_control) => Ok(Self {
                text: text.to_owned(),
                parsed,
            }),
            _ => Err(ValueError::malformed::<Self>(&redact(text))),
        }
    }

    fn to_text(&self) -> String {
        self.text.clone()
    }

    fn to_redacted_toml(&self) -> Value {
        Value::from(self.to_string())
    }
}

/// Table names, in which `*` is a wildcard.
#[derive(Clone, PartialEq, PartialOrd)]
pub(super) struct TablePatterns(pub(super) Vec<String>);

impl TablePatterns {
    fn new<'a>(patterns: impl IntoIterator<Item = &'a str>) -> Result<Self, ValueError> {
        let checked = patterns.into_iter().map(|pattern| match pattern {
            "" => Err(ValueError::Malformed {
                value: String::new(),
                expected: "a table name or a pattern such as \"cache_*\"",
            }),
            _ => Ok(pattern.to_owned()),
        });
        checked.collect::<Result<_, _>>().map(Self)
    }
}

impl Setting for TablePatterns {
    const EXPECTED: &'static str = "an array of table names such as [\"cache_*\"]";
    const FLAG_SHAPE: FlagShape = FlagShape::Many;

    fn from_text(text: &str) -> Result<Self, ValueError> {
        Self::new(texts(text))
    }

    fn to_text(&self) -> String {
        self.0.join(",")
    }

    fn from_toml(value: &Value) -> Result<Self, ValueError> {
        Self::new(strings::<Self>(value)?)
    }

    fn to_toml(&self) -> Value {
        Value::from(self.0.iter().map(String::as_str).collect::<Array>())
    }
}
