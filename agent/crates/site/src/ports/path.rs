//! Checks that a visitor's connection can reach this node's server.
//!
//! The agent's other checks connect from the host's own address, and so never use the mark and the route that a visitor's
//! connection needs. This one connects from a foreign address. A server that is down or overloaded fails both kinds, and has
//! conditions of its own.

use std::net::{IpAddr, Ipv4Addr};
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
        loop {
            if failures == Failures::default() || failures.is_broken() {
                sleep(INTERVAL).await;
            }
            failures = failures.after(self.try_path(port).await);
            let reason = format!("a visitor's connection does not reach its server at port {port}");
            let broken = failures
                .is_broken()
                .then(|| NodeCondition::new(ConditionKind::PathBroken, reason));
            self.parts
                .supervisor
                .context
                .conditions
                .report(Observer::Path, broken);
        }
    }

    pub(super) fn path_finding(&self) -> Option<Finding> {
        let own = self.parts.supervisor.context.conditions.own();
        let broken = own
            .into_iter()
            .find(|condition| condition.kind == ConditionKind::PathBroken)?;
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
                .next(transparent::PATH_ADVICE),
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
    fn only_blocked_rounds_in_a_row_break_the_path_and_only_a_success_repairs_it() {
        assert!(is_broken(&[Blocked, Blocked, Blocked]));
        assert!(!is_broken(&[Blocked, Blocked, Inconclusive, Blocked]));
        assert!(is_broken(&[Blocked, Blocked, Blocked, Inconclusive]));
        assert!(!is_broken(&[Blocked, Blocked, Blocked, Reached]));
    }
}
