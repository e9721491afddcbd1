//! nginx as a reverse proxy, with one worker per core and upstream keep-alive.
//!
//! Non-default settings: the usual worker and keep-alive settings for a proxy, no access log, and
//! no limit on requests per connection.

use std::fmt::Write;
use std::net::SocketAddr;
use std::process::Command;

use anyhow::Context;

use crate::peers::Program;
use crate::service::Contestant;
use crate::workspace::Workspace;

/// nginx before these backends, with that many workers or one a core. Returns where it listens.
pub(crate) fn start(
    workspace: &Workspace,
    backends: &[SocketAddr],
    workers: Option<u16>,
) -> anyhow::Result<(Contestant, SocketAddr)> {
    let workers = workers.map_or_else(|| "auto".to_owned(), |workers| workers.to_string());
    let processes = format!("worker_processes {workers}");
    start_as(workspace, backends, &processes, |command| command)
}

/// The same as one process that does all, by the command that `run_as` makes of the usual one.
pub(crate) fn start_alone(
    workspace: &Workspace,
    backends: &[SocketAddr],
    run_as: impl FnOnce(Command) -> Command,
) -> anyhow::Result<(Contestant, SocketAddr)> {
    start_as(workspace, backends, "master_process off", run_as)
}

fn start_as(
    workspace: &Workspace,
    backends: &[SocketAddr],
    processes: &str,
    run_as: impl FnOnce(Command) -> Command,
) -> anyhow::Result<(Contestant, SocketAddr)> {
    let program = Program::Nginx.find().context("nginx is not installed")?;
    let layout = workspace.layout("nginx", 1)?;
    let node = layout.node(1).context("a layout of one node has a node")?;
    let mut servers = String::new();
    for backend in backends {
        write!(servers, " server {backend};")?;
    }
    let directory = layout.directory();
    let config = format!(
        "daemon off; {processes}; pid nginx.pid; error_log stderr warn;
events {{ worker_connections 16384; }}
http {{
  access_log off;
  client_body_temp_path t1; proxy_temp_path t2; fastcgi_temp_path t3; uwsgi_temp_path t4; scgi_temp_path t5;
  keepalive_requests 1000000000;
  upstream backends {{ keepalive 128; keepalive_requests 1000000000;{servers} }}
  server {{
    listen {listen};
    location / {{ proxy_pass http://backends; proxy_http_version 1.1; proxy_set_header Connection \"\"; }}
  }}
}}
",
        listen = node.proxy(),
    );
    let path = directory.join("nginx.conf");
    std::fs::write(&path, config)?;
    let mut command = Command::new(program);
    command
        .arg("-p")
        .arg(directory)
        .arg("-c")
        .arg(&path)
        .args(["-e", "stderr"]);
    let nginx = Contestant::start(&mut run_as(command), &directory.join("nginx.log"))?;
    Ok((nginx, node.proxy()))
}
