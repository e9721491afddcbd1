//! The keys of every `[databases.NAME]`. They mean the same as those of `[database]`.

use std::path::PathBuf;

use bytesize::ByteSize;

use crate::compose::ServiceName;
use crate::database::{DatabaseUrl, Topology};
use crate::family::Family;
use crate::hook::CommandLine;
use crate::key::{Initial, Key, KeyId};
use crate::listen::ListenAddresses;

const TABLE: &str = "databases.NAME";

pub(crate) static DATABASES: Family = Family {
    name: "databases",
    keys: &[
        &URL,
        &PASSWORD_FILE,
        &TOPOLOGY,
        &AUTO_ADOPT,
        &DATA_DIR,
        &COMMAND,
        &SOCKET,
        &PEER_AUTHENTICATION,
        &LISTEN,
        &LOG_MAX,
        &CONTAINER,
    ],
    tables_max: crate::FURTHER_DATABASES_MAX,
    check_name: crate::sink::check_name,
    example: "reports",
    doc: "A further PostgreSQL, MySQL or MariaDB server, which the agents run and replicate like that of [database]. Both have topology primary.",
};

const fn id(name: &'static str) -> KeyId {
    KeyId { table: TABLE, name }
}

pub(crate) static URL: Key<DatabaseUrl> = Key::new(
    id("url"),
    Initial::Unset {
        example: "postgres://agent@127.0.0.1:5433/reports",
    },
    "Its loopback address, an administrator's account, and the app's database there.",
);

pub(crate) static PASSWORD_FILE: Key<PathBuf> = Key::new(
    id("password_file"),
    Initial::Unset {
        example: "/etc/basic-agent/reports.password",
    },
    "File that contains the password for url.",
);

pub(crate) static TOPOLOGY: Key<Topology> = Key::new(
    id("topology"),
    Initial::Default("primary"),
    "Only primary is possible.",
);

pub(crate) static AUTO_ADOPT: Key<bool> = Key::new(
    id("auto_adopt"),
    Initial::Default("false"),
    "If a new node's server has other data than the cluster, save it and copy the cluster's.",
);

pub(crate) static DATA_DIR: Key<PathBuf> = Key::new(
    id("data_dir"),
    Initial::Unset {
        example: "/var/lib/postgresql/17/reports",
    },
    "The server's data directory. The agent runs the server as its owner.",
);

pub(crate) static COMMAND: Key<CommandLine> = Key::new(
    id("command"),
    Initial::Default(""),
    "The server and its options, to which the agent appends its own. If empty, the installed server with its own configuration.",
);

pub(crate) static SOCKET: Key<PathBuf> = Key::new(
    id("socket"),
    Initial::Unset {
        example: "/run/postgresql/.s.PGSQL.5433",
    },
    "A Unix socket that also leads to the writer's server.",
);

pub(crate) static PEER_AUTHENTICATION: Key<bool> = Key::new(
    id("peer_authentication"),
    Initial::Default("false"),
    "A client of socket reaches the server's own socket under its system account. The agents must run as root.",
);

pub(crate) static LISTEN: Key<ListenAddresses> = Key::new(
    id("listen"),
    Initial::Default(""),
    "Further addresses that lead to the writer's server, for clients on other hosts.",
);

pub(crate) static LOG_MAX: Key<ByteSize> = Key::new(
    id("log_max"),
    Initial::Default("1GiB"),
    "How much of the server's log is kept for an absent standby.",
)
.within(ByteSize::mib(32), ByteSize::tib(1));

pub(crate) static CONTAINER: Key<ServiceName> = super::compose::container(
    TABLE,
    "reports-db",
    "The service from whose image the agent runs the server, in place of a command. [database] must have a container too.",
);
