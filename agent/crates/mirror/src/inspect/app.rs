//! The processes behind a URL, and the files and connections that they have open.

use std::collections::{BTreeSet, HashSet};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use basic_agent_config::AppUrl;
use basic_os::host::files::PathFacts as _;
use basic_os::host::process::Process;
use basic_os::host::sockets::{Address, Socket};
use basic_os::host::{names, sockets, system, units};
use serde::{Deserialize, Serialize};

use super::account::Account;
use super::service::{Connection, Server};
use basic_agent_site::front::Front;
use basic_agent_site::front::pool::{self, Pool};

/// The socket files of the system's own services, such as the journal.
const SYSTEM_SOCKETS: [&str; 5] = [
    "/dev",
    "/run/dbus",
    "/run/systemd",
    "/var/lib/sss",
    "/var/run/nscd",
];

/// The app's processes.
#[derive(Clone, Debug)]
pub struct App {
    /// The one that was launched.
    pub main: Process,
    /// The main process, its descendants, and the other processes of its unit.
    pub family: Vec<Process>,
    /// The web server at the app's URL, which may be the app itself.
    pub front: Option<Front>,
    /// The pools of PHP-FPM to which that passes requests, the app's first.
    pub pools: Vec<Pool>,
    pool_user: Option<u32>,
    unit: Option<String>,
}

/// Why the app cannot be inspected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Hidden {
    /// Nothing listens, or the unit has no process.
    #[error("it is not running on this host")]
    NotRunning,
    /// The URL names another host.
    #[error("it runs on another host")]
    Remote,
    /// The app's processes are another user's.
    #[error("this user lacks the permission to look at its processes")]
    Permission,
    /// The app's paths are not this host's.
    #[error("it runs in a container")]
    Container,
    /// The listener only passes requests on.
    #[error("it is behind {0}, which only passes requests on")]
    Behind(String),
    /// What that process has open need not be the app's.
    #[error("its process has also started this agent")]
    Parent,
    /// Nothing is known about what the containers have written.
    #[error("the container engine has failed: {0}")]
    Engine(String),
    /// The result may lack something.
    #[error("{0}")]
    Unknown(String),
}

/// What the app was seen to have open.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Usage {
    /// Files that it has opened for writing, except its logs.
    pub files: BTreeSet<PathBuf>,
    /// The files that the app has locked.
    pub locked: BTreeSet<PathBuf>,
    /// The app's standard output and error, and other logs.
    pub logs: BTreeSet<PathBuf>,
    /// The working directories of its processes. PHP changes into a script's for each request.
    pub directories: BTreeSet<PathBuf>,
    /// The app's connections to known kinds of servers.
    pub connections: BTreeSet<Connection>,
    /// The other addresses of this host to which it has connected.
    pub peers: BTreeSet<Address>,
    /// The embedded stores that it has open, other than SQLite's: their files, or their directories.
    pub stores: BTreeSet<PathBuf>,
}

impl Hidden {
    /// How to let the agent inspect the app.
    pub fn remedy(&self) -> Option<&'static str> {
        match self {
            Self::Permission => Some(
                "run `sudo basic-agent doctor`, or run the agent as the app's user or as root with CAP_SYS_PTRACE",
            ),
            Self::Behind(_) => Some("set [app] unit to the systemd unit of the app itself"),
            _ => None,
        }
    }
}

impl App {
    /// The processes of `unit`, or else the one that listens at `url`, or the service to which a web server there
    /// passes requests with this `Host` header.
    ///
    /// # Errors
    /// Why there is nothing to inspect.
    pub fn find(url: &AppUrl, unit: Option<&str>, host: Option<&str>) -> Result<Self, Hidden> {
        let all = Process::all();
        let in_unit = unit
            .map(|unit| oldest_in(unit, &all).ok_or(Hidden::NotRunning))
            .transpose()?;
        let listening = addresses_of(url).and_then(|addresses| listener(&addresses, &all));
        let front = listening
            .as_ref()
            .ok()
            .and_then(|process| Front::of(process, url, host));
        let main = match in_unit {
            Some(main) => main,
            None => {
                let listening = listening?;
                let behind = front.as_ref().filter(|_| only_passes_on(&listening));
                behind
                    .and_then(|front| upstream_of(front, &all))
                    .unwrap_or(listening)
            }
        };
        let is_denied = |error: io::Error| error.kind() == io::ErrorKind::PermissionDenied;
        let mut own_ancestors = Process::current()
            .into_iter()
            .flat_map(|process| process.ancestors());
        if main.descriptors().is_err_and(is_denied) {
            Err(Hidden::Permission)
        } else if own_ancestors.any(|ancestor| ancestor.pid == main.pid) {
            Err(Hidden::Parent)
        } else if is_contained(&main) {
            Err(Hidden::Container)
        } else if unit.is_none() && only_passes_on(&main) {
            Err(Hidden::Behind(main.name))
        } else {
            let pools = pool::at(
                &main,
                front.as_ref().map_or(&[][..], |front| &front.upstreams),
            );
            let account = pools.first().and_then(|pool| Account::find(&pool.user));
            Ok(Self {
                front,
                pools,
                pool_user: account.map(|account| account.user),
                ..Self::around(main, unit.map(str::to_owned), &all)
            })
        }
    }

    /// The published port of a container, if the web server at `url` passes the front page's requests to one.
    pub fn container_behind(url: &AppUrl) -> Option<SocketAddr> {
        let all = Process::all();
        let server = addresses_of(url).and_then(|addresses| listener(&addresses, &all));
        let front = Front::of(&server.ok().filter(only_passes_on)?, url, None)?;
        match (front.upstreams.first()?, upstream_of(&front, &all)?) {
            (Address::Ip(address), process) if is_contained(&process) => Some(*address),
            _ => None,
        }
    }

    /// The processes of a unit among `all`, if it has any.
    pub fn of_unit(unit: &str, all: &[Process]) -> Option<Self> {
        Some(Self::around(
            oldest_in(unit, all)?,
            Some(unit.to_owned()),
            all,
        ))
    }

    /// A process and its descendants among `all`.
    pub(crate) fn of_process(main: Process, all: &[Process]) -> Self {
        Self::around(main, None, all)
    }

    /// The app with its current processes, unless it has exited. This looks at no other process's descriptors.
    pub fn refreshed(&self) -> Option<Self> {
        let refreshed = || Self {
            family: Self::around(self.main.clone(), self.unit.clone(), &Process::all()).family,
            ..self.clone()
        };
        self.main.is_alive().then(refreshed)
    }

    /// A parent is older than its children, so one pass over `all` is enough.
    fn around(main: Process, unit: Option<String>, all: &[Process]) -> Self {
        let mut pids = HashSet::from([main.pid]);
        let mut family = vec![main.clone()];
        for process in all {
            let belongs =
                pids.contains(&process.parent) || unit.is_some() && process.unit() == unit;
            if belongs && pids.insert(process.pid) {
                family.push(process.clone());
            }
        }
        Self {
            main,
            family,
            front: None,
            pools: Vec::new(),
            pool_user: None,
            unit,
        }
    }

    /// The user that serves requests. A main process that is root often has workers that are not.
    pub fn user(&self) -> u32 {
        let mut users = self.family.iter().filter_map(Process::user);
        self.pool_user
            .or_else(|| users.find(|user| *user != 0))
            .unwrap_or(0)
    }

    /// The addresses of this host to which it or its web server sends requests.
    pub fn called(&self, usage: &Usage) -> Vec<Address> {
        let upstreams = self.front.iter().flat_map(|front| &front.upstreams);
        upstreams.chain(&usage.peers).cloned().collect()
    }

    /// An address among `sockets` at which it accepts connections. A control socket does not count.
    pub fn listens_at(&self, sockets: &[Socket]) -> Option<Address> {
        let own = HashSet::<u64>::from_iter(self.family.iter().flat_map(Process::sockets));
        let listening = sockets
            .iter()
            .filter(|socket| socket.is_listening && own.contains(&socket.inode));
        let addresses = listening.filter_map(|socket| socket.local.clone());
        addresses
            .filter(|address| !matches!(address, Address::Unix(path) if path.starts_with("/tmp")))
            .min()
    }

    /// Whether it runs PHP.
    pub fn is_php(&self) -> bool {
        self.main.name.starts_with("php") || self.main.has_loaded(&["/libphp"])
    }

    /// Adds what the app has open now.
    pub fn sample(&self, servers: &[Server], usage: &mut Usage) {
        let mut inodes = HashSet::new();
        for process in &self.family {
            usage.directories.extend(process.directory());
            for path in process.mapped_files() {
                // SQLite rebuilds the index of its log.
                if path.is_regular_file() && !names::file_name(&path).ends_with("-shm") {
                    let store = names::embedded_store(&path).unwrap_or(&path);
                    usage.stores.insert(store.to_owned());
                }
            }
            for descriptor in process.descriptors().unwrap_or_default() {
                inodes.extend(descriptor.socket());
                let path = &descriptor.target;
                // The path of a deleted file does not exist.
                if !path.is_absolute() || !process.writes_to(&descriptor) || !path.is_regular_file()
                {
                    continue;
                }
                if matches!(descriptor.number, 1 | 2) || names::is_log(path) {
                    usage.logs.insert(path.clone());
                } else if !names::is_system(path) {
                    usage.files.insert(path.clone());
                    usage
                        .locked
                        .extend(process.locks(&descriptor).then(|| path.clone()));
                    let is_bolt = names::is_database(path) && process.flocks(&descriptor);
                    let store = names::embedded_store(path).or(is_bolt.then_some(path.as_path()));
                    usage.stores.extend(store.map(PathBuf::from));
                }
            }
        }
        let mut sockets = sockets::streams();
        let listeners = Vec::from_iter(sockets.extract_if(.., |socket| socket.is_listening));
        for socket in sockets
            .iter()
            .filter(|socket| inodes.contains(&socket.inode))
        {
            match Connection::of(socket, servers) {
                Some(connection) => drop(usage.connections.insert(connection)),
                None => usage.peers.extend(peer_of(socket, &listeners)),
            }
        }
    }
}

/// The listener of this host to which a socket is connected.
fn peer_of(socket: &Socket, listeners: &[Socket]) -> Option<Address> {
    let remote = socket.remote.as_ref()?;
    let is_peer = match (remote, &socket.local) {
        (Address::Ip(far), Some(Address::Ip(near))) => {
            (far.ip().is_loopback() || far.ip() == near.ip())
                && listeners.iter().any(|listener| listener.is_at(remote))
        }
        (Address::Unix(path), _) => !SYSTEM_SOCKETS.iter().any(|tree| path.starts_with(tree)),
        _ => false,
    };
    is_peer.then(|| remote.clone())
}

fn oldest_in(unit: &str, all: &[Process]) -> Option<Process> {
    all.iter()
        .find(|process| process.unit().as_deref() == Some(unit))
        .cloned()
}

fn is_contained(process: &Process) -> bool {
    names::CONTAINER_TOOLS.contains(&&*process.name) || process.has_other_namespace("pid")
}

fn only_passes_on(process: &Process) -> bool {
    names::WEB_SERVERS.contains(&&*process.name) && !process.has_loaded(names::APP_MODULES)
}

/// The process that serves the front page. Without a unit, the agent could not launch it behind the web server.
fn upstream_of(front: &Front, all: &[Process]) -> Option<Process> {
    let process = listener(front.upstreams.get(..1)?, all).ok()?;
    units::unit_of(&process).map(|_| process)
}

/// The oldest process with the listening socket.
fn listener(addresses: &[Address], all: &[Process]) -> Result<Process, Hidden> {
    let mut sockets = sockets::streams();
    sockets.retain(|socket| {
        socket.is_listening && addresses.iter().any(|address| socket.is_at(address))
    });
    if sockets.is_empty() {
        return Err(Hidden::NotRunning);
    }
    let holds = |process: &&Process| {
        let own = process.sockets();
        sockets.iter().any(|socket| own.contains(&socket.inode))
    };
    // systemd holds the sockets of the units that it activates.
    let mut candidates = all.iter().filter(|process| process.name != "systemd");
    let holder = candidates.find(holds).ok_or_else(|| {
        let is_denied = all.iter().any(|process| process.descriptors().is_err());
        if is_denied || !system::is_root() {
            Hidden::Permission
        } else {
            Hidden::Container
        }
    })?;
    // A server that reloads its code runs under a copy of itself.
    let is_copy = |parent: &Process| {
        parent.program() == holder.program()
            && parent.arguments().get(1..) == holder.arguments().get(1..)
    };
    let launched = holder.ancestors().take_while(is_copy).last();
    Ok(launched.unwrap_or_else(|| holder.clone()))
}

fn addresses_of(url: &AppUrl) -> Result<Vec<Address>, Hidden> {
    let host = match (url, url.host_port()) {
        (AppUrl::Unix(path), _) => return Ok(vec![Address::Unix(path.clone())]),
        (_, host) => host.ok_or(Hidden::Remote)?,
    };
    let resolved = system::resolve(host.host(), host.port()).into_iter();
    let own = resolved.filter(|address| system::has_address(address.ip()));
    let own: Vec<_> = own.map(Address::Ip).collect();
    if own.is_empty() {
        Err(Hidden::Remote)
    } else {
        Ok(own)
    }
}

impl Account {
    /// Whether it has no processes but the app's, and an agent's.
    pub fn runs_only(&self, app: &App) -> bool {
        let is_other = |process: &Process| {
            process.name != "basic-agent"
                && !app.family.contains(process)
                && process.user() == Some(self.user)
        };
        self.user != 0 && !Process::all().iter().any(is_other)
    }
}
