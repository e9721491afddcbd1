//! The web server of a host.

use std::path::{Path, PathBuf};

use basic_agent_config::{Settings, WebServerKind};
use basic_os::process::is_executable;
use serde::{Deserialize, Serialize};

use crate::error::{Result, refuse};
use crate::inspect::front::{apache, caddy, nginx};
use crate::inspect::process::Process;
use crate::inspect::sockets::{self, Address};
use crate::systemd::units;

pub(crate) const HTTP: u16 = 80;
pub(crate) const HTTPS: u16 = 443;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct WebServer {
    pub(crate) kind: WebServerKind,
    pub(crate) unit: String,
    /// Its main file.
    pub(crate) configuration: PathBuf,
}

/// The loopback ports that replace ports 80 and 443.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Moved {
    pub(crate) http: u16,
    pub(crate) https: u16,
}

impl Moved {
    pub(crate) const USUAL: Self = Self {
        http: 9480,
        https: 9443,
    };

    /// A port that has no site yet has its usual number, so that a later site moves to the same one on every host.
    pub(crate) fn of(settings: &Settings) -> Option<Self> {
        let server = settings.public.server.as_ref()?;
        Some(Self {
            http: server.http_port.unwrap_or(Self::USUAL.http),
            https: server.https_port.unwrap_or(Self::USUAL.https),
        })
    }

    /// Each public port with its local one.
    pub(crate) fn pairs(self) -> [(u16, u16); 2] {
        [(HTTP, self.http), (HTTPS, self.https)]
    }
}

impl WebServer {
    /// The one whose ports the agent has taken.
    pub(crate) fn of(settings: &Settings) -> Option<Self> {
        let server = settings.public.server.as_ref()?;
        Some(Self {
            kind: server.kind,
            unit: server.unit.clone(),
            configuration: server.configuration.clone(),
        })
    }

    /// The one that has port 80 or 443, with its main process.
    pub(crate) fn on_public_ports() -> Result<Option<(Self, Process)>> {
        Self::on(&[HTTPS, HTTP])
    }

    /// The one that has any of these ports.
    pub(crate) fn on(ports: &[u16]) -> Result<Option<(Self, Process)>> {
        let mut holders = holders(ports).into_iter().map(|(_, process)| process);
        let Some((kind, master)) = holders.find_map(|it| Some((kind_of(&it)?, it))) else {
            return Ok(None);
        };
        let unit = units::unit_of(&master).ok_or_else(|| {
            refuse(
                format!("the web server, {master}, does not run as a systemd service"),
                "stop it, and start it with systemctl",
            )
        })?;
        let configuration = match kind {
            WebServerKind::Nginx => nginx::main_file(&master),
            WebServerKind::Apache => Some(apache::layout(&master).1),
            WebServerKind::Caddy => caddy::main_file(&master),
        };
        let configuration = configuration.filter(|it| it.is_file()).ok_or_else(|| {
            refuse(
                format!(
                    "the web server, {master}, has no configuration file that the agent can change"
                ),
                "start it with a main file in its usual format, such as a Caddyfile",
            )
        })?;
        Ok(Some((
            Self {
                kind,
                unit,
                configuration,
            },
            master,
        )))
    }

    pub(crate) fn name(&self) -> &'static str {
        match self.kind {
            WebServerKind::Nginx => "nginx",
            WebServerKind::Apache => "Apache",
            WebServerKind::Caddy => "Caddy",
        }
    }

    /// The directory against which its relative paths are resolved.
    pub(crate) fn root(&self) -> &Path {
        let directory = basic_os::atomic::directory_of(&self.configuration);
        let is_nested = self.kind == WebServerKind::Apache && directory.ends_with("conf");
        directory
            .parent()
            .filter(|_| is_nested)
            .unwrap_or(directory)
    }

    /// The command that checks its files, and leaves the running server alone.
    pub(crate) fn check_command(&self) -> Vec<String> {
        let file = self.configuration.display().to_string();
        let either =
            |first: &'static str, second| if is_executable(first) { first } else { second };
        let words = match self.kind {
            WebServerKind::Nginx => vec![either("openresty", "nginx"), "-t", "-q", "-c", &file],
            WebServerKind::Apache => vec![either("apache2ctl", "httpd"), "-t", "-f", &file],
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
}

/// `None` for any other program, and for one in a container.
pub(crate) fn kind_of(process: &Process) -> Option<WebServerKind> {
    let kind = match &*process.name {
        "nginx" | "openresty" => WebServerKind::Nginx,
        "apache2" | "httpd" => WebServerKind::Apache,
        "caddy" => WebServerKind::Caddy,
        _ => return None,
    };
    (!process.has_other_namespace("pid")).then_some(kind)
}

/// Those of `ports` on which something listens, each with the oldest visible process that does.
pub(crate) fn holders(ports: &[u16]) -> Vec<(u16, Process)> {
    let listening = listening(ports);
    let all = if listening.is_empty() {
        Vec::new()
    } else {
        Process::all()
    };
    // systemd keeps the agent's sockets, and those of the units that it activates.
    let all = Vec::from_iter(
        all.iter()
            .filter(|it| it.name != "systemd")
            .map(|it| (it, it.sockets())),
    );
    let holder = |(port, inode): (u16, u64)| {
        let (process, _) = all.iter().find(|(_, own)| own.contains(&inode))?;
        Some((port, Process::clone(process)))
    };
    listening.into_iter().filter_map(holder).collect()
}

/// The listening sockets on those ports, each as its port and its inode.
pub(crate) fn listening(ports: &[u16]) -> Vec<(u16, u64)> {
    let sockets = sockets::tcp().into_iter().filter(|it| it.is_listening);
    let on_port = |socket: sockets::Socket| match socket.local {
        Some(Address::Ip(address)) if ports.contains(&address.port()) => {
            Some((address.port(), socket.inode))
        }
        _ => None,
    };
    sockets.filter_map(on_port).collect()
}
