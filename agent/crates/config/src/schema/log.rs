//! The keys of `[log]`.

use super::{AnyKey, Initial, Key, KeyId};
use crate::log_filter::LogFilter;
use crate::settings::LogFormat;

pub(super) static KEYS: &[&dyn AnyKey] = &[&LEVEL, &FORMAT];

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
