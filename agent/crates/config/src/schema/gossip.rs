//! The keys of `[gossip]`.

use std::time::Duration;

use crate::key::{AnyKey, Initial, Key, KeyId};

pub(super) static KEYS: &[&dyn AnyKey] = &[&INTERVAL, &PHI];

const fn id(name: &'static str) -> KeyId {
    KeyId {
        table: "gossip",
        name,
    }
}

pub(crate) static INTERVAL: Key<Duration> = Key::new(
    id("interval"),
    Initial::Default("200ms"),
    "Interval between gossip rounds; must be the same on every node.",
)
.within(Duration::from_millis(50), Duration::from_secs(1));

pub(crate) static PHI: Key<f64> = Key::new(
    id("phi"),
    Initial::Default("8.0"),
    "Phi threshold of the failure detector; a higher value detects failures later, with fewer false positives.",
)
.within(1.0, 32.0);
