//! Settings that control who can reach the API.

use std::net::SocketAddr;
use std::path::PathBuf;

use super::address::Listed;
use super::value::{Choice, Setting, ValueError};
use crate::client_certificate::ClientCertificate;

/// The access settings of `[api]`.
#[derive(Debug, Clone, PartialEq)]
pub struct AccessConfig {
    /// Which clients need a token.
    pub auth: Auth,
    /// The group whose members have full access when the API goes by accounts.
    pub admin_group: String,
    /// PEM file with the API's certificate chain.
    pub tls_cert: Option<PathBuf>,
    /// PEM file with its private key.
    pub tls_key: Option<PathBuf>,
    /// Names that are accepted in the `Host` header.
    pub hosts: Vec<HostName>,
    /// The address of a listener for probes and metrics only.
    pub probe_listen: Option<SocketAddr>,
}

impl AccessConfig {
    /// The API's certificate, if it has one.
    pub fn certificate(&self) -> Option<ClientCertificate> {
        let (certificate, key) = self.tls_cert.clone().zip(self.tls_key.clone())?;
        Some(ClientCertificate { certificate, key })
    }
}

/// Which clients need a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub enum Auth {
    /// Clients on other hosts, unless the agent runs with `--insecure`.
    Auto,
    /// Clients on other hosts.
    Remote,
    /// Clients on other hosts, and local ones whose account does not allow the request.
    Accounts,
    /// All clients.
    Always,
}

impl Auth {
    /// Whether a client gets no access merely by being on this host.
    pub fn is_closed(self) -> bool {
        matches!(self, Self::Accounts | Self::Always)
    }
}

impl Choice for Auth {
    const EXPECTED: &'static str = "\"auto\", \"remote\", \"accounts\" or \"always\"";
    const CHOICES: &'static [(&'static str, Self)] = &[
        ("auto", Self::Auto),
        ("remote", Self::Remote),
        ("accounts", Self::Accounts),
        ("always", Self::Always),
    ];
}

/// A DNS name. A leading `*.` matches any one label.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd)]
pub struct HostName(String);

impl HostName {
    /// Whether `host`, given without a port, has this name.
    pub fn matches(&self, host: &str) -> bool {
        match self.0.strip_prefix("*.") {
            Some(domain) => host
                .split_once('.')
                .is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)),
            None => host.eq_ignore_ascii_case(&self.0),
        }
    }
}

impl Setting for HostName {
    const EXPECTED: &'static str = "a host name without a port, such as \"agent.example.org\"";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        let allowed = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
        let mut labels = text.strip_prefix("*.").unwrap_or(text).split('.');
        if labels.all(|label| !label.is_empty() && label.chars().all(allowed)) {
            Ok(Self(text.to_owned()))
        } else {
            Err(ValueError::malformed::<Self>(text))
        }
    }

    fn to_text(&self) -> String {
        self.0.clone()
    }
}

impl Listed for HostName {
    const EXPECTED: &'static str = "an array of host names such as [\"agent.example.org\"]";
    const MAX: usize = 100;
}
