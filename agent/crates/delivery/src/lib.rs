//! Delivery of data to named nodes and to external HTTP services.
//!
//! - `sync_tasks`: JobFirst-compatible tasks that write one document and wait until the target
//!   nodes have it on disk. The node that accepts a task runs it.
//! - `sinks`: change data capture from a table or collection to an HTTP receiver. One node owns
//!   each sink, chosen by rendezvous hashing.
//!
//! Both keep their state in replicated records, so another node can take over. The HTTP handlers
//! are not here: the `api` crate calls into these modules.

pub mod sinks;
pub mod sync_tasks;
