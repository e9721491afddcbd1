//! The keys of `[replication]`.

use std::time::Duration;

use bytesize::ByteSize;

use crate::key::{AnyKey, Initial, Key, KeyId};

pub(super) static KEYS: &[&dyn AnyKey] = &[
    &PULL_INTERVAL,
    &PUSH_BUFFER,
    &TOMBSTONE_AGE,
    &ABSENT_MAX,
    &VERIFY_INTERVAL,
];

const fn id(name: &'static str) -> KeyId {
    KeyId {
        table: "replication",
        name,
    }
}

pub(crate) static PULL_INTERVAL: Key<Duration> = Key::new(
    id("pull_interval"),
    Initial::Default("1s"),
    "Interval between anti-entropy rounds with a peer, which recover writes that live pushes missed.",
)
.within(Duration::from_millis(100), Duration::from_secs(10));

pub(crate) static PUSH_BUFFER: Key<ByteSize> = Key::new(
    id("push_buffer"),
    Initial::Default("64MiB"),
    "Memory for changes queued for peers; a peer that lags further is served from disk.",
)
.within(ByteSize::mib(8), ByteSize::gib(4));

pub(crate) static TOMBSTONE_AGE: Key<Duration> = Key::new(
    id("tombstone_age"),
    Initial::Default("24h"),
    "Minimum time a tombstone is retained, even after every node has it; the largest value in the cluster applies.",
)
.within(Duration::from_secs(1), Duration::from_secs(31_557_600));

pub(crate) static ABSENT_MAX: Key<Duration> = Key::new(
    id("absent_max"),
    Initial::Default("7d"),
    "How long a node may be offline, while a majority is online, before it is fenced and tombstones are no longer retained for it. On its return it installs a snapshot, and its unreplicated writes are quarantined.",
)
.within(Duration::from_secs(2), Duration::from_secs(315_576_000));

pub(crate) static VERIFY_INTERVAL: Key<Duration> = Key::new(
    id("verify_interval"),
    Initial::Default("1d"),
    "Interval between automatic runs of `sync verify`, performed by the first member. 0s disables them.",
)
.within(Duration::ZERO, Duration::from_secs(31_557_600));
