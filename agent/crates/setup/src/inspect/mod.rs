//! Finds where a running app keeps its state, from `/proc`, the file system and systemd.
//!
//! The inspection blocks, and only reads: no process is traced, signalled or contacted.
//!
//! - [`process`], [`sockets`]: what the kernel shows.
//! - [`app`]: the processes behind a URL, and the files and connections that they have open.
//! - `front`: the web server before the app, by its configuration.
//! - `units`, `crontab`, `neighbors`: what else this host runs. `marks` decides which of that is the app's.
//! - `cron_environment`: the variables that a crontab line gets.
//! - `containers`, `mounted`, `volumes`: the containers of a Compose project, what they can write, and their neighbours.
//! - [`service`]: the database servers and Redis at the other end of those connections.
//! - [`roots`], [`files`]: the directories that may be the app's, and what it has written there.
//! - `uncopied`: what replicated directories hold, and their copies lack.
//! - [`names`]: the conventions of file and program names on which those rest.
//! - [`coverage`]: which of that state, and of the inventory's, no setting covers. `findings` words that. `unmanaged`: which of those programs the agent does not run.
//! - [`periodic`]: repeats that comparison while the agent runs.

pub mod app;
pub(crate) mod containers;
pub mod coverage;
pub(crate) mod cron_environment;
pub(crate) mod crontab;
pub mod files;
pub(crate) mod findings;
pub(crate) mod front;
pub(crate) mod marks;
pub(crate) mod mounted;
pub mod names;
pub(crate) mod neighbors;
pub mod periodic;
pub mod process;
pub mod roots;
pub mod service;
pub mod sockets;
mod uncopied;
pub(crate) mod units;
pub(crate) mod unmanaged;
#[doc(hidden)]
pub mod update;
pub(crate) mod volumes;
