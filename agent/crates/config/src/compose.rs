//! `[compose]`: the project whose containers the agent runs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf, absolute};

use crate::value::{Setting, ValueError};

/// The settings of a node that has `[compose] directory`.
#[derive(Debug, Clone, PartialEq)]
pub struct ComposeConfig {
    /// The project's directory.
    pub directory: PathBuf,
    /// The project's name, unless its files or its directory give it.
    pub name: Option<String>,
    /// The user's own files, in order.
    pub files: Vec<String>,
    /// The file that the agent writes.
    pub override_file: PathBuf,
    /// The Compose program, with its options. Not empty.
    pub command: Vec<String>,
    /// The engine's socket.
    pub engine: PathBuf,
    /// `[app] container`.
    pub app: Option<String>,
    /// `[database] container`.
    pub database: Option<String>,
    /// The `container` of each `[databases.NAME]` that has one, by that name.
    pub databases: BTreeMap<String, String>,
    /// `[redis] container`.
    pub redis: Option<String>,
    /// `[deploy] container`.
    pub code: Option<String>,
}

/// The name of a service of a Compose project.
#[derive(Clone, PartialEq, PartialOrd)]
pub(crate) struct ServiceName(pub(crate) String);

impl ComposeConfig {
    /// Where a node keeps the copy of a server's image.
    pub fn image_directory(data_dir: &Path, service: &str) -> PathBuf {
        let directory = data_dir.join("images").join(service);
        absolute(&directory).unwrap_or(directory)
    }

    /// The services of all database servers, that of `[database]` first.
    pub fn database_services(&self) -> impl Iterator<Item = &String> {
        self.database.iter().chain(self.databases.values())
    }

    /// The name of the `[databases.NAME]` whose server runs from this service's image.
    pub fn further_database_of(&self, service: &str) -> Option<&str> {
        let found = self.databases.iter().find(|(_, own)| *own == service);
        found.map(|(name, _)| name.as_str())
    }

    /// The service whose image has the app's code.
    pub fn code_service(&self) -> Option<&str> {
        self.code.as_deref().or(self.app.as_deref())
    }
}

impl Setting for ServiceName {
    const EXPECTED: &'static str = "the name of a service of the Compose project, such as \"web\"";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        if text.is_empty() || text.starts_with(['.', '-']) || !text.chars().all(is_allowed) {
            return Err(ValueError::malformed::<Self>(text));
        }
        Ok(Self(text.to_owned()))
    }

    fn to_text(&self) -> String {
        self.0.clone()
    }
}
