//! HAProxy as a reverse proxy: one thread per core, which is its default.
//!
//! Non-default settings: the required timeouts, round-robin, and upstream connection reuse for new
//! clients, as in nginx and the agent. Between hosts, buffers are 64 KB instead of 16 KB, and idle
//! TLS connections stay open between rounds.

use std::fmt::Write;
use std::net::SocketAddr;
use std::process::Command;

use anyhow::Context;
use basic_tests::harness::layout::NodeLayout;

use crate::peers::Program;
use crate::peers::tls::Role;
use crate::service::Contestant;
use crate::workspace::Workspace;

/// Starts HAProxy in front of `backends`, with `workers` threads or one per core. Returns the
/// process and its listen address.
pub(crate) fn start(
    workspace: &Workspace,
    backends: &[SocketAddr],
    workers: Option<u16>,
) -> anyhow::Result<(Contestant, SocketAddr)> {
    let layout = workspace.layout("haproxy", 1)?;
    let node = layout.node(1).context("a layout of one node has a node")?;
    let servers = backends.iter().map(ToString::to_string);
    Ok((launch(&node, workers, "", "", servers)?, node.proxy()))
}

/// One instance of the between-hosts setup.
pub(super) fn start_tls(
    node: &NodeLayout,
    backend: SocketAddr,
    role: Role<'_>,
    workers: Option<u16>,
) -> anyhow::Result<Contestant> {
    let (bind, remotes) = match role {
        Role::Front(remotes) => (String::new(), remotes),
        Role::Remote(pem) => (
            format!("ssl crt \"{}\" ssl-min-ver TLSv1.3", pem.display()),
            &[][..],
        ),
    };
    let remotes = remotes
        .iter()
        .map(|remote| format!("{remote} ssl verify none pool-purge-delay 1h"));
    let servers = remotes.chain([backend.to_string()]);
    launch(node, workers, "tune.bufsize 65536", &bind, servers)
}

fn launch(
    node: &NodeLayout,
    workers: Option<u16>,
    global: &str,
    bind: &str,
    servers: impl Iterator<Item = String>,
) -> anyhow::Result<Contestant> {
    let program = Program::Haproxy
        .find()
        .context("haproxy is not installed")?;
    let threads = workers.map_or_else(String::new, |workers| format!("  nbthread {workers}\n"));
    let mut config = format!(
        "global
  maxconn 4096
  {global}
{threads}defaults
  mode http
  timeout connect 10s
  timeout client 60s
  timeout server 60s
frontend front
  bind {} {bind}
  default_backend backends
backend backends
  balance roundrobin
  http-reuse always
",
        node.proxy()
    );
    for (index, server) in servers.enumerate() {
        writeln!(config, "  server b{index} {server}")?;
    }
    std::fs::create_dir_all(node.directory())?;
    let path = node.directory().join("haproxy.cfg");
    std::fs::write(&path, config)?;
    let mut command = Command::new(program);
    command.arg("-db").arg("-f").arg(&path);
    Contestant::start(&mut command, &node.directory().join("haproxy.log"))
}
