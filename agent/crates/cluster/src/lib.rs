//! One running cluster, on which every feature builds. It connects membership, the stores and the balancer, which do
//! not know each other.
//!
//! The foundation:
//! - `records`: typed records in reserved collections of the document store.
//! - `owner`: rendezvous hashing, which picks the node that runs a cluster-wide job.
//! - `rpc`: calls between agents, for state that is not replicated.
//! - `conditions`: what each part of each node's agent has observed, from which the node's candidacy follows.
//! - `health`: the verdict on this node's app, which follows from its conditions.
//! - `tasks`, `error`: the named background tasks, and the errors that end the agent.
//!
//! The adapters between the lower crates:
//! - `members`: the other members' presence, this node's readiness, and the streams to them.
//! - `stores`: gives the voter and each replicated store its members and connections, and holds responses for them.
//! - `writer`: the writer of any topology, and the gate of an app that runs only there.
//! - `routing`: turns members into balancer endpoints and replication peers.
//! - `upstream`: connections to the local app, by host name, over TLS or over HTTP/2.
//! - `tunnel`: carries requests and forwarded ports between agents.
//! - `settings`: converts the settings to each crate's configuration, reloads them, and hands them to a new node.
//!
//! Cluster-wide state:
//! - `operations`: operator decisions about nodes, and the audit log.
//! - `keys`: the cluster keys, their rotation, and join tokens.
//! - `generation`: distinguishes a recovered cluster from the one that it replaces.
//! - `access`: access tokens, tenants and quotas.
//! - `servers`, `sessions`: registered app servers, and session consistency.
//! - `maintenance`, `scrub`: restore, repair, quarantined writes and background verification.
//! - `clock`: refuses writes while this node's clock is ahead.
//!
//! The interfaces through which features meet:
//! - `backups`: what other features need of the backups.
//! - `instrumentation`: how a feature reports findings, metrics, log lines and trace spans, and the agent's own logging.
//! - `console`: how a long operation reports to the operator who waits for it.
//!
//! What the crates above share:
//! - `checks`, `advice`: the rules of `status`, `doctor` and the set-up, and the commands that a finding advises.
//! - `client`, `outbound`: the HTTP clients for an agent's API, and for other services.
//! - `os`: DNS, host resources and subprocesses.
//! - `testing`: fixtures for unit tests.
//!
//! The HTTP handlers are not here: the `api` crate calls into these modules.

pub mod access;
pub mod advice;
pub mod backups;
pub mod checks;
pub mod client;
pub mod clock;
pub mod conditions;
pub mod console;
pub mod error;
pub mod generation;
pub mod health;
pub mod instrumentation;
pub mod keys;
pub mod maintenance;
pub mod members;
pub mod operations;
pub mod os;
pub mod outbound;
pub mod owner;
pub mod records;
pub mod routing;
pub mod rpc;
pub mod scrub;
pub mod servers;
pub mod sessions;
pub mod settings;
pub mod stores;
pub mod tasks;
pub mod testing;
pub mod tunnel;
pub mod upstream;
pub mod writer;
