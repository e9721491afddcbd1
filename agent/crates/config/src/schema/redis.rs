//! The keys of `[redis]`.

use std::path::PathBuf;

use crate::compose::ServiceName;
use crate::hook::CommandLine;
use crate::key::{AnyKey, Initial, Key, KeyId};
use crate::listen::ListenAddresses;
use crate::redis::RedisUrl;

pub(super) static KEYS: &[&dyn AnyKey] = &[
    &URL,
    &PASSWORD_FILE,
    &DATA_DIR,
    &COMMAND,
    &CONTAINER,
    &SOCKET,
    &LISTEN,
];

const fn id(name: &'static str) -> KeyId {
    KeyId {
        table: "redis",
        name,
    }
}

pub(crate) static URL: Key<RedisUrl> = Key::new(
    id("url"),
    Initial::Unset {
        example: "redis://127.0.0.1:6379",
    },
    "Where the app finds Redis or Valkey on this host. The agent listens there, and runs and replicates the server.",
);

pub(crate) static PASSWORD_FILE: Key<PathBuf> = Key::new(
    id("password_file"),
    Initial::Unset {
        example: "/etc/basic-agent/redis.password",
    },
    "File that contains the password for url.",
);

pub(crate) static DATA_DIR: Key<PathBuf> = Key::new(
    id("data_dir"),
    Initial::Unset {
        example: "/var/lib/redis",
    },
    "The server's directory. The agent runs the server as its owner.",
);

pub(crate) static COMMAND: Key<CommandLine> = Key::new(
    id("command"),
    Initial::Default(""),
    "The server with its configuration file and options, to which the agent appends its own. If empty, the installed server.",
);

pub(crate) static LISTEN: Key<ListenAddresses> = Key::new(
    id("listen"),
    Initial::Default(""),
    "Further addresses that lead to the writer's server, for clients on other hosts, such as [\"10.0.0.1:6379\"].",
);

pub(crate) static SOCKET: Key<PathBuf> = Key::new(
    id("socket"),
    Initial::Unset {
        example: "/run/redis/redis-server.sock",
    },
    "A Unix socket that also leads to the writer's server.",
);

pub(crate) static CONTAINER: Key<ServiceName> = super::compose::container(
    "redis",
    "redis",
    "The service from whose image the agent runs the server, in place of a command.",
);
