//! Diagnostics for members that cannot find each other.
//!
//! [`Diagnostics`] is a snapshot for operators: gossip sent, received and rejected, this node's own
//! delays, and unresponsive seeds. Rejections are kept for the last [`REJECTIONS_MAX`] pairs of
//! source and reason, so a mismatched secret or cluster name does not fail silently. Warnings are
//! logged once per pair per [`WARN_INTERVAL`], up to a total of [`WARNINGS_MAX`] per interval. All
//! state is bounded.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use crate::clock::ClockOffset;
use crate::identity::Incarnation;
use crate::name::{ClusterName, NodeId};

pub(crate) mod journal;

/// Maximum number of (source, reason) pairs that are kept.
pub const REJECTIONS_MAX: usize = 64;
/// Minimum interval between warnings for the same source and reason.
pub const WARN_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum number of warnings about rejected frames per interval.
pub const WARNINGS_MAX: u32 = 10;

/// Why a frame was rejected. A rejected frame changes no state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RejectReason {
    /// The data is not a gossip frame of this version.
    NotGossip,
    /// The frame is encrypted with a key that is not installed here.
    OtherSecret,
    /// The frame was tampered with, or created without the key it names.
    Forged,
    /// The sender has the same secret but a different cluster name.
    OtherCluster,
    /// The frame was already received, or is older than the replay window.
    Replayed,
    /// The sender's incarnation is older than one seen before. Either the frame is a replay, or the
    /// agent lost its data directory and its clock went back.
    FormerLife,
    /// The frame is addressed to another node.
    Misaddressed,
    /// The sender advertises the peer address of another live node.
    AddressTaken,
    /// The frame is authentic but violates the protocol.
    Faulty,
}

impl RejectReason {
    /// The kebab-case name used in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            RejectReason::NotGossip => "not-gossip",
            RejectReason::OtherSecret => "other-secret",
            RejectReason::Forged => "forged",
            RejectReason::OtherCluster => "other-cluster",
            RejectReason::Replayed => "replayed",
            RejectReason::FormerLife => "former-life",
            RejectReason::Misaddressed => "misaddressed",
            RejectReason::AddressTaken => "address-taken",
            RejectReason::Faulty => "faulty",
        }
    }
}

/// The frames rejected from one source for one reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    /// The source address of the datagrams. It may be spoofed unless the sender is known.
    pub source: SocketAddr,
    /// Why they were rejected.
    pub reason: RejectReason,
    /// The authenticated sender of the last frame.
    pub sender: Option<NodeId>,
    /// The cluster of the last frame's sender, if it differs from ours.
    pub cluster: Option<ClusterName>,
    /// The violated rule for [`RejectReason::Faulty`], or the address for [`RejectReason::AddressTaken`].
    pub detail: Option<String>,
    /// The number of rejected frames.
    pub count: u64,
    /// When the first frame arrived.
    pub first: SystemTime,
    /// When the last frame arrived.
    pub last: SystemTime,
}

impl fmt::Display for Rejection {
    /// Describes the problem and how to fix it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let source = self.source;
        let sender: &dyn fmt::Display = match &self.sender {
            Some(sender) => sender,
            None => &"unknown",
        };
        match self.reason {
            RejectReason::NotGossip => write!(
                f,
                "a datagram from {source} is not gossip of this version; check what is running there"
            ),
            RejectReason::OtherSecret => write!(
                f,
                "a datagram from {source} could not be decrypted: that agent uses another peer \
                 secret; give both agents the same one"
            ),
            RejectReason::Forged => write!(
                f,
                "a datagram from {source} was altered in transit or created without the secret"
            ),
            RejectReason::OtherCluster => {
                let cluster = self.cluster.as_ref().map_or("another", ClusterName::as_str);
                write!(
                    f,
                    "agent {sender} at {source} has the same secret but belongs to cluster \
                     {cluster}; give both the same cluster name, or different secrets"
                )
            }
            RejectReason::Replayed => {
                write!(f, "a datagram of agent {sender} was replayed from {source}")
            }
            RejectReason::FormerLife => write!(
                f,
                "agent {sender} at {source} uses an outdated incarnation: either its data \
                 directory is new and its clock has gone back, or its traffic is being replayed; \
                 correct its clock and restart it"
            ),
            RejectReason::Misaddressed => {
                write!(
                    f,
                    "a datagram of agent {sender}, from {source}, was meant for another node"
                )
            }
            RejectReason::AddressTaken => {
                let address = self.detail.as_deref().unwrap_or("an address");
                write!(
                    f,
                    "agent {sender} at {source} advertises {address}, which is the peer port of \
                     another node; give it its own [peer] advertise. If it replaces that node, it \
                     is admitted once that node has been silent for a few seconds"
                )
            }
            RejectReason::Faulty => {
                let detail = self.detail.as_deref().unwrap_or("protocol violation");
                write!(
                    f,
                    "a message of agent {sender} at {source} was refused: {detail}"
                )
            }
        }
    }
}

/// Counters since gossip started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counters {
    /// Datagrams sent.
    pub datagrams_sent: u64,
    /// Datagrams received, including rejected ones.
    pub datagrams_received: u64,
    /// Bytes in datagrams sent.
    pub bytes_sent: u64,
    /// Bytes in datagrams received.
    pub bytes_received: u64,
    /// Frames handed to the connection path, which counts its own delivery failures.
    pub large_frames_sent: u64,
    /// Frames received by the connection path.
    pub large_frames_received: u64,
    /// Frames that could not be sent on either path.
    pub frames_dropped: u64,
    /// Gossip exchanges initiated by other nodes.
    pub exchanges_received: u64,
    /// Frames rejected, by reason.
    pub rejected: BTreeMap<RejectReason, u64>,
    /// Members reported by peers that were ignored because the member table was full.
    pub members_crowded_out: u64,
    /// Members reported by peers with implausible heartbeats.
    pub heartbeats_refused: u64,
    /// Peer metadata values that could not be parsed.
    pub metadata_refused: u64,
    /// Restarts of the gossip protocol.
    pub gossip_restarts: u64,
}

/// Another process with the id of this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdentityConflict {
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// Where its frames come from.
    pub address: SocketAddr,
    /// When it was last heard.
    pub last: SystemTime,
}

/// A node id used by several live processes, as seen by a third node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContestedId {
    /// The id.
    pub id: NodeId,
    /// The processes that use the id, ordered by incarnation. The last one takes precedence.
    pub claimants: Vec<Claimant>,
    /// When this node first saw more than one of them alive.
    pub since: SystemTime,
}

/// One of several processes with the same node id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Claimant {
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// The address of its peer port.
    pub address: SocketAddr,
}

/// A diagnostic snapshot for operators.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Diagnostics {
    /// The counters.
    pub counters: Counters,
    /// Rejected frames, most recent first.
    pub rejections: Vec<Rejection>,
    /// The delay of this node's last tick.
    pub tick_delay: Duration,
    /// The largest tick delay so far.
    pub tick_delay_max: Duration,
    /// Whether failure detection is deferred because this process stalled.
    pub removals_held: bool,
    /// Seeds given by address that have never responded.
    pub silent_seeds: Vec<SocketAddr>,
    /// Seed host names that currently fail to resolve, with the error.
    pub unresolved_seeds: BTreeMap<String, String>,
    /// Another process that announces this node's id.
    pub identity_conflict: Option<IdentityConflict>,
    /// Ids of other nodes that more than one live process uses.
    pub contested: Vec<ContestedId>,
    /// The median clock of all live members, including this node, minus this node's clock. `None`
    /// if no other clock was measured.
    pub clock_offset_median: Option<ClockOffset>,
    /// Time since another node last initiated an exchange with this one, which proves that the
    /// advertised address is reachable. `None` if none ever did.
    pub last_inbound: Option<Duration>,
    /// A description of the problem with the roster file, if any.
    pub roster_problem: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_reason_is_its_json() {
        for reason in [
            RejectReason::NotGossip,
            RejectReason::OtherSecret,
            RejectReason::Forged,
            RejectReason::OtherCluster,
            RejectReason::Replayed,
            RejectReason::FormerLife,
            RejectReason::Misaddressed,
            RejectReason::AddressTaken,
            RejectReason::Faulty,
        ] {
            let json = serde_json::to_string(&reason).unwrap();
            assert_eq!(json, format!("\"{}\"", reason.as_str()));
        }
    }
}
