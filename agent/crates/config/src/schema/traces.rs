//! The keys of `[traces]`.

use std::time::Duration;

use crate::PrivateUrl;
use crate::key::{AnyKey, Initial, Key, KeyId};

pub(super) static KEYS: &[&dyn AnyKey] = &[&ENDPOINT, &SAMPLE, &CONTEXT_WAIT];

const fn id(name: &'static str) -> KeyId {
    KeyId {
        table: "traces",
        name,
    }
}

pub(crate) static ENDPOINT: Key<PrivateUrl> = Key::new(
    id("endpoint"),
    Initial::Unset {
        example: "http://127.0.0.1:4318/",
    },
    "OTLP/HTTP collector; /v1/traces is added to a URL without a path. Without it, nothing is traced.",
);

pub(crate) static SAMPLE: Key<f64> = Key::new(
    id("sample"),
    Initial::Default("0.01"),
    "Share of requests that begin a trace. A request with a traceparent header follows that header's decision.",
)
.within(0.0, 1.0);

pub(crate) static CONTEXT_WAIT: Key<Duration> = Key::new(
    id("context_wait"),
    Initial::Default("25ms"),
    "How long after a change its delivery to a sink waits for the trace context, which travels separately.",
)
.within(Duration::ZERO, Duration::from_secs(5));
