//! The keys of `[peer]`.

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::address::Seed;
use crate::key::{AnyKey, Initial, Key, KeyId};

pub(super) static KEYS: &[&dyn AnyKey] = &[
    &LISTEN,
    &ADVERTISE,
    &SEEDS,
    &SECRET_FILE,
    &TLS_CERT,
    &TLS_KEY,
    &TLS_CA,
    &INSECURE,
];

const fn id(name: &'static str) -> KeyId {
    KeyId {
        table: "peer",
        name,
    }
}

pub(crate) static LISTEN: Key<SocketAddr> = Key::new(
    id("listen"),
    Initial::Default("127.0.0.1:9400"),
    "UDP and TCP address for other agents; the only port that other hosts need.",
)
.with_flag("--peer-listen");

pub(crate) static ADVERTISE: Key<SocketAddr> = Key::new(
    id("advertise"),
    Initial::Unset {
        example: "10.0.0.1:9400",
    },
    "Address advertised to other agents; defaults to the listen address.",
)
.with_flag("--advertise");

pub(crate) static SEEDS: Key<Vec<Seed>> = Key::new(
    id("seeds"),
    Initial::Default(""),
    "Peer addresses (host:port) of other agents; any one is enough to discover the cluster. Names are re-resolved periodically.",
)
.with_flag("--seed");

pub(crate) static SECRET_FILE: Key<PathBuf> = Key::new(
    id("secret_file"),
    Initial::Unset { example: "/etc/basic-agent/peer.secret" },
    "File with the cluster's shared secret, at least 32 characters. Overrides peer.secret in the data directory, and is overridden by BASIC_AGENT_PEER_SECRET.",
)
.with_flag("--secret-file");

pub(crate) static TLS_CERT: Key<PathBuf> = Key::new(
    id("tls_cert"),
    Initial::Unset {
        example: "/etc/basic-agent/n1.pem",
    },
    "PEM file with this node's certificate, instead of one derived from the secret. It must identify the node by the URI basic-agent://CLUSTER/NODE, or by its id as the first DNS name. Reloaded without a restart.",
);

pub(crate) static TLS_KEY: Key<PathBuf> = Key::new(
    id("tls_key"),
    Initial::Unset {
        example: "/etc/basic-agent/n1.key",
    },
    "PEM file with the private key of that certificate.",
);

pub(crate) static TLS_CA: Key<PathBuf> = Key::new(
    id("tls_ca"),
    Initial::Unset {
        example: "/etc/basic-agent/ca.pem",
    },
    "PEM file with the certificate authorities used to verify all agents.",
);

pub(crate) static INSECURE: Key<bool> = Key::new(
    id("insecure"),
    Initial::Default("false"),
    "Allow non-loopback addresses without a shared secret, and a non-loopback API without a token.",
)
.with_flag("--insecure");
