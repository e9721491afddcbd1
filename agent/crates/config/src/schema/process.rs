//! The keys with which a service or a job differs from `[app]`.

use std::path::PathBuf;
use std::time::Duration;

use crate::key::{Initial, Key, KeyId};
use crate::sink::Text;

pub(crate) struct ProcessKeys {
    pub(crate) user: Key<Text>,
    pub(crate) working_dir: Key<PathBuf>,
    pub(crate) environment_file: Key<PathBuf>,
    pub(crate) stop_timeout: Key<Duration>,
}

impl ProcessKeys {
    pub(super) const fn of(table: &'static str) -> Self {
        const fn id(table: &'static str, name: &'static str) -> KeyId {
            KeyId { table, name }
        }
        Self {
            user: Key::new(
                id(table, "user"),
                Initial::Unset {
                    example: "www-data",
                },
                "The user that runs the command; by default [app] user. An agent that runs as root needs one of the two, unless it launches [app] command as root too.",
            ),
            working_dir: Key::new(
                id(table, "working_dir"),
                Initial::Unset {
                    example: "/srv/app",
                },
                "The command's working directory; by default the app's.",
            ),
            environment_file: Key::new(
                id(table, "environment_file"),
                Initial::Unset {
                    example: "/etc/worker.env",
                },
                "A file of this host whose NAME=value lines are added to the app's environment for the command.",
            ),
            stop_timeout: Key::new(
                id(table, "stop_timeout"),
                Initial::Unset { example: "30s" },
                "Time between SIGTERM and SIGKILL; by default the app's.",
            )
            .within(Duration::from_millis(100), Duration::from_secs(600)),
        }
    }
}
