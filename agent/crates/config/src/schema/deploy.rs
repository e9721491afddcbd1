//! The keys of `[deploy]`.

use std::time::Duration;

use crate::compose::ServiceName;
use crate::hook::CommandLine;
use crate::key::{AnyKey, Initial, Key, KeyId};
use crate::sink::Text;

pub(super) static KEYS: &[&dyn AnyKey] =
    &[&UPDATE, &MIGRATE, &CONTAINER, &USER, &TIMEOUT, &OBSERVE];

const fn id(name: &'static str) -> KeyId {
    KeyId {
        table: "deploy",
        name,
    }
}

pub(crate) static UPDATE: Key<CommandLine> = Key::new(
    id("update"),
    Initial::Default(""),
    "A command that installs a version of the app on this host. The version is its last argument.",
);

pub(crate) static MIGRATE: Key<CommandLine> = Key::new(
    id("migrate"),
    Initial::Default(""),
    "A command that migrates the database. It runs once in a deployment, as the app, with the new code.",
);

pub(crate) static USER: Key<Text> = Key::new(
    id("user"),
    Initial::Unset { example: "deploy" },
    "The account that runs update; by default the app's.",
);

pub(crate) static TIMEOUT: Key<Duration> = Key::new(
    id("timeout"),
    Initial::Default("15m"),
    "Time limit for each run of update or migrate.",
)
.within(Duration::from_secs(1), Duration::from_secs(24 * 3600));

pub(crate) static OBSERVE: Key<Duration> = Key::new(
    id("observe"),
    Initial::Default("5s"),
    "How long a new version must serve well before the last node is updated.",
)
.within(Duration::ZERO, Duration::from_secs(3600));

pub(crate) static CONTAINER: Key<ServiceName> = super::compose::container(
    "deploy",
    "web",
    "The service in whose image exec and migrate run; by default the app's. Without update, a version is a tag of that image.",
);
