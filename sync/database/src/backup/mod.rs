//! Backups and restores of the database. Their formats are in `engine`.
//!
//! - `dump`: a backup of all databases as an SQL script.
//! - `exact_copy`: the copy of the server's files that a script has if its dump is inexact.
//! - `continuous`: writes the base copies and the log of a continuous backup.
//! - `replay`, `workspace`: turn those into a database again, for every kind of restore.
//! - `rollback`: hands such a database to the running cluster.
//! - `drill`: the trial restore of a dump.
//! - `checked`: reads the tables that a drill or a replay has restored.

pub(crate) mod checked;
mod continuous;
pub(crate) mod drill;
mod dump;
pub(crate) mod empty_server;
mod exact_copy;
pub(crate) mod replay;
mod rollback;
mod workspace;
