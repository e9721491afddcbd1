//! Events for this agent's start and stop, and detection of its removal from past events.

use std::sync::Arc;
use std::time::SystemTime;

use basic_membership::{Identity, NodeId};

use super::kind::Kind;
use super::record::{Cause, CauseCode, Decision, Fact, Record, text};
use basic_agent_control::operations::Action;

/// Why an agent stops.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StopReason {
    /// A signal of the operating system.
    Signal(&'static str),
    /// It was asked to leave.
    Asked,
    /// An operator has removed the node.
    Removed,
    /// A part of it ended, which this describes.
    Defect(String),
}

/// An operator has removed this node, as its own records tell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Removal {
    /// When this node learned of it, by its own clock.
    pub learned: SystemTime,
    /// The decision and when it was made, if this node has heard of that too.
    pub decided: Option<(SystemTime, Decision)>,
}

/// The agent has started. `last` is the last event of that kind or of its counterpart that this node recorded.
pub(super) fn started(identity: &Identity, last: Option<&Record>, now: SystemTime) -> Fact {
    let crashed = last.map(|record| record.fact.kind == Kind::NodeStarted);
    let id = &identity.id;
    let version = env!("CARGO_PKG_VERSION");
    let message = match crashed {
        Some(true) => {
            format!("the agent of {id} started after an unclean shutdown")
        }
        _ => format!("the agent of {id} started"),
    };
    let cause = Cause::new(CauseCode::Command, "it was started");
    let mut fact = Fact::new(now, Kind::NodeStarted, id.clone(), cause, message);
    fact.incarnation = Some(identity.incarnation);
    fact.evidence.version = Some(version.to_owned());
    fact.evidence.crashed = crashed;
    fact
}

/// The agent begins to stop.
pub(super) fn stopping(identity: &Identity, reason: &StopReason, now: SystemTime) -> Fact {
    let cause = match reason {
        StopReason::Signal(name) => Cause::new(CauseCode::Command, format!("it received {name}")),
        StopReason::Asked => Cause::new(CauseCode::Command, "it was asked to leave"),
        StopReason::Removed => Cause::new(CauseCode::Operator, "an operator removed it"),
        StopReason::Defect(what) => Cause::new(CauseCode::Defect, text(what)),
    };
    let id = &identity.id;
    let message = format!("the agent of {id} is stopping: {}", cause.text);
    let mut fact = Fact::new(now, Kind::NodeStopped, id.clone(), cause, message);
    fact.incarnation = Some(identity.incarnation);
    fact
}

/// The removal that ended the last run. An agent that knows of its removal does not start, so that whatever tells of it
/// comes after the last start.
pub(super) fn removal(records: &[Arc<Record>], own: &NodeId) -> Option<Removal> {
    let mut runs = records.rsplit(|record| record.fact.kind == Kind::NodeStarted);
    let last_run = runs.next()?.iter().map(|record| &record.fact);
    let about_own: Vec<&Fact> = last_run.filter(|fact| fact.node == *own).collect();
    let learned = about_own.iter().rfind(|fact| {
        let tells = matches!(fact.kind, Kind::Removed | Kind::NodeStopped);
        tells && fact.cause.code == CauseCode::Operator
    });
    let decided = about_own.iter().rev().find_map(|fact| {
        let decision = fact.evidence.decision.as_ref()?;
        let removes = decision.action == Action::Remove.as_str();
        removes.then(|| (fact.at, decision.clone()))
    });
    Some(Removal {
        learned: learned?.at,
        decided,
    })
}
