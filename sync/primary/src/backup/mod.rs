//! Backups and restores of the database. Their formats are in `engine`.
//!
//! - `dump`: a backup as an SQL script.
//! - `continuous`: the base copies and the log of a continuous backup.
//! - `rebuild`: a lost server's directory from a continuous backup.
//! - `drill`: the trial restore of a backup.

pub(crate) mod continuous;
pub(crate) mod drill;
mod dump;
pub(crate) mod rebuild;
