//! What the standbys take from the writer beside its data: settings, users and scripts. No IO.
//!
//! The values in effect are stored, so it does not matter which node is the writer after a restart. An edit of a node's
//! own configuration wins over them, because otherwise a rolling restart could change nothing.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The settings that affect data, durability or what clients see. Paths, listeners, threads and logs stay each host's.
pub(super) const PATTERNS: &str = "appendonly appendfsync save no-appendfsync-on-rewrite auto-aof-rewrite-* \
    stop-writes-on-bgsave-error maxmemory* lfu-* lazyfree-* active-expire-effort hz notify-keyspace-events timeout \
    tcp-keepalive maxclients proto-max-bulk-len client-query-buffer-limit client-output-buffer-limit \
    busy-reply-threshold hash-max-listpack-* list-max-listpack-size list-compress-depth set-max-* zset-max-listpack-* \
    stream-* hll-sparse-max-bytes acl-pubsub-default sanitize-dump-payload locale-collate tracking-table-max-keys \
    slowlog-* latency-monitor-threshold repl-backlog-size repl-timeout";
/// The start of a line of `ACL LIST`, and of a user's name in [`Settings`].
const USER: &str = "user ";

/// Values by name. A user's value is its rules.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Settings(BTreeMap<String, String>);

/// What the writer sends to a standby.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Profile {
    pub(super) digest: String,
    pub(super) settings: Settings,
    pub(super) scripts: Vec<String>,
}

/// What the server's directory records about its settings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Memory {
    /// This node's own configuration at the last start. Its users are those of any later `ACL SAVE` or `ACL LOAD`.
    configured: Settings,
    pub(super) effective: Settings,
    /// The names that were edited in that configuration, until the writer agrees or this node is the writer.
    pub(super) edited: BTreeSet<String>,
    /// The most databases that a source has had. The number cannot change while the server runs.
    pub(super) databases: u64,
}

/// A command that brings one setting or user to the wanted value.
#[derive(Debug, PartialEq)]
pub(super) struct Change<'a> {
    pub(super) name: &'a str,
    pub(super) words: Vec<&'a str>,
}

impl Settings {
    /// Reads the replies to `CONFIG GET` and `ACL LIST`.
    pub(super) fn parse(config: &str, users: &str) -> Self {
        let lines = Vec::from_iter(config.lines());
        let settings = lines
            .as_chunks()
            .0
            .iter()
            .map(|&[name, value]| (name.to_owned(), value.to_owned()));
        let users = users.lines().filter_map(|line| {
            let (name, rules) = line.strip_prefix(USER)?.split_once(' ')?;
            Some((format!("{USER}{name}"), without_default_flag(rules)))
        });
        Self(settings.chain(users).collect())
    }

    /// Whether the server is to keep nothing on disk.
    pub(super) fn is_cache(&self) -> bool {
        let value = |name: &str| self.0.get(name).map(String::as_str);
        value("save") == Some("") && value("appendonly") == Some("no")
    }

    /// Any server that is not a cache keeps an append-only file.
    pub(super) fn with_log(mut self) -> Self {
        if !self.is_cache() {
            self.0.insert("appendonly".to_owned(), "yes".to_owned());
        }
        self
    }

    /// Only the settings that this server has reported are changed. Neither is `own_user`, which could lock the agent out.
    pub(super) fn changes<'a>(&'a self, wanted: &'a Self, own_user: &str) -> Vec<Change<'a>> {
        let change = |name: &'a String| {
            let words = match (name.strip_prefix(USER), wanted.0.get(name)) {
                (Some(user), _) if user == own_user => return None,
                (Some(user), None) => vec!["ACL", "DELUSER", user],
                (Some(user), Some(rules)) => {
                    let command = ["ACL", "SETUSER", user, "reset"].into_iter();
                    command.chain(rules.split(' ')).collect()
                }
                (None, Some(value)) if self.0.contains_key(name) => {
                    vec!["CONFIG", "SET", name, value]
                }
                (None, _) => return None,
            };
            Some(Change { name, words })
        };
        self.differences(wanted).filter_map(change).collect()
    }

    fn differences<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a String> {
        let names = BTreeSet::from_iter(self.0.keys().chain(other.0.keys()));
        names
            .into_iter()
            .filter(|name| self.0.get(*name) != other.0.get(*name))
    }

    fn copy(&mut self, name: &str, from: &Self) {
        match from.0.get(name) {
            Some(value) => self.0.insert(name.to_owned(), value.clone()),
            None => self.0.remove(name),
        };
    }
}

/// Removes a flag that means the same as its absence. Redis 7.0 lists it only for a user that was reset or read from a file.
pub(super) fn without_default_flag(rules: &str) -> String {
    rules.replace(" sanitize-payload", "")
}

/// Counts the successful `ACL SAVE` and `ACL LOAD` commands in the reply to `INFO commandstats`.
pub(super) fn count_acl_file_commands(statistics: &str) -> u64 {
    let successes = |line: &str| {
        let (command, fields) = line.split_once(':')?;
        let field = |name: &str| {
            let value = fields.split(',').find_map(|pair| pair.strip_prefix(name))?;
            value.parse::<u64>().ok()
        };
        if !matches!(command, "cmdstat_acl|save" | "cmdstat_acl|load") {
            return None;
        }
        field("calls=")?.checked_sub(field("failed_calls=")?)
    };
    statistics.lines().filter_map(successes).sum()
}

impl Profile {
    pub(super) fn new(settings: Settings, scripts: Vec<String>) -> Self {
        let mut hasher = blake3::Hasher::new();
        let pairs = settings.0.iter().flat_map(|(name, value)| [name, value]);
        for text in pairs.chain(&scripts) {
            hasher
                .update(&text.len().to_le_bytes())
                .update(text.as_bytes());
        }
        Self {
            digest: hasher.finalize().to_hex()[..16].to_owned(),
            settings,
            scripts,
        }
    }
}

impl Memory {
    /// Takes the node's configuration at a start of the server.
    pub(super) fn restart(&mut self, configured: Settings) {
        let is_first = self.configured.0.is_empty();
        for name in self.configured.differences(&configured) {
            self.effective.copy(name, &configured);
            // A setting that the previous version of the server lacked was not edited.
            let is_known = self.configured.0.contains_key(name) && configured.0.contains_key(name);
            if !is_first && (is_known || name.starts_with(USER)) {
                self.edited.insert(name.clone());
            }
        }
        self.configured = configured;
    }

    /// Notes that the server's ACL file has the users in effect, so that the next start does not take them for an edit.
    pub(super) fn note_acl_file(&mut self) {
        let previous = self.configured.clone();
        for name in previous.differences(&self.effective) {
            if name.starts_with(USER) {
                self.configured.copy(name, &self.effective);
            }
        }
    }

    /// Treats the whole configuration as edited.
    pub(super) fn keep_all(&mut self) {
        self.edited.extend(self.configured.0.keys().cloned());
    }

    /// The values that a standby of that writer should have.
    pub(super) fn follow(&mut self, writer: &Settings) -> Settings {
        (self.edited).retain(|name| self.effective.0.get(name) != writer.0.get(name));
        let mut wanted = writer.clone();
        for name in &self.edited {
            wanted.copy(name, &self.effective);
        }
        wanted.with_log()
    }
}
