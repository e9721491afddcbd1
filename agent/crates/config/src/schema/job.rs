//! The keys of every `[jobs.NAME]`.

use std::time::Duration;

use super::process::ProcessKeys;
use crate::application::{Schedule, Zone};
use crate::family::Family;
use crate::hook::CommandLine;
use crate::key::{Initial, Key, KeyId};

pub(crate) static JOBS: Family = Family {
    name: "jobs",
    keys: &[
        &COMMAND,
        &SCHEDULE,
        &TIME_ZONE,
        &TIMEOUT,
        &CATCH_UP,
        &PROCESS.user,
        &PROCESS.working_dir,
        &PROCESS.environment_file,
        &PROCESS.stop_timeout,
    ],
    tables_max: 64,
    check_name: crate::sink::check_name,
    example: "mailer",
    doc: "A command that runs only on the writer, on a schedule or all the time.",
};

const fn id(name: &'static str) -> KeyId {
    KeyId {
        table: "jobs.NAME",
        name,
    }
}

pub(crate) static COMMAND: Key<CommandLine> = Key::new(
    id("command"),
    Initial::Unset {
        example: "./send-mail",
    },
    "Program and arguments, run without a shell. Required.",
);

pub(crate) static SCHEDULE: Key<Schedule> = Key::new(
    id("schedule"),
    Initial::Unset {
        example: "*/5 * * * *",
    },
    "A cron expression, optionally with seconds in front. Without it, the command is a worker, and is restarted whenever it exits.",
);

pub(crate) static TIME_ZONE: Key<Zone> = Key::new(
    id("time_zone"),
    Initial::Default("UTC"),
    "The time zone of the schedule, such as Asia/Shanghai.",
);

pub(crate) static TIMEOUT: Key<Duration> = Key::new(
    id("timeout"),
    Initial::Default("12h"),
    "A scheduled run that takes longer is stopped, and counts as failed.",
)
.within(Duration::from_secs(1), Duration::from_secs(30 * 24 * 3600));

pub(crate) static CATCH_UP: Key<bool> = Key::new(
    id("catch_up"),
    Initial::Default("false"),
    "Run once on the next writer if due times have passed without one, as during a failover.",
);

pub(crate) static PROCESS: ProcessKeys = ProcessKeys::of("jobs.NAME");
