//! Checks that a visitor's connection can reach this node's server.
//!
//! The agent's other checks connect from the host's own address, and so never use the mark and the route that a visitor's
//! connection needs. This one connects from a foreign address. A server that is down or overloaded fails both kinds, and has
//! conditions of its own.
//!
//! That connection arrives on `lo`, which most firewalls accept. So the firewall's rules are read too.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::Ordering;
use std::time::Duration;

use basic_agent_cluster::conditions::Observer;
use basic_agent_types::candidacy::{ConditionKind, NodeCondition};
use basic_agent_types::finding::{Finding, Kind};
use tokio::time::{sleep, timeout};

use super::{Client, Forwarder, transparent};

const INTERVAL: Duration = Duration::from_secs(15);
/// It allows for one retransmission.
const CONNECT_MAX: Duration = Duration::from_millis(1500);
/// A full queue of the server drops connections at random, so one round proves nothing.
const FAILURES_MIN: u32 = 3;
/// A visit is forgotten after this many rounds, because it may have been the operator's, from this host.
const QUIET_ROUNDS: u32 = 20;
const CLOSED_ADVICE: &str = "open the site's ports, as with `sudo ufw allow 80,443/tcp`. If visitors come only through a tunnel, add firewall:NUMBER to [app] dismiss";

/// Whether the firewall shuts the visitors out. No IO.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Closure {
    #[default]
    Open,
    /// The visitors of this round may have come before it.
    New,
    Lasting,
    /// Visitors may have another way, such as a tunnel. It has the quiet rounds since the last one.
    Bypassed(u32),
}

impl Closure {
    fn after(self, is_closed: bool, is_visited: bool) -> Self {
        match self {
            _ if !is_closed => Self::Open,
            Self::Open => Self::New,
            _ if is_visited => Self::Bypassed(0),
            Self::Bypassed(quiet) if quiet + 1 < QUIET_ROUNDS => Self::Bypassed(quiet + 1),
            _ => Self::Lasting,
        }
    }
}

/// What one round has found.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Round {
    Reached,
    /// Only the connection from the host's own address was accepted.
    Blocked,
    Inconclusive,
}

/// The number of blocked rounds in a row. No IO.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Failures(u32);

impl Failures {
    /// An inconclusive round withdraws a suspicion, but not a verdict. A node that has lost the role no longer runs its
    /// containers, and must not get the role back for that.
    fn after(self, round: Round) -> Self {
        match round {
            Round::Blocked => Self(self.0.saturating_add(1)),
            Round::Inconclusive if self.is_broken() => self,
            Round::Reached | Round::Inconclusive => Self(0),
        }
    }

    fn is_broken(self) -> bool {
        self.0 >= FAILURES_MIN
    }
}

impl Forwarder {
    /// Never returns.
    pub(super) async fn keep_checking_path(&self) {
        let public = &self.public;
        let is_passed = |port: &&u16| public.passthrough.contains(port);
        let mut ports = public
            .web_ports
            .iter()
            .filter(is_passed)
            .chain(&public.passthrough);
        let Some(&port) = ports.next() else {
            return std::future::pending().await;
        };
        let mut failures = Failures::default();
        let mut closure = Closure::default();
        loop {
            if failures == Failures::default() || failures.is_broken() {
                sleep(INTERVAL).await;
            }
            failures = failures.after(self.try_path(port).await);
            let reason = format!("a visitor's connection does not reach its server at port {port}");
            let broken = failures
                .is_broken()
                .then(|| NodeCondition::new(ConditionKind::PathBroken, reason));
            let is_visited = self.is_visited.swap(false, Ordering::Relaxed);
            closure = closure.after(self.has_closed_ports(), is_visited);
            let reason = format!("its firewall admits nobody to port {port}");
            let closed = (closure == Closure::Lasting)
                .then(|| NodeCondition::new(ConditionKind::PortsClosed, reason));
            let conditions = &self.parts.supervisor.context.conditions;
            conditions.report(Observer::Path, broken.into_iter().chain(closed));
        }
    }

    /// A port that was limited at the set-up is meant to be.
    fn has_closed_ports(&self) -> bool {
        let public = &self.public;
        let ports = match &public.web_ports[..] {
            [] => &public.passthrough,
            web_ports => web_ports,
        };
        !ports.iter().any(|port| public.limited.contains(port))
            && self.clients.bans.closes_all(ports)
    }

    pub(super) fn path_finding(&self) -> Option<Finding> {
        let own = self.parts.supervisor.context.conditions.own();
        let (broken, advice) = own.into_iter().find_map(|condition| match condition.kind {
            ConditionKind::PathBroken => Some((condition, transparent::PATH_ADVICE)),
            ConditionKind::PortsClosed => Some((condition, CLOSED_ADVICE)),
            _ => None,
        })?;
        let node = self.parts.cluster.identity().id.as_str();
        let finding = Finding::error(
            Kind::PassthroughInactive,
            format!("{node} cannot serve visitors"),
        );
        Some(
            finding
                .about(node)
                .subject("visitors")
                .cause(broken.reason)
                .next(advice),
        )
    }

    async fn try_path(&self, port: u16) -> Round {
        let Some(stranger) = transparent::foreign_address(self.parts.advertised) else {
            return Round::Inconclusive;
        };
        let connect = |from: IpAddr| {
            let client = Client {
                port,
                from,
                to: None,
            };
            timeout(CONNECT_MAX, self.connect_unchecked(client))
        };
        match connect(stranger).await {
            Ok(Ok(_)) => Round::Reached,
            Ok(Err(_)) => Round::Inconclusive,
            Err(_) => match connect(Ipv4Addr::LOCALHOST.into()).await {
                Ok(Ok(_)) => Round::Blocked,
                _ => Round::Inconclusive,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Round::{Blocked, Inconclusive, Reached};
    use super::*;

    fn is_broken(rounds: &[Round]) -> bool {
        let all = rounds.iter().copied();
        all.fold(Failures::default(), Failures::after).is_broken()
    }

    #[test]
    fn closed_ports_count_while_no_visitor_comes_all_the_same() {
        let is_lasting = |rounds: &[(bool, bool)]| {
            let after = |closure: Closure, round: &(bool, bool)| closure.after(round.0, round.1);
            rounds.iter().fold(Closure::default(), after) == Closure::Lasting
        };
        let [quiet, visited, open] = [(true, false), (true, true), (false, true)];
        assert!(is_lasting(&[visited, quiet]));
        assert!(!is_lasting(&[quiet]) && !is_lasting(&[quiet, quiet, open]));
        assert!(!is_lasting(&[quiet, visited, quiet, quiet]));
        assert!(is_lasting(&[&[quiet, visited][..], &[quiet; 20]].concat()));
        assert!(is_lasting(&[quiet, visited, open, quiet, quiet]));
    }

    #[test]
    fn only_blocked_rounds_in_a_row_break_the_path_and_only_a_success_repairs_it() {
        assert!(is_broken(&[Blocked, Blocked, Blocked]));
        assert!(!is_broken(&[Blocked, Blocked, Inconclusive, Blocked]));
        assert!(is_broken(&[Blocked, Blocked, Blocked, Inconclusive]));
        assert!(!is_broken(&[Blocked, Blocked, Blocked, Reached]));
    }
}
