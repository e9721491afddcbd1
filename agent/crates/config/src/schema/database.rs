//! The keys of `[database]`.

use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;

use crate::compose::ServiceName;
use crate::database::{DatabaseUrl, Migrations, TablePatterns, Topology, Writes};
use crate::hook::CommandLine;
use crate::key::{AnyKey, Initial, Key, KeyId};
use crate::listen::ListenAddresses;

pub(super) static KEYS: &[&dyn AnyKey] = &[
    &URL,
    &INSTALL_URL,
    &PASSWORD_FILE,
    &TOPOLOGY,
    &EXCLUDE,
    &MIGRATIONS,
    &WRITES,
    &APPLY_WAIT,
    &REQUIRE_MAJORITY,
    &ID_STRIDE,
    &AUTO_ADOPT,
    &DATA_DIR,
    &COMMAND,
    &CONTAINER,
    &SOCKET,
    &PEER_AUTHENTICATION,
    &LISTEN,
    &LOG_MAX,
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
)
.with_flag("--database");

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
    Initial::Default("primary"),
    "primary: all nodes use the writer's database, and the agents run the servers, or with SQLite the app; per-node: each node has its own database, and the agents replicate its rows; shared: all nodes use one database that is not replicated by the agents.",
)
.with_flag("--topology");

pub(crate) static EXCLUDE: Key<TablePatterns> = Key::new(
    id("exclude"),
    Initial::Default(""),
    "Node-local tables, views, routines and triggers that are not replicated, such as [\"cache_*\"].",
);

pub(crate) static MIGRATIONS: Key<Migrations> = Key::new(
    id("migrations"),
    Initial::Default("follow"),
    "Topology per-node: follow (the other nodes follow every schema change made here) or pause (anything but an addition waits for database schema apply).",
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
    Initial::Default("true"),
    "A node that is cut off from the majority refuses writes with 503. Only writes = anywhere allows false, with which both sides of a partition write.",
);

pub(crate) static ID_STRIDE: Key<bool> = Key::new(
    id("id_stride"),
    Initial::Default("true"),
    "Topology per-node: generate ids in steps of 16, with an offset per node. Without it, writes = anywhere needs a majority.",
);

pub(crate) static AUTO_ADOPT: Key<bool> = Key::new(
    id("auto_adopt"),
    Initial::Default("false"),
    "If a new node's database has other data than the cluster, save it and copy the cluster's, as database adopt does. A database that has ever served in a cluster is never replaced.",
)
.with_flag("--auto-adopt");

pub(crate) static DATA_DIR: Key<PathBuf> = Key::new(
    id("data_dir"),
    Initial::Unset {
        example: "/var/lib/mysql",
    },
    "Topology primary: the server's data directory. The agent runs the server as its owner.",
)
.with_flag("--database-dir");

pub(crate) static COMMAND: Key<CommandLine> = Key::new(
    id("command"),
    Initial::Default(""),
    "Topology primary: the server and its options, to which the agent appends its own. If empty, the installed server with its own configuration.",
);

pub(crate) static SOCKET: Key<PathBuf> = Key::new(
    id("socket"),
    Initial::Unset {
        example: "/run/mysqld/mysqld.sock",
    },
    "Topology primary: a Unix socket that also leads to the writer's server, for an app that connects that way.",
);

pub(crate) static PEER_AUTHENTICATION: Key<bool> = Key::new(
    id("peer_authentication"),
    Initial::Default("false"),
    "Topology primary: a client of socket reaches the server's own socket under its system account, so that logins such as sudo -u postgres psql work. Otherwise it reaches the server over TCP. The agents must run as root.",
);

pub(crate) static LISTEN: Key<ListenAddresses> = Key::new(
    id("listen"),
    Initial::Default(""),
    "Topology primary: further addresses that lead to the writer's server, for clients on other hosts, such as [\"10.0.0.1:5432\"].",
);

pub(crate) static LOG_MAX: Key<ByteSize> = Key::new(
    id("log_max"),
    Initial::Default("1GiB"),
    "Topology primary: how much of the server's log is kept for an absent standby. One that needs more gets a new copy.",
)
.within(ByteSize::mib(32), ByteSize::tib(1));

pub(crate) static CONTAINER: Key<ServiceName> = super::compose::container(
    "database",
    "db",
    "Topology primary: the service from whose image the agent runs the server, in place of a command.",
);
