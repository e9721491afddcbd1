//! The keys of `[log]`.

use bytesize::ByteSize;

use crate::config::LogFormat;
use crate::key::{AnyKey, Initial, Key, KeyId};
use crate::log_filter::LogFilter;
use crate::log_store::{LogFiles, RedactPattern};

pub(super) static KEYS: &[&dyn AnyKey] = &[&LEVEL, &FORMAT, &FILES, &STORE_MAX, &REDACT];

const fn id(name: &'static str) -> KeyId {
    KeyId { table: "log", name }
}

pub(crate) static LEVEL: Key<LogFilter> = Key::new(
    id("level"),
    Initial::Default("info"),
    "Log level: off, error, warn, info, debug or trace, or directives such as \"info,basic_sync=debug\".",
)
.with_flag("--log-level");

pub(crate) static FORMAT: Key<LogFormat> = Key::new(
    id("format"),
    Initial::Default("text"),
    "Log format: text or json.",
)
.with_flag("--log-format");

pub(crate) static FILES: Key<LogFiles> = Key::new(
    id("files"),
    Initial::Default(""),
    "The app's log files, which the agent follows for `basic-agent logs`, such as [\"/var/log/app/*.log\"].",
);

pub(crate) static STORE_MAX: Key<ByteSize> = Key::new(
    id("store_max"),
    Initial::Default("256MiB"),
    "Disk space for stored log lines; an eighth is reserved for the agent's own. The oldest lines are deleted first.",
)
.within(ByteSize::mib(1), ByteSize::gib(16));

pub(crate) static REDACT: Key<RedactPattern> = Key::new(
    id("redact"),
    Initial::Unset {
        example: "1[3-9][0-9]{9}",
    },
    "Regular expression for text to hide in stored lines, in addition to passwords and tokens.",
);
