//! What the agent tells the process of a drill, `basic-agent backup drill --worker`, and what that reports.
//!
//! The agent passes its own settings, because the file may have changed since, and flags are not in it.

use std::collections::BTreeMap;
use std::path::PathBuf;

use basic_agent_config::{Config, OffsiteConfig, StorageUrl};
use basic_os::paths::{self, Intent};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::continuous::Location;

/// What to restore, and where. It may hold a password.
#[derive(Clone, Serialize, Deserialize)]
pub struct Plan {
    /// An empty directory.
    pub scratch: PathBuf,
    /// The newest backup, if they are in a directory.
    pub name: String,
    /// The moment to restore from the continuous backup.
    pub moment: Option<Timestamp>,
    /// The node's database.
    pub database: Option<PlannedDatabase>,
    /// The further servers, by name.
    #[serde(default)]
    pub(super) further: BTreeMap<String, FurtherDatabase>,
    directory: PathBuf,
    url: Option<String>,
    endpoint: Option<String>,
    region: String,
    credentials_file: Option<PathBuf>,
    key_file: Option<PathBuf>,
}

/// The settings of `[database]` that a drill needs.
#[derive(Clone, Serialize, Deserialize)]
pub struct PlannedDatabase {
    url: String,
    password_file: Option<PathBuf>,
    is_primary: bool,
    /// The data directory and the command of a server that the agent runs.
    server: Option<(PathBuf, Vec<String>)>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct FurtherDatabase {
    pub(super) database: PlannedDatabase,
    /// The moment to restore from its continuous backup.
    pub(super) moment: Option<Timestamp>,
}

/// The result of a drill's process.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    /// What it has checked, in words.
    pub checked: Vec<String>,
    /// The drill has not loaded the database into the engine.
    pub skipped_database: bool,
    /// Why it has failed.
    pub error: Option<String>,
    /// It has read the continuous backup, and cannot restore it.
    #[serde(default)]
    pub failed_log: bool,
    /// The further database whose continuous backup it has read, and cannot restore.
    #[serde(default)]
    pub(super) failed_database: Option<String>,
}

impl Plan {
    /// The environment variable that holds it, as JSON. The programs that the process starts do not inherit it.
    pub const VARIABLE: &str = "BASIC_AGENT_DRILL_PLAN";

    pub(super) fn new(config: &Config, offsite: &OffsiteConfig) -> Self {
        // A server's user cannot enter the agent's data directory.
        let scratch = match &config.database.server {
            Some(server) => {
                let data = paths::canonicalize(&server.data_dir, Intent::Write);
                let data = data.unwrap_or_else(|_| server.data_dir.components().collect());
                data.with_added_extension("drill")
            }
            None => config.node.data_dir.join("drill"),
        };
        Self {
            scratch: std::path::absolute(&scratch).unwrap_or(scratch),
            name: String::new(),
            moment: None,
            database: PlannedDatabase::of(config),
            further: BTreeMap::new(),
            directory: config.backup.dir.clone().unwrap_or_default(),
            url: offsite.url.as_ref().map(ToString::to_string),
            endpoint: offsite.endpoint.clone(),
            region: offsite.region.clone(),
            credentials_file: offsite.credentials_file.clone(),
            key_file: offsite.key_file.clone(),
        }
    }

    /// Like [`Plan::new`], with the further servers.
    pub(super) fn of(settings: &Config) -> Self {
        let further = settings.further_databases().filter_map(|(name, own)| {
            let database = PlannedDatabase::of(&own)?;
            Some((
                name.to_owned(),
                FurtherDatabase {
                    database,
                    moment: None,
                },
            ))
        });
        Self {
            further: further.collect(),
            ..Self::new(settings, &settings.offsite)
        }
    }

    /// Where the backups are, and how they are read.
    pub fn storage(&self) -> (Location, OffsiteConfig) {
        let config = OffsiteConfig {
            endpoint: self.endpoint.clone(),
            region: self.region.clone(),
            credentials_file: self.credentials_file.clone(),
            key_file: self.key_file.clone(),
            ..OffsiteConfig::default()
        };
        let url = self.url.as_deref().and_then(StorageUrl::parse);
        let directory = || Location::Directory(self.directory.clone());
        (url.map_or_else(directory, Location::Bucket), config)
    }
}

impl PlannedDatabase {
    fn of(config: &Config) -> Option<Self> {
        let database = &config.database;
        Some(Self {
            url: database.url.as_ref()?.expose().to_owned(),
            password_file: database.password_file.clone(),
            is_primary: database.is_primary(),
            server: database
                .server
                .as_ref()
                .map(|it| (it.data_dir.clone(), it.command.words().to_vec())),
        })
    }

    /// Whether the topology is `primary`, whose backup is only a dump.
    pub fn is_primary(&self) -> bool {
        self.is_primary
    }

    /// `data_dir` is empty for a server that the agent does not run.
    pub fn settings(&self) -> basic_database::Config {
        let url: basic_database_types::DatabaseUrl =
            self.url.parse().expect("the agent has parsed it");
        let url = url.with_password_file(self.password_file.clone());
        let mut settings = basic_database::Config::new("", Some(url), PathBuf::new());
        if let Some(server) = &self.server {
            (settings.data_dir, settings.command) = server.clone();
        }
        settings
    }
}

impl Outcome {
    /// Begins the line of the process's output that holds it, as JSON.
    pub const PREFIX: &str = "drill outcome: ";

    pub(super) fn failure(cause: impl ToString) -> Self {
        Self {
            error: Some(cause.to_string()),
            ..Self::default()
        }
    }
}

impl std::fmt::Debug for Plan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Plan").finish_non_exhaustive()
    }
}

impl std::fmt::Debug for PlannedDatabase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PlannedDatabase").finish_non_exhaustive()
    }
}
