//! The `[database]` settings and their value types.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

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
    /// Whether each node has its own database. With `primary` all use one; see [`DatabaseConfig::primary`].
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
}

impl DatabaseConfig {
    /// The server that the agent runs, if the topology is `primary`.
    pub fn primary(&self) -> Option<&PrimaryConfig> {
        self.url.as_ref()?.primary.as_deref()
    }

    /// Whether the topology is `primary` with SQLite, which has no server.
    pub fn replicates_pages(&self) -> bool {
        self.url.as_ref().is_some_and(|url| url.replicates_pages)
    }

    /// Whether a new node's own data gives way to the cluster's without an operator.
    pub fn auto_adopt(&self) -> bool {
        self.url.as_ref().is_some_and(|url| url.auto_adopt)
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

/// The values of `[database] topology`. [`Topology`] is released, and cannot gain a variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub(super) enum TopologyName {
    PerNode,
    Primary,
    Shared,
}

impl Choice for TopologyName {
    const EXPECTED: &'static str = "\"per-node\", \"primary\" or \"shared\"";
    const CHOICES: &'static [(&'static str, Self)] = &[
        ("per-node", Self::PerNode),
        ("primary", Self::Primary),
        ("shared", Self::Shared),
    ];
}

/// Whether each node has its own database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd)]
pub enum Topology {
    /// One database per node, replicated by the agents.
    #[default]
    PerNode,
    /// All nodes use one database.
    Shared,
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
#[derive(Clone, PartialEq, Eq, PartialOrd)]
pub struct DatabaseUrl {
    text: String,
    /// The server behind it. It is kept here because [`DatabaseConfig`] is released, and cannot gain a field.
    pub(super) primary: Option<Arc<PrimaryConfig>>,
    pub(super) replicates_pages: bool,
    pub(super) auto_adopt: bool,
}

impl DatabaseUrl {
    /// The text as configured, including the password. Never log it.
    pub fn expose(&self) -> &str {
        &self.text
    }

    /// The URL as the drivers take it.
    pub fn parsed(&self) -> basic_sql_types::DatabaseUrl {
        self.text
            .parse()
            .expect("checked when the setting was read")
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
        if text.parse::<basic_sql_types::DatabaseUrl>().is_err() || text.contains(char::is_control)
        {
            return Err(ValueError::malformed::<Self>(&redact(text)));
        }
        Ok(Self {
            text: text.to_owned(),
            primary: None,
            replicates_pages: false,
            auto_adopt: false,
        })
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
