//! What the coordinator has observed of the nodes at one time.

use std::collections::BTreeMap;
use std::time::Instant;

use basic_agent_app::responses::Responses;
use basic_agent_types::autopilot::ServiceProcess;

use crate::rollout::protocol::Fitness;

#[derive(Clone, Debug)]
pub(crate) struct View {
    /// When the nodes were asked. A view says nothing about what has ended after this.
    pub(crate) asked: Instant,
    /// Every node of the plan.
    pub(crate) nodes: BTreeMap<String, Seen>,
    /// What each node's app has responded since the previous view.
    pub(crate) responses: BTreeMap<String, Responses>,
    /// The node that the writer record names. It may not accept writes yet.
    pub(crate) named_writer: Option<String>,
    /// The writer's term, as it was after the nodes had been asked. `None` if a store lacks a working writer.
    pub(crate) term: Option<u64>,
    /// A later deployment has begun, because its coordinator took this one's for dead.
    pub(crate) is_superseded: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum Seen {
    Up(Box<Report>),
    /// It seems to be up, and a call has failed. Nothing follows from that about its state.
    Silent,
    Down,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Report {
    pub(crate) fitness: Fitness,
    /// Its app, services and jobs.
    pub(crate) services: Vec<ServiceProcess>,
    /// Why it should not get the writer's role now, by its candidacy.
    pub(crate) obstacle: Option<String>,
    /// The same without the conditions that a new version may end.
    pub(crate) lasting_obstacle: Option<String>,
    /// The coordinator's proxy sends it requests, or an operator has taken it out of rotation.
    pub(crate) is_in_rotation: bool,
}

impl View {
    pub(super) fn report(&self, node: &str) -> Option<&Report> {
        match self.nodes.get(node)? {
            Seen::Up(report) => Some(report),
            Seen::Silent | Seen::Down => None,
        }
    }

    pub(super) fn has_other_rollout(&self) -> bool {
        self.nodes
            .keys()
            .filter_map(|node| self.report(node))
            .any(|report| report.fitness.has_other_rollout)
    }

    pub(super) fn is_down(&self, node: &str) -> bool {
        matches!(self.nodes.get(node), Some(Seen::Down))
    }

    pub(super) fn is_writer(&self, node: &str) -> bool {
        self.report(node)
            .is_some_and(|report| report.fitness.is_writer)
    }
}
