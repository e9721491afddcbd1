//! The keys of `[proxy]`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use basic_balancer::HashKey;
use bytesize::ByteSize;
use ipnet::IpNet;

use crate::config::{AccessLogFormat, Affinity, Preference, Strategy};
use crate::https::{Directory, Domain, Email};
use crate::key::{AnyKey, Initial, Key, KeyId};

pub(super) static KEYS: &[&dyn AnyKey] = &[
    &LISTEN,
    &STRATEGY,
    &PREFER,
    &TLS_CERT,
    &TLS_KEY,
    &HASH,
    &TRUSTED,
    &APP_NETWORKS,
    &AFFINITY,
    &REQUESTS_MAX,
    &APP_REQUESTS_MAX,
    &QUEUE_TIMEOUT,
    &QUEUE_MAX,
    &CLIENT_CONNECTIONS_MAX,
    &CONNECTION_REQUESTS_MAX,
    &WORKERS,
    &CONNECT_TIMEOUT,
    &RESPONSE_TIMEOUT,
    &BODY_TIMEOUT,
    &APP_IDLE_TIMEOUT,
    &SHUTDOWN_TIMEOUT,
    &RETRY_BODY_MAX,
    &ACCESS_LOG,
    &ACCESS_LOG_FORMAT,
    &ACCESS_LOG_SAMPLE,
    &MEMORY_MAX,
    &BUFFER_REQUEST_BODIES,
    &BUFFER_DISK_MAX,
    &HTTP_LISTEN,
    &HTTPS_LISTEN,
    &DOMAINS,
    &ACME_DIRECTORY,
    &ACME_EMAIL,
    &ACME_CA_FILE,
];

const fn id(name: &'static str) -> KeyId {
    KeyId {
        table: "proxy",
        name,
    }
}

pub(crate) static LISTEN: Key<SocketAddr> = Key::new(
    id("listen"),
    Initial::Default("127.0.0.1:9402"),
    "TCP address of the proxy that clients talk to.",
)
.with_flag("--proxy-listen");

pub(crate) static STRATEGY: Key<Strategy> = Key::new(
    id("strategy"),
    Initial::Default("round-robin"),
    "Load-balancing strategy: round-robin (weighted), least-connections, two-choices (the less busy of two random nodes), ip-hash (the same node for the same client) or latency (the faster of two). If it is not set, topology primary prefers the writer's node while that is faster.",
)
.with_flag("--strategy");

pub(crate) static PREFER: Key<Preference> = Key::new(
    id("prefer"),
    Initial::Default("none"),
    "Nodes to prefer unless they are overloaded: none, local (this agent's app) or zone (nodes with the same zone label).",
);

pub(crate) static TLS_CERT: Key<PathBuf> = Key::new(
    id("tls_cert"),
    Initial::Unset {
        example: "/etc/basic-agent/example.org.pem",
    },
    "PEM file with the certificate for TLS clients, served on the same address. Reloaded without a restart.",
);

pub(crate) static TLS_KEY: Key<PathBuf> = Key::new(
    id("tls_key"),
    Initial::Unset {
        example: "/etc/basic-agent/example.org.key",
    },
    "PEM file with its private key.",
);

pub(crate) static HASH: Key<HashKey> = Key::new(
    id("hash"),
    Initial::Default("client"),
    "Hash key for ip-hash: client (its address), path, header:NAME or cookie:NAME.",
);

pub(crate) static TRUSTED: Key<Vec<IpNet>> = Key::new(
    id("trusted"),
    Initial::Default(""),
    "Networks of proxies in front of this one, such as [\"10.0.0.0/8\"], whose X-Forwarded-For, -Proto \
     and -Host headers are trusted.",
);

pub(crate) static APP_NETWORKS: Key<Vec<IpNet>> = Key::new(
    id("app_networks"),
    Initial::Default(""),
    "Networks in which a member's app is allowed, in addition to that member's own host, such as 10.0.0.0/8.",
);

pub(crate) static AFFINITY: Key<Affinity> = Key::new(
    id("affinity"),
    Initial::Default("none"),
    "Session affinity. With cookie, a client stays on the server that first served it while that server is healthy.",
);

pub(crate) static REQUESTS_MAX: Key<u16> = Key::new(
    id("requests_max"),
    Initial::Default("16384"),
    "Maximum requests in flight; further requests are rejected with Retry-After: 1.",
)
.within(1, u16::MAX);

pub(crate) static APP_REQUESTS_MAX: Key<u16> = Key::new(
    id("app_requests_max"),
    Initial::Default("0"),
    "Maximum requests in flight from this proxy to one server; 0 for no limit.",
);

pub(crate) static QUEUE_TIMEOUT: Key<Duration> = Key::new(
    id("queue_timeout"),
    Initial::Default("5s"),
    "How long a request is queued while every server is at app_requests_max; 0s disables queueing.",
)
.within(Duration::ZERO, Duration::from_secs(3600));

pub(crate) static QUEUE_MAX: Key<u16> = Key::new(
    id("queue_max"),
    Initial::Default("1024"),
    "Maximum requests queued for a server; further requests are rejected with Retry-After: 1.",
);

pub(crate) static CLIENT_CONNECTIONS_MAX: Key<u16> = Key::new(
    id("client_connections_max"),
    Initial::Default("0"),
    "Maximum open connections per client address; further ones are closed. Trusted proxies are exempt. 0 for no limit.",
);

pub(crate) static CONNECTION_REQUESTS_MAX: Key<u16> = Key::new(
    id("connection_requests_max"),
    Initial::Default("0"),
    "Maximum requests on a client connection before it is closed. 0 for no limit.",
);

pub(crate) static WORKERS: Key<u16> = Key::new(
    id("workers"),
    Initial::Default("0"),
    "Worker threads of the proxy; 0 means one per core.",
)
.within(0, 1024);

pub(crate) static CONNECT_TIMEOUT: Key<Duration> = Key::new(
    id("connect_timeout"),
    Initial::Default("1s"),
    "Timeout for connecting to a server, after which another is tried.",
)
.within(Duration::from_millis(10), Duration::from_secs(60));

pub(crate) static RESPONSE_TIMEOUT: Key<Duration> = Key::new(
    id("response_timeout"),
    Initial::Default("60s"),
    "Timeout from the end of a request to its response headers.",
)
.within(Duration::from_millis(100), Duration::from_secs(3600));

pub(crate) static BODY_TIMEOUT: Key<Duration> = Key::new(
    id("body_timeout"),
    Initial::Default("60s"),
    "Idle timeout for a body, in either direction. It also closes a silent event stream, and an upload of \
     known length that sends fewer than 500 bytes in this time.",
)
.within(Duration::from_secs(1), Duration::from_secs(24 * 3600));

pub(crate) static APP_IDLE_TIMEOUT: Key<Duration> = Key::new(
    id("app_idle_timeout"),
    Initial::Default("1s"),
    "How long a connection to an app may have been idle and still carry a request that cannot be retried, \
     such as a POST. Keep it below the app's keep-alive timeout; 0s opens a new connection for each such \
     request.",
)
.within(Duration::ZERO, Duration::from_secs(3600));

pub(crate) static SHUTDOWN_TIMEOUT: Key<Duration> = Key::new(
    id("shutdown_timeout"),
    Initial::Unset { example: "60s" },
    "How long a stopping agent waits for requests; by default the longest response timeout.",
)
.within(Duration::from_secs(1), Duration::from_secs(24 * 3600));

pub(crate) static RETRY_BODY_MAX: Key<ByteSize> = Key::new(
    id("retry_body_max"),
    Initial::Default("64KiB"),
    "How much of a request body is buffered for retries; 0B disables buffering.",
)
.within(ByteSize::b(0), ByteSize::mib(16));

pub(crate) static ACCESS_LOG: Key<PathBuf> = Key::new(
    id("access_log"),
    Initial::Unset {
        example: "/var/log/basic-agent/access.log",
    },
    "Access log file, one line per request. It can be rotated at any time: a new file is created automatically.",
);

pub(crate) static ACCESS_LOG_FORMAT: Key<AccessLogFormat> = Key::new(
    id("access_log_format"),
    Initial::Default("json"),
    "Access log format: json (includes the upstream node, duration and request id) or combined (as in Apache and nginx).",
);

pub(crate) static ACCESS_LOG_SAMPLE: Key<f64> = Key::new(
    id("access_log_sample"),
    Initial::Default("1.0"),
    "Fraction of requests that are logged; failed requests are always logged.",
)
.within(0.0, 1.0);

pub(crate) static MEMORY_MAX: Key<ByteSize> = Key::new(
    id("memory_max"),
    Initial::Default("144MiB"),
    "Memory for clients' connections and buffers. From three quarters on, new connections wait and stalled ones are closed.",
)
.within(ByteSize::mib(8), ByteSize::gib(1024));

pub(crate) static BUFFER_REQUEST_BODIES: Key<bool> = Key::new(
    id("buffer_request_bodies"),
    Initial::Default("false"),
    "Receive a request's whole body before forwarding it, so that a slow client occupies no worker of the app.",
);

pub(crate) static BUFFER_DISK_MAX: Key<ByteSize> = Key::new(
    id("buffer_disk_max"),
    Initial::Default("1GiB"),
    "Space for those bodies in the data directory. What does not fit is streamed.",
)
.within(ByteSize::b(0), ByteSize::gib(1024));

pub(crate) static HTTP_LISTEN: Key<SocketAddr> = Key::new(
    id("http_listen"),
    Initial::Unset {
        example: "0.0.0.0:80",
    },
    "TCP address that answers ACME challenges and redirects other requests to HTTPS.",
);

pub(crate) static HTTPS_LISTEN: Key<SocketAddr> = Key::new(
    id("https_listen"),
    Initial::Unset {
        example: "0.0.0.0:443",
    },
    "A further TCP address for clients, to which http_listen redirects instead of to listen.",
);

pub(crate) static DOMAINS: Key<Vec<Domain>> = Key::new(
    id("domains"),
    Initial::Default(""),
    "Names for which the cluster obtains certificates, such as [\"www.example.org\"]. Setting them accepts \
     the certificate authority's terms of service.",
);

pub(crate) static ACME_DIRECTORY: Key<Directory> = Key::new(
    id("acme_directory"),
    Initial::Default("https://acme-v02.api.letsencrypt.org/directory"),
    "The certificate authority's ACME directory. It is contacted only for domains.",
);

pub(crate) static ACME_EMAIL: Key<Email> = Key::new(
    id("acme_email"),
    Initial::Unset {
        example: "ops@example.org",
    },
    "Contact address of the account at that authority.",
);

pub(crate) static ACME_CA_FILE: Key<PathBuf> = Key::new(
    id("acme_ca_file"),
    Initial::Unset {
        example: "/etc/basic-agent/acme-ca.pem",
    },
    "PEM file with the root certificates that verify acme_directory, instead of the system's.",
);
