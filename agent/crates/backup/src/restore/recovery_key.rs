//! The recovery key: one line with the backup key and the access to the storage.
//!
//! The line is `br1.` and a [`RecoveryKey`] as JSON, in base64 for URLs.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use basic_agent_config::{OffsiteConfig, read_backup_secret};
use serde::{Deserialize, Serialize};

use crate::{Error, unusable};

const PREFIX: &str = "br1.";
const FILE_BYTES_MAX: u64 = 128 << 10;

#[derive(Default, PartialEq, Serialize, Deserialize)]
pub struct RecoveryKey {
    pub(super) key: String,
    /// The content of `[backup] credentials_file`.
    pub(super) credentials: Option<String>,
    pub(super) endpoint: Option<String>,
    pub(super) region: Option<String>,
}

impl RecoveryKey {
    pub fn of(config: &OffsiteConfig) -> Result<Self, Error> {
        let unset = || unusable("[backup] key_file is not set; set it, or pass --config");
        let path = config.key_file.as_ref().ok_or_else(unset)?;
        let read = |path: &PathBuf| fs::read_to_string(path).map_err(|it| unreadable(path, it));
        Ok(Self {
            key: read_backup_secret(path)
                .map_err(|fault| unusable(format!("{} {fault}", path.display())))?,
            credentials: config.credentials_file.as_ref().map(read).transpose()?,
            endpoint: config.endpoint.clone(),
            region: Some(config.region.clone()),
        })
    }

    /// Reads a recovery key, or the backup key alone.
    pub(super) fn read(path: &Path) -> Result<Self, Error> {
        let mut text = String::new();
        (File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_string(&mut text)))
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
    fn decode(text: &str) -> Option<Self> {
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
