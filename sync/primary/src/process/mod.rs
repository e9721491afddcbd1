//! Other programs.
//!
//! - `tool`: a program that runs as the owner of the data directory.
//! - `server`: a server that the agent supervises.

pub(crate) mod server;
pub(crate) mod tool;
