//! Other programs.
//!
//! - `image`: the copy of a container image, whose programs run inside it.
//! - `tool`: a program that runs as the owner of the data directory.
//! - `server`: a server that the agent supervises.
//! - `scratch`: a server that no client reaches.

pub mod image;
pub(crate) mod scratch;
pub mod server;
pub mod tool;
