//! Backups and restores.
//!
//! In the agent:
//!
//! - `storage`: the objects in a bucket or a directory.
//! - `place`: whether this cluster, on these hosts, may store there.
//! - `generated_key`: the key of a backup directory for which the settings name none.
//! - `schedule`: takes the scheduled backups.
//! - `continuous`: ships the writer's log.
//! - `settings`, `shared_files`: store these when they change, each as a `series` of versions.
//! - `mirror`: stores the mirror's objects, without knowing what they hold.
//! - `service`, `setup`: run these with the settings in force, and give a node those of `backup setup`.
//! - `drill`: restores the backups on trial.
//! - `standby`: applies another cluster's continuous backup.
//! - `unfinished`: reports a restore that has not finished.
//! - `safety`: sums up how safe the data is.
//!
//! In a command's process:
//!
//! - `file`: reads and writes backup files.
//! - `restore`: brings their data back.
//! - `error`: what can fail in these two.
//!
//! Each store writes its own part of a backup: see `basic_sync::backup`, and the dumps and archives of `basic_database`,
//! `basic_redis`, `basic_rows` and `basic_directories`. Other features meet this crate through
//! `basic_agent_cluster::backups`.

pub mod continuous;
pub mod drill;
mod error;
pub mod file;
pub mod generated_key;
pub mod mirror;
mod place;
pub mod restore;
pub mod safety;
pub mod schedule;
mod series;
pub mod service;
mod settings;
pub mod setup;
mod shared_files;
pub mod standby;
pub mod storage;

use std::time::Duration;

pub mod unfinished;

pub use error::{Error, unusable};
pub use file::ArchiveError;

/// How long an agent may take to read or replace the whole database.
pub const DATABASE_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// How long another agent may take to report its state.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
