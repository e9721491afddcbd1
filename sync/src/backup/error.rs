//! Errors from reading an invalid backup.

use thiserror::Error;

/// The bytes are not a whole, undamaged backup. `at` counts bytes from the file's beginning.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum BackupError {
    /// Something else altogether.
    #[error("not a Basic Agent backup: the file signature does not match")]
    NotABackup,
    /// A later version wrote it.
    #[error(
        "this backup has format {found}, and this version reads formats up to 1; use the newer version"
    )]
    TooNew {
        /// Its format.
        found: u16,
    },
    /// The first bytes are not as they were written.
    #[error("the backup's header is corrupt")]
    Header,
    /// It is sealed, and no key was given.
    #[error("the backup is encrypted; pass its key with --key-file")]
    KeyNeeded,
    /// A key was given, and it is not sealed: it may have been put in the place of one that is.
    #[error(
        "the backup is not encrypted, but a key was given; if that is expected, omit --key-file"
    )]
    KeyNotNeeded,
    /// It is sealed with another key.
    #[error("wrong key: the backup was encrypted with a different one")]
    WrongKey,
    /// Bytes are not as they were written.
    #[error("frame {frame} is corrupt (it begins at byte {at})")]
    Damaged {
        /// Its number.
        frame: u32,
        /// Where it begins.
        at: u64,
    },
    /// The frames are not in their order, or one is missing.
    #[error("expected frame {frame} at byte {at}, found frame {found}")]
    Order {
        /// Its number.
        frame: u32,
        /// Which is there.
        found: u32,
        /// Where.
        at: u64,
    },
    /// It ends too early.
    #[error("the backup is truncated at byte {at}, in frame {frame}")]
    Cut {
        /// The frame that is not complete.
        frame: u32,
        /// Where it ends.
        at: u64,
    },
    /// Something follows its end.
    #[error("unexpected data follows the end of the backup, at byte {at}")]
    Trailing {
        /// Where.
        at: u64,
    },
    /// The checksum is right and the seal is not: somebody without the key has made it.
    #[error("frame {frame} failed authentication (it begins at byte {at})")]
    Forged {
        /// Its number.
        frame: u32,
        /// Where it begins.
        at: u64,
    },
    /// The checksum is right and the content makes no sense: another program wrote it.
    #[error("frame {frame} is invalid: {detail}")]
    Content {
        /// Its number.
        frame: u32,
        /// What is wrong.
        detail: String,
    },
    /// It has more frames than can be.
    #[error("the backup has too many frames")]
    TooLong,
}
