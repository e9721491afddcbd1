//! The keys of `[database]`.

use std::path::PathBuf;
use std::time::Duration;

use super::{AnyKey, Initial, Key, KeyId};
use crate::database::{DatabaseUrl, TablePatterns, Topology, Writes};

pub(super) static KEYS: &[&dyn AnyKey] = &[
    &URL,
    &INSTALL_URL,
    &PASSWORD_FILE,
    &TOPOLOGY,
    &EXCLUDE,
    &WRITES,
    &APPLY_WAIT,
    &REQUIRE_MAJORITY,
    &ID_STRIDE,
];

const fn id(name: &'static str) -> KeyId {
    KeyId {
        table: "database",
        name,
    }
}

pub(crate) static URL: Key<DatabaseUrl> = Key::new(
    id("url"),
    Initial::Unset {
        example: "mysql://agent@127.0.0.1:3306/app",
    },
    "The app's database: mysql://, mariadb://, postgres://, a Go DSN, or sqlite:PATH relative to the working directory. Without it, no database is replicated.",
);

pub(crate) static INSTALL_URL: Key<DatabaseUrl> = Key::new(
    id("install_url"),
    Initial::Unset {
        example: "mysql://root@127.0.0.1:3306/app",
    },
    "Separate credentials for installing the agent's tables and triggers; without it, url is used.",
);

pub(crate) static PASSWORD_FILE: Key<PathBuf> = Key::new(
    id("password_file"),
    Initial::Unset {
        example: "/etc/basic-agent/database.password",
    },
    "File that contains the password for url.",
);

pub(crate) static TOPOLOGY: Key<Topology> = Key::new(
    id("topology"),
    Initial::Default("per-node"),
    "per-node: each node has its own database, and the agents replicate it; shared: all nodes use one database.",
);

pub(crate) static EXCLUDE: Key<TablePatterns> = Key::new(
    id("exclude"),
    Initial::Default(""),
    "Node-local tables that are not replicated, such as [\"cache_*\"].",
);

pub(crate) static WRITES: Key<Writes> = Key::new(
    id("writes"),
    Initial::Default("preferred"),
    "Where the proxy sends writes: preferred (to one writer) or anywhere (balanced like reads).",
);

pub(crate) static APPLY_WAIT: Key<Duration> = Key::new(
    id("apply_wait"),
    Initial::Default("1s"),
    "How long the response to a write is held until every serving node has applied it; after that it is sent with Basic-Replication: pending.",
)
.within(Duration::ZERO, Duration::from_secs(60));

pub(crate) static REQUIRE_MAJORITY: Key<bool> = Key::new(
    id("require_majority"),
    Initial::Default("false"),
    "Choose the writer by majority, and acknowledge a write only once a standby has it. A node that is cut off refuses writes with 503.",
);

pub(crate) static ID_STRIDE: Key<bool> = Key::new(
    id("id_stride"),
    Initial::Default("true"),
    "Generate ids in steps of 16, with an offset per node. Without it, writes need a majority.",
);
