//! The ports for HTTP and HTTPS. Configured ones are always open, and 80 and 443 while the node has a domain.
//!
//! One of `[public] ports` that is taken does not stop the agent, because the web server may be about to give it up.

use std::fmt;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Weak};

use basic_agent_config::{HttpsConfig, PublicConfig, WebServerKind};
use basic_agent_control::os::addresses;
use basic_balancer::{EndpointId, Https, Ports, Site};
use parking_lot::Mutex;

use crate::duty::Acme;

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
    /// Set if requests go to a web server's own listeners for HTTP and HTTPS.
    web_server: Option<WebServer>,
    state: Mutex<State>,
}

#[derive(Clone)]
struct WebServer {
    has_tls: bool,
    /// The node that runs certbot.
    writer: Arc<dyn Fn() -> Option<EndpointId> + Send + Sync>,
}

impl fmt::Debug for WebServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WebServer").finish_non_exhaustive()
    }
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
            web_server: None,
            state: Mutex::default(),
        })
    }

    /// Adds the site's own ports. `writer` names the node to which unknown ACME challenges go.
    #[must_use]
    pub fn with_site(
        mut self,
        public: &PublicConfig,
        writer: Arc<dyn Fn() -> Option<EndpointId> + Send + Sync>,
    ) -> Self {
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
            let known = known.find(|it| it.port() == *port);
            known.unwrap_or_else(|| of_site(*port))
        };
        self.site = public.ports.iter().map(address).collect();
        let server = public.server.as_ref();
        self.web_server = server
            .filter(|it| it.kind != WebServerKind::Caddy)
            .map(|it| WebServer {
                has_tls: it.https_port.is_some(),
                writer,
            });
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
        let has_https = has_domains
            || self.http.is_configured
            || self.https.is_configured
            || self.web_server.is_some();
        if std::mem::replace(&mut state.has_https, has_https) != has_https {
            self.ports.set_https(has_https.then(|| Https {
                tls: acme.resolver.tls(),
                http_address: Some(self.http.address),
                port: self.https.address.port(),
                site: Arc::new(Certified {
                    acme: acme.this.clone(),
                    web_server: self.web_server.clone(),
                }),
            }));
        }
        state.error = None;
        let failure = |it: &SocketAddr| Some((it.port(), self.ports.open(*it).err()?.to_string()));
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
    web_server: Option<WebServer>,
}

impl Site for Certified {
    fn challenge(&self, token: &str) -> Option<String> {
        self.acme.upgrade()?.challenge(token)
    }

    fn has_entrances(&self) -> bool {
        self.web_server.is_some()
    }

    fn serves_tls(&self, host: &str) -> bool {
        self.web_server.as_ref().is_some_and(|it| it.has_tls)
            && !self
                .acme
                .upgrade()
                .is_some_and(|it| it.resolver.is_only_own(host))
    }

    fn challenged(&self) -> Option<EndpointId> {
        (self.web_server.as_ref()?.writer)()
    }

    fn has_certificate(&self, host: &str) -> bool {
        self.acme.upgrade().is_some_and(|acme| {
            // With `http_listen` and a certificate of their own, operators have asked to redirect all other names.
            let is_other = acme.config.http_listen.is_some() && !acme.has(host);
            acme.resolver.covers(host) || (is_other && acme.resolver.has_own())
        })
    }
}
