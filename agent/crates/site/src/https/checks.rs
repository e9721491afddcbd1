//! What every node checks before a domain is added: its two ports, and its settings for the authority.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use basic_agent_cluster::checks::port_holder_command;
use basic_os::causes::with_causes;
use basic_os::host::process::Process;
use basic_os::host::sockets::tcp_holder;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use crate::https::Acme;
use crate::https::ports::try_bind;

pub(crate) const CHECK: &str = "acme.check.1";

/// Returns the keys that the node's file has changed since the start, or why it cannot be read. It may block.
pub type ChangedSettings = Arc<dyn Fn() -> Result<Vec<String>, String> + Send + Sync>;

/// A node's response.
#[derive(Serialize, Deserialize)]
pub(crate) struct Checked {
    /// The URL of its authority.
    pub(crate) directory: String,
    /// Why it might order from another authority than the operator expects.
    pub(crate) settings: Option<String>,
    /// Why it cannot listen.
    pub(crate) ports: Vec<String>,
}

impl Acme {
    /// Responds to the checks from now on.
    pub fn serve_checks(&self, changed_settings: ChangedSettings) {
        let this = self.this.clone();
        self.rpc.handle(CHECK, move |(): ()| {
            let acme = this.upgrade();
            let changed_settings = Arc::clone(&changed_settings);
            async move {
                let acme = acme.ok_or("the agent is stopping")?;
                let checking = spawn_blocking(move || acme.check(&changed_settings));
                checking.await.map_err(|error| error.to_string())
            }
        });
    }

    /// `None` on a witness.
    fn check(&self, changed_settings: &ChangedSettings) -> Option<Checked> {
        if self.ports.is_witness {
            return None;
        }
        let obstacle = |address| Some(explain(address, &try_bind(address).err()?));
        Some(Checked {
            directory: self.config.directory.clone(),
            settings: self.check_settings(changed_settings).err(),
            ports: self
                .ports
                .closed()
                .into_iter()
                .filter_map(obstacle)
                .collect(),
        })
    }

    fn check_settings(&self, changed_settings: &ChangedSettings) -> Result<(), String> {
        let mut changed = changed_settings()
            .map_err(|error| format!("its configuration file cannot be checked: {error}"))?;
        changed.retain(|key| key.contains("acme_"));
        if !changed.is_empty() {
            return Err(format!(
                "its file changes {}, but the running agent would order from {}; restart it first",
                changed.join(", "),
                self.config.directory
            ));
        }
        self.authority
            .client()
            .map(drop)
            .map_err(|error| with_causes(&error))
    }
}

fn explain(address: SocketAddr, error: &io::Error) -> String {
    let port = address.port();
    match error.kind() {
        io::ErrorKind::AddrInUse => match tcp_holder(address) {
            Some(Process { pid, name, .. }) => {
                let advice = advise(&name);
                format!("port {port} is held by {name} (process {pid}). {advice}")
            }
            None => format!(
                "port {port} is held by a process that the agent cannot see; `{}` names it",
                port_holder_command(port)
            ),
        },
        io::ErrorKind::PermissionDenied => format!(
            "the agent may not listen on port {port}; give it CAP_NET_BIND_SERVICE, as `init --service` does"
        ),
        _ => format!("it cannot listen on {address}: {error}"),
    }
}

/// What to do about a program that has one of the ports.
fn advise(program: &str) -> &'static str {
    match program {
        "nginx" | "openresty" | "apache2" | "httpd" => {
            "Obtain its certificate with certbot instead, and run `sudo basic-agent configure --public` on the writer. If the agent is no service, give it an address such as 127.0.0.1:8080, and make [app] url match"
        }
        "caddy" => "Caddy orders its own certificates, so add the name to its Caddyfile instead",
        "docker-proxy" => {
            "If that container has no certificates of its own, publish its port on an address such as 127.0.0.1:8080, and make [app] url match"
        }
        _ => "Give it an address such as 127.0.0.1:8080, and make [app] url match",
    }
}
