//! `[public]`, and the `ports` of the app and its services: the addresses that work on every node.

use std::path::PathBuf;

use toml_edit::Value;

use crate::address::Listed;
use crate::value::{Choice, Setting, ValueError};

const LOOPBACK_PREFIX: &str = "127.0.0.1:";
const PORTS_MAX: usize = 64;

/// What `init --detect --public` has set up.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct PublicConfig {
    /// The ports at which the proxy serves the site on all addresses, besides `[proxy] listen`.
    pub ports: Vec<u16>,
    /// The site's names, whose DNS records are checked.
    pub names: Vec<String>,
    /// The site's web server, whose ports are among those of `passthrough`.
    pub server: Option<WebServerConfig>,
    /// The ports whose connections reach their program unread, from the client's own address.
    pub passthrough: Vec<u16>,
    /// Those of `passthrough` that carry HTTP or HTTPS.
    pub web_ports: Vec<u16>,
    /// Those of `passthrough` for which the writer is tried first, where the app runs on all nodes.
    pub writer_ports: Vec<u16>,
    /// The site's ports that stay closed for IPv6.
    pub ipv4_only: Vec<u16>,
    /// The site's ports that every host's firewall must limit, because the first host's did.
    pub limited: Vec<u16>,
}

/// A web server on the host.
#[derive(Debug, Clone, PartialEq)]
pub struct WebServerConfig {
    /// Its product.
    pub kind: WebServerKind,
    /// Its systemd service.
    pub unit: String,
    /// Its main configuration file.
    pub configuration: PathBuf,
}

/// The web servers whose configuration the agent can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WebServerKind {
    /// nginx, or OpenResty.
    Nginx,
    /// Apache's httpd.
    Apache,
    /// Caddy, with a Caddyfile.
    Caddy,
    /// HAProxy.
    Haproxy,
}

/// A TCP port of the app or a service that every node accepts connections on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub struct ForwardedPort {
    /// The port that clients use.
    pub port: u16,
    /// Only programs of the same host may connect.
    pub is_loopback: bool,
    /// The loopback port at which the service listens instead. The agent then always has `port`.
    pub local: Option<u16>,
}

impl PublicConfig {
    /// Whether the cluster was set up with `--public`.
    pub fn is_passthrough(&self) -> bool {
        !self.passthrough.is_empty()
    }
}

impl WebServerKind {
    /// Its name in the settings.
    pub fn key(self) -> &'static str {
        match self {
            Self::Nginx => "nginx",
            Self::Apache => "apache",
            Self::Caddy => "caddy",
            Self::Haproxy => "haproxy",
        }
    }
}

impl Choice for WebServerKind {
    const EXPECTED: &'static str = "\"nginx\", \"apache\", \"caddy\" or \"haproxy\"";
    const CHOICES: &'static [(&'static str, Self)] = &[
        ("nginx", Self::Nginx),
        ("apache", Self::Apache),
        ("caddy", Self::Caddy),
        ("haproxy", Self::Haproxy),
    ];
}

impl ForwardedPort {
    /// A port on all addresses, at which the service itself listens where it runs.
    pub fn new(port: u16) -> Self {
        Self {
            port,
            is_loopback: false,
            local: None,
        }
    }

    /// Its value in the settings.
    pub fn to_value(self) -> Value {
        self.to_toml()
    }
}

impl Setting for ForwardedPort {
    const EXPECTED: &'static str = "a port such as 2222, \"127.0.0.1:8207\" for one on loopback, or \"443:9443\" for one that has moved to loopback";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        let number = |digits: &str| {
            let number = digits.parse().ok().filter(|it| *it != 0);
            number.ok_or_else(|| ValueError::malformed::<Self>(text))
        };
        let on_loopback = text.strip_prefix(LOOPBACK_PREFIX);
        let ports = on_loopback.unwrap_or(text);
        let (port, local) = match ports.split_once(':') {
            Some((port, local)) => (number(port)?, Some(number(local)?)),
            None => (number(ports)?, None),
        };
        if local == Some(port) {
            return Err(ValueError::malformed::<Self>(text));
        }
        Ok(Self {
            port,
            is_loopback: on_loopback.is_some(),
            local,
        })
    }

    fn to_text(&self) -> String {
        let prefix = if self.is_loopback {
            LOOPBACK_PREFIX
        } else {
            ""
        };
        match self.local {
            Some(local) => format!("{prefix}{}:{local}", self.port),
            None => format!("{prefix}{}", self.port),
        }
    }

    fn from_toml(value: &Value) -> Result<Self, ValueError> {
        match value {
            Value::Integer(number) => Self::from_text(&number.value().to_string()),
            Value::String(text) => Self::from_text(text.value()),
            other => Err(ValueError::wrong_type::<Self>(other)),
        }
    }

    fn to_toml(&self) -> Value {
        if *self == Self::new(self.port) {
            Value::from(i64::from(self.port))
        } else {
            Value::from(self.to_text())
        }
    }
}

impl Listed for ForwardedPort {
    const EXPECTED: &'static str = "an array of ports such as [2222, \"127.0.0.1:8207\"]";
    const MAX: usize = PORTS_MAX;
}

impl Listed for u16 {
    const EXPECTED: &'static str = "an array of ports such as [80, 443]";
    const MAX: usize = PORTS_MAX;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_of_a_port_is_read_back() {
        for text in ["2222", "127.0.0.1:8207", "443:9443", "127.0.0.1:80:9480"] {
            let port = ForwardedPort::from_text(text).unwrap();
            assert_eq!(port.to_text(), text);
            assert_eq!(ForwardedPort::from_toml(&port.to_toml()), Ok(port));
        }
        for text in ["", "0", "80:80", "10.0.0.1:80", "80:", "65536", "1:2:3"] {
            assert!(ForwardedPort::from_text(text).is_err(), "{text}");
        }
    }
}
