//! The keys of `[public]`.

use std::path::PathBuf;

use crate::application::Unit;
use crate::https::Domain;
use crate::key::{AnyKey, Initial, Key, KeyId};
use crate::public::{ForwardedPort, WebServerKind};

pub(super) static KEYS: &[&dyn AnyKey] = &[
    &PORTS,
    &NAMES,
    &SERVER,
    &SERVER_UNIT,
    &SERVER_CONFIGURATION,
    &PASSTHROUGH,
    &WEB_PORTS,
    &WRITER_PORTS,
    &IPV4_ONLY,
    &LIMITED,
];

const fn id(name: &'static str) -> KeyId {
    KeyId {
        table: "public",
        name,
    }
}

/// The key `ports` of the app or of a service.
pub(super) const fn forwarded(table: &'static str) -> Key<Vec<ForwardedPort>> {
    Key::new(
        KeyId {
            table,
            name: "ports",
        },
        Initial::Default(""),
        "Further TCP ports of it, such as [2222]. A node on which it does not run forwards their connections to one on which it does.",
    )
}

pub(crate) static PORTS: Key<Vec<u16>> = Key::new(
    id("ports"),
    Initial::Default(""),
    "Ports at which the proxy serves the site on all addresses, such as [80], for an app without a web server.",
);

pub(crate) static NAMES: Key<Vec<Domain>> = Key::new(
    id("names"),
    Initial::Default(""),
    "The site's names. `status` warns if their DNS records lead to no live node, or to only one.",
);

pub(crate) static SERVER: Key<WebServerKind> = Key::new(
    id("server"),
    Initial::Unset { example: "nginx" },
    "The site's web server: nginx, apache, caddy or haproxy. It needs passthrough.",
);

pub(crate) static SERVER_UNIT: Key<Unit> = Key::new(
    id("server_unit"),
    Initial::Unset {
        example: "nginx.service",
    },
    "That server's systemd service.",
);

pub(crate) static SERVER_CONFIGURATION: Key<PathBuf> = Key::new(
    id("server_configuration"),
    Initial::Unset {
        example: "/etc/nginx/nginx.conf",
    },
    "That server's main configuration file.",
);

pub(crate) static PASSTHROUGH: Key<Vec<u16>> = Key::new(
    id("passthrough"),
    Initial::Default(""),
    "Ports whose connections every node passes on unread, from the client's own address. `--public` sets it.",
);

pub(crate) static WEB_PORTS: Key<Vec<u16>> = Key::new(
    id("web_ports"),
    Initial::Default(""),
    "Those of passthrough that carry HTTP or HTTPS. They get the maintenance page, and HTTP/3 is blocked on them.",
);

pub(crate) static WRITER_PORTS: Key<Vec<u16>> = Key::new(
    id("writer_ports"),
    Initial::Default(""),
    "Those of passthrough that go to the writer first, although the app runs on all nodes.",
);

pub(crate) static IPV4_ONLY: Key<Vec<u16>> = Key::new(
    id("ipv4_only"),
    Initial::Default(""),
    "Ports of the site that the agent does not open for IPv6, because their program did not.",
);

pub(crate) static LIMITED: Key<Vec<u16>> = Key::new(
    id("limited"),
    Initial::Default(""),
    "Ports of the site that the first host's firewall limits. A host whose firewall does not is refused.",
);
