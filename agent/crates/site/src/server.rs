//! The web server of a host.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use basic_agent_config::{Config, WebServerKind};
use basic_os::host::process::Process;
use basic_os::host::sockets::tcp_listeners;
use basic_os::process::is_executable;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::front::{apache, caddy, haproxy, nginx};
use basic_os::host::units;

pub const HTTP: u16 = 80;
pub const HTTPS: u16 = 443;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WebServer {
    pub kind: WebServerKind,
    pub unit: String,
    /// Its main file.
    pub configuration: PathBuf,
}

impl WebServer {
    /// The one that the settings name.
    pub fn of(settings: &Config) -> Option<Self> {
        let server = settings.public.server.as_ref()?;
        Some(Self {
            kind: server.kind,
            unit: server.unit.clone(),
            configuration: server.configuration.clone(),
        })
    }

    /// The one that has port 80 or 443, with its main process.
    pub fn on_public_ports() -> Result<Option<(Self, Process)>> {
        Self::on(&[HTTPS, HTTP])
    }

    /// The same, among all servers that work with passthrough.
    pub fn front_on_public_ports() -> Result<Option<(Self, Process)>> {
        Self::find(&[HTTPS, HTTP], front_kind_of)
    }

    /// The one that has any of these ports.
    pub fn on(ports: &[u16]) -> Result<Option<(Self, Process)>> {
        Self::find(ports, kind_of)
    }

    fn find(
        ports: &[u16],
        kind_of: fn(&Process) -> Option<WebServerKind>,
    ) -> Result<Option<(Self, Process)>> {
        let mut holders = holders(ports).into_iter().map(|(_, process)| process);
        let found = holders.find_map(|process| Some((kind_of(&process)?, process)));
        found
            .map(|(kind, master)| Ok((Self::of_process(kind, &master)?, master)))
            .transpose()
    }

    /// Where its processes listen now.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let all = Process::all();
        let own = all
            .iter()
            .filter(|process| process.unit().as_ref() == Some(&self.unit));
        let inodes = std::collections::BTreeSet::from_iter(own.flat_map(Process::sockets));
        tcp_listeners()
            .filter(|(_, inode)| inodes.contains(inode))
            .map(|(address, _)| address)
            .collect()
    }

    pub(super) fn of_process(kind: WebServerKind, master: &Process) -> Result<Self> {
        let unit =
            units::unit_of(master).ok_or_else(|| Error::ServerWithoutUnit(master.clone()))?;
        let configuration = match kind {
            WebServerKind::Nginx => nginx::main_file(master),
            WebServerKind::Apache => Some(apache::layout(master).1),
            WebServerKind::Caddy => caddy::main_file(master),
            WebServerKind::Haproxy => haproxy::main_file(master),
        };
        let configuration = configuration
            .filter(|path| path.is_file())
            .ok_or_else(|| Error::ServerWithoutFile(master.clone()))?;
        Ok(Self {
            kind,
            unit,
            configuration,
        })
    }

    pub fn name(&self) -> &'static str {
        match self.kind {
            WebServerKind::Nginx => "nginx",
            WebServerKind::Apache => "Apache",
            WebServerKind::Caddy => "Caddy",
            WebServerKind::Haproxy => "HAProxy",
        }
    }

    /// The directory against which its relative paths are resolved.
    pub fn root(&self) -> &Path {
        let directory = basic_os::atomic::directory_of(&self.configuration);
        let is_nested = self.kind == WebServerKind::Apache && directory.ends_with("conf");
        directory
            .parent()
            .filter(|_| is_nested)
            .unwrap_or(directory)
    }

    /// The command that checks its files, and leaves the running server alone.
    pub fn check_command(&self) -> Vec<String> {
        let file = self.configuration.display().to_string();
        let either =
            |first: &'static str, second| if is_executable(first) { first } else { second };
        let words = match self.kind {
            WebServerKind::Nginx => vec![either("openresty", "nginx"), "-t", "-q", "-c", &file],
            WebServerKind::Apache => vec![either("apache2ctl", "httpd"), "-t", "-f", &file],
            WebServerKind::Haproxy => vec!["haproxy", "-c", "-q", "-f", &file],
            // `caddy validate` would create its logs, as root.
            WebServerKind::Caddy => vec![
                "caddy",
                "adapt",
                "--adapter",
                "caddyfile",
                "--config",
                &file,
            ],
        };
        words.into_iter().map(str::to_owned).collect()
    }

    /// Like [`Self::check_command`], but Caddy also loads the files that its settings name. It then creates its logs,
    /// so it must run as [its unit's account](super::caddy_check).
    pub fn validate_command(&self) -> Vec<String> {
        let mut words = self.check_command();
        if self.kind == WebServerKind::Caddy {
            "validate".clone_into(&mut words[1]);
        }
        words
    }
}

/// Like [`front_kind_of`], without HAProxy, whose files the agent reads only with `--public`.
fn kind_of(process: &Process) -> Option<WebServerKind> {
    front_kind_of(process).filter(|kind| *kind != WebServerKind::Haproxy)
}

/// `None` for any other program than a known web server, and for one in a container.
pub fn front_kind_of(process: &Process) -> Option<WebServerKind> {
    let kind = match &*process.name {
        "haproxy" => WebServerKind::Haproxy,
        "nginx" | "openresty" => WebServerKind::Nginx,
        "apache2" | "httpd" => WebServerKind::Apache,
        "caddy" => WebServerKind::Caddy,
        _ => return None,
    };
    (!process.has_other_namespace("pid")).then_some(kind)
}

/// Those of `ports` on which something listens, each with the oldest visible process that does.
pub fn holders(ports: &[u16]) -> Vec<(u16, Process)> {
    let listening = listening(ports);
    let all = if listening.is_empty() {
        Vec::new()
    } else {
        Process::all()
    };
    // systemd keeps the agent's sockets, and those of the units that it activates.
    let all = Vec::from_iter(
        all.iter()
            .filter(|process| process.name != "systemd")
            .map(|process| (process, process.sockets())),
    );
    let holder = |(port, inode): (u16, u64)| {
        let (process, _) = all.iter().find(|(_, own)| own.contains(&inode))?;
        Some((port, Process::clone(process)))
    };
    listening.into_iter().filter_map(holder).collect()
}

/// The listening sockets on those ports, each as its port and its inode.
pub fn listening(ports: &[u16]) -> Vec<(u16, u64)> {
    let all = tcp_listeners().map(|(address, inode)| (address.port(), inode));
    all.filter(|(port, _)| ports.contains(port)).collect()
}

/// The addresses at which other hosts can reach a port.
pub fn addresses_on(port: u16) -> Vec<SocketAddr> {
    tcp_listeners()
        .map(|(address, _)| address)
        .filter(|address| address.port() == port && !address.ip().is_loopback())
        .collect()
}

/// Debian's and the snap's.
pub const CERTBOT_TIMERS: [&str; 3] = [
    "certbot.timer",
    "certbot-renew.timer",
    "snap.certbot.renew.timer",
];

/// Whether a unit is the web server's or certbot's, and so no part of the app whose writes are watched.
pub fn is_infrastructure(unit: &str, settings: &Config) -> bool {
    let server = settings.public.server.as_ref();
    CERTBOT_TIMERS.contains(&unit)
        || server.is_some_and(|server| server.kind == WebServerKind::Caddy && server.unit == unit)
}
