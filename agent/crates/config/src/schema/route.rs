//! The keys of every `[routes."/PATH"]`.

use std::time::Duration;

use basic_balancer::{Access, HashKey, Repeat};

use crate::config::Strategy;
use crate::family::Family;
use crate::key::{Initial, Key, KeyId};
use crate::route::{self, RouteResponse};

/// The placeholder for any route's table.
const TABLE: &str = "routes.\"/PATH\"";

/// The tables of the routes.
pub(crate) static ROUTES: Family = Family {
    name: "routes",
    keys: &[
        &ROUTE_STRATEGY,
        &ROUTE_HASH,
        &ROUTE_RESPONSE_TIMEOUT,
        &ROUTE_REPEAT,
        &ROUTE_ACCESS,
        &ROUTE_RETRY_STALLED,
        &ROUTE_RESPOND,
    ],
    tables_max: 100,
    check_name: route::check_path,
    example: "/search",
    doc: "Rules for requests to a path and everything below it. The longest matching path wins. Paths are \
          matched without normalisation, so do not use routes for access control.",
};

pub(crate) static ROUTE_STRATEGY: Key<Strategy> = Key::new(
    KeyId {
        table: TABLE,
        name: "strategy",
    },
    Initial::Unset { example: "latency" },
    "Load-balancing strategy; defaults to the proxy's.",
);

pub(crate) static ROUTE_HASH: Key<HashKey> = Key::new(
    KeyId {
        table: TABLE,
        name: "hash",
    },
    Initial::Unset {
        example: "header:X-Tenant",
    },
    "Hash key for ip-hash; defaults to the proxy's.",
);

pub(crate) static ROUTE_RESPONSE_TIMEOUT: Key<Duration> = Key::new(
    KeyId {
        table: TABLE,
        name: "response_timeout",
    },
    Initial::Unset { example: "5m" },
    "Timeout for the response headers; defaults to the proxy's.",
)
.within(Duration::from_millis(10), Duration::from_secs(86_400));

pub(crate) static ROUTE_REPEAT: Key<Repeat> = Key::new(
    KeyId {
        table: TABLE,
        name: "repeat",
    },
    Initial::Default("idempotent"),
    "Which failed requests are retried when a server may already have processed them: idempotent (by \
     method, such as GET), never, or always (if every request is safe to repeat).",
);

pub(crate) static ROUTE_ACCESS: Key<Access> = Key::new(
    KeyId {
        table: TABLE,
        name: "access",
    },
    Initial::Unset { example: "read" },
    "With a replicated database: read, for a POST that may run on any node; write, for a GET or WebSocket that writes. \
     Without it, GET, HEAD, OPTIONS and TRACE are reads.",
);

pub(crate) static ROUTE_RETRY_STALLED: Key<bool> = Key::new(
    KeyId {
        table: TABLE,
        name: "retry_stalled",
    },
    Initial::Default("false"),
    "Send a repeatable request elsewhere, before its timeout, once its app fails probes or stops responding. A slow \
     request may then run on several nodes.",
);

pub(crate) static ROUTE_RESPOND: Key<RouteResponse> = Key::new(
    KeyId {
        table: TABLE,
        name: "respond",
    },
    Initial::Unset {
        example: "cluster-status",
    },
    "The proxy itself responds to reads, in Basic Server's format: cluster-status or cluster-nodes. That shows the \
     nodes' addresses to every client.",
);
