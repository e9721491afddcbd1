//! What a coordinator and the nodes send each other. Agents of different releases exchange these, so a new field needs
//! a default.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

/// Returns a [`Fitness`] with the results of the checks that precede a deployment.
pub(crate) const CHECK: &str = "deploy.check.1";
/// Returns a [`Fitness`] without them.
pub(crate) const PROGRESS: &str = "deploy.progress.1";
/// Takes a [`Request`], and returns when the step has ended.
pub(crate) const STEP: &str = "deploy.step.1";
/// Takes the id of a paused deployment and a [`Decision`]. Only its coordinator serves it.
pub(crate) const DECIDE: &str = "deploy.decide.1";

/// Takes the id of the node that wants to stop and its `Purpose`, and returns a `Presence`.
pub(crate) const PRESENCE: &str = "rollout.presence.1";

/// A node's report on itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Fitness {
    /// It is a witness, or it is starting and will follow by itself.
    pub(crate) is_passive: bool,
    /// It coordinates a deployment, or runs a migration.
    pub(crate) is_busy: bool,
    pub(crate) is_writer: bool,
    pub(crate) is_withdrawn: bool,
    /// A rollout other than a deployment is at work on it.
    pub(crate) has_other_rollout: bool,
    /// It is in rotation, and runs no script or restart.
    pub(crate) is_settled: bool,
    /// Its last attempt to install the current version has failed.
    pub(crate) is_outdated: bool,
    /// The id of the deployment that its disk has completely.
    pub(crate) installed: Option<String>,
    /// The jobs and timers that are in the middle of a scheduled run, and when each began.
    pub(crate) runs: BTreeMap<String, SystemTime>,
    /// A file of each replicated directory to which its last update has written.
    pub(crate) replicated_writes: Vec<PathBuf>,
    /// How long visitors should wait for a new version to start, by the time that its running one has needed.
    pub(crate) trial_timeout: Option<Duration>,
    /// The last lines of its last script, if that has failed.
    pub(crate) output: Vec<String>,
    /// Where its last update has saved the changes by hand that it has overwritten.
    pub(crate) saved_changes: Option<PathBuf>,
    /// Why its scripts cannot run. Only `CHECK` fills this and the following fields.
    pub(crate) problem: Option<String>,
    /// Some of the code that has changed since its last deployment.
    pub(crate) changed_by_hand: Vec<PathBuf>,
    /// It has no fingerprint by which to find changes by hand, as before its first deployment.
    pub(crate) lacks_fingerprint: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) deployment: String,
    pub(crate) step: Step,
    /// How long [`Step::Activate`] waits for the app; by default `[app] start_timeout`.
    #[serde(default)]
    pub(crate) start_timeout: Option<Duration>,
}

/// What a rollout has one node do.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Step {
    /// Waits for its turn. For a deployment, it then leaves the rotation if another node serves.
    Withdraw,
    Install,
    /// Becomes eligible as the writer, in order to migrate a database that only the writer may change.
    AwaitMigration,
    Migrate,
    /// Restarts what runs here, and returns to the rotation.
    Activate,
    /// Takes a change of the settings back.
    Revert,
    /// Tells the nodes that all running ones have a change of the settings.
    Commit,
    /// Takes the writer's role for a test, and gives it back if that fails.
    Visit,
}

/// What an operator does with a paused deployment.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Decision {
    Continue { by: String },
    Rollback { by: String },
}

impl Step {
    /// Whether the node launches nothing from this step on. Its code may be half installed, or lack its migration.
    pub(crate) fn holds_launches(self) -> bool {
        self != Self::Activate
    }
}
