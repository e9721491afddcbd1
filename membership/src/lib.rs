//! Cluster membership: the nodes, their states and their addresses.
//!
//! This is the only crate that uses chitchat. It runs the gossip protocol on a dedicated thread,
//! over encrypted datagrams, and provides a snapshot of the members, an event stream and graceful
//! leave. It knows nothing of streams and TLS (the agent's peer port), documents (the sync crate)
//! or request targets (the balancer).
//!
//! | module | contents |
//! |---|---|
//! | [`cluster`] | the entry point: the [`Cluster`] handle |
//! | [`config`] | settings and their measured defaults |
//! | [`name`] | [`NodeId`] and [`ClusterName`], validated on construction |
//! | [`identity`] | [`Identity`]: the persisted id and the [`Incarnation`] that only grows |
//! | [`metadata`] | [`Metadata`]: what a node announces about itself, and its encoding in gossip |
//! | [`member`] | [`Member`], [`Members`] and the [`MemberState`] machine |
//! | [`directive`] | [`Directive`]: operator overrides for a node, and the [`JoinMark`] |
//! | [`roster`] | [`RosterEntry`]: every member ever seen, kept on disk, used as seeds |
//! | [`clock`] | [`ClockOffset`]: how far another node's clock is from ours |
//! | [`event`] | [`Event`] and the bounded [`EventStream`] |
//! | [`leave`] | confirmation of a graceful leave, and its report |
//! | [`diagnostics`] | counters, rejected datagrams, the node's own delays |
//! | [`transport`] | keys, encrypted frames, replay windows, the checks before chitchat reads a byte |
//! | `gossip` | the driver: one task owns the state, restarts chitchat if it panics |
//! | `view` | the pure state machine from observations and directives to members and events |
//! | `heartbeat`, `stall`, `seeds` | heartbeat tracking, local stall detection, seed resolution |
//!
//! For an incoming message, `transport` decrypts, authenticates and validates it, chitchat merges
//! it, `gossip` observes chitchat's state, `view` turns the difference into events.

#![forbid(unsafe_code)]

pub mod clock;
pub mod cluster;
pub mod config;
pub mod diagnostics;
pub mod directive;
pub mod error;
pub mod event;
mod gossip;
mod heartbeat;
pub mod identity;
pub mod leave;
pub mod member;
pub mod metadata;
pub mod name;
pub mod roster;
mod seeds;
mod stall;
#[cfg(test)]
mod testing;
pub mod transport;
mod view;

pub use clock::ClockOffset;
pub use cluster::Cluster;
pub use config::Config;
pub use diagnostics::{
    Claimant, ContestedId, Diagnostics, IdentityConflict, RejectReason, Rejection,
};
pub use directive::{Directive, Directives, JoinMark};
pub use error::{IdentityError, JoinError, LeaveError, MetadataError, NameError};
pub use event::{Cause, Event, EventKind, EventStream, Lagged};
pub use identity::{Identity, Incarnation};
pub use leave::LeaveReport;
pub use member::{Member, MemberState, Members};
pub use metadata::{AnnouncedState, AppInfo, Hold, Metadata};
pub use name::{ClusterName, NodeId};
pub use roster::RosterEntry;
pub use transport::keyring::{GossipKey, KeyId, KeyIdError, Keyring, KeyringError};
pub use transport::large_frames::{
    FRAME_LEN_MAX, LargeFrameError, LargeFrameLink, LargeFrames, ReceivedFrame,
};
