//! The operating system's services. Nothing here knows about the cluster.
//!
//! - `addresses`: this host's own IP addresses.
//! - `app_account`: the app's account, for a root agent's hooks and shared files.
//! - [`dns`]: resolves host names in the background.
//! - [`resources`]: disk space, the limit of open files, and this process's CPU time and memory.
//! - [`subprocess`]: runs a configured command with a time limit.

pub mod addresses;
pub mod app_account;
pub mod dns;
pub mod resources;
pub mod subprocess;
