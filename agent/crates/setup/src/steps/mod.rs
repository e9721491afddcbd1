//! The changes to a host. Each is written once: its line in the plan, its action, its undo, and the commands with which
//! an operator would do it by hand.
//!
//! A step holds all that its undo needs, because another process may read it from the journal. An undo must do no harm
//! if the step was never applied, was cut short, or has been undone before.
//!
//! - `files`, `units`: the steps on the host's files and units.
//! - `site`: those on a web server's files.
//! - `task`: the larger pieces of work, which the host carries out as a whole.

mod files;
mod site;
mod task;
mod units;

use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::host::Host;

pub(crate) use files::{
    AppendText, CRONTAB_PREFIX, ClaimDirectory, CommentOut, CreateDirectory, Retire, Saved,
    SetAccess, SetAside, WriteCrontab, WriteFile,
};
use site::ReturnPorts;
pub(crate) use site::{EditSite, FileEdit};
pub(crate) use task::{Goal, ManagedData, Project, Task};
pub(crate) use units::{
    Barrier, EnableAgent, MaskUnits, MaskedUnit, StartUnits, TakeUnits, TakenUnit,
};

/// The journal stores these, so a variant that any release has stored must stay readable.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Step {
    WriteFile(WriteFile),
    AppendText(AppendText),
    CreateDirectory(CreateDirectory),
    SetAccess(SetAccess),
    ClaimDirectory(ClaimDirectory),
    SetAside(SetAside),
    Retire(Retire),
    CommentOut(CommentOut),
    WriteCrontab(WriteCrontab),
    EditSite(EditSite),
    ReturnPorts(ReturnPorts),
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
    /// The agent leaves the host, which keeps its newest data.
    Uninstall(Role),
}

/// What a host is when the agent leaves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// It becomes the one plain server.
    Writer,
    /// Its data is only a copy, so nothing may start that would serve or change that.
    Standby,
}

impl Reason {
    const STANDBY: Self = Self::Uninstall(Role::Standby);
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

    /// Its lines in the plan of `uninstall`.
    fn describe_undo(&self, _role: Role) -> Vec<String> {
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
            Self::SetAccess(step) => step,
            Self::ClaimDirectory(step) => step,
            Self::SetAside(step) => step,
            Self::Retire(step) => step,
            Self::CommentOut(step) => step,
            Self::WriteCrontab(step) => step,
            Self::EditSite(step) => step,
            Self::ReturnPorts(step) => step,
            Self::TakeUnits(step) => step,
            Self::MaskUnits(step) => step,
            Self::StartUnits(step) => step,
            Self::EnableAgent(step) => step,
            Self::Task(step) => step,
        }
    }

    /// Whether `uninstall` has a use for it. The others are undone only if their own command fails.
    pub(crate) fn is_lasting(&self) -> bool {
        match self {
            Self::WriteFile(step) => !step.is_nodes,
            Self::AppendText(_) | Self::CommentOut(_) | Self::TakeUnits(_) | Self::MaskUnits(_) => {
                true
            }
            Self::Task(task) => matches!(task, Task::CreateAccount(_) | Task::StopProcess { .. }),
            _ => false,
        }
    }

    /// Whether its undo leaves something out, which a later `uninstall --as writer` can still do.
    pub(crate) fn stays(&self, reason: Reason) -> bool {
        reason == Reason::STANDBY
            && self.is_lasting()
            && !matches!(self, Self::WriteFile(_) | Self::AppendText(_))
    }

    /// Whether a failure of its undo ends the whole undo. The host's own servers must neither start beside the agent's,
    /// nor be trusted with data that is not ready for them. After a failed set-up, starting them is the better risk.
    pub(crate) fn is_barrier(&self, reason: Reason) -> bool {
        match self {
            Self::EnableAgent(_) => true,
            Self::Task(Task::ManageData(_)) => reason == Reason::Uninstall(Role::Writer),
            _ => false,
        }
    }

    pub(crate) fn at(self, stage: Stage) -> Entry {
        Entry { stage, step: self }
    }
}
