//! The keys of `[api]`.

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::access::{Auth, HostName};
use crate::key::{AnyKey, Initial, Key, KeyId};
use crate::sink::Text;

pub(super) static KEYS: &[&dyn AnyKey] = &[
    &LISTEN,
    &WATCHES_MAX,
    &AUTH,
    &ADMIN_GROUP,
    &TLS_CERT,
    &TLS_KEY,
    &HOSTS,
    &PROBE_LISTEN,
];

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

pub(crate) static AUTH: Key<Auth> = Key::new(
    id("auth"),
    Initial::Default("accounts"),
    "Which clients need an access token: accounts (all but the accounts of this host that may make the request), always (all), remote (those on other hosts) or auto (those on other hosts, unless --insecure). With remote and auto, every account of this host has full access. With --insecure and a listen address beyond loopback, the default is auto.",
);

pub(crate) static ADMIN_GROUP: Key<Text> = Key::new(
    id("admin_group"),
    Initial::Default("sudo"),
    "With auth = accounts, the group whose members have full access, besides root and the agent's user.",
);

pub(crate) static TLS_CERT: Key<PathBuf> = Key::new(
    id("tls_cert"),
    Initial::Unset {
        example: "/etc/basic-agent/api.pem",
    },
    "PEM file with the API's certificate chain. Clients on other hosts must then use https.",
);

pub(crate) static TLS_KEY: Key<PathBuf> = Key::new(
    id("tls_key"),
    Initial::Unset {
        example: "/etc/basic-agent/api.key",
    },
    "PEM file with the private key for tls_cert.",
);

pub(crate) static HOSTS: Key<Vec<HostName>> = Key::new(
    id("hosts"),
    Initial::Default(""),
    "Host names by which clients reach the API, besides localhost. A leading *. matches one label.",
);

pub(crate) static PROBE_LISTEN: Key<SocketAddr> = Key::new(
    id("probe_listen"),
    Initial::Unset {
        example: "0.0.0.0:9403",
    },
    "TCP address that serves only /healthz, /readyz and /metrics, without TLS or tokens.",
)
.with_flag("--probe-listen");
