//! Checks whether each port is free, held by this agent, or held by another process.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};

use basic_agent_cluster::checks::port_holder_command;
use basic_agent_config::RedisConfig;
use basic_os::host::sockets;

use super::holder::Holder;
use super::report::Check;
use super::{Subject, blocking};

/// One port of the agent.
struct Port {
    name: &'static str,
    key: &'static str,
    address: SocketAddr,
    half: Half,
}

/// A port's transport protocol.
#[derive(Clone, Copy)]
enum Half {
    Tcp,
    Udp,
}

/// The result of trying to bind a port.
enum Found {
    Free,
    Taken(Option<Holder>),
    Refused(io::Error),
}

/// Tries each port for a moment.
pub(super) async fn examine(subject: &Subject, redis: Option<&RedisConfig>) -> Vec<Check> {
    let config = &subject.config;
    let port = |name, key, address, half| Port {
        name,
        key,
        address,
        half,
    };
    let ports = [
        port(
            "peer port (UDP)",
            "[peer] listen",
            config.peer.listen,
            Half::Udp,
        ),
        port(
            "peer port (TCP)",
            "[peer] listen",
            config.peer.listen,
            Half::Tcp,
        ),
        port("API port", "[api] listen", config.api.listen, Half::Tcp),
        port(
            "proxy port",
            "[proxy] listen",
            config.proxy.listen,
            Half::Tcp,
        ),
    ];
    let probes = config
        .access
        .probe_listen
        .map(|address| port("probe port", "[api] probe_listen", address, Half::Tcp));
    let http = config
        .https
        .http_listen
        .map(|address| port("HTTP port", "[proxy] http_listen", address, Half::Tcp));
    let redis = redis.map(|RedisConfig { url, .. }| {
        let host = url.host.parse().unwrap_or([127, 0, 0, 1].into());
        port(
            "Redis port",
            "[redis] url",
            SocketAddr::new(host, url.port),
            Half::Tcp,
        )
    });
    let ports = ports.into_iter().chain(probes).chain(http).chain(redis);
    let tried: Vec<_> = blocking(move || ports.map(|port| (try_port(&port), port)).collect()).await;
    let own = subject.own_agent().is_some() || matches!(subject.at_api, super::AtApi::Denied);
    let checks = tried
        .iter()
        .map(|(found, port)| evaluate(found, port, own, subject.own_pid()));
    checks.collect()
}

fn try_port(port: &Port) -> Found {
    // Bind as the agent would, and release the port immediately.
    let bound = match port.half {
        Half::Tcp => TcpListener::bind(port.address).map(drop),
        Half::Udp => UdpSocket::bind(port.address).map(drop),
    };
    match bound {
        Ok(()) => Found::Free,
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            let holder = match port.half {
                Half::Tcp => sockets::tcp_holder(port.address),
                Half::Udp => sockets::udp_holder(port.address),
            };
            Found::Taken(holder.map(Holder::from))
        }
        Err(error) => Found::Refused(error),
    }
}

/// `own_answers` is whether this agent responds at its API, and `own_pid` is its pid, if known.
fn evaluate(found: &Found, port: &Port, own_responds: bool, own_pid: Option<u32>) -> Check {
    let Port {
        name, key, address, ..
    } = port;
    match found {
        Found::Free if address.port() == 0 => {
            Check::ok(*name, format!("{address}: a port is chosen at startup"))
        }
        Found::Free => Check::ok(*name, format!("{address} is free")),
        Found::Taken(Some(holder)) if Some(holder.pid) == own_pid => {
            Check::ok(*name, format!("{address} is held by this agent, {holder}"))
        }
        Found::Taken(None) if own_responds => Check::ok(
            *name,
            format!("{address} is in use, and this agent is running"),
        ),
        Found::Taken(Some(holder)) => Check::failure(
            *name,
            format!("{address} is held by {holder}"),
            format!("stop that process, or set {key} to a free address"),
        ),
        Found::Taken(None) => Check::failure(
            *name,
            format!("{address} is in use by a process that cannot be seen from here"),
            format!(
                "`{}` shows which; stop it, or set {key} to a free address",
                port_holder_command(address.port())
            ),
        ),
        Found::Refused(error) => {
            let (fact, next) = match error.kind() {
                io::ErrorKind::AddrNotAvailable => (
                    format!("{address} is not an address of this host"),
                    format!("set {key} to one of its own (`ip addr` lists them)"),
                ),
                io::ErrorKind::PermissionDenied => (
                    format!("{address} may not be used by this user"),
                    format!("set {key} to a port of 1024 or above"),
                ),
                _ => (
                    format!("{address} cannot be used"),
                    format!("set {key} to another address"),
                ),
            };
            Check::failure(*name, fact, next).seen(error.to_string())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::report::Verdict;
    use super::*;

    fn port(address: SocketAddr, half: Half) -> Port {
        Port {
            name: "peer port",
            key: "[peer] listen",
            address,
            half,
        }
    }

    #[test]
    fn a_port_in_use_fails_the_check_unless_the_agent_holds_it() {
        let taken = UdpSocket::bind("127.0.0.1:0").unwrap();
        let port = port(taken.local_addr().unwrap(), Half::Udp);
        let found = try_port(&port);
        let foreign = evaluate(&found, &port, false, None);
        assert_eq!(foreign.verdict, Verdict::Failure, "{foreign:?}");
        let pid = std::process::id();
        assert!(
            foreign.fact.contains(&format!("process {pid} (")),
            "{foreign:?}"
        );
        assert!(foreign.next.unwrap().contains("[peer] listen"));
        let own = evaluate(&found, &port, true, Some(pid));
        assert_eq!(own.verdict, Verdict::Ok, "{own:?}");
        let other = evaluate(&found, &port, true, Some(pid + 1));
        assert_eq!(
            other.verdict,
            Verdict::Failure,
            "another process than the agent's"
        );
        drop(taken);
        assert_eq!(
            evaluate(&try_port(&port), &port, false, None).verdict,
            Verdict::Ok
        );
    }

    #[test]
    fn an_invisible_port_holder_counts_as_the_agent_if_that_responds() {
        let port = port("127.0.0.1:9400".parse().unwrap(), Half::Tcp);
        let unseen = Found::Taken(None);
        assert_eq!(evaluate(&unseen, &port, true, None).verdict, Verdict::Ok);
        let foreign = evaluate(&unseen, &port, false, None);
        assert_eq!(foreign.verdict, Verdict::Failure);
        assert!(foreign.next.unwrap().contains("sport = :9400"));
    }

    #[test]
    fn an_address_of_another_host_is_reported() {
        // Set aside for documentation (RFC 5737).
        let port = port("192.0.2.1:9400".parse().unwrap(), Half::Tcp);
        let check = evaluate(&try_port(&port), &port, false, None);
        assert_eq!(check.verdict, Verdict::Failure);
        assert!(
            check.fact.contains("not an address of this host"),
            "{check:?}"
        );
    }
}
