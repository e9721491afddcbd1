//! The keys of `[backup]`.

use std::path::PathBuf;
use std::time::Duration;

use super::{AnyKey, Initial, Key, KeyId};

pub(super) static KEYS: &[&dyn AnyKey] = &[&DIR, &INTERVAL, &KEEP, &KEY_FILE];

const fn id(name: &'static str) -> KeyId {
    KeyId {
        table: "backup",
        name,
    }
}

pub(crate) static DIR: Key<PathBuf> = Key::new(
    id("dir"),
    Initial::Unset {
        example: "/var/lib/basic-agent/backups",
    },
    "Directory for this node's scheduled backups. Without it, none is taken.",
);

pub(crate) static INTERVAL: Key<Duration> = Key::new(
    id("interval"),
    Initial::Default("1day"),
    "Time between scheduled backups.",
)
.within(Duration::from_secs(1), Duration::from_secs(30 * 86_400));

pub(crate) static KEEP: Key<u16> = Key::new(
    id("keep"),
    Initial::Default("7"),
    "Number of scheduled backups that are retained.",
)
.within(1, 10_000);

pub(crate) static KEY_FILE: Key<PathBuf> = Key::new(
    id("key_file"),
    Initial::Unset {
        example: "/etc/basic-agent/backup.key",
    },
    "File with a key of at least 32 characters that encrypts scheduled backups.",
);
