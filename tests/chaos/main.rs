//! Network faults between hosts: real binaries in network namespaces on a bridge.
//!
//! Each test has its own cluster with one node per host ([`world`]). It injects one kind of fault
//! and observes members, documents and proxied requests from outside, as a user would. [`watcher`]
//! records each node's view of the others. Tests run in parallel, each on its own bridge.
//!
//! If network namespaces cannot be created, a test prints `skipped` with the reason, or fails if
//! `CI` is set. `CHAOS_LOSS_SECONDS` sets the duration of the packet loss test.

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
