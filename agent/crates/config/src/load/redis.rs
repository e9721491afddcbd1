//! Reads `[redis]`.

use std::path::{Path, absolute};

use super::reader::Reader;
use crate::redis::RedisConfig;
use crate::schema::redis as keys;
use crate::settings::DirectorySettings;

impl Reader {
    /// Call it after the keys of `[node]` have been read.
    pub(super) fn redis(&mut self, replicated: &DirectorySettings) -> Option<RedisConfig> {
        let url = self.optional(&keys::URL);
        let password_file = self.optional(&keys::PASSWORD_FILE);
        let data_dir = self.optional(&keys::DATA_DIR);
        let command = self.required(&keys::COMMAND);
        let socket = self.optional(&keys::SOCKET);
        let listen = self.required(&keys::LISTEN).0;
        let is_sentinel = |word: &&String| *word == "--sentinel" || word.ends_with("-sentinel");
        let is_replicated = |path: &Path| {
            let mut directories = replicated.paths.values();
            directories.any(|it| {
                absolute(path)
                    .unwrap_or_default()
                    .starts_with(absolute(it).unwrap_or_default())
            })
        };
        let sentinel = command.words().iter().find(is_sentinel).cloned();
        let (key, value, expected) = match (url, data_dir, sentinel) {
            (None, None, _) => (
                keys::LISTEN.id(),
                listen.first()?.to_string(),
                "used without [redis] url",
            ),
            (None, Some(path), _) => (
                keys::DATA_DIR.id(),
                path.display().to_string(),
                "used without [redis] url",
            ),
            (Some(url), ..) if self.is_witness => (
                keys::URL.id(),
                url.to_string(),
                "allowed on a witness, which only votes; remove it",
            ),
            (Some(url), None, _) => (
                keys::URL.id(),
                url.to_string(),
                "possible without [redis] data_dir",
            ),
            (.., Some(word)) => (
                keys::COMMAND.id(),
                word,
                "possible: the agents take the place of Sentinel, so name the server itself",
            ),
            (_, Some(path), _) if is_replicated(&path) => (
                keys::DATA_DIR.id(),
                path.display().to_string(),
                "outside [app] directories",
            ),
            (Some(url), Some(data_dir), None) => {
                return Some(RedisConfig {
                    url,
                    password_file,
                    data_dir,
                    command,
                    socket,
                    listen,
                });
            }
        };
        self.refuse(key, value, expected);
        None
    }
}
