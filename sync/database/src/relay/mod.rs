//! The connections of clients and standbys, which reach a server only through the agents.
//!
//! - `activity`: tells the probe that the server is in use.
//! - `transport`: listeners, limits and copy loops. `accepted` is a client that a listener yields.
//! - `socket`: keeps the Unix socket and its directory in place.
//! - `replication`, `peers`: a standby's connection to its source, and connections to other agents.
//! - `cancellation`: holds a response that may depend on a commit which no standby has.
//! - `weak_commits`: does the same for PostgreSQL's commits that were told not to wait.
//! - `clients`: leads a client to the writer's server, for the database and for Redis.
//! - `barrier`: holds a client's queries until the other nodes have this node's files.
//! - `container`: listeners inside the container that has the server's name.
//! - `account`, `socket_login`, `database`: the database's part of that.

mod accepted;
mod account;
pub(crate) mod activity;
mod barrier;
pub(crate) mod cancellation;
pub mod clients;
pub(crate) mod container;
mod database;
pub(crate) mod peers;
pub(crate) mod replication;
pub mod socket;
mod socket_login;
pub mod transport;
mod weak_commits;
