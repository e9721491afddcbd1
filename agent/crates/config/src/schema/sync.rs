//! The keys of `[sync]`.

use std::time::Duration;

use crate::key::{AnyKey, Initial, Key, KeyId};

pub(super) static KEYS: &[&dyn AnyKey] = &[
    &WORKERS,
    &QUEUE_MAX,
    &RETRIES,
    &RETRY_INTERVAL,
    &TASK_TIMEOUT,
];

const fn id(name: &'static str) -> KeyId {
    KeyId {
        table: "sync",
        name,
    }
}

pub(crate) static WORKERS: Key<u16> = Key::new(
    id("workers"),
    Initial::Default("5"),
    "Maximum sync tasks (POST /v1/sync/tasks) that run concurrently.",
)
.within(1, 256);

pub(crate) static QUEUE_MAX: Key<u16> = Key::new(
    id("queue_max"),
    Initial::Default("2000"),
    "Maximum queued tasks, plus a tenth for tasks of higher priority; further tasks are rejected with 429.",
)
.within(1, 20_000);

pub(crate) static RETRIES: Key<u16> = Key::new(
    id("retries"),
    Initial::Default("3"),
    "Maximum retries before a task fails; 0 disables retries.",
)
.within(0, 100);

pub(crate) static RETRY_INTERVAL: Key<Duration> = Key::new(
    id("retry_interval"),
    Initial::Default("5s"),
    "Backoff before the first retry. It doubles with each retry up to five minutes, plus up to 50% jitter.",
)
.within(Duration::from_millis(10), Duration::from_secs(300));

pub(crate) static TASK_TIMEOUT: Key<Duration> = Key::new(
    id("task_timeout"),
    Initial::Default("30s"),
    "How long one attempt waits for its targets; a target that is known to be down is not waited for.",
)
.within(Duration::from_millis(100), Duration::from_secs(600));
