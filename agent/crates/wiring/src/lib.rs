//! Adapters between the crates, and decisions that need facts from more than one of them.
//!
//! - [`peers`]: peer port streams for replication and large gossip frames.
//! - [`routing`]: turns members into balancer endpoints and replication peers; `servers` does so for registered servers.
//! - [`targets`]: the addresses to which an app's requests may go.
//! - `tunnel`: connections to apps on other nodes, multiplexed over the peer port. [`relay`] is its server.
//! - `multiplex`: one connection to the writer's agent for all clients of the database or of Redis.
//! - `upstream`: connections to the local app, by host name, over TLS or over HTTP/2.
//! - `stores`: follows the members and accepts their connections, for the next four.
//! - `database`: members, streams and the proxy's write gate for database replication.
//! - [`primary`]: the same for topology `primary`.
//! - `databases`: one more instance of that for each further server.
//! - [`locality`]: makes the proxy prefer that topology's writer when the hosts are apart.
//! - [`directories`]: members, streams and the commands for replicated directories.
//! - [`redis`]: members, streams and the writer record for Redis.
//! - [`hold`]: holds responses until their files and SQLite commits are replicated.
//! - [`voting`]: members, streams and the file for the writer record.
//! - [`writer`]: the writer of any topology, and the gate of an app that runs only there.
//! - `packet_loss`: notices that this host's links lose packets.
//! - `attendance`: reports another node's agent that does not come back.
//! - [`isolation`]: keeps a starting node from serving a database that may be empty or stale.
//! - [`adoption`]: replaces a new node's own data with the cluster's.
//! - [`witnesses`]: remembers which absent members have no database.
//! - `forwarding`: reports a load balancer that the proxy does not trust.
//! - [`health`]: announces probe results as gossip metadata.
//! - [`namesake`]: checks whether a joining node's id is in use.
//! - [`choices`]: gives a joining node this one's settings.
//! - [`readiness`]: decides when a starting node has caught up.
//! - [`reload`], [`probes`]: apply changed settings to the running parts.
//! - `generations`: notices that a recovery has replaced this cluster.
//! - `rehearsal`: the settings of a node that must not act in its cluster's name.
//! - [`settings`]: converts the settings to each crate's configuration.

pub mod adoption;
pub mod attendance;
pub mod budget;
pub mod choices;
pub mod database;
pub mod databases;
pub mod directories;
pub mod error;
pub mod forwarding;
pub mod generations;
pub mod health;
pub mod hold;
pub mod isolation;
pub mod locality;
pub mod maintenance_page;
mod multiplex;
pub mod named_file;
pub mod namesake;
pub mod ownership;
pub mod packet_loss;
pub mod pause;
pub mod peers;
pub mod port_relay;
pub mod primary;
pub mod probes;
pub mod readiness;
pub mod redis;
pub mod rehearsal;
pub mod reload;
pub mod restores;
pub mod routing;
mod servers;
pub mod settings;
mod stores;
pub mod targets;
pub mod tasks;
mod tunnel;
mod upstream;
pub mod voting;
pub mod witnesses;
pub mod writer;

pub use tunnel::relay;
pub use upstream::tls::{EncryptedAppError, tls_trusting};

pub use tunnel::client::PortTunnels;
