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
//! - `site`: the web server, the firewall and the site's addresses. `fetch`: the reports of the local agent.
//! - [`periodic`]: repeats that comparison while the agent runs, after a signal or when `activity` calls for it.

mod activity;
pub mod app;
pub mod containers;
pub mod coverage;
pub mod cron_environment;
pub mod crontab;
mod error;
pub mod fetch;
pub mod files;
pub mod findings;
pub mod front;
pub mod inventory;
pub mod marks;
pub mod mounted;
pub mod names;
pub mod neighbors;
mod pacing;
pub mod periodic;
pub mod recipes;
pub mod roots;
pub mod service;
pub mod site;
mod uncopied;
pub mod units;
pub mod unmanaged;
pub mod update;
pub mod volumes;

pub use error::Error;
