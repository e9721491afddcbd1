//! `backup`, `backup verify` and `restore`.
//!
//! This module owns backup files and their encryption key, which never leaves the process. A backup streams from
//! `GET /v1/backup` to a file that gets its final name only when complete. A restore streams a file to
//! `POST /v1/restore`, or turns it into ordinary writes (`restore --as-new`, see [`rollback`]). Frame contents pass
//! through unchanged apart from encryption. Every byte is verified in both directions, and a restore reads the
//! whole file before sending anything. Errors are in [`error`].

mod attachments;
mod command;
mod destination;
mod drill;
mod error;
mod files;
mod key;
mod moment;
mod operation;
mod preflight;
mod rebuild;
mod recovery;
mod recovery_key;
mod restore;
mod rollback;
mod sides;
mod source;
mod storage;
mod survey;
mod verify;

pub(super) use command::Backup;
pub use error::ArchiveError;
pub(super) use recovery::{Recovery, RecoveryArgs};
pub(super) use restore::Restore;
