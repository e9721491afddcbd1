//! The settings of app supervision, scheduled backups and scaling advice.

use std::path::PathBuf;
use std::time::Duration;

use basic_agent_types::files::FileId;

use crate::hook::CommandLine;

/// The keys of `[app]` that launch it.
#[derive(Debug, Clone, PartialEq)]
pub struct LaunchConfig {
    /// Empty if the agent does not launch the app.
    pub command: CommandLine,
    /// The shared file with the app's environment variables.
    pub environment: Option<FileId>,
    /// The time between SIGTERM and SIGKILL.
    pub stop_timeout: Duration,
    /// Consecutive restarts before the agent gives up.
    pub restarts_max: u16,
}

impl LaunchConfig {
    /// The risk and the remedy, if a write token can change the file of `environment`.
    pub fn environment_warning(&self) -> Option<(String, &'static str)> {
        let file = self.environment.as_ref()?;
        (!matches!(file.parts(), ["default", "agent", _])).then(|| {
            (
                format!("a write token can change {file}, the file of [app] environment, and so run code as the app"),
                "move it to the namespace `agent`, which only admins may write",
            )
        })
    }
}

/// `[backup]`.
#[derive(Debug, Clone, PartialEq)]
pub struct BackupConfig {
    /// Where backups go. Without it, none is scheduled.
    pub dir: Option<PathBuf>,
    /// The time between backups.
    pub interval: Duration,
    /// How many are retained; at least one.
    pub keep: u16,
    /// The encryption key.
    pub key_file: Option<PathBuf>,
}

/// `[scaling]`.
#[derive(Debug, Clone, PartialEq)]
pub struct ScalingConfig {
    /// Requests in flight that one node should carry. Without it, there is no advice.
    pub concurrency: Option<f64>,
    /// The acceptable mean response time.
    pub latency: Option<Duration>,
    /// The lowest recommendation.
    pub nodes_min: u16,
    /// The highest recommendation; it overrides `nodes_min`.
    pub nodes_max: u16,
    /// The period over which load is averaged.
    pub window: Duration,
}
