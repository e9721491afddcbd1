//! A node's data.
//!
//! - `history`: positions in the log, and whose log continues whose. No IO.
//! - `saved`: the names of the copies of data that was replaced.
//! - `directory`: the data directory, its membership in a cluster, and its replacement.

pub(crate) mod directory;
pub(crate) mod history;
pub(crate) mod saved;
