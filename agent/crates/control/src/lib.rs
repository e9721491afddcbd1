//! Replicated records, operator decisions, keys and access.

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
