//! Cluster-wide control state: replicated records, operator decisions, keys and access.
//!
//! The foundation:
//! - `records`: typed records in reserved collections of the document store.
//! - `owner`: rendezvous hashing, which picks the node that runs a cluster-wide job.
//! - `rpc`: calls between agents, for state that is not replicated.
//! - `conditions`: what each part of each node's agent has observed, from which the node's candidacy follows.
//! - `health`: the verdict on this node's app, which follows from its conditions.
//!
//! Features built on it:
//! - `operations`: operator decisions about nodes, and the audit log.
//! - `keys`: the cluster keys, their rotation, and join tokens.
//! - `generation`: tells a recovered cluster from the one that it replaces.
//! - `access`: access tokens, tenants and quotas.
//! - `servers`, `sessions`: registered app servers, and session consistency.
//! - `maintenance`, `scrub`: restore, repair, quarantined writes and background verification.
//! - `clock`: refuses writes while this node's clock is ahead.
//!
//! Interfaces that these features share with the crates above this one:
//! - `checks`: the rules that `status`, `doctor` and the set-up share.
//! - `instrumentation`: how a feature reports findings, metrics and trace spans.
//! - `os`: DNS, host resources and subprocesses.
//!
//! The HTTP handlers are not here: the `api` crate calls into these modules.

pub mod access;
pub mod checks;
pub mod clock;
pub mod conditions;
pub mod generation;
pub mod health;
pub mod instrumentation;
pub mod keys;
pub mod maintenance;
pub mod operations;
pub mod os;
pub mod owner;
pub mod records;
pub mod rpc;
pub mod scrub;
pub mod servers;
pub mod sessions;
pub mod testing;
