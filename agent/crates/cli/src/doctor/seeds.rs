//! Checks that the seeds resolve and are agents of this cluster.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use basic_os::causes::with_causes;
use futures_util::future::join_all;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use super::report::{Check, Verdict};
use super::{CONNECT_MAX, Subject};
use basic_agent_cluster::checks;
use basic_agent_config::HostPort;
use basic_peer::{ConnectError, Connector, Protocol};

/// The timeout for resolving a name.
const RESOLVE_MAX: Duration = Duration::from_secs(2);
/// Maximum number of addresses tried per name.
const ADDRESSES_MAX: usize = 8;
/// Maximum number of seeds tried.
const SEEDS_MAX: usize = 32;

/// What responds at a seed's address, or at another peer port address.
#[derive(Debug)]
pub(super) enum Probe {
    /// An agent of this cluster, by this name.
    Agent(String),
    /// Something that accepts connections; there was no secret to find out more.
    Something,
    /// The connection failed.
    Failed(ConnectError),
}

/// Tries every seed.
pub(super) async fn examine(subject: &Subject) -> Vec<Check> {
    let seeds = &subject.config.peer.seeds;
    if seeds.is_empty() {
        let fact = "none configured: this node starts a cluster or waits for peers";
        return vec![Check::ok("seeds", fact)];
    }
    let tried = seeds.iter().take(SEEDS_MAX);
    let mut checks = join_all(tried.map(|seed| examine_one(subject, seed))).await;
    if let Some(left) = seeds.len().checked_sub(SEEDS_MAX).filter(|left| *left > 0) {
        checks.push(Check::unknown(
            "seeds",
            format!("{left} more were not tried"),
        ));
    }
    checks
}

async fn examine_one(subject: &Subject, seed: &HostPort) -> Check {
    let name = format!("seed {seed}");
    let addresses = match seed.socket_address() {
        Some(address) => BTreeSet::from([address]),
        None => {
            let lookup = lookup_host((seed.host(), seed.port()));
            match timeout(RESOLVE_MAX, lookup).await {
                Ok(Ok(found)) => found.collect(),
                Ok(Err(error)) => return unresolved(name, seed, &error.to_string()),
                Err(_) => return unresolved(name, seed, "the name server does not respond"),
            }
        }
    };
    let own = subject.config.peer.advertised(subject.config.peer.listen);
    if addresses.len() == 1 && addresses.contains(&own) {
        return Check::ok(name, "this node itself");
    }
    let others = addresses.iter().filter(|address| **address != own);
    let probes = others.take(ADDRESSES_MAX).map(async |address| {
        let probed = probe(subject.connector.as_ref(), *address).await;
        (*address, probed)
    });
    evaluate(name, &join_all(probes).await)
}

/// Identifies what responds at a peer port.
pub(super) async fn probe(connector: Option<&Connector>, address: SocketAddr) -> Probe {
    let Some(connector) = connector else {
        return match timeout(CONNECT_MAX, TcpStream::connect(address)).await {
            Ok(Ok(_)) => Probe::Something,
            Ok(Err(source)) => Probe::Failed(ConnectError::Unreachable { address, source }),
            Err(_) => Probe::Failed(ConnectError::Timeout {
                address,
                after: CONNECT_MAX,
            }),
        };
    };
    // Use the gossip protocol: every agent serves it, and an unused stream has no effect.
    match connector.connect(address, Protocol::Gossip).await {
        Ok((_stream, name)) => Probe::Agent(name.into_string()),
        Err(error) => Probe::Failed(error),
    }
}

fn unresolved(name: String, seed: &HostPort, error: &str) -> Check {
    Check::failure(
        name,
        format!("the name {} does not resolve", seed.host()),
        checks::CORRECT_SEED_NAME,
    )
    .seen(error)
}

fn evaluate(name: String, probes: &[(SocketAddr, Probe)]) -> Check {
    let agents: Vec<String> = probes
        .iter()
        .filter_map(|(address, probed)| match probed {
            Probe::Agent(id) => Some(format!("{id} at {address}")),
            Probe::Something | Probe::Failed(_) => None,
        })
        .collect();
    let foreign = probes.iter().find_map(|(_, probed)| match probed {
        Probe::Failed(error) => advice_for_foreign(error),
        Probe::Agent(_) | Probe::Something => None,
    });
    let unproven = probes
        .iter()
        .any(|(_, probed)| matches!(probed, Probe::Something));
    let check = match (foreign, agents.as_slice()) {
        (Some((fact, next)), _) => Check::failure(name, fact, next),
        (None, []) if unproven => Check::unknown(
            name,
            "a process listens there; a secret is needed to check whether it is an agent of this cluster",
        ),
        (None, []) => Check::warning(
            name,
            "no agent responds there; it is retried periodically, and any other seed also leads to the cluster",
            "start the agent there, allow TCP and UDP to its peer port, or correct [peer] seeds",
        ),
        (None, agents) => Check::ok(
            name,
            format!(
                "responds over TLS, with the same secret: {}",
                agents.join(", ")
            ),
        ),
    };
    let errors = probes.iter().filter_map(|(_, probed)| match probed {
        Probe::Failed(error) => Some(with_causes(error)),
        Probe::Agent(_) | Probe::Something => None,
    });
    let check = errors.fold(check, |check, error| check.seen(error));
    debug_assert!(check.next.is_some() || check.verdict < Verdict::Warning);
    check
}

/// The diagnosis and next step for a listener that is not an agent of this cluster.
fn advice_for_foreign(error: &ConnectError) -> Option<(&'static str, &'static str)> {
    match error {
        ConnectError::OtherSecret { .. } => Some((
            "the agent there has a different peer secret",
            checks::SHARE_SECRET,
        )),
        ConnectError::OtherCluster { .. } => Some((
            "the agent there belongs to another cluster",
            "set the same [node] cluster on both nodes, or remove the seed from [peer] seeds",
        )),
        ConnectError::Expired { .. } => Some((
            "a certificate is out of date, this node's or that of the agent there",
            "check the clocks of both nodes, and renew the certificate in [peer] tls_cert",
        )),
        ConnectError::NotAnAgent { .. } | ConnectError::NotServed { .. } => Some((
            "the service there is not an agent",
            "correct [peer] seeds: they name peer ports, not those of the API, the proxy or the app",
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(probes: Vec<Probe>) -> Verdict {
        let address: SocketAddr = "10.0.0.2:9400".parse().unwrap();
        let probes: Vec<_> = probes.into_iter().map(|probed| (address, probed)).collect();
        evaluate("seed".to_owned(), &probes).verdict
    }

    #[test]
    fn one_reachable_seed_suffices_and_a_foreign_one_always_fails() {
        let address = "10.0.0.2:9400".parse().unwrap();
        let agent = || Probe::Agent("n2".to_owned());
        let refused = || Probe::Failed(ConnectError::Refused { address });
        let foreign = || Probe::Failed(ConnectError::OtherSecret { address });
        assert_eq!(verdict(vec![refused(), agent()]), Verdict::Ok);
        assert_eq!(verdict(vec![refused()]), Verdict::Warning);
        assert_eq!(verdict(vec![]), Verdict::Warning);
        assert_eq!(verdict(vec![agent(), foreign()]), Verdict::Failure);
        assert_eq!(verdict(vec![Probe::Something]), Verdict::Unknown);
    }
}
