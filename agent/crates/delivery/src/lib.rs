//! Delivery of data to named nodes, to external HTTP services and to other clusters.
//!
//! - `sync_tasks`: JobFirst-compatible tasks that write one document and wait until the target
//!   nodes have it on disk. The node that accepts a task runs it.
//! - `sinks`: change data capture from a table or collection to an HTTP receiver. One node owns
//!   each sink, chosen by rendezvous hashing.
//! - `links`: asynchronous replication of chosen data between clusters, with their trust and their roles as the primary
//!   cluster and the standby cluster.
//!
//! All three keep their state in replicated records, so another node can take over. The HTTP handlers
//! are not here: the `api` crate calls into these modules.

pub mod links;
pub mod sinks;
pub mod sync_tasks;
