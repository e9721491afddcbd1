//! The replicated state of links. Other versions read these formats: only add fields.
//!
//! A link's record is written when it is created and when its invitation is used, so that no later write can undo
//! its removal. Everything else is in one record per node, and is merged when read.

use basic_agent_cluster::keys::data::Encrypted;
use basic_agent_cluster::records::Table;
use basic_agent_types::links::{LinkGrant, LinkHealth};
use basic_rows::Position;
use basic_sync::link::Hold;
use serde::{Deserialize, Serialize};

/// By link id.
pub(super) const LINKS: Table = Table::new("agent.state.links");
pub(super) const HOLDS: Table = Table::new(basic_sync::link::HOLDS);
/// By `ID/NODE`.
pub(super) const NODES: Table = Table::new("agent.state.link-nodes");

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Link {
    pub(super) name: String,
    pub(super) grant: LinkGrant,
    /// Whether this cluster issued the invitation.
    pub(super) inviter: bool,
    pub(super) remote: Option<String>,
    /// The invitation has been used.
    pub(super) established: bool,
    pub(super) expires: u64,
    pub(super) invitation: Encrypted,
    /// Replaces the invitation. The joining cluster chooses it.
    pub(super) secret: Option<Encrypted>,
    pub(super) own_addresses: Vec<String>,
    pub(super) dial_addresses: Vec<String>,
}

/// The two kinds of data. A two-way link has roles for rows only.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Stream {
    Documents,
    Rows,
}

/// Which cluster may write. Both clusters adopt the greatest role that they have seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Role {
    /// The number of promotions.
    pub(super) term: u64,
    /// False while the former primary hands over.
    pub(super) settled: bool,
    pub(super) inviter_is_primary: bool,
    pub(super) forced: bool,
}

/// Operators' decisions. Each field merges by maximum; the switches carry the time of their last change.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Control {
    pub(super) role: Role,
    pub(super) paused: (u64, bool),
    pub(super) adopt: (u64, bool),
}

/// What one node knows about a link.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NodeState {
    pub(super) control: Control,
    /// Set while the node carries the link. If there are two sessions, the one with the greater id
    /// ends.
    pub(super) session: Option<u64>,
    pub(super) connected_at: u64,
    pub(super) received_until: Option<u64>,
    pub(super) delivered_until: Option<u64>,
    /// Why the session transfers less than it should.
    pub(super) problem: Option<String>,
    /// When and why the last connection failed, and whether it was refused.
    pub(super) failure: Option<(u64, String, bool)>,
    pub(super) remote: Option<LinkHealth>,
    pub(super) remote_addresses: Vec<String>,
    /// Bytes and changes.
    pub(super) sent: (u64, u64),
    pub(super) received: (u64, u64),
}

/// The store's hold, and the same two steps for the database.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct StoredHold {
    #[serde(flatten)]
    pub(super) documents: Hold,
    pub(super) released_rows: Position,
    pub(super) pending_rows: Position,
}

impl Link {
    pub(super) fn has_roles(&self, stream: Stream) -> bool {
        match stream {
            Stream::Documents => !self.grant.two_way,
            Stream::Rows => self.grant.database,
        }
    }

    pub(super) fn is_primary(&self, role: Role) -> bool {
        role.inviter_is_primary == self.inviter
    }

    pub(super) fn is_standby(&self, stream: Stream, role: Role) -> bool {
        self.established && self.has_roles(stream) && !(role.settled && self.is_primary(role))
    }

    pub(super) fn sends(&self, stream: Stream, role: Role) -> bool {
        self.flows(stream, role, self.inviter)
    }

    pub(super) fn receives(&self, stream: Stream, role: Role) -> bool {
        self.flows(stream, role, !self.inviter)
    }

    /// After the first promotion data flows both ways, since either cluster may hold writes that the other lacks.
    fn flows(&self, stream: Stream, role: Role, from_inviter: bool) -> bool {
        let is_linked = stream == Stream::Documents || self.grant.database;
        is_linked && (from_inviter || role.term > 0 || !self.has_roles(stream))
    }

    /// The earlier of the two times, over the directions in use. `None` until both are known.
    pub(super) fn synced_until(&self, role: Role, state: &NodeState) -> Option<u64> {
        let directions = [
            (self.sends(Stream::Documents, role), state.delivered_until),
            (self.receives(Stream::Documents, role), state.received_until),
        ];
        let used = directions.into_iter().filter(|(used, _)| *used);
        used.map(|(_, until)| until).min().flatten()
    }
}

impl Default for Role {
    fn default() -> Self {
        Self {
            term: 0,
            settled: true,
            inviter_is_primary: true,
            forced: false,
        }
    }
}

impl Control {
    pub(super) fn merge(self, other: Self) -> Self {
        Self {
            role: self.role.max(other.role),
            paused: self.paused.max(other.paused),
            adopt: self.adopt.max(other.adopt),
        }
    }
}

/// Sets a switch, later than its last change even if this clock is behind.
pub(super) fn set(switch: &mut (u64, bool), on: bool) {
    *switch = (super::now().max(switch.0 + 1), on);
}
