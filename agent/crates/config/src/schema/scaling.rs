//! The keys of `[scaling]`.

use std::time::Duration;

use crate::key::{AnyKey, Initial, Key, KeyId};

pub(super) static KEYS: &[&dyn AnyKey] = &[&CONCURRENCY, &LATENCY, &NODES_MIN, &NODES_MAX, &WINDOW];

const fn id(name: &'static str) -> KeyId {
    KeyId {
        table: "scaling",
        name,
    }
}

pub(crate) static CONCURRENCY: Key<f64> = Key::new(
    id("concurrency"),
    Initial::Unset { example: "8.0" },
    "Mean requests in flight that one node should carry. Without it, no node count is recommended.",
)
.within(0.1, 65_535.0);

pub(crate) static LATENCY: Key<Duration> = Key::new(
    id("latency"),
    Initial::Unset { example: "300ms" },
    "Mean response time above which busy nodes call for one more.",
);

pub(crate) static NODES_MIN: Key<u16> = Key::new(
    id("nodes_min"),
    Initial::Default("2"),
    "Lowest recommended node count.",
)
.within(1, 1000);

pub(crate) static NODES_MAX: Key<u16> = Key::new(
    id("nodes_max"),
    Initial::Default("16"),
    "Highest recommended node count; it overrides nodes_min.",
)
.within(1, 1000);

pub(crate) static WINDOW: Key<Duration> = Key::new(
    id("window"),
    Initial::Default("1m"),
    "Period over which load is averaged. The count falls only after five of them.",
)
.within(Duration::from_secs(10), Duration::from_secs(1800));
