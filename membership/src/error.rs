//! The errors of this crate: one enum for each kind of operation.
//!
//! Every message tells the user what to do next. A failed operation changes nothing unless its
//! variant says otherwise. Invalid input from a peer never produces these errors: it is rejected,
//! counted and shown in [`Diagnostics`](crate::Diagnostics).

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use thiserror::Error;

use crate::name::{ClusterName, NodeId};

/// Why a string is not a valid node id or cluster name.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum NameError {
    /// The text is empty.
    #[error("the name is empty; use 1 to 64 of A-Z a-z 0-9 . _ -")]
    Empty,
    /// The text has more than 64 bytes.
    #[error("the name has {len} bytes; at most 64 are allowed")]
    TooLong {
        /// Length found, in bytes.
        len: usize,
    },
    /// The text contains a character that is not allowed.
    #[error("the name contains {found:?}; use only A-Z a-z 0-9 . _ -")]
    Character {
        /// The first character that is not allowed.
        found: char,
    },
}

/// Why this node's identity could not be read, created or advanced.
#[derive(Debug, Error)]
pub enum IdentityError {
    /// The data directory could not be created.
    #[error(
        "the data directory {} cannot be created; check its parent and its permissions",
        path.display()
    )]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The identity file exists and could not be read.
    #[error("the identity file {} cannot be read; check its permissions", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The identity file could not be written durably. The incarnation was not used.
    #[error(
        "the identity file {} cannot be written; check free space and permissions",
        path.display()
    )]
    Write {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The identity file is corrupt. A new id is never generated silently.
    #[error(
        "the identity file {} is corrupt ({what}); restore it from a backup, or, if this node may \
         rejoin as a new member, remove it and restart",
        path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        what: String,
    },
    /// The configured id is not the one that this data directory belongs to.
    #[error(
        "the configuration names this node {configured}, but {} belongs to node {persisted}; \
         configure {persisted}, or give {configured} a data directory of its own",
        path.display()
    )]
    OtherNode {
        /// The id from the configuration.
        configured: NodeId,
        /// The id in the file.
        persisted: NodeId,
        /// The file.
        path: PathBuf,
    },
    /// The system's random source failed.
    #[error("cannot generate a node id: the system's random source failed")]
    Random {
        /// The underlying error.
        source: getrandom::Error,
    },
}

/// Why the roster could not be read or written. Membership continues without it.
#[derive(Debug, Error)]
pub(crate) enum RosterError {
    /// The file exists but could not be read or quarantined. It is left untouched.
    #[error(
        "the roster {} cannot be read and will not be overwritten; check its permissions or move \
         it away, then restart the agent",
        path.display()
    )]
    Read {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file is corrupt and was quarantined.
    #[error(
        "the roster {} is corrupt ({what}) and was moved to {}; only cached peer addresses are \
         lost, and they are relearned when any seed responds",
        path.display(),
        quarantine.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The quarantine path.
        quarantine: PathBuf,
        /// What is wrong with it.
        what: String,
    },
    /// The file belongs to another cluster and was quarantined.
    #[error(
        "the roster {} belongs to cluster {of} and was moved to {}; unless this node was moved to \
         another cluster on purpose, correct [node] cluster",
        path.display(),
        quarantine.display()
    )]
    OtherCluster {
        /// The file.
        path: PathBuf,
        /// The quarantine path.
        quarantine: PathBuf,
        /// The cluster that it belongs to.
        of: ClusterName,
    },
    /// The file could not be written durably and is unchanged.
    #[error("the roster {} cannot be written; check free space and permissions", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

/// Why gossip could not be started.
#[derive(Debug, Error)]
pub enum JoinError {
    /// The advertised address cannot be reached by other nodes.
    #[error(
        "{advertise} cannot be advertised: {what}; set an address and port that other nodes can \
         reach"
    )]
    Advertise {
        /// The address.
        advertise: SocketAddr,
        /// What is wrong with it.
        what: &'static str,
    },
    /// A seed is neither `address:port` nor `name:port`.
    #[error(
        "seed {seed:?} is not of the form host:port, such as 10.0.0.2:9400 or \
         basic.example.org:9400"
    )]
    Seed {
        /// The seed as given.
        seed: String,
    },
    /// There are too many seeds.
    #[error("{count} seeds are configured; the limit is {max}, and one reachable seed is enough")]
    TooManySeeds {
        /// Seeds given.
        count: usize,
        /// Seeds allowed.
        max: usize,
    },
    /// A setting is out of range.
    #[error("{setting} is out of range: {allowed}")]
    Setting {
        /// Name of the field of [`Config`](crate::Config).
        setting: &'static str,
        /// The range.
        allowed: &'static str,
    },
    /// The initial metadata is invalid.
    #[error("this node's metadata cannot be announced")]
    Metadata(#[source] MetadataError),
    /// The socket, the thread or its runtime could not be set up.
    #[error("gossip could not be started: {what} failed")]
    Start {
        /// The step that failed.
        what: &'static str,
        /// The underlying error.
        source: io::Error,
    },
    /// chitchat failed to start.
    #[error("the gossip protocol could not be started: {reason}")]
    Protocol {
        /// chitchat's error message.
        reason: String,
    },
}

/// Why metadata could not be announced. The previous metadata stays in effect.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum MetadataError {
    /// The encoded metadata is too large for gossip.
    #[error(
        "the metadata takes {len} bytes, more than the {max} that gossip carries; use fewer \
         or shorter labels"
    )]
    TooLarge {
        /// Encoded size in bytes.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// One field is not valid.
    #[error("{field} is not valid: {what}")]
    Field {
        /// The field of [`Metadata`](crate::Metadata).
        field: &'static str,
        /// What is wrong with it and what is allowed.
        what: &'static str,
    },
    /// The node is leaving or has stopped; nothing more is announced.
    #[error("this node is leaving or has stopped; its metadata can no longer change")]
    Stopped,
}

/// Why a leave did not happen.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum LeaveError {
    /// Gossip has already stopped, by an earlier leave or stop.
    #[error("this node has already left or stopped")]
    Stopped,
}
