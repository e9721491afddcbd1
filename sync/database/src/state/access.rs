//! What the relay and the proxy may do, as it follows from the view.

use std::collections::BTreeSet;

use basic_database_types::Error;
use basic_writer::{Confirmation, Version};

/// The state that each relayed connection watches. It changes rarely.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Access {
    /// Where a new request goes.
    pub(crate) route: Route,
    /// Where a new database connection goes. It differs while a handover waits for requests or processes.
    pub(crate) database_route: Route,
    /// The current term. Connections of other terms must end.
    pub(crate) term: Option<Version>,
    /// The term in which this node's server may respond to clients, and its port.
    pub(crate) serving: Option<(Version, u16)>,
    /// The processes that run only on the writer may run on this node.
    pub(crate) permits_processes: bool,
    /// The relay must hold the server's responses.
    pub(crate) holding: bool,
    pub(crate) confirmers: Confirmation,
    /// The peers whose status arrives.
    pub(crate) peers: BTreeSet<String>,
}

/// Where a new client goes.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum Route {
    /// A writer is about to open.
    #[default]
    Pending,
    Open(String),
    Refused(Error),
}

impl Access {
    /// Whether that standby's confirmation lets a commit return.
    pub(crate) fn may_confirm(&self, node: &str) -> bool {
        match &self.confirmers {
            Confirmation::ByOneOf(nodes) => nodes.iter().any(|member| member.name == node),
            other => *other == Confirmation::NotRequired,
        }
    }
}
