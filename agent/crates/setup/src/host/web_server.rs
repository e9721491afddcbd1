//! Reloads a web server, and checks the result. nginx and Apache report a failed reload only in their logs.

use std::net::Ipv4Addr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use tokio::time::timeout;

use super::Host as _;
use super::real::RealHost;
use crate::error::{Error, Result};
use crate::public::server::listening;

const LISTEN_MAX: Duration = Duration::from_secs(20);
/// How long the previous workers may keep a socket that a reload has given up.
const CLOSE_MAX: Duration = Duration::from_secs(1);
const CADDY_API_PORT: u16 = 2019;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the server listens on `ports`. A server that does not run is left alone, unless `starts` is set.
pub(super) fn reload(
    host: &mut RealHost<'_, '_>,
    unit: &str,
    ports: &[u16],
    starts: bool,
) -> Result<()> {
    if !starts && !host.unit(unit)?.is_running {
        return Ok(());
    }
    let accepted = Vec::from_iter(ports.iter().filter(|port| !refuses_ipv4(**port)));
    if let Err(error) = host.run(&["systemctl", "reload-or-restart", "--", unit]) {
        // Caddy reloads through its API, which `admin off` closes. Any other server goes on with its previous files.
        let command = host.run(&["systemctl", "show", "--property=ExecReload", "--", unit])?;
        if !command.contains("caddy reload") || !refuses_ipv4(CADDY_API_PORT) {
            return Err(error);
        }
        tracing::debug!(unit, "restarting Caddy, which has no API for a reload");
        host.run(&["systemctl", "restart", "--", unit])?;
    }
    // A reload cannot change a socket's options. After `ipv6only=off` is added, nginx closes its socket for IPv4 all the same.
    if !accepted.is_empty()
        && wait(CLOSE_MAX, || {
            accepted.iter().any(|port| refuses_ipv4(**port))
        })
    {
        host.run(&["systemctl", "restart", "--", unit])?;
    }
    let is_open = |port: &u16| !listening(&[*port]).is_empty();
    if wait(LISTEN_MAX, || ports.iter().all(is_open)) {
        return Ok(());
    }
    Err(Error::Failed(format!(
        "{unit} does not listen on the ports {ports:?} after a reload\n  next: see its error log, and `journalctl -u {unit}`"
    )))
}

fn refuses_ipv4(port: u16) -> bool {
    let connecting = basic_os::direct::connect((Ipv4Addr::LOCALHOST, port).into());
    let connected = crate::block_on(async { timeout(POLL_INTERVAL, connecting).await });
    matches!(connected, Ok(Ok(Err(error))) if error.kind() == std::io::ErrorKind::ConnectionRefused)
}

fn wait(limit: Duration, is_done: impl Fn() -> bool) -> bool {
    let began = Instant::now();
    while !is_done() {
        if began.elapsed() > limit {
            return false;
        }
        sleep(POLL_INTERVAL);
    }
    true
}
