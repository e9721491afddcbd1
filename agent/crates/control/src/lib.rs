//! Cluster-wide control state: replicated records, operator decisions, keys and access.
//!
//! The foundation:
//! - `records`: typed records in reserved collections of the document store.
//! - `owner`: rendezvous hashing, which picks the node that runs a cluster-wide job.
//! - `rpc`: calls between agents, for state that is not replicated.
//!
//! Features built on it:
//! - `operations`: operator decisions about nodes, and the audit log.
//! - `keys`: the cluster keys, their rotation, and join tokens.
//! - `access`: access tokens, tenants and quotas.
//! - `servers`, `sessions`: registered app servers, and session consistency.
//! - `maintenance`, `scrub`: restore, repair, quarantined writes and background verification.
//! - `clock`: refuses writes while this node's clock is ahead.
//!
//! Helpers for the crates above this one:
//! - `monitor`, `spans`: how a feature reports findings, metrics and trace spans.
//! - `command`, `host`, `names`: subprocesses, host resources and DNS.
//!
//! The HTTP handlers are not here: the `api` crate calls into these modules.

pub mod access;
pub mod clock;
pub mod command;
pub mod host;
pub mod keys;
pub mod maintenance;
pub mod monitor;
pub mod names;
pub mod operations;
pub mod owner;
pub mod records;
pub mod rpc;
pub mod scrub;
pub mod servers;
pub mod sessions;
pub mod spans;
#[doc(hidden)]
pub mod testing;
