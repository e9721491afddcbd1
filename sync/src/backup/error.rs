//! Errors from reading an invalid backup.

use thiserror::Error;

/// The input is not a complete, intact backup. `at` is a byte offset from the start of the file.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum BackupError {
    /// The file signature does not match.
    #[error("not a Basic Agent backup: the file signature does not match")]
    NotABackup,
    /// The backup was written in a newer format.
    #[error(
        "this backup has format {found}, and this version reads formats up to 1; use the newer version"
    )]
    TooNew {
        /// Its format.
        found: u16,
    },
    /// The header is corrupt.
    #[error("the backup's header is corrupt")]
    Header,
    /// The backup is encrypted, and no key was given.
    #[error("the backup is encrypted; pass its key with --key-file")]
    KeyNeeded,
    /// A key was given, but the backup is not encrypted. It may have been substituted for an encrypted one.
    #[error(
        "the backup is not encrypted, but a key was given; if that is expected, omit --key-file"
    )]
    KeyNotNeeded,
    /// The backup is encrypted with a different key.
    #[error("wrong key: the backup was encrypted with a different one")]
    WrongKey,
    /// A frame is corrupt.
    #[error("frame {frame} is corrupt (it begins at byte {at})")]
    Damaged {
        /// Its number.
        frame: u32,
        /// Where it begins.
        at: u64,
    },
    /// A frame is missing or out of order.
    #[error("expected frame {frame} at byte {at}, found frame {found}")]
    Order {
        /// The expected frame number.
        frame: u32,
        /// The frame number that was found.
        found: u32,
        /// The frame's offset.
        at: u64,
    },
    /// The backup is truncated.
    #[error("the backup is truncated at byte {at}, in frame {frame}")]
    Cut {
        /// The frame that is not complete.
        frame: u32,
        /// The offset at which the input ends.
        at: u64,
    },
    /// Data follows the end frame.
    #[error("unexpected data follows the end of the backup, at byte {at}")]
    Trailing {
        /// The offset of that data.
        at: u64,
    },
    /// A frame's checksum is valid but authentication failed, so it was made without the key.
    #[error("frame {frame} failed authentication (it begins at byte {at})")]
    Forged {
        /// Its number.
        frame: u32,
        /// Where it begins.
        at: u64,
    },
    /// A frame's checksum is valid but its content is not, so another program wrote it.
    #[error("frame {frame} is invalid: {detail}")]
    Content {
        /// Its number.
        frame: u32,
        /// What is wrong.
        detail: String,
    },
    /// The backup exceeds the maximum number of frames.
    #[error("the backup has too many frames")]
    TooLong,
}
