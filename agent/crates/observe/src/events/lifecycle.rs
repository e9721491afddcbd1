//! Events for this agent's start and stop, and detection of its removal from past events.

use std::sync::Arc;
use std::time::SystemTime;

use basic_agent_types::event_kind::Kind;
use basic_membership::{Identity, NodeId};

use super::record::{Cause, CauseCode, Decision, Fact, Record, text};
use basic_agent_cluster::operations::Action;

/// Why an agent stops.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StopReason {
    /// It received a signal.
    Signal(&'static str),
    /// It was asked to leave.
    Asked,
    /// An operator has removed the node.
    Removed,
    /// The described component ended unexpectedly.
    Defect(String),
}

/// This node's removal by an operator, according to its own journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Removal {
    /// When this node learned of it, by its own clock.
    pub learned: SystemTime,
    /// The decision and its time, if this node recorded those too.
    pub decided: Option<(SystemTime, Decision)>,
}

/// The start event. `last` is the latest start or stop event that this node recorded.
pub(super) fn started(identity: &Identity, last: Option<&Record>, now: SystemTime) -> Fact {
    let crashed = last.map(|record| record.fact.kind == Kind::NodeStarted);
    let id = &identity.id;
    let version = basic_os::version::current();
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

/// The event for the beginning of a shutdown.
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

/// The removal that ended the last run. An agent that knows of its removal does not start, so the
/// relevant events always follow the last start event.
pub(super) fn removal(records: &[Arc<Record>], own: &NodeId) -> Option<Removal> {
    let mut runs = records.rsplit(|record| record.fact.kind == Kind::NodeStarted);
    let last_run = runs.next()?.iter().map(|record| &record.fact);
    let about_own: Vec<&Fact> = last_run.filter(|fact| fact.node == *own).collect();
    let learned = about_own.iter().rfind(|fact| {
        let is_stop = matches!(fact.kind, Kind::Removed | Kind::NodeStopped);
        is_stop && fact.cause.code == CauseCode::Operator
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
