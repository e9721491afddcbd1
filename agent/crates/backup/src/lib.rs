//! Backups and restores. This crate is internal to Basic Agent, and its paths may change in any release.
//!
//! In the agent:
//!
//! - [`storage`]: the objects in a bucket or a directory.
//! - `place`: whether this cluster, on these hosts, may store there.
//! - `generated_key`: the key of a backup directory for which the settings name none.
//! - [`schedule`]: takes the scheduled backups.
//! - [`continuous`]: ships the writer's log.
//! - `settings`, `shared_files`: store these when they change, each as a `series` of versions.
//! - `service`, `setup`: run these with the settings in force, and give a node those of `backup setup`.
//! - [`drill`]: restores the backups on trial.
//! - `standby`: applies another cluster's continuous backup.
//! - `unfinished`: reports a restore that has not finished.
//! - `unreplicated`: the app's state that no backup has, for their lists of omissions.
//! - [`safety`]: sums up how safe the data is.
//!
//! In a command's process:
//!
//! - `file`: reads and writes backup files.
//! - `restore`: brings their data back.
//!
//! Each store writes its own part of a backup: see `basic_sync::backup`, and the dumps and archives of `basic_sql`,
//! `basic_primary` and `basic_directories`.

mod console;
pub mod continuous;
pub mod drill;
mod error;
#[doc(hidden)]
pub mod file;
#[doc(hidden)]
pub mod generated_key;
#[doc(hidden)]
pub mod mirror;
mod place;
#[doc(hidden)]
pub mod restore;
pub mod safety;
pub mod schedule;
mod series;
#[doc(hidden)]
pub mod service;
mod settings;
#[doc(hidden)]
pub mod setup;
mod shared_files;
#[doc(hidden)]
pub mod standby;
pub mod storage;

use std::time::Duration;

#[doc(hidden)]
pub mod unfinished;
#[doc(hidden)]
pub mod unreplicated;

#[doc(hidden)]
pub use console::Console;
#[doc(hidden)]
pub use error::{Error, unusable};
pub use file::ArchiveError;

/// How long an agent may take to read or replace the whole database.
#[doc(hidden)]
pub const DATABASE_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// How long another agent may take to report its state.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
