//! The recovery key: one line with the backup key and the access to the storage.
//!
//! The line is `br1.` and a [`RecoveryKey`] as JSON, in base64 for URLs.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use basic_agent_config::{OffsiteConfig, read_backup_secret};
use basic_os::paths;
use basic_os::text;
use basic_sync::backup::{BackupError, BackupKey};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::file::{ArchiveError, Source};
use crate::storage::{self, Location, Storage};
use crate::{Error, unusable};

const PREFIX: &str = "br1.";
const FILE_BYTES_MAX: u64 = 128 << 10;
/// How long a running agent may take to make a changed key open the backups.
const KEY_CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
const KEY_CHANGE_POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default, PartialEq, Serialize, Deserialize)]
pub struct RecoveryKey {
    pub(crate) key: String,
    /// The content of `[backup] credentials_file`.
    pub(crate) credentials: Option<String>,
    pub(crate) endpoint: Option<String>,
    pub(crate) region: Option<String>,
}

impl RecoveryKey {
    pub fn of(config: &OffsiteConfig) -> Result<Self, Error> {
        let unset = || {
            unusable(
                "[backup] key_file is not set, and this account finds no generated key; start an agent with [backup] dir, or use sudo or --config",
            )
        };
        let path = config.key_file.as_ref().ok_or_else(unset)?;
        let read = |path: &PathBuf| text::read(path).map_err(|it| unreadable(path, it));
        Ok(Self {
            key: read_backup_secret(path)
                .map_err(|fault| unusable(format!("{} {fault}", path.display())))?,
            credentials: config.credentials_file.as_ref().map(read).transpose()?,
            endpoint: config.endpoint.clone(),
            region: Some(config.region.clone()),
        })
    }

    /// Fails unless the settings from which this key was made open the backups. Returns false if there are none yet.
    pub async fn prove(&self, location: &Location, config: &OffsiteConfig) -> Result<bool, Error> {
        let deadline = Instant::now() + KEY_CHANGE_TIMEOUT;
        loop {
            let next = match self.open_backups(location, config).await {
                Ok(has_backups) => return Ok(has_backups),
                Err(storage::Error::WrongKey) if Instant::now() < deadline => {
                    sleep(KEY_CHANGE_POLL_INTERVAL).await;
                    continue;
                }
                Err(error @ storage::Error::WrongKey) => {
                    format!("{error}; put that key back into [backup] key_file")
                }
                Err(error) => error.to_string(),
            };
            let message = format!("this recovery key would not open {location}: {next}");
            return Err(Error::Failed(message.into()));
        }
    }

    async fn open_backups(
        &self,
        location: &Location,
        config: &OffsiteConfig,
    ) -> storage::Result<bool> {
        let storage = Storage::open(location, config)?;
        let is_file = storage.bucket().is_none();
        let has_objects = (!is_file || config.continuous) && storage.prove().await?;
        if is_file && let Ok(name) = location.newest(config).await {
            let key = BackupKey::derive(&self.key);
            let first = Source::open(&location.place_of(&name), Some(&key))
                .and_then(|mut source| source.next_piece());
            return match first {
                Ok(_) => Ok(true),
                Err(ArchiveError::Unsound {
                    fault: BackupError::WrongKey | BackupError::KeyNotNeeded,
                    ..
                }) => Err(storage::Error::WrongKey),
                Err(error) => Err(std::io::Error::other(error.to_string()).into()),
            };
        }
        Ok(has_objects)
    }

    /// Reads a recovery key, or the backup key alone.
    pub(super) fn read(path: &Path) -> Result<Self, Error> {
        let text = (paths::open(path).and_then(|file| text::read_from(file.take(FILE_BYTES_MAX))))
            .map_err(|error| unreadable(path, error))?;
        if text.trim().is_empty() {
            return Err(unusable(format!("{} is empty", path.display())));
        }
        Self::decode(&text).ok_or_else(|| {
            unusable(format!(
                "the recovery key in {} is incomplete or mistyped",
                path.display()
            ))
        })
    }

    pub fn encode(&self) -> String {
        let json = serde_json::json!(self).to_string();
        format!("{PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(json))
    }

    /// An editor or a password manager may have wrapped the line.
    pub(crate) fn decode(text: &str) -> Option<Self> {
        let unmarked = text.trim_start_matches('\u{feff}').trim();
        let Some(encoded) = unmarked.strip_prefix(PREFIX) else {
            return Some(Self {
                key: text.to_owned(),
                ..Self::default()
            });
        };
        let encoded = String::from_iter(encoded.split_whitespace());
        serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(encoded).ok()?).ok()
    }
}

fn unreadable(path: &Path, error: std::io::Error) -> Error {
    unusable(format!("cannot read {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_read_as_editors_save_it_and_refused_if_truncated() {
        let key = RecoveryKey {
            key: "k".repeat(32),
            credentials: Some("aws_access_key_id = a\n".to_owned()),
            ..RecoveryKey::default()
        };
        let line = key.encode();
        let (first, rest) = line.split_at(40);
        let saved = format!("\u{feff} {first}\r\n  {rest}\r\n");
        assert!(RecoveryKey::decode(&saved) == Some(key));
        for length in PREFIX.len()..line.len() {
            assert!(RecoveryKey::decode(&line[..length]).is_none(), "{length}");
        }
    }
}
