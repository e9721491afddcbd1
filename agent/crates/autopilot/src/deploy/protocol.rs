//! What a coordinator and the nodes send each other. Agents of different releases exchange these, so a new field needs
//! a default.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

/// Returns a [`Fitness`] with the results of the checks that precede a deployment.
pub(super) const CHECK: &str = "deploy.check.1";
/// Returns a [`Fitness`] without them.
pub(super) const PROGRESS: &str = "deploy.progress.1";
/// Takes a [`Request`], and returns when the step has ended.
pub(super) const STEP: &str = "deploy.step.1";
/// Takes the id of a paused deployment and a [`Decision`]. Only its coordinator serves it.
pub(super) const DECIDE: &str = "deploy.decide.1";

/// A node's report on itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Fitness {
    /// It is a witness, or it is starting and will follow by itself.
    pub(super) is_passive: bool,
    /// It coordinates a deployment, or runs a migration.
    pub(super) is_busy: bool,
    pub(super) is_writer: bool,
    pub(super) is_withdrawn: bool,
    /// It is in rotation, and runs no script or restart.
    pub(super) is_settled: bool,
    /// Its last attempt to install the current version has failed.
    pub(super) is_outdated: bool,
    /// The id of the deployment that its disk has completely.
    pub(super) installed: Option<String>,
    /// The jobs and timers that are in the middle of a scheduled run, and when each began.
    pub(super) runs: BTreeMap<String, SystemTime>,
    /// A file of each replicated directory to which its last update has written.
    pub(super) replicated_writes: Vec<PathBuf>,
    /// How long visitors should wait for a new version to start, by the time that its running one has needed.
    pub(super) trial_timeout: Option<Duration>,
    /// The last lines of its last script, if that has failed.
    pub(super) output: Vec<String>,
    /// Where its last update has saved the changes by hand that it has overwritten.
    pub(super) saved_changes: Option<PathBuf>,
    /// Why its scripts cannot run. Only `CHECK` fills this and the following fields.
    pub(super) problem: Option<String>,
    /// Some of the code that has changed since its last deployment.
    pub(super) changed_by_hand: Vec<PathBuf>,
    /// Its last deployment has left no fingerprint, as those of earlier releases of the agent have not.
    pub(super) lacks_fingerprint: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) deployment: String,
    pub(super) step: Step,
    /// How long [`Step::Activate`] waits for the app; by default `[app] start_timeout`.
    #[serde(default)]
    pub(super) start_timeout: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Step {
    /// Leaves the rotation.
    Withdraw,
    Install,
    /// Becomes eligible as the writer, in order to migrate a database that only the writer may change.
    AwaitMigration,
    Migrate,
    /// Restarts what runs here, and returns to the rotation.
    Activate,
}

/// What an operator does with a paused deployment.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Decision {
    Continue { by: String },
    Rollback { by: String },
}

impl Step {
    /// Whether the node launches nothing from this step on. Its code may be half installed, or lack its migration.
    pub(super) fn holds_launches(self) -> bool {
        self != Self::Activate
    }
}
