//! nginx as a reverse proxy, with one worker per core and upstream keep-alive.
//!
//! Non-default settings: the usual worker and keep-alive settings for a proxy, no access log, and
//! no limit on requests per connection. Between hosts, responses are streamed through a 64 KB
//! buffer, so none goes to a temporary file.

use std::net::SocketAddr;
use std::process::Command;

use anyhow::Context;
use basic_tests::harness::layout::NodeLayout;

use crate::peers::Program;
use crate::peers::tls::Role;
use crate::service::Contestant;
use crate::workspace::Workspace;

/// Starts nginx in front of `backends`, with `workers` processes or one per core. Returns the
/// process and its listen address.
pub(crate) fn start(
    workspace: &Workspace,
    backends: &[SocketAddr],
    workers: Option<u16>,
) -> anyhow::Result<(Contestant, SocketAddr)> {
    start_as(workspace, backends, &processes(workers), |command| command)
}

/// Like [`start`], but in single-process mode, with the command passed through `run_as`.
pub(crate) fn start_alone(
    workspace: &Workspace,
    backends: &[SocketAddr],
    run_as: impl FnOnce(Command) -> Command,
) -> anyhow::Result<(Contestant, SocketAddr)> {
    start_as(workspace, backends, "master_process off", run_as)
}

/// One instance of the between-hosts setup.
pub(super) fn start_tls(
    node: &NodeLayout,
    backend: SocketAddr,
    role: Role<'_>,
    workers: Option<u16>,
) -> anyhow::Result<Contestant> {
    let (listen, local) = (node.proxy(), upstream("local", &[backend]));
    let server = match role {
        // An upstream cannot mix plain and TLS servers. A hash of two counters selects the local
        // share.
        Role::Front(remotes) => format!(
            "{}
  split_clients $connection.$connection_requests $is_local {{ {:.2}% 1; * 0; }}
  proxy_ssl_protocols TLSv1.3;
  server {{
    listen {listen};
    location / {{ if ($is_local) {{ proxy_pass http://local; }} proxy_pass https://remote; }}
  }}",
            upstream("remote", remotes),
            100.0 / (remotes.len() + 1) as f64,
        ),
        Role::Remote(pem) => format!(
            "server {{
    listen {listen} ssl; ssl_protocols TLSv1.3;
    ssl_certificate \"{pem}\"; ssl_certificate_key \"{pem}\";
    location / {{ proxy_pass http://local; }}
  }}",
            pem = pem.display(),
        ),
    };
    let http = format!(
        "proxy_buffering off; proxy_buffer_size 64k; proxy_buffers 8 64k;
  {local}
  {server}"
    );
    launch(node, &processes(workers), &http, |command| command)
}

fn processes(workers: Option<u16>) -> String {
    let workers = workers.map_or_else(|| "auto".to_owned(), |workers| workers.to_string());
    format!("worker_processes {workers}")
}

fn upstream(name: &str, servers: &[SocketAddr]) -> String {
    let servers = servers.iter().map(|server| format!("server {server};"));
    let servers = servers.collect::<Vec<_>>().join(" ");
    format!("upstream {name} {{ keepalive 128; keepalive_requests 1000000000; {servers} }}")
}

fn start_as(
    workspace: &Workspace,
    backends: &[SocketAddr],
    processes: &str,
    run_as: impl FnOnce(Command) -> Command,
) -> anyhow::Result<(Contestant, SocketAddr)> {
    let layout = workspace.layout("nginx", 1)?;
    let node = layout.node(1).context("a layout of one node has a node")?;
    let http = format!(
        "{}\n  server {{ listen {}; location / {{ proxy_pass http://backends; }} }}",
        upstream("backends", backends),
        node.proxy(),
    );
    Ok((launch(&node, processes, &http, run_as)?, node.proxy()))
}

fn launch(
    node: &NodeLayout,
    processes: &str,
    http: &str,
    run_as: impl FnOnce(Command) -> Command,
) -> anyhow::Result<Contestant> {
    let program = Program::Nginx.find().context("nginx is not installed")?;
    let config = format!(
        "daemon off; {processes}; pid nginx.pid; error_log stderr warn;
events {{ worker_connections 16384; }}
http {{
  access_log off;
  client_body_temp_path t1; proxy_temp_path t2; fastcgi_temp_path t3; uwsgi_temp_path t4; scgi_temp_path t5;
  keepalive_requests 1000000000;
  proxy_http_version 1.1; proxy_set_header Connection \"\";
  {http}
}}
"
    );
    let directory = node.directory();
    std::fs::create_dir_all(directory)?;
    let path = directory.join("nginx.conf");
    std::fs::write(&path, config)?;
    let mut command = Command::new(program);
    command
        .arg("-p")
        .arg(directory)
        .arg("-c")
        .arg(&path)
        .args(["-e", "stderr"]);
    Contestant::start(&mut run_as(command), &directory.join("nginx.log"))
}
