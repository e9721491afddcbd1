//! The processes behind a URL, and the files and connections that they have open.

use std::collections::{BTreeSet, HashSet};
use std::io;
use std::net::{ToSocketAddrs as _, UdpSocket};
use std::path::PathBuf;

use basic_agent_config::AppUrl;

use super::names;
use super::process::Process;
use super::service::{Connection, Server};
use super::sockets::{self, Address};

/// The app's processes.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct App {
    /// The one that was launched.
    pub main: Process,
    /// The main process, its descendants, and the other processes of its unit.
    pub family: Vec<Process>,
    unit: Option<String>,
}

/// Why the app cannot be inspected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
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
}

/// What the app was seen to have open.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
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
    /// The processes of `unit`, or else the one that listens at `url`.
    ///
    /// # Errors
    /// Why there is nothing to inspect.
    pub fn find(url: &AppUrl, unit: Option<&str>) -> Result<Self, Hidden> {
        let all = Process::all();
        let main = match unit {
            Some(unit) => {
                let oldest = all.iter().find(|it| it.unit().as_deref() == Some(unit));
                oldest.cloned().ok_or(Hidden::NotRunning)?
            }
            None => listener(url, &all)?,
        };
        let is_denied = |error: io::Error| error.kind() == io::ErrorKind::PermissionDenied;
        let mut own_ancestors = Process::current().into_iter().flat_map(|it| it.ancestors());
        if main.descriptors().is_err_and(is_denied) {
            Err(Hidden::Permission)
        } else if own_ancestors.any(|ancestor| ancestor.pid == main.pid) {
            Err(Hidden::Parent)
        } else if names::CONTAINER_TOOLS.contains(&&*main.name) || main.has_other_namespace("pid") {
            Err(Hidden::Container)
        } else if unit.is_none()
            && names::WEB_SERVERS.contains(&&*main.name)
            && !main.has_loaded(names::APP_MODULES)
        {
            Err(Hidden::Behind(main.name))
        } else {
            Ok(Self::around(main, unit.map(str::to_owned), all))
        }
    }

    /// The app with its current processes, unless it has exited. This looks at no other process's descriptors.
    pub fn refreshed(&self) -> Option<Self> {
        let refreshed = || Self::around(self.main.clone(), self.unit.clone(), Process::all());
        self.main.is_alive().then(refreshed)
    }

    /// A parent is older than its children, so one pass over `all` is enough.
    fn around(main: Process, unit: Option<String>, all: Vec<Process>) -> Self {
        let mut pids = HashSet::from([main.pid]);
        let mut family = vec![main.clone()];
        for process in all {
            let belongs =
                pids.contains(&process.parent) || unit.is_some() && process.unit() == unit;
            if belongs && pids.insert(process.pid) {
                family.push(process);
            }
        }
        Self { main, family, unit }
    }

    /// The user that serves requests. A main process that is root often has workers that are not.
    pub fn user(&self) -> u32 {
        let mut users = self.family.iter().filter_map(Process::user);
        users.find(|user| *user != 0).unwrap_or(0)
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
            for descriptor in process.descriptors().unwrap_or_default() {
                inodes.extend(descriptor.socket());
                let path = &descriptor.target;
                // The path of a deleted file does not exist.
                if !path.is_absolute() || !process.writes_to(&descriptor) || !path.is_file() {
                    continue;
                }
                if matches!(descriptor.number, 1 | 2) || names::is_log(path) {
                    usage.logs.insert(path.clone());
                } else if !names::is_system(path) {
                    usage.files.insert(path.clone());
                    usage
                        .locked
                        .extend(process.locks(&descriptor).then(|| path.clone()));
                }
            }
        }
        let mut sockets = sockets::streams();
        sockets.retain(|socket| inodes.contains(&socket.inode));
        let connections = sockets.iter().filter_map(|it| Connection::of(it, servers));
        usage.connections.extend(connections);
    }
}

/// The oldest process with the listening socket.
fn listener(url: &AppUrl, all: &[Process]) -> Result<Process, Hidden> {
    let addresses = addresses_of(url)?;
    let mut sockets = sockets::streams();
    sockets.retain(|it| it.is_listening && addresses.iter().any(|address| it.is_at(address)));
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
        if is_denied || !rustix::process::geteuid().is_root() {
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
    let resolved = host.to_string().to_socket_addrs().into_iter().flatten();
    // Only this host's own addresses can be bound.
    let own = resolved.filter(|address| UdpSocket::bind((address.ip(), 0)).is_ok());
    let own: Vec<_> = own.map(Address::Ip).collect();
    if own.is_empty() {
        Err(Hidden::Remote)
    } else {
        Ok(own)
    }
}
