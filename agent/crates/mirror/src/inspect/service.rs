//! The servers in which an app may keep state, and which of them an address leads to.

use std::fmt;

use basic_os::host::process::Process;
use basic_os::host::sockets::{Address, Socket};
use serde::{Deserialize, Serialize};

/// A kind of server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Service {
    /// PostgreSQL.
    Postgres,
    /// MySQL or MariaDB.
    Mysql,
    /// Redis, or one of its forks.
    Redis,
    /// MongoDB.
    Mongo,
}

/// Each kind with its programs, its usual port, and a part of its socket file's usual name.
const KNOWN: [(Service, &[&str], u16, &str); 4] = [
    (
        Service::Postgres,
        &["postgres", "postmaster"],
        5432,
        ".s.PGSQL.",
    ),
    (Service::Mysql, &["mariadbd", "mysqld"], 3306, "mysql"),
    (
        Service::Redis,
        &["redis-server", "valkey-server", "keydb-server"],
        6379,
        "redis",
    ),
    (Service::Mongo, &["mongod"], 27017, "mongo"),
];

/// A server on this host.
#[derive(Clone, Debug)]
pub struct Server {
    /// The server's kind.
    pub service: Service,
    /// The server's main process.
    pub process: Process,
    /// The server's addresses. The list is empty without the permission to see them.
    pub addresses: Vec<Address>,
}

/// A connection of the app to a server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Connection {
    /// The server's kind.
    pub service: Service,
    /// The server's address.
    pub address: Address,
    /// Whether that is on this host.
    pub is_local: bool,
}

impl Service {
    /// Whether the agent can replicate it.
    pub fn is_sql(self) -> bool {
        matches!(self, Self::Postgres | Self::Mysql)
    }

    /// The port that it has by default.
    pub fn usual_port(self) -> u16 {
        let known = KNOWN.iter().find(|(service, ..)| *service == self);
        known.map_or(0, |(_, _, port, _)| *port)
    }

    pub fn of_program(name: &str) -> Option<Self> {
        let known = KNOWN.iter().find(|(_, names, ..)| names.contains(&name));
        known.map(|(service, ..)| *service)
    }

    pub fn usually_at(address: &Address) -> Option<Self> {
        let known = KNOWN.iter().find(|(_, _, port, name)| match address {
            Address::Ip(address) => address.port() == *port,
            Address::Unix(path) => {
                (path.file_name()).is_some_and(|file| file.to_string_lossy().contains(name))
            }
        });
        known.map(|(service, ..)| *service)
    }
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Postgres => "PostgreSQL",
            Self::Mysql => "MySQL or MariaDB",
            Self::Redis => "Redis",
            Self::Mongo => "MongoDB",
        })
    }
}

impl Server {
    /// The servers in this network namespace.
    pub fn all(sockets: &[Socket]) -> Vec<Self> {
        let server = |process: Process| {
            let service = Service::of_program(&process.name)?;
            let is_child =
                Process::of(process.parent).is_some_and(|parent| parent.name == process.name);
            if is_child || process.has_other_namespace("net") {
                return None;
            }
            let own = process.sockets();
            let listeners = (sockets.iter())
                .filter(|socket| socket.is_listening && own.contains(&socket.inode));
            let mut addresses: Vec<_> = listeners
                .filter_map(|socket| socket.local.clone())
                .collect();
            if addresses.is_empty() && service == Service::Redis {
                addresses.extend(address_in_title(&process));
            }
            Some(Self {
                service,
                process,
                addresses,
            })
        };
        Process::all().into_iter().filter_map(server).collect()
    }

    /// One that has no address in this network namespace.
    pub fn unreachable(service: Service, process: Process) -> Self {
        Self {
            service,
            process,
            addresses: Vec::new(),
        }
    }

    /// Whether it listens there.
    pub fn is_at(&self, address: &Address) -> bool {
        self.addresses.iter().any(|own| own.overlaps(address))
    }
}

/// Redis shows `HOST:PORT` in its command line, which any user may read.
fn address_in_title(process: &Process) -> Option<Address> {
    let title = process.arguments().join(" ");
    let port = title.split_whitespace().nth(1)?.rsplit(':').next()?;
    Some(Address::Ip(([0; 4], port.parse().ok()?).into()))
}

impl Connection {
    /// `None` unless the socket leads to a known kind of server.
    pub fn of(socket: &Socket, servers: &[Server]) -> Option<Self> {
        let address = socket.remote.clone()?;
        let is_local = match (&address, &socket.local) {
            (Address::Ip(remote), Some(Address::Ip(local))) => {
                remote.ip().is_loopback() || remote.ip() == local.ip()
            }
            _ => true,
        };
        let server = servers
            .iter()
            .find(|server| is_local && server.is_at(&address));
        let service = server.map(|server| server.service);
        Some(Self {
            service: service.or_else(|| Service::usually_at(&address))?,
            address,
            is_local,
        })
    }
}

impl fmt::Display for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.service, self.address)
    }
}
