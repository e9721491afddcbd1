//! What this node makes of the other members' presence, and its streams to them.
//!
//! - [`peers`]: peer port streams for replication and large gossip frames.
//! - `known`: the other nodes, by gossip or by the roster.
//! - [`namesake`]: checks whether a joining node's id is in use.
//! - [`readiness`]: decides when a starting node has caught up.
//! - [`generations`]: notices that a recovery has replaced this cluster.
//! - [`attendance`]: reports another node's agent that does not come back.
//! - [`packet_loss`]: notices that this host's links lose packets.

pub mod attendance;
pub mod generations;
pub(crate) mod known;
pub mod namesake;
pub mod packet_loss;
pub mod peers;
pub mod readiness;
