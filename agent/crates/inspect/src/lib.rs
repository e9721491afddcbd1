//! Finds where a running app keeps its state, from `/proc` and the file system.
//!
//! Everything here blocks, and only reads: no process is traced, signalled or contacted.
//!
//! - [`process`], [`sockets`]: what the kernel shows.
//! - [`app`]: the processes behind a URL, and the files and connections that they have open.
//! - [`service`]: the database servers and Redis at the other end of those connections.
//! - [`roots`], [`files`]: the directories that may be the app's, and what it has written there.
//! - [`names`]: the conventions of file and program names on which those rest.
//! - [`coverage`]: which of that state no setting covers.
//! - [`installation`]: what the set-up has recorded about the app.

pub mod app;
pub mod coverage;
pub mod files;
pub mod installation;
pub mod names;
pub mod process;
pub mod roots;
pub mod service;
pub mod sockets;
