//! The only way in which a plan learns about the host's units and files, and in which a step changes the host.
//!
//! Every answer can be an error. `real` is this machine, and `tasks` its larger pieces of work. In tests, `recorded`
//! answers without root, and can fail at any call.

mod init_script;
pub(crate) mod real;
#[cfg(test)]
pub(crate) mod recorded;
mod tasks;
mod web_server;

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::steps::{Reason, Task};

pub(crate) use tasks::Work;

/// A machine that is being set up, or given back.
pub(crate) trait Host {
    /// A unit that does not exist has a state too.
    fn unit(&mut self, name: &str) -> Result<Unit>;
    /// Returns once systemd has done it. `units` is not empty.
    fn control(&mut self, verb: Verb, units: &[&str]) -> Result<()>;
    /// Runs a program that makes a changed file take effect.
    fn reload(&mut self, words: &[String]) -> Result<()>;
    /// Runs a command of Caddy's with the account and the variables of its unit.
    fn check_caddy(&mut self, unit: &str, words: &[String]) -> Result<()>;

    /// What is at a path. A link is not followed.
    fn look(&mut self, path: &Path) -> Result<Option<Kind>>;
    /// The names in a directory. A missing one has none.
    fn list(&mut self, directory: &Path) -> Result<Vec<String>>;
    fn read(&mut self, path: &Path) -> Result<Option<(Vec<u8>, Access)>>;
    /// Replaces a file atomically and durably. Its directory must exist.
    fn write(&mut self, path: &Path, content: &[u8], access: Access) -> Result<()>;
    /// Puts [`crate::steps::CRONTAB_PREFIX`] before a line, or removes it. Lines are counted from 1.
    fn set_commented(&mut self, file: &Path, line: usize, is_commented: bool) -> Result<()>;
    /// Creates a directory and those above it, unless it exists.
    fn create_directory(&mut self, path: &Path, owner: DirectoryOwner) -> Result<()>;
    /// Changes the owner and the mode of a directory.
    fn set_access(&mut self, directory: &Path, access: Access) -> Result<()>;
    /// Removes a file or an empty directory. It is no error if the path is missing, or the directory has content.
    fn remove(&mut self, path: &Path) -> Result<()>;
    /// Removes all that is in a directory, if that exists.
    fn clear(&mut self, directory: &Path) -> Result<()>;
    fn rename(&mut self, from: &Path, to: &Path) -> Result<()>;
    /// Renames a directory, and leaves an empty one with the same owner and mode.
    fn move_aside(&mut self, directory: &Path, to: &Path) -> Result<()>;

    fn perform(&mut self, task: &Task) -> Result<()>;
    /// Takes a task back, however far it has got. Returns what the operator should know.
    fn revert(&mut self, task: &Task, reason: Reason) -> Result<Vec<String>>;
}

/// What systemd says about a unit.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Unit {
    /// Its own name, and its aliases.
    pub(crate) names: Vec<String>,
    pub(crate) is_loaded: bool,
    /// It runs, or is starting in order to stay.
    pub(crate) is_running: bool,
    /// It has failed, waits for a restart, or is stopped although it is of a type that stays.
    pub(crate) has_ended: bool,
    pub(crate) enablement: Enablement,
    /// The path of its file.
    pub(crate) fragment: String,
    /// The units that systemd stops with it.
    pub(crate) dependents: Vec<String>,
    pub(crate) required_by: Vec<String>,
    pub(crate) wanted_by: Vec<String>,
    pub(crate) requires: Vec<String>,
    pub(crate) wants: Vec<String>,
    /// The units without which it cannot run at all: those of `BindsTo=` and `Requisite=`.
    pub(crate) bound_to: Vec<String>,
    /// The sockets that would start it.
    pub(crate) sockets: Vec<String>,
}

/// Whether a unit starts at boot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Enablement {
    Enabled,
    Disabled,
    Masked,
    /// `systemctl enable` does not decide that, as for a static unit.
    #[default]
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Start,
    Stop,
    Enable,
    Disable,
    Mask,
    Unmask,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    File,
    Directory,
    Link,
}

/// Who may use a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Access {
    pub(crate) mode: u32,
    /// The user and the group. `None` means those of this process.
    pub(crate) owner: Option<(u32, u32)>,
}

/// For whom a directory is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum DirectoryOwner {
    /// For this process alone.
    Private,
    /// For this process, and readable by all.
    Public,
    /// For the app's user and group, or else for the owner of the directory above, and with this mode if there is one.
    App(Option<(u32, u32)>, Option<u32>),
}

impl Access {
    pub(crate) const PRIVATE: Self = Self::with_mode(0o600);
    pub(crate) const PUBLIC: Self = Self::with_mode(0o644);

    pub(crate) const fn with_mode(mode: u32) -> Self {
        Self { mode, owner: None }
    }
}
