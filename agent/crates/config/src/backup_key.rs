//! Reads a backup's encryption key from a file.

use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use basic_os::{paths, text};
use basic_sync::backup::BackupKey;

/// Minimum key length in characters, as for a cluster secret. That many hexadecimal digits hold 128
/// bits.
const CHARS_MIN: usize = 32;
/// Maximum file size in bytes.
const FILE_MAX: u64 = 4096;

/// The key in a file: a line of 32 characters or more, of any kind, without the white space around it.
/// The error completes the sentence "the key file ...".
pub fn read_backup_key(path: &Path) -> Result<BackupKey, &'static str> {
    read_backup_secret(path).map(|secret| BackupKey::derive(&secret))
}

/// Like [`read_backup_key`], and returns the text from which keys are derived.
pub fn read_backup_secret(path: &Path) -> Result<String, &'static str> {
    let file = paths::open(path);
    let file =
        file.map_err(|_| "cannot be read; `(umask 077; openssl rand -hex 32 > FILE)` creates one")?;
    let metadata = file.metadata().map_err(|_| "cannot be read")?;
    if metadata.mode() & 0o007 != 0 {
        return Err(
            "is world-readable; run `chmod 600` on it, and switch to a new key if others may have seen it",
        );
    }
    let text = text::read_from(file.take(FILE_MAX + 1));
    let text = text.map_err(|_| "is not text; `openssl rand -hex 32` generates a valid key")?;
    if metadata.len().max(text.len() as u64) > FILE_MAX {
        return Err("is larger than 4096 bytes, the limit for a key");
    }
    let text = text.trim();
    if text.chars().count() < CHARS_MIN {
        return Err("has fewer than 32 characters; `openssl rand -hex 32` generates a key");
    }
    Ok(text.to_owned())
}
