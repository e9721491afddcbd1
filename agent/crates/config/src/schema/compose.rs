//! The keys of `[compose]`, and the `container` keys of the other tables.

use std::path::PathBuf;

use crate::compose::ServiceName;
use crate::hook::CommandLine;
use crate::key::{AnyKey, Initial, Key, KeyId};
use crate::sink::Text;

pub(super) static KEYS: &[&dyn AnyKey] =
    &[&DIRECTORY, &NAME, &FILES, &OVERRIDE_FILE, &COMMAND, &ENGINE];

const fn id(name: &'static str) -> KeyId {
    KeyId {
        table: "compose",
        name,
    }
}

/// The key that names a table's service.
pub(super) const fn container(
    table: &'static str,
    example: &'static str,
    doc: &'static str,
) -> Key<ServiceName> {
    let name = "container";
    Key::new(KeyId { table, name }, Initial::Unset { example }, doc)
}

pub(crate) static DIRECTORY: Key<PathBuf> = Key::new(
    id("directory"),
    Initial::Unset {
        example: "/srv/shop",
    },
    "The directory of the Compose project to which every container key refers. The agent must run as root.",
);

pub(crate) static NAME: Key<Text> = Key::new(
    id("name"),
    Initial::Unset { example: "shop" },
    "The project's name; by default Compose chooses it.",
);

pub(crate) static FILES: Key<CommandLine> = Key::new(
    id("files"),
    Initial::Default("compose.yaml"),
    "The project's own files, in order.",
);

pub(crate) static OVERRIDE_FILE: Key<PathBuf> = Key::new(
    id("override_file"),
    Initial::Default("compose.override.yaml"),
    "The file that the agent writes in that directory.",
);

pub(crate) static COMMAND: Key<CommandLine> = Key::new(
    id("command"),
    Initial::Default("docker,compose"),
    "The Compose program, with any options such as --env-file.",
);

pub(crate) static ENGINE: Key<PathBuf> = Key::new(
    id("engine"),
    Initial::Default("/var/run/docker.sock"),
    "The socket of Docker or podman.",
);
