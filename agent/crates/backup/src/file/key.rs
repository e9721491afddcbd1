//! Reads the key that `--key-file` names.

use std::path::Path;

use basic_agent_config::read_backup_key;
use basic_sync::backup::BackupKey;

use super::ArchiveError;

pub fn read(path: &Path) -> Result<BackupKey, ArchiveError> {
    read_backup_key(path).map_err(|fault| ArchiveError::Key {
        path: path.to_owned(),
        fault,
    })
}
