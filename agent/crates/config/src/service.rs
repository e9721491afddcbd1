//! `[services.NAME]`: the app's workers, timers and sibling services.

use std::path::PathBuf;
use std::time::Duration;

use crate::application::{RunOn, Unit};
use crate::hook::{CommandLine, WebhookUrl};
use crate::value::{Setting, ValueError};

/// One `[services.NAME]`.
#[derive(Debug, Clone, PartialEq)]
pub struct ServiceSettings {
    /// What the agent starts.
    pub launch: ServiceLaunch,
    /// Which nodes run it.
    pub run_on: RunOn,
    /// While this URL fails, the node's app counts as unhealthy.
    pub health: Option<WebhookUrl>,
    /// Its ports that every node accepts connections on.
    pub ports: Vec<crate::ForwardedPort>,
    /// Where it differs from the app. A unit has only `stop_timeout`.
    pub process: ProcessOverrides,
}

/// How a service is started.
#[derive(Debug, Clone, PartialEq)]
pub enum ServiceLaunch {
    /// A systemd service or timer, with its suffix.
    Unit(String),
    /// Not empty.
    Command(CommandLine),
    /// A service of the Compose project.
    Container(String),
}

/// The keys of `[app]` that a service or a job may set for itself.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ProcessOverrides {
    /// The account.
    pub user: Option<String>,
    /// The working directory.
    pub working_dir: Option<PathBuf>,
    /// A file of this host whose variables are added to the app's.
    pub environment_file: Option<PathBuf>,
    /// The time between SIGTERM and SIGKILL.
    pub stop_timeout: Option<Duration>,
}

impl ServiceSettings {
    /// Its systemd service or timer.
    pub fn unit(&self) -> Option<&str> {
        match &self.launch {
            ServiceLaunch::Unit(unit) => Some(unit),
            _ => None,
        }
    }

    /// Its service in the Compose project.
    pub fn container(&self) -> Option<&str> {
        match &self.launch {
            ServiceLaunch::Container(service) => Some(service),
            _ => None,
        }
    }
}

/// The name of a systemd service or timer.
#[derive(Clone, PartialEq, PartialOrd)]
pub(crate) struct ServiceUnit(pub(crate) String);

impl Setting for ServiceUnit {
    const EXPECTED: &'static str =
        "the name of a systemd service or timer, such as \"shop-worker.service\"";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        const OTHER_TYPES: [&str; 5] = [".socket", ".target", ".path", ".mount", ".scope"];
        let is_other_type = OTHER_TYPES.iter().any(|suffix| text.ends_with(suffix));
        match Unit::from_text(text) {
            Ok(_) if text.ends_with(".timer") => Ok(Self(text.to_owned())),
            Ok(service) if !is_other_type => Ok(Self(service.0)),
            _ => Err(ValueError::malformed::<Self>(text)),
        }
    }

    fn to_text(&self) -> String {
        self.0.clone()
    }
}
