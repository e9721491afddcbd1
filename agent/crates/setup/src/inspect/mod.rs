//! Finds where a running app keeps its state, from `/proc` and the file system.
//!
//! The inspection blocks, and only reads: no process is traced, signalled or contacted.
//!
//! - [`process`], [`sockets`]: what the kernel shows.
//! - [`app`]: the processes behind a URL, and the files and connections that they have open.
//! - [`service`]: the database servers and Redis at the other end of those connections.
//! - [`roots`], [`files`]: the directories that may be the app's, and what it has written there.
//! - [`names`]: the conventions of file and program names on which those rest.
//! - [`coverage`]: which of that state no setting covers.
//! - [`periodic`]: repeats that comparison while the agent runs.

pub mod app;
pub mod coverage;
pub mod files;
pub mod names;
pub mod periodic;
pub mod process;
pub mod roots;
pub mod service;
pub mod sockets;
