//! `[deploy]`: how a version of the app is installed.

use std::time::Duration;

use crate::hook::CommandLine;

/// The shared file that `--detect` delivers in place of the app's environment file.
pub const SHARED_ENVIRONMENT: &str = "agent/app.env";
/// The file in the data directory that names the version which the node last installed, or that of its backup.
pub const VERSION_FILE_NAME: &str = "deployed-version";

/// The settings of a node that has `[deploy] update`, or an app in a container.
#[derive(Debug, Clone, PartialEq)]
pub struct DeployConfig {
    /// Empty if a version is a tag of the app's image.
    pub update: CommandLine,
    /// Empty if there is no migration.
    pub migrate: CommandLine,
    /// The account of `update`, unless it is the app's.
    pub user: Option<String>,
    /// The limit of each script.
    pub timeout: Duration,
    /// How long a new version is watched.
    pub observe: Duration,
}
