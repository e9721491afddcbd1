//! The keys of every `[files."NAMESPACE/NAME"]`.

use std::path::PathBuf;
use std::time::Duration;

use basic_agent_types::files::FileId;

use crate::family::Family;
use crate::hook::{CommandLine, WebhookUrl};
use crate::key::{Initial, Key, KeyId};
use crate::value::{Choice, Setting, ValueError};

/// How a shared file is delivered to this node's app.
#[derive(Debug, Clone, PartialEq)]
pub struct FileSettings {
    /// Where it is written.
    pub path: PathBuf,
    /// Validates the written file.
    pub check: CommandLine,
    /// Reloads the app.
    pub command: CommandLine,
    /// Sent to reload the app.
    pub signal: Option<ReloadSignal>,
    /// Names the process to signal.
    pub pid_file: Option<PathBuf>,
    /// Receives a POST to reload the app.
    pub reload_url: Option<WebhookUrl>,
    /// The time limit of each step.
    pub timeout: Duration,
    /// How long the app must stay healthy.
    pub observe: Duration,
    /// Whether the first node to apply a version is drained meanwhile.
    pub drain: bool,
    /// Whether a delivery restarts the app.
    pub restart: bool,
}

/// A signal that makes an app reload.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
pub enum ReloadSignal {
    /// SIGHUP.
    Hup,
    /// SIGUSR1.
    Usr1,
    /// SIGUSR2.
    Usr2,
}

impl Choice for ReloadSignal {
    const EXPECTED: &'static str = "\"HUP\", \"USR1\" or \"USR2\"";
    const CHOICES: &'static [(&'static str, Self)] = &[
        ("HUP", Self::Hup),
        ("USR1", Self::Usr1),
        ("USR2", Self::Usr2),
    ];

    fn canonical(text: &str) -> Option<&'static str> {
        let mut names = Self::CHOICES.iter().map(|(name, _)| *name);
        names.find(|name| text.to_uppercase().trim_start_matches("SIG") == *name)
    }
}

impl Setting for FileId {
    const EXPECTED: &'static str = "a shared file, such as \"web/nginx.conf\"";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        text.parse()
            .map_err(|_| ValueError::malformed::<Self>(text))
    }

    fn to_text(&self) -> String {
        self.to_string()
    }
}

pub(crate) static FILES: Family = Family {
    name: "files",
    keys: &[
        &PATH,
        &CHECK,
        &COMMAND,
        &SIGNAL,
        &PID_FILE,
        &RELOAD_URL,
        &TIMEOUT,
        &OBSERVE,
        &DRAIN,
        &RESTART,
    ],
    tables_max: 100,
    check_name: |name| Ok(FileId::from_text(name).map(drop)?),
    example: "web/nginx.conf",
    doc: "Delivers the shared file [TENANT/]NAMESPACE/NAME to this node's app. If the check, the reload or the \
          app's health fails, the old file is restored.",
};

const fn id(name: &'static str) -> KeyId {
    KeyId {
        table: "files.\"NAMESPACE/NAME\"",
        name,
    }
}

pub(crate) static PATH: Key<PathBuf> = Key::new(
    id("path"),
    Initial::Unset {
        example: "/etc/nginx/nginx.conf",
    },
    "Where to write the file; defaults to its name, in the working directory.",
);
pub(crate) static CHECK: Key<CommandLine> = Key::new(
    id("check"),
    Initial::Default(""),
    "A command that validates the written file before the reload, such as [\"nginx\", \"-t\"].",
);
pub(crate) static COMMAND: Key<CommandLine> = Key::new(
    id("command"),
    Initial::Default(""),
    "A command that reloads the app. It runs without a shell.",
);
pub(crate) static SIGNAL: Key<ReloadSignal> = Key::new(
    id("signal"),
    Initial::Unset { example: "HUP" },
    "A signal that reloads the app: HUP (the default with pid_file), USR1 or USR2.",
);
pub(crate) static PID_FILE: Key<PathBuf> = Key::new(
    id("pid_file"),
    Initial::Unset {
        example: "/run/nginx.pid",
    },
    "Names the process to signal; not needed if the agent launches the app.",
);
pub(crate) static RELOAD_URL: Key<WebhookUrl> = Key::new(
    id("reload_url"),
    Initial::Unset {
        example: "http://127.0.0.1:8080/-/reload",
    },
    "A URL that reloads the app when it receives a POST.",
);
pub(crate) static TIMEOUT: Key<Duration> = Key::new(
    id("timeout"),
    Initial::Default("10s"),
    "Time limit for each of the check, the reload and the app's return to health.",
)
.within(Duration::from_millis(100), Duration::from_secs(600));
pub(crate) static OBSERVE: Key<Duration> = Key::new(
    id("observe"),
    Initial::Default("2s"),
    "How long the app must stay healthy after the reload.",
)
.within(Duration::ZERO, Duration::from_secs(600));
pub(crate) static DRAIN: Key<bool> = Key::new(
    id("drain"),
    Initial::Default("true"),
    "Take this node out of rotation while it is the first to try a new version.",
);
pub(crate) static RESTART: Key<bool> = Key::new(
    id("restart"),
    Initial::Default("false"),
    "Restart the app and its services, one node at a time, as `basic-agent restart` does.",
);
