//! The keys of every `[services.NAME]`.

use super::process::ProcessKeys;
use crate::application::RunOn;
use crate::compose::ServiceName;
use crate::family::Family;
use crate::hook::{CommandLine, WebhookUrl};
use crate::key::{Initial, Key, KeyId};
use crate::service::ServiceUnit;

const TABLE: &str = "services.NAME";

pub(crate) static SERVICES: Family = Family {
    name: "services",
    keys: &[
        &UNIT,
        &COMMAND,
        &CONTAINER,
        &RUN_ON,
        &HEALTH,
        &PORTS,
        &PROCESS.user,
        &PROCESS.working_dir,
        &PROCESS.environment_file,
        &PROCESS.stop_timeout,
    ],
    tables_max: 64,
    check_name: crate::sink::check_name,
    example: "worker",
    doc: "A worker, a timer or another service of the app, which the agent starts, watches and stops.",
};

const fn id(name: &'static str) -> KeyId {
    KeyId { table: TABLE, name }
}

pub(crate) static UNIT: Key<ServiceUnit> = Key::new(
    id("unit"),
    Initial::Unset {
        example: "shop-worker.service",
    },
    "Its systemd service or timer. The agent must run as root.",
);

pub(crate) static COMMAND: Key<CommandLine> = Key::new(
    id("command"),
    Initial::Unset {
        example: "./worker",
    },
    "Program and arguments, run without a shell, in place of a unit.",
);

pub(crate) static RUN_ON: Key<RunOn> = Key::new(
    id("run_on"),
    Initial::Default("writer"),
    "writer: it runs only on the writer; all: on every node.",
);

pub(crate) static HEALTH: Key<WebhookUrl> = Key::new(
    id("health"),
    Initial::Unset {
        example: "http://127.0.0.1:8207/health",
    },
    "A URL that is probed as often as the app. While it fails, this node's app counts as unhealthy. Without it, the service is ready when its ports accept connections.",
);

pub(crate) static PORTS: Key<Vec<crate::ForwardedPort>> = super::public::forwarded(TABLE);

pub(crate) static PROCESS: ProcessKeys = ProcessKeys::of(TABLE);

pub(crate) static CONTAINER: Key<ServiceName> = super::compose::container(
    TABLE,
    "worker",
    "Its service in the Compose project, in place of a unit.",
);
