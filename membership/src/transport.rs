//! The gossip transport: encrypted frames over UDP, and over a connection where they are too large
//! for a datagram.
//!
//! Outgoing chitchat messages are encrypted. An incoming frame is accepted only if it decrypts, is
//! not a replay, is addressed to this node and cluster, and follows the protocol. Other frames are
//! counted, reported if the operator can act on them, and get no response. The one exception is an
//! agent that has the key but belongs to another cluster. It is notified at most once every few
//! seconds, so that both sides learn of the mistake.
//!
//! | module | what it owns |
//! |---|---|
//! | [`keyring`] | the keys, and their rotation |
//! | `sealed` | frame format and encryption |
//! | `replay` | which frames have been seen |
//! | `addresses` | the node and keys at each address |
//! | `clocks` | peer clock offsets |
//! | `inspect` | the rules that a message must obey before chitchat reads it |
//! | `validation` | all checks of an arriving frame, in their order; no IO |
//! | `endpoint` | the datagrams and the connection path |
//! | `probes` | a joining host's test of the port |
//! | `datagrams` | the interface to the network |
//! | `socket` | chitchat's view of the endpoint |
//! | [`large_frames`] | the interface to the agent's peer port |

pub(crate) mod addresses;
mod clocks;
pub(crate) mod datagrams;
pub(crate) mod endpoint;
#[cfg(test)]
pub(crate) mod forge;
pub(crate) mod inspect;
pub mod keyring;
pub mod large_frames;
pub mod probes;
mod replay;
pub(crate) mod sealed;
pub(crate) mod socket;
pub(crate) mod validation;

/// Maximum datagram size when a connection path exists. Small enough to avoid IP fragmentation.
pub const DATAGRAM_LEN_MAX: usize = 1200;
/// Maximum datagram size without a connection path. The network may fragment such datagrams.
pub const DATAGRAM_LEN_MAX_FRAGMENTED: usize = 60_000;
