//! The connections of clients and standbys, which reach a server only through the agents.
//!
//! - `transport`: listeners, limits and copy loops.
//! - `replication`, `peers`: a standby's connection to its source, and connections to other agents.
//! - `cancellation`: holds a response that may depend on a commit which no standby has.
//! - `socket_login`, `clients`: a client's connection to the writer's server.

pub(crate) mod cancellation;
mod clients;
pub(crate) mod peers;
pub(crate) mod replication;
mod socket_login;
pub(crate) mod transport;
