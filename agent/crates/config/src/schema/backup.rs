//! The keys of `[backup]`.

use std::path::PathBuf;
use std::time::Duration;

use crate::key::{AnyKey, Initial, Key, KeyId};
use crate::offsite::{Endpoint, Region, StorageUrl};

pub(super) static KEYS: &[&dyn AnyKey] = &[
    &DIR,
    &INTERVAL,
    &KEEP,
    &KEY_FILE,
    &URL,
    &ENDPOINT,
    &REGION,
    &CREDENTIALS_FILE,
    &RETENTION,
    &CONTINUOUS,
    &DRILL_INTERVAL,
];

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
    "Directory for this node's scheduled backups. Without it or url, none is taken.",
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
    "Number of scheduled backups that are retained. With url, younger ones than retention stay too.",
)
.within(1, 10_000);

pub(crate) static KEY_FILE: Key<PathBuf> = Key::new(
    id("key_file"),
    Initial::Unset {
        example: "/etc/basic-agent/backup.key",
    },
    "File with a key of at least 32 characters that encrypts scheduled backups. Without it, the agent generates one.",
);

pub(crate) static URL: Key<StorageUrl> = Key::new(
    id("url"),
    Initial::Unset {
        example: "s3://bucket/prefix",
    },
    "S3-compatible storage for the cluster's scheduled backups, instead of dir. Needs key_file and credentials_file.",
);

pub(crate) static ENDPOINT: Key<Endpoint> = Key::new(
    id("endpoint"),
    Initial::Unset {
        example: "https://s3.example.org",
    },
    "Address of the storage, without the bucket. Without it, Amazon S3 is used.",
);

pub(crate) static REGION: Key<Region> = Key::new(
    id("region"),
    Initial::Default("us-east-1"),
    "Region of the bucket.",
);

pub(crate) static CREDENTIALS_FILE: Key<PathBuf> = Key::new(
    id("credentials_file"),
    Initial::Unset {
        example: "/etc/basic-agent/storage.credentials",
    },
    "File with the storage's aws_access_key_id and aws_secret_access_key, one NAME = VALUE per line.",
);

pub(crate) static RETENTION: Key<Duration> = Key::new(
    id("retention"),
    Initial::Default("7days"),
    "How long backups in url, and the continuous backup, are retained.",
)
.within(Duration::from_secs(1), Duration::from_secs(3660 * 86_400));

pub(crate) static CONTINUOUS: Key<bool> = Key::new(
    id("continuous"),
    Initial::Default("false"),
    "Also store the database's log and changed files every few seconds, for restore --at. Needs topology primary.",
);

pub(crate) static DRILL_INTERVAL: Key<Duration> = Key::new(
    id("drill_interval"),
    Initial::Unset { example: "7days" },
    "Time between trial restores of the newest backup; 0s for none. Unset, it is 7days with url or continuous, else 0s.",
)
.within(Duration::ZERO, Duration::from_secs(366 * 86_400));
