//! The keys of `[app]`.

use std::path::PathBuf;
use std::time::Duration;

use basic_agent_types::files::FileId;

use crate::address::{AppUrl, HealthPath, HostPort};
use crate::application::{Directories, RunOn, Unit, Wipes};
use crate::compose::ServiceName;
use crate::hook::CommandLine;
use crate::key::{AnyKey, Initial, Key, KeyId};
use crate::probe::{ProbeHeader, ProbeHost, ProbeMode, StatusRange};
use crate::sink::Text;

pub(super) static KEYS: &[&dyn AnyKey] = &[
    &URL,
    &TLS_CA,
    &HTTP2,
    &HEALTH,
    &WEIGHT,
    &ADVERTISE,
    &PROBE,
    &PROBE_HOST,
    &PROBE_HEADERS,
    &PROBE_STATUSES,
    &PROBE_INTERVAL,
    &PROBE_TIMEOUT,
    &PROBES_UP,
    &PROBES_DOWN,
    &COMMAND,
    &UNIT,
    &CONTAINER,
    &WORKING_DIR,
    &ENVIRONMENT,
    &ENVIRONMENT_FILE,
    &START_TIMEOUT,
    &TRIAL_TIMEOUT,
    &BUSY_TIMEOUT,
    &STOP_TIMEOUT,
    &RESTARTS_MAX,
    &USER,
    &RUN_ON,
    &DIRECTORIES,
    &IGNORE,
    &WIPES,
    &DISMISS,
    &MIRROR,
    &MIRROR_PATHS,
    &PORTS,
];

const fn id(name: &'static str) -> KeyId {
    KeyId { table: "app", name }
}

pub(crate) static URL: Key<AppUrl> = Key::new(
    id("url"),
    Initial::Default("http://127.0.0.1:8080"),
    "URL of the local app; https://host:port for TLS, unix:/path for a Unix socket.",
)
.with_flag("--app-url");

pub(crate) static TLS_CA: Key<PathBuf> = Key::new(
    id("tls_ca"),
    Initial::Unset {
        example: "/etc/app/ca.pem",
    },
    "PEM file with the certificates used to verify an https app. If unset, any certificate is accepted on this host, and the system roots are used for other hosts.",
);

pub(crate) static HTTP2: Key<bool> = Key::new(
    id("http2"),
    Initial::Default("false"),
    "Use only HTTP/2 with the app, by prior knowledge or ALPN. gRPC calls always use HTTP/2.",
);

pub(crate) static HEALTH: Key<HealthPath> = Key::new(
    id("health"),
    Initial::Default("/health"),
    "Health check path; /grpc.health.v1.Health/Check uses gRPC.",
)
.with_flag("--app-health");

pub(crate) static WEIGHT: Key<u16> = Key::new(
    id("weight"),
    Initial::Default("100"),
    "Share of the requests relative to other nodes; 0 receives none.",
)
.within(0, u16::MAX)
.with_flag("--weight");

pub(crate) static ADVERTISE: Key<HostPort> = Key::new(
    id("advertise"),
    Initial::Unset {
        example: "10.0.0.1:8080",
    },
    "host:port at which other nodes connect directly to the app. Defaults to that of the url; if the url is local to this host, requests go through this agent.",
)
.with_flag("--app-advertise");

pub(crate) static PROBE: Key<ProbeMode> = Key::new(
    id("probe"),
    Initial::Default("http"),
    "How the server is probed: http requests the health path, tcp only connects.",
);

pub(crate) static PROBE_HOST: Key<ProbeHost> = Key::new(
    id("probe_host"),
    Initial::Unset {
        example: "example.org",
    },
    "Host header of HTTP probes; by default the host of the url.",
);

pub(crate) static PROBE_HEADERS: Key<Vec<ProbeHeader>> = Key::new(
    id("probe_headers"),
    Initial::Default(""),
    "Extra headers of HTTP probes, each written as Name: value.",
);

pub(crate) static PROBE_STATUSES: Key<Vec<StatusRange>> = Key::new(
    id("probe_statuses"),
    Initial::Default("200-399"),
    "Statuses, or ranges of them, that count as healthy.",
);

pub(crate) static PROBE_INTERVAL: Key<Duration> = Key::new(
    id("probe_interval"),
    Initial::Default("1s"),
    "Interval between health probes.",
)
.within(Duration::from_millis(50), Duration::from_secs(60));

pub(crate) static PROBE_TIMEOUT: Key<Duration> = Key::new(
    id("probe_timeout"),
    Initial::Default("1s"),
    "Timeout of a health probe.",
)
.within(Duration::from_millis(50), Duration::from_secs(60));

pub(crate) static PROBES_UP: Key<u16> = Key::new(
    id("probes_up"),
    Initial::Default("1"),
    "Consecutive successful probes before the app receives requests.",
)
.within(1, 100);

pub(crate) static PROBES_DOWN: Key<u16> = Key::new(
    id("probes_down"),
    Initial::Default("2"),
    "Consecutive failed probes before the app stops receiving requests.",
)
.within(1, 100);

pub(crate) static COMMAND: Key<CommandLine> = Key::new(
    id("command"),
    Initial::Default(""),
    "Program and arguments that the agent launches and restarts, without a shell. If empty, the app is started by other means.",
);

pub(crate) static UNIT: Key<Unit> = Key::new(
    id("unit"),
    Initial::Unset {
        example: "shop.service",
    },
    "The app's systemd service, which the agent starts and stops in place of a command. The agent must run as root.",
)
.with_flag("--app-unit");

pub(crate) static WORKING_DIR: Key<PathBuf> = Key::new(
    id("working_dir"),
    Initial::Unset {
        example: "/srv/app",
    },
    "The working directory of the command and the jobs; by default the agent's. exec and the scripts of [deploy] run there too, and by default in the app's directory.",
);

pub(crate) static ENVIRONMENT_FILE: Key<PathBuf> = Key::new(
    id("environment_file"),
    Initial::Unset {
        example: "/etc/app.env",
    },
    "A file of this host whose NAME=value lines are added to the environment of the command and the jobs. It is read at each launch. With it, config show hides the command's arguments.",
);

pub(crate) static ENVIRONMENT: Key<FileId> = Key::new(
    id("environment"),
    Initial::Unset {
        example: "agent/app.env",
    },
    "Shared file whose NAME=value lines are added to the command's environment at each launch.",
);

pub(crate) static START_TIMEOUT: Key<Duration> = Key::new(
    id("start_timeout"),
    Initial::Default("2m"),
    "Time that a launched app or service has to pass its health check, or to open its ports, before it counts as failing.",
)
.within(Duration::from_secs(1), Duration::from_secs(3600));

pub(crate) static TRIAL_TIMEOUT: Key<Duration> = Key::new(
    id("trial_timeout"),
    Initial::Unset { example: "30s" },
    "How long visitors wait for a new release, a shared file, a changed service or a tested standby to start, before the old one returns; by default three times as long as the last start, between 10s and start_timeout.",
)
.within(Duration::from_secs(1), Duration::from_secs(3600));

pub(crate) static BUSY_TIMEOUT: Key<Duration> = Key::new(
    id("busy_timeout"),
    Initial::Default("30s"),
    "With run_on = \"writer\", how long a probe may wait behind requests that make no progress before the app counts as failing.",
)
.within(Duration::from_secs(1), Duration::from_secs(3600));

pub(crate) static STOP_TIMEOUT: Key<Duration> = Key::new(
    id("stop_timeout"),
    Initial::Default("10s"),
    "Time between SIGTERM and SIGKILL when the command is stopped.",
)
.within(Duration::from_millis(100), Duration::from_secs(600));

pub(crate) static RESTARTS_MAX: Key<u16> = Key::new(
    id("restarts_max"),
    Initial::Default("10"),
    "Consecutive restarts of the command before the agent reports a crash loop and gives up.",
);

pub(crate) static USER: Key<Text> = Key::new(
    id("user"),
    Initial::Unset {
        example: "www-data",
    },
    "The user that runs the command and the jobs, if the agent runs as root.",
);

pub(crate) static RUN_ON: Key<RunOn> = Key::new(
    id("run_on"),
    Initial::Default("all"),
    "all: every node serves requests; writer: only the writer does, and only it launches the command.",
)
.with_flag("--run-on");

pub(crate) static DIRECTORIES: Key<Directories> = Key::new(
    id("directories"),
    Initial::Default(""),
    "Directories whose files are replicated, such as [\"/srv/app/uploads\"]. They are matched between nodes by their last component, or by the names of a table { NAME = \"PATH\" }.",
)
.with_flag("--directory");

pub(crate) static IGNORE: Key<Vec<Text>> = Key::new(
    id("ignore"),
    Initial::Default(""),
    "Patterns of files and directories in them that stay local, such as [\"*.tmp\", \"cache/\"].",
);

pub(crate) static WIPES: Key<Wipes> = Key::new(
    id("wipes"),
    Initial::Default("replicate"),
    "When a directory is emptied by neither a request nor a job: replicate moves the other nodes' files to their trash; refill restores it from them. A lost or replaced directory is always refilled.",
);

pub(crate) static DISMISS: Key<Vec<Text>> = Key::new(
    id("dismiss"),
    Initial::Default(""),
    "State of the app that need not be replicated or backed up, and is not reported, such as paths or addresses, and files that may differ between hosts or change between deployments. Each finding names its entry.",
);

pub(crate) static MIRROR: Key<bool> = Key::new(
    id("mirror"),
    Initial::Unset { example: "true" },
    "Copy the writer's files, packages and accounts to the other hosts whenever they change. `setup` and `init --service` set it, unless you give `false`. Without a value it is off, and a service reports that.",
);

pub(crate) static MIRROR_PATHS: Key<Vec<Text>> = Key::new(
    id("mirror_paths"),
    Initial::Default(""),
    "Further files and directories that count as the app's trees in the mirror, which no unit and no site names.",
);

pub(crate) static CONTAINER: Key<ServiceName> = super::compose::container(
    "app",
    "web",
    "The app's service in the Compose project, in place of a command.",
);

pub(crate) static PORTS: Key<Vec<crate::ForwardedPort>> = super::public::forwarded("app");
