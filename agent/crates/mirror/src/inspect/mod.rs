//! Finds where a running app keeps its state, from the facts of [`basic_os::host`].
//!
//! The inspection blocks, and only reads: no process is traced, signalled or contacted. [`crate::inventory`] and
//! [`crate::coverage`] build on it.
//!
//! - [`app`]: the processes behind a URL, and the files and connections that they have open. [`account`]: their accounts.
//! - [`service`]: the database servers and Redis at the other end of those connections.
//! - [`roots`], [`files`]: the directories that may be the app's, and what it has written there.
//! - [`tracked`], [`suggest`]: the files that git tracks, and what a path suggests about a file.
//! - [`units`], [`crontab`], [`neighbors`]: what else this host runs. [`marks`] decides which of that is the app's, and
//!   [`unmanaged`] names what the agent does not run.
//! - [`cron_environment`]: the variables that a crontab line gets.
//! - [`containers`], [`mounted`], [`volumes`]: the containers of a Compose project, what they can write, and their
//!   neighbours. [`report`] has the result.
//! - [`recipes`]: what is known about particular apps.
//! - [`findings`]: the words of the warnings.

pub mod account;
pub mod app;
pub mod containers;
pub mod cron_environment;
pub mod crontab;
pub mod files;
pub mod findings;
pub mod marks;
pub mod mounted;
pub mod neighbors;
pub mod recipes;
pub mod report;
pub mod roots;
pub mod service;
pub mod suggest;
pub mod tracked;
pub mod units;
pub mod unmanaged;
pub mod volumes;
