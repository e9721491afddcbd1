//! The TCP ports of the app and its services, and which of the site's addresses work on every node.

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};

use basic_agent_app::compose::engine::Container;
use basic_agent_app::compose::project::Project;
use basic_agent_config::{Config, RunOn};
use basic_agent_types::public::AddressStatus;
use basic_os::host::names;
use basic_os::host::process::Process;
use basic_os::host::sockets::{Address, EPHEMERAL_MIN, Socket};

use super::configuration::{Configuration, is_loopback, leads_to_app, split_address};
use super::server::{HTTP, HTTPS};

/// A port of the app or of a service.
#[derive(Clone, Debug, PartialEq)]
pub struct Listener {
    pub owner: Owner,
    pub address: SocketAddr,
    /// The port inside the container, if the engine publishes this one.
    pub target: Option<u16>,
    /// Its container does not run here, and its file names no IP address. The engine may keep it on loopback.
    pub is_ip_unknown: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Owner {
    App,
    /// Its name in `[services]`.
    Service(String),
}

/// One of the site's addresses on this host.
#[derive(Debug, PartialEq)]
pub struct SiteAddress {
    pub status: AddressStatus,
    /// It is a web server's port 80 or 443, to which the site's name certainly leads.
    pub(super) is_entry: bool,
}

impl Owner {
    /// The path of its table in the settings.
    pub fn table(&self) -> Vec<&str> {
        match self {
            Self::App => vec!["app"],
            Self::Service(name) => vec!["services", name],
        }
    }

    pub fn runs_on_all(&self, settings: &Config) -> bool {
        let run_on = match self {
            Self::App => Some(settings.run_on),
            Self::Service(name) => settings.services.get(name).map(|service| service.run_on),
        };
        run_on == Some(RunOn::All)
    }

    pub fn container<'a>(&self, settings: &'a Config) -> Option<&'a str> {
        match self {
            Self::App => settings.compose.as_ref()?.app.as_deref(),
            Self::Service(name) => settings.services.get(name)?.container(),
        }
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::App => f.write_str("the app"),
            Self::Service(name) => write!(f, "the service {name}"),
        }
    }
}

impl Listener {
    /// The ports of some processes among all `sockets`. A web server's ports follow from its files instead.
    pub fn of_processes(owner: &Owner, processes: &[Process], sockets: &[Socket]) -> Vec<Self> {
        let own = processes
            .iter()
            .filter(|process| !names::WEB_SERVERS.contains(&&*process.name));
        let inodes = HashSet::<u64>::from_iter(own.flat_map(Process::sockets));
        let listener = |socket: &Socket| match socket.local {
            Some(Address::Ip(address)) if socket.is_listening && inodes.contains(&socket.inode) => {
                Some(Self {
                    owner: owner.clone(),
                    address,
                    target: None,
                    is_ip_unknown: false,
                })
            }
            _ => None,
        };
        let all = sockets.iter().filter_map(listener);
        all.filter(|listener| listener.address.port() < EPHEMERAL_MIN)
            .collect()
    }

    /// The fixed TCP ports that a project's files publish for the app and the services.
    ///
    /// A network or the engine may choose the address that a file leaves out, so that is taken from the `running` containers.
    pub fn of_project(
        project: &Project,
        settings: &Config,
        running: &[(String, Container)],
    ) -> Vec<Self> {
        let services = settings.services.keys().cloned().map(Owner::Service);
        let mut all = Vec::new();
        for owner in [Owner::App].into_iter().chain(services) {
            let service = owner
                .container(settings)
                .and_then(|name| project.services.get(name));
            for port in service
                .into_iter()
                .flat_map(|service| &service.ports)
                .filter(|port| port.is_tcp())
            {
                let ip = port.host_ip.parse().unwrap_or(Ipv4Addr::UNSPECIFIED.into());
                let own = running
                    .iter()
                    .filter(|(name, _)| owner.container(settings) == Some(name));
                let published = own
                    .flat_map(|(_, container)| container.published())
                    .map(|(address, _)| address);
                let mut addresses =
                    Vec::from_iter(published.filter(|address| Some(address.port()) == port.port()));
                let is_ip_unknown = addresses.is_empty() && port.host_ip.is_empty();
                if addresses.is_empty() {
                    addresses.extend(port.port().map(|number| SocketAddr::new(ip, number)));
                }
                all.extend(addresses.into_iter().map(|address| Self {
                    owner: owner.clone(),
                    address,
                    target: Some(port.target),
                    is_ip_unknown,
                }));
            }
        }
        all
    }

    pub fn socket_address(&self) -> Address {
        Address::Ip(self.address)
    }

    pub fn port(&self) -> u16 {
        self.address.port()
    }
}

/// The ports that clients on other hosts can use. `server` is the host's web server, if it has one. No IO.
pub fn addresses(
    settings: &Config,
    listeners: &[Listener],
    server: Option<&Configuration>,
) -> Vec<SiteAddress> {
    let mut all = BTreeMap::new();
    let mut add = |port: u16, owner: String, on_every_node: bool, is_entry: bool| {
        let status = AddressStatus {
            port,
            owner,
            on_every_node,
            silent_on: Vec::new(),
        };
        all.entry(port).or_insert(SiteAddress { status, is_entry });
    };
    let front = server.map_or("the app", |configuration| configuration.server.name());
    for port in &settings.public.ports {
        add(*port, front.to_owned(), true, true);
    }
    let services = settings
        .services
        .iter()
        .map(|(name, service)| (Owner::Service(name.clone()), &service.ports));
    for (owner, ports) in services.chain([(Owner::App, &settings.ports)]) {
        for port in ports.iter().filter(|port| !port.is_loopback) {
            add(port.port, owner.to_string(), true, false);
        }
    }
    for port in &settings.public.passthrough {
        let owner = listeners
            .iter()
            .find(|own| own.port() == *port)
            .map_or(front.to_owned(), |own| own.owner.to_string());
        // A site that has gained IPv6 since the set-up gets those visitors directly.
        let is_whole = !(settings.public.ipv4_only.contains(port)
            && server.is_some_and(|server| server.listens_on_ipv6(*port)));
        add(*port, owner, is_whole, true);
    }
    for port in server
        .into_iter()
        .flat_map(Configuration::site_ports)
        .filter(|_| settings.public.is_passthrough())
    {
        add(port, front.to_owned(), false, true);
    }
    if let Some(server) = server.filter(|configuration| {
        configuration
            .sites
            .iter()
            .any(|hosted| leads_to_app(hosted, settings))
    }) {
        let listens = server.public_listens().into_iter();
        let listens = listens.filter(|(_, listen)| !is_loopback(split_address(listen.word(0)).0));
        let mut ports = Vec::from_iter(listens.map(|(port, _)| port));
        let of_sites = server.sites.iter().flat_map(|hosted| &hosted.site.ports);
        if server.server.kind == basic_agent_config::WebServerKind::Caddy {
            ports.extend(of_sites.filter(|port| [HTTP, HTTPS].contains(port)));
        } else {
            // Apache's packages listen on port 443 only if its module is loaded.
            ports.retain(|port| {
                *port == HTTP || of_sites.clone().any(|site_port| site_port == port)
            });
        }
        for port in ports {
            add(port, front.to_owned(), settings.run_on == RunOn::All, true);
        }
    }
    let outward = listeners
        .iter()
        .filter(|listener| !listener.is_ip_unknown && !listener.address.ip().is_loopback());
    for listener in outward {
        let is_entry = [HTTP, HTTPS].contains(&listener.port()) || listener.target == Some(HTTPS);
        add(
            listener.port(),
            listener.owner.to_string(),
            listener.owner.runs_on_all(settings),
            is_entry,
        );
    }
    all.into_values().collect()
}
