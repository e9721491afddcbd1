//! The keys of every `[routes."/PATH"]`.

use std::time::Duration;

use basic_balancer::{Access, HashKey, Repeat};

use super::{Initial, Key, KeyId};
use crate::family::Family;
use crate::route;
use crate::settings::Strategy;

/// What stands for the table of a route where none in particular is meant.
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
    ],
    tables_max: 100,
    check_name: route::check_path,
    example: "/search",
    doc: "Requests to a path, and to all that is below it, may be carried by rules of their own. Of several the longest \
          path holds. It is compared as clients send it, so that this is no place to forbid anything.",
};

pub(crate) static ROUTE_STRATEGY: Key<Strategy> = Key::new(
    KeyId {
        table: TABLE,
        name: "strategy",
    },
    Initial::Unset { example: "latency" },
    "How the node for a request is chosen; without it, as for all others.",
);

pub(crate) static ROUTE_HASH: Key<HashKey> = Key::new(
    KeyId {
        table: TABLE,
        name: "hash",
    },
    Initial::Unset {
        example: "header:X-Tenant",
    },
    "What requests have in common that ip-hash brings to the same node; without it, as for all others.",
);

pub(crate) static ROUTE_RESPONSE_TIMEOUT: Key<Duration> = Key::new(
    KeyId {
        table: TABLE,
        name: "response_timeout",
    },
    Initial::Unset { example: "5m" },
    "How long a server may take until it begins to answer; without it, as for all others.",
)
.within(Duration::from_millis(10), Duration::from_secs(86_400));

pub(crate) static ROUTE_REPEAT: Key<Repeat> = Key::new(
    KeyId {
        table: TABLE,
        name: "repeat",
    },
    Initial::Default("idempotent"),
    "Which requests are sent again after a failure if a server may have carried them out: idempotent, those that do no \
     harm by their method, such as GET; never; always, where it is known that none does harm.",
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
