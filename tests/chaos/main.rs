//! Faults between hosts: real binaries in network namespaces on a bridge.
//!
//! Each test has a cluster of its own, one node per host ([`world`]), injects one kind of fault,
//! and observes it from outside as a user does: members, documents, requests through the proxies
//! ([`watcher`] records every state that any node sees of any other). Several run side by side,
//! each on a bridge of its own.
//!
//! Where network namespaces cannot be made, a test says `skipped` with the reason;
//! where the variable `CI` is set it fails instead. `CHAOS_LOSS_SECONDS` makes the
//! test of packet loss longer.

mod copied;
mod hosts;
mod in_flight;
mod ipv6;
mod isolation;
mod loss;
mod names;
mod one_way;
mod relayed;
mod seeds;
mod split;
mod stalls;
mod watcher;
mod world;
