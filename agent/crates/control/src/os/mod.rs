//! The operating system's services. Nothing here knows about the cluster.
//!
//! - [`dns`]: resolves host names in the background.
//! - [`resources`]: disk space, the limit of open files, and this process's CPU time and memory.
//! - [`subprocess`]: runs a configured command with a time limit.

pub mod dns;
pub mod resources;
pub mod subprocess;
