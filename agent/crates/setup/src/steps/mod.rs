//! The changes to a host. Each is written once: its line in the plan, its action, its undo, and the commands with which
//! an operator would do it by hand.
//!
//! A step holds all that its undo needs, because another process may read it from the journal. An undo must do no harm
//! if the step was never applied, was cut short, or has been undone before.
//!
//! - `files`, `units`: the steps on the host's files and units.
//! - `task`: the larger pieces of work, which the host carries out as a whole.

mod files;
mod task;
mod units;

use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::host::Host;

pub(crate) use files::{
    AppendText, CRONTAB_PREFIX, ClaimDirectory, CommentOut, CreateDirectory, Saved, SetAside,
    WriteFile,
};
pub(crate) use task::{Goal, ManagedData, Project, Task};
pub(crate) use units::{
    Barrier, EnableAgent, MaskUnits, MaskedUnit, StartUnits, TakeUnits, TakenUnit,
};

/// The journal stores these, so a released variant must stay readable.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Step {
    WriteFile(WriteFile),
    AppendText(AppendText),
    CreateDirectory(CreateDirectory),
    ClaimDirectory(ClaimDirectory),
    SetAside(SetAside),
    CommentOut(CommentOut),
    TakeUnits(TakeUnits),
    MaskUnits(MaskUnits),
    StartUnits(StartUnits),
    EnableAgent(EnableAgent),
    Task(Task),
}

/// The parts of a set-up, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Stage {
    /// Files and checks, while the site runs.
    Preparation,
    /// The site still runs, and the node has its identity and its secret.
    Identity,
    /// The app stops, with its services and its crontab lines.
    App,
    /// The database server and Redis stop.
    Servers,
    /// The agent takes over.
    Agent,
    /// The agent of a joining node starts. From then on it is a member, so a failure undoes nothing.
    Member,
}

/// A step in its place.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) stage: Stage,
    pub(crate) step: Step,
}

/// Why steps are undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Reason {
    /// The command has failed or was interrupted, and the host is to be as it was.
    Failure,
}

/// What every step can do.
pub(crate) trait Action {
    /// Its lines in the plan. A step that only serves another has none.
    fn describe(&self) -> Vec<String> {
        Vec::new()
    }

    /// The commands with which an operator does it, if the set-up has no `--service`.
    fn by_hand(&self) -> Vec<String> {
        Vec::new()
    }

    /// Fails if the host has changed since the step was planned. It changes nothing.
    fn check(&self, _host: &mut dyn Host) -> Result<()> {
        Ok(())
    }

    fn apply(&self, host: &mut dyn Host) -> Result<()>;

    /// Returns what the operator should know.
    fn undo(&self, host: &mut dyn Host, reason: Reason) -> Result<Vec<String>>;
}

impl Step {
    pub(crate) fn action(&self) -> &dyn Action {
        match self {
            Self::WriteFile(step) => step,
            Self::AppendText(step) => step,
            Self::CreateDirectory(step) => step,
            Self::ClaimDirectory(step) => step,
            Self::SetAside(step) => step,
            Self::CommentOut(step) => step,
            Self::TakeUnits(step) => step,
            Self::MaskUnits(step) => step,
            Self::StartUnits(step) => step,
            Self::EnableAgent(step) => step,
            Self::Task(step) => step,
        }
    }

    pub(crate) fn at(self, stage: Stage) -> Entry {
        Entry { stage, step: self }
    }
}
