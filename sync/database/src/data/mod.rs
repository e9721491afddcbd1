//! A node's data.
//!
//! - `history`: positions in the log, and whose log continues whose. No IO.
//! - `directory`: the data directory, its membership in a cluster, and its replacement.
//! - `reserve`: the space that keeps a server working on a full disk.
//! - `uninstalled`: tells a data directory that `uninstall` has given back from a wiped one.

pub mod directory;
pub(crate) mod history;
mod reserve;
pub(crate) mod uninstalled;
