//! Runs a machine for a command, which performs one action at a time and stores no record. No IO.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use super::machine::{Action, CallError, CallId, Event, Kind, Machine, Plan, Report, Seen, View};
use super::protocol::Step;

/// A rollout that a command drives.
#[derive(Debug)]
pub struct Sequence {
    machine: Machine,
    actions: VecDeque<Action>,
    outstanding: CallId,
    /// The lines of the record that were returned.
    shown: usize,
}

/// What the command must do next.
#[derive(Debug, PartialEq)]
pub enum Next {
    /// Show this line.
    Show(String),
    /// Have the node take the step, and call [`Sequence::returned`].
    Call(String, Step),
    /// Make the node the writer, and call [`Sequence::returned`].
    HandOver(String),
    /// Call [`Sequence::observed`], after a moment.
    Observe,
    /// Nothing. After a failure, the undo has ended too.
    End(Result<(), String>),
}

impl Sequence {
    /// `nodes` are in the order of their turns.
    pub fn new(kind: Kind, nodes: Vec<String>) -> Self {
        let mut machine = Machine::unrecorded(Plan::of(kind, nodes), Instant::now());
        let actions = machine.step(Event::Started, Instant::now()).into();
        Self {
            machine,
            actions,
            outstanding: CallId::default(),
            shown: 0,
        }
    }

    /// Advances to the next thing that the command must do.
    pub fn advance(&mut self) -> Next {
        let record = self.machine.record();
        if let Some(line) = record.steps.get(self.shown) {
            self.shown += 1;
            return Next::Show(line.text.clone());
        }
        match self.actions.pop_front() {
            Some(Action::Call(id, node, request)) => {
                self.outstanding = id;
                Next::Call(node, request.step)
            }
            Some(Action::HandOver(id, node)) => {
                self.outstanding = id;
                Next::HandOver(node)
            }
            Some(Action::Store(_)) => unreachable!("only a deployment has a stored record"),
            None if self.machine.has_ended() => Next::End(record.error.clone().map_or(Ok(()), Err)),
            None => Next::Observe,
        }
    }

    /// Reports the result of the last call or handover.
    pub fn returned(&mut self, result: Result<(), String>) {
        self.step(Event::Returned(
            self.outstanding,
            result.map_err(CallError::of),
        ));
    }

    /// Reports the writer, and the nodes that run and are as fit as before the rollout.
    pub fn observed(&mut self, writer: Option<String>, fit: &[String]) {
        let see = |node: &String| {
            let mut report = Report {
                is_in_rotation: true,
                ..Report::default()
            };
            report.fitness.is_writer = writer.as_ref() == Some(node);
            (node.clone(), Seen::Up(Box::new(report)))
        };
        self.step(Event::Observed(View {
            asked: Instant::now(),
            nodes: fit.iter().map(see).collect(),
            responses: BTreeMap::new(),
            named_writer: writer,
            term: None,
            is_superseded: false,
        }));
    }

    fn step(&mut self, event: Event) {
        self.actions
            .extend(self.machine.step(event, Instant::now()));
    }
}
