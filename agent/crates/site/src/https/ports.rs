//! The ports for HTTP and HTTPS. Configured ones are always open, and 80 and 443 while the node has a domain.
//!
//! One of `[public] ports` that is taken does not stop the agent, because its container may be about to give it up.

use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Weak};

use basic_agent_cluster::os::addresses;
use basic_agent_config::{HttpsConfig, PublicConfig};
use basic_balancer::{Https, Ports, Site};
use parking_lot::Mutex;

use crate::https::Acme;

/// Where this node serves domains.
#[derive(Debug)]
pub struct PublicPorts {
    ports: Ports,
    http: Port,
    https: Port,
    /// A witness serves no requests, so domains that are added to the cluster do not concern it.
    pub(crate) is_witness: bool,
    /// Those of `[public] ports`.
    site: Vec<SocketAddr>,
    state: Mutex<State>,
}

#[derive(Clone, Copy, Debug)]
struct Port {
    address: SocketAddr,
    is_configured: bool,
}

#[derive(Debug, Default)]
struct State {
    has_https: bool,
    /// Why a port that is needed is closed.
    error: Option<String>,
    /// The ports of the site that are closed, each with the cause.
    closed: Vec<(u16, String)>,
}

impl PublicPorts {
    /// Binds the configured addresses. The error names the address and its setting.
    pub fn open(config: &HttpsConfig, ports: Ports, is_witness: bool) -> Result<Self, String> {
        let settings = [
            ("http_listen", config.http_listen),
            ("https_listen", config.https_listen),
        ];
        for (key, address) in settings {
            if let Some(address) = address {
                let failed = |error| format!("cannot listen on {address} ([proxy] {key}): {error}");
                ports.open(address).map_err(failed)?;
            }
        }
        let main = ports.main();
        let port = |configured: Option<SocketAddr>, number| Port {
            address: configured.unwrap_or_else(|| public_address(main, number)),
            is_configured: configured.is_some(),
        };
        let https = config.https_listen.or(config.http_listen.map(|_| main));
        Ok(Self {
            http: port(config.http_listen, 80),
            https: port(https, 443),
            ports,
            is_witness,
            site: Vec::new(),
            state: Mutex::default(),
        })
    }

    /// Adds the site's own ports.
    #[must_use]
    pub fn with_site(mut self, public: &PublicConfig) -> Self {
        let main = self.ports.main();
        let of_site = |port: u16| match public_address(main, port) {
            own if own == main => own,
            _ => addresses::public(port, &public.ipv4_only),
        };
        for port in [&mut self.http, &mut self.https] {
            if !port.is_configured {
                port.address = of_site(port.address.port());
            }
        }
        let address = |port: &u16| {
            let mut known = [self.http.address, self.https.address].into_iter();
            let known = known.find(|address| address.port() == *port);
            known.unwrap_or_else(|| of_site(*port))
        };
        self.site = public.ports.iter().map(address).collect();
        self
    }

    pub(crate) fn closed_for_site(&self) -> Vec<(u16, String)> {
        self.state.lock().closed.clone()
    }

    /// The addresses that a domain needs, and that the proxy does not listen at.
    pub(crate) fn closed(&self) -> Vec<SocketAddr> {
        let mut addresses = vec![self.http.address, self.https.address];
        addresses.retain(|address| !self.ports.is_open(*address));
        addresses
    }

    pub(crate) fn error(&self) -> Option<String> {
        self.state.lock().error.clone()
    }

    /// Opens or closes the ports. A port that cannot be bound is tried again at the next call.
    pub(crate) fn apply(&self, acme: &Acme, has_domains: bool) {
        let mut state = self.state.lock();
        let has_https = has_domains || self.http.is_configured || self.https.is_configured;
        if std::mem::replace(&mut state.has_https, has_https) != has_https {
            self.ports.set_https(has_https.then(|| Https {
                tls: acme.resolver.tls(),
                http_address: Some(self.http.address),
                port: self.https.address.port(),
                site: Arc::new(Certified {
                    acme: acme.this.clone(),
                }),
            }));
        }
        state.error = None;
        let failure = |address: &SocketAddr| {
            Some((address.port(), self.ports.open(*address).err()?.to_string()))
        };
        state.closed = self.site.iter().filter_map(failure).collect();
        for port in [self.http, self.https] {
            let address = port.address;
            if !has_domains && !port.is_configured && !self.site.contains(&address) {
                self.ports.close(address);
            } else if let Err(error) = self.ports.open(address) {
                state.error = Some(format!("it cannot listen on {address}: {error}"));
            }
        }
    }
}

/// The proxy's `main` address if it has this port, or else the port on all addresses.
fn public_address(main: SocketAddr, port: u16) -> SocketAddr {
    if main.port() == port && !main.ip().is_loopback() {
        return main;
    }
    addresses::any(port)
}

/// Whether this process could listen at `address`.
pub(crate) fn try_bind(address: SocketAddr) -> std::io::Result<()> {
    TcpListener::bind(address).map(drop)
}

#[derive(Debug)]
struct Certified {
    acme: Weak<Acme>,
}

impl Site for Certified {
    fn challenge(&self, token: &str) -> Option<String> {
        self.acme.upgrade()?.challenge(token)
    }

    fn has_certificate(&self, host: &str) -> bool {
        self.acme.upgrade().is_some_and(|acme| {
            // With `http_listen` and a certificate of their own, operators have asked to redirect all other names.
            let is_other = acme.config.http_listen.is_some() && !acme.has(host);
            acme.resolver.covers(host) || (is_other && acme.resolver.has_own())
        })
    }
}
