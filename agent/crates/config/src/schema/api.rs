//! The keys of `[api]`.

use std::net::SocketAddr;

use super::{AnyKey, Initial, Key, KeyId};

pub(super) static KEYS: &[&dyn AnyKey] = &[&LISTEN, &WATCHES_MAX];

const fn id(name: &'static str) -> KeyId {
    KeyId { table: "api", name }
}

pub(crate) static LISTEN: Key<SocketAddr> = Key::new(
    id("listen"),
    Initial::Default("127.0.0.1:9401"),
    "TCP address of the HTTP API and the dashboard.",
)
.with_flag("--api-listen");

pub(crate) static WATCHES_MAX: Key<u16> = Key::new(
    id("watches_max"),
    Initial::Default("16384"),
    "Maximum concurrent watches. They have separate capacity, so they never block other requests.",
)
.within(1, u16::MAX);
