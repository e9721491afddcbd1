//! The proxy over real sockets on loopback, between raw clients and raw servers.
//!
//! `harness/` holds the three of them: a client that sees every byte, servers that misbehave on
//! demand, and a proxy over some of these. One module for each promise of the proxy.

#![forbid(unsafe_code)]

mod access_log;
mod balancing;
mod bodies;
mod budgets;
mod buffering;
mod forwarding;
mod harness;
mod holds;
mod http2;
mod limits;
mod probing;
mod responses;
mod retries;
mod routes;
mod secure;
mod shutdown;
mod site;
mod strictness;
mod targets;
mod upgrades;
mod writes;
