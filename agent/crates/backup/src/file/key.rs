//! Reads the key that `--key-file` names.

use std::path::Path;

use basic_agent_config::read_backup_secret;
use basic_sync::backup::BackupKey;

use super::ArchiveError;
use crate::restore::RecoveryKey;

/// The file has the backup key, or the recovery key that contains it.
pub fn read(path: &Path) -> Result<BackupKey, ArchiveError> {
    let text = read_backup_secret(path).map_err(|fault| ArchiveError::Key {
        path: path.to_owned(),
        fault,
    })?;
    let secret = RecoveryKey::decode(&text).map_or(text, |recovery| recovery.key);
    Ok(BackupKey::derive(&secret))
}
