//! Checks that the advertised address leads to this node.
//!
//! If the agent is running, the TLS peer at that address must identify itself as this node. Otherwise the check
//! briefly binds the peer port and expects a connection to the advertised address to arrive there. An address
//! mapped by a router or container may be unreachable from inside; a running agent then reports whether peers have
//! reached it.

use std::net::SocketAddr;
use std::time::Duration;

use basic_os::causes::with_causes;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::report::Check;
use super::running::Running;
use super::seeds::{self, Probe};
use super::{CONNECT_MAX, Subject};
use basic_agent_cluster::checks;
use basic_agent_cluster::os::addresses;
use basic_peer::ConnectError;

const NAME: &str = "advertised address";
const NEXT: &str =
    "set [peer] advertise to the address and port at which other nodes reach this one's peer port";

/// Whether the advertised address leads to this agent.
pub(super) async fn examine(subject: &Subject) -> Vec<Check> {
    let listen = subject.config.peer.listen;
    let address = subject.config.peer.advertised(listen);
    if address.port() == 0 {
        let fact = "unknown until the agent runs: its port is chosen at startup";
        return vec![Check::unknown(NAME, fact)];
    }
    let local = addresses::is_own(address.ip());
    let check = match subject.own_agent() {
        Some(running) => {
            let probed = seeds::probe(subject.connector.as_ref(), address).await;
            evaluate_running(
                address,
                local,
                &probed,
                running,
                subject.config.gossip.interval,
            )
        }
        None => match TcpListener::bind(listen).await {
            Ok(listener) => evaluate_stopped(address, local, arrives(&listener, address).await),
            Err(error) => Check::unknown(
                NAME,
                format!("{address} cannot be tested: the peer port cannot be bound ({error})"),
            ),
        },
    };
    let whose = if local {
        "an address of this host"
    } else {
        "not an address of this host, so it needs NAT or port forwarding"
    };
    vec![check.seen(format!("{} is {whose}", address.ip()))]
}

/// Where a connection to the advertised address ended.
#[derive(Debug, PartialEq, Eq)]
enum Arrival {
    /// At the peer port.
    Here,
    /// It was accepted by something else.
    Elsewhere,
    /// The connection failed.
    Nowhere(String),
}

async fn arrives(listener: &TcpListener, address: SocketAddr) -> Arrival {
    let connected = match timeout(CONNECT_MAX, TcpStream::connect(address)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return Arrival::Nowhere(error.to_string()),
        Err(_) => return Arrival::Nowhere("no response".to_owned()),
    };
    let Ok(from) = connected.local_addr() else {
        return Arrival::Nowhere("the connection was lost".to_owned());
    };
    let expected = async {
        loop {
            match listener.accept().await {
                // Address translation may change the source address, but rarely the port.
                Ok((_, source)) if source == from || source.port() == from.port() => return true,
                Ok(_) => {}
                Err(_) => return false,
            }
        }
    };
    match timeout(Duration::from_secs(1), expected).await {
        Ok(true) => Arrival::Here,
        Ok(false) | Err(_) => Arrival::Elsewhere,
    }
}

fn evaluate_stopped(address: SocketAddr, local: bool, arrival: Arrival) -> Check {
    match arrival {
        Arrival::Here => Check::ok(NAME, format!("{address} leads to this node")),
        Arrival::Elsewhere => Check::failure(
            NAME,
            format!("{address} leads to something other than this node's peer port"),
            NEXT,
        ),
        Arrival::Nowhere(error) if local => Check::failure(
            NAME,
            format!("{address} does not lead to this node's peer port"),
            NEXT,
        )
        .seen(error),
        Arrival::Nowhere(error) => Check::warning(
            NAME,
            format!("{address} cannot be reached from this host itself"),
            "test it from another node, or check again once the agent is running and can report whether others reach it",
        )
        .seen(error),
    }
}

fn evaluate_running(
    address: SocketAddr,
    local: bool,
    probed: &Probe,
    running: &Running,
    gossip_interval: Duration,
) -> Check {
    let inbound = running
        .status
        .gossip
        .last_inbound_ms
        .map(Duration::from_millis);
    let reached = inbound.is_some_and(|age| age <= checks::inbound_silence_max(gossip_interval));
    match probed {
        Probe::Agent(name) if *name == running.status.own_id => {
            let fact = format!("{address} leads to this agent");
            match inbound {
                Some(age) if reached => {
                    let age = humantime::format_duration(Duration::from_secs(age.as_secs()));
                    Check::ok(NAME, format!("{fact}, and others reach it"))
                        .seen(format!("another node initiated gossip {age} ago"))
                }
                _ if running.others_live() == 0 => Check::ok(NAME, fact),
                _ => Check::warning(
                    NAME,
                    format!("{fact} from this host, and no other node has reached it lately"),
                    "allow UDP and TCP to the peer port from the other nodes",
                ),
            }
        }
        Probe::Agent(name) => Check::failure(
            NAME,
            format!(
                "{address} is the address of agent {name}, not of this one, {}",
                running.status.own_id
            ),
            NEXT,
        ),
        Probe::Something => Check::unknown(NAME, format!("something listens on {address}")),
        Probe::Failed(_) if reached => Check::ok(
            NAME,
            format!("{address} cannot be reached from this host itself, but others reach it"),
        ),
        Probe::Failed(error) => {
            let check = match error {
                ConnectError::OtherSecret { .. }
                | ConnectError::OtherCluster { .. }
                | ConnectError::NotAnAgent { .. } => Check::failure(
                    NAME,
                    format!("the server at {address} is not this agent"),
                    NEXT,
                ),
                _ if local || running.others_live() > 0 => {
                    Check::failure(NAME, format!("{address} does not lead to this agent"), NEXT)
                }
                _ => Check::warning(
                    NAME,
                    format!("{address} cannot be reached from this host itself"),
                    "test it from another node; this agent cannot check it without other members",
                ),
            };
            check.seen(with_causes(error))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::report::Verdict;
    use super::*;
    use basic_agent_types::members::Member;
    use basic_agent_types::status::Status;

    const INTERVAL: Duration = Duration::from_millis(200);

    fn address() -> SocketAddr {
        "10.0.0.1:9400".parse().unwrap()
    }

    fn running(inbound_ms: Option<u64>, others: bool) -> Running {
        let member = Member {
            id: "n2".to_owned(),
            live: Some(true),
            ..Member::default()
        };
        let mut status = Status {
            own_id: "n1".to_owned(),
            ..Status::default()
        };
        status.gossip.last_inbound_ms = inbound_ms;
        Running {
            inspection: None,
            certificates: None,
            unread: Vec::new(),
            status,
            members: others.then_some(member).into_iter().collect(),
        }
    }

    #[test]
    fn advertising_the_address_of_another_agent_fails_and_names_it() {
        let other = Probe::Agent("n2".to_owned());
        let check = evaluate_running(address(), true, &other, &running(Some(100), true), INTERVAL);
        assert_eq!(check.verdict, Verdict::Failure);
        assert!(check.fact.contains("agent n2"), "{check:?}");
    }

    #[test]
    fn an_address_that_peers_reach_passes_although_this_host_cannot() {
        let refused = || Probe::Failed(ConnectError::Refused { address: address() });
        let evaluate = |inbound, others| {
            evaluate_running(
                address(),
                false,
                &refused(),
                &running(inbound, others),
                INTERVAL,
            )
            .verdict
        };
        assert_eq!(evaluate(Some(900), true), Verdict::Ok);
        assert_eq!(evaluate(Some(60_000), true), Verdict::Failure);
        assert_eq!(evaluate(None, true), Verdict::Failure);
        assert_eq!(evaluate(None, false), Verdict::Warning);
    }

    #[test]
    fn an_agent_that_no_peer_reaches_is_a_warning() {
        let own = || Probe::Agent("n1".to_owned());
        let evaluate = |inbound, others| {
            evaluate_running(address(), true, &own(), &running(inbound, others), INTERVAL).verdict
        };
        assert_eq!(evaluate(Some(900), true), Verdict::Ok);
        assert_eq!(evaluate(None, false), Verdict::Ok, "there is nobody else");
        assert_eq!(evaluate(None, true), Verdict::Warning);
    }

    #[test]
    fn a_longer_gossip_interval_allows_a_longer_silence() {
        let own = Probe::Agent("n1".to_owned());
        let running = running(Some(15_000), true);
        let verdict =
            |interval| evaluate_running(address(), true, &own, &running, interval).verdict;
        assert_eq!(verdict(INTERVAL), Verdict::Warning);
        assert_eq!(verdict(Duration::from_secs(1)), Verdict::Ok);
    }

    #[tokio::test]
    async fn the_check_finds_where_a_connection_to_the_advertised_address_arrives() {
        let here = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let elsewhere = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let own = here.local_addr().unwrap();
        assert_eq!(arrives(&here, own).await, Arrival::Here);
        let other = elsewhere.local_addr().unwrap();
        assert_eq!(arrives(&here, other).await, Arrival::Elsewhere);
        drop(elsewhere);
        assert!(matches!(arrives(&here, other).await, Arrival::Nowhere(_)));
    }
}
