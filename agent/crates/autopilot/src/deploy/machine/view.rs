//! What the coordinator has observed of the nodes at one time.

use std::collections::BTreeMap;
use std::time::Instant;

use basic_agent_api_types::autopilot::ServiceProcess;

use crate::deploy::protocol::Fitness;
use crate::error_rate::Responses;

#[derive(Clone, Debug)]
pub(in crate::deploy) struct View {
    /// When the nodes were asked. A view says nothing about what has ended after this.
    pub(in crate::deploy) asked: Instant,
    /// Every node of the plan.
    pub(in crate::deploy) nodes: BTreeMap<String, Seen>,
    /// What each node's app has responded since the previous view.
    pub(in crate::deploy) responses: BTreeMap<String, Responses>,
    /// The node that the writer record names. It may not accept writes yet.
    pub(in crate::deploy) named_writer: Option<String>,
    /// A later deployment has begun, because its coordinator took this one's for dead.
    pub(in crate::deploy) is_superseded: bool,
}

#[derive(Clone, Debug)]
pub(in crate::deploy) enum Seen {
    Up(Box<Report>),
    /// It seems to be up, and a call has failed. Nothing follows from that about its state.
    Silent,
    Down,
}

#[derive(Clone, Debug, Default)]
pub(in crate::deploy) struct Report {
    pub(in crate::deploy) fitness: Fitness,
    /// Its app, services and jobs.
    pub(in crate::deploy) services: Vec<ServiceProcess>,
    /// By its candidacy, the election would let it keep the writer's role.
    pub(in crate::deploy) is_eligible: bool,
    /// The coordinator's proxy sends it requests, or an operator has taken it out of rotation.
    pub(in crate::deploy) is_in_rotation: bool,
}

impl View {
    pub(super) fn report(&self, node: &str) -> Option<&Report> {
        match self.nodes.get(node)? {
            Seen::Up(report) => Some(report),
            Seen::Silent | Seen::Down => None,
        }
    }

    pub(super) fn is_down(&self, node: &str) -> bool {
        matches!(self.nodes.get(node), Some(Seen::Down))
    }

    pub(super) fn is_writer(&self, node: &str) -> bool {
        self.report(node).is_some_and(|it| it.fitness.is_writer)
    }
}
