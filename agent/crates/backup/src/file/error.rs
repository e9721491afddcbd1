//! Backup and restore errors.

use std::io;
use std::path::PathBuf;

use basic_sync::backup::{BackupError, ScratchError};

/// Why a backup was not taken, cannot be used, or was not restored.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The file is incomplete or corrupt, or needs another key.
    #[error("{}: {fault}; nothing was changed", .path.display())]
    Unsound {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        fault: BackupError,
    },
    /// The agent sent an incomplete or corrupt backup.
    #[error("the agent's backup is incomplete: {0}; no file was written. See the agent's log")]
    Stream(BackupError),
    /// There is no such collection.
    #[error("there is no collection {name}; no file was written. Collections: {known}")]
    NoCollection {
        /// The collection's name.
        name: String,
        /// The existing collections.
        known: String,
    },
    /// The file to write is there already.
    #[error("{} exists; choose another file, or pass --force to overwrite it", .path.display())]
    Exists {
        /// The file.
        path: PathBuf,
    },
    /// There is no such file.
    #[error("there is no file {}; nothing was changed", .path.display())]
    Missing {
        /// The file.
        path: PathBuf,
    },
    /// The file cannot be read.
    #[error("{} cannot be read; nothing was changed", .path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The IO error.
        source: io::Error,
    },
    /// The file cannot be written.
    #[error("{} cannot be written", .path.display())]
    Unwritable {
        /// The file.
        path: PathBuf,
        /// The IO error.
        source: io::Error,
    },
    /// The key's file cannot be used.
    #[error("the key file {} {fault}", .path.display())]
    Key {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        fault: &'static str,
    },
    /// The system's random source failed.
    #[error("cannot generate random bytes for encryption")]
    Random(#[source] getrandom::Error),
    /// The backup's documents cannot be assembled in a temporary directory.
    #[error("the backup cannot be unpacked in {}; nothing was changed. Set TMPDIR to use another directory", .path.display())]
    Scratch {
        /// The directory.
        path: PathBuf,
        /// The cause.
        source: ScratchError,
    },
    /// The agent rejected some of the documents.
    #[error("{count} documents could not be rolled back; the first is {first}")]
    NotAll {
        /// The number rejected.
        count: usize,
        /// The first one, and the reason.
        first: String,
    },
}

impl ArchiveError {
    /// The exit code: 2 if different arguments would fix the error, otherwise 1.
    pub fn code(&self) -> u8 {
        match self {
            Self::Unsound { fault, .. } => match fault {
                BackupError::NotABackup
                | BackupError::TooNew { .. }
                | BackupError::KeyNeeded
                | BackupError::KeyNotNeeded
                | BackupError::WrongKey => 2,
                BackupError::Header
                | BackupError::Damaged { .. }
                | BackupError::Order { .. }
                | BackupError::Cut { .. }
                | BackupError::Trailing { .. }
                | BackupError::Forged { .. }
                | BackupError::Content { .. }
                | BackupError::TooLong => 1,
            },
            Self::NoCollection { .. }
            | Self::Exists { .. }
            | Self::Missing { .. }
            | Self::Key { .. } => 2,
            Self::Stream(_)
            | Self::Unreadable { .. }
            | Self::Unwritable { .. }
            | Self::Random(_)
            | Self::Scratch { .. }
            | Self::NotAll { .. } => 1,
        }
    }
}
