//! Finds where a running app keeps its state, from the facts of `basic_agent_host`.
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
//! - `inventory`: gives each place of the app's files a class. `recipes`: what is known about particular apps.
//! - `site`: the web server, the firewall and the site's addresses. `fetch`: a request to the app.
//! - [`periodic`]: repeats that comparison while the agent runs, after a signal or when `activity` calls for it.

mod activity;
pub mod app;
#[doc(hidden)]
pub mod containers;
pub mod coverage;
#[doc(hidden)]
pub mod cron_environment;
#[doc(hidden)]
pub mod crontab;
mod error;
#[doc(hidden)]
pub mod fetch;
pub mod files;
#[doc(hidden)]
pub mod findings;
#[doc(hidden)]
pub mod front;
#[doc(hidden)]
pub mod inventory;
#[doc(hidden)]
pub mod marks;
#[doc(hidden)]
pub mod mounted;
pub mod names;
#[doc(hidden)]
pub mod neighbors;
mod pacing;
pub mod periodic;
#[doc(hidden)]
pub mod recipes;
pub mod roots;
pub mod service;
#[doc(hidden)]
pub mod site;
mod uncopied;
#[doc(hidden)]
pub mod units;
#[doc(hidden)]
pub mod unmanaged;
#[doc(hidden)]
pub mod update;
#[doc(hidden)]
pub mod volumes;

pub use basic_agent_host::{process, sockets};
#[doc(hidden)]
pub use basic_agent_wiring::ownership;
#[doc(hidden)]
pub use error::Error;

/// What the set-up has recorded about the app.
pub mod installation {
    pub use basic_agent_config::Installation;
}
