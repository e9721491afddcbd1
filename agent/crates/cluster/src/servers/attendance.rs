//! Tracks which agents can publish probe results.
//!
//! A live agent may be unable to write, because of a full disk or a duplicate node id. The health of its servers
//! would then go unreported. So while servers are registered, each agent writes a [`Sign`] every [`SIGN_INTERVAL`],
//! the same way it writes verdicts. An agent with none for [`SIGN_MAX`] is skipped as an owner until they resume.
//! Each agent uses its own clock; brief disagreement about owners is harmless. Pure, except for the write.

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use basic_membership::NodeId;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::debug;

use super::server::Servers;
use super::verdict::millis;
use crate::records::{Records, System};

/// The interval between an agent's heartbeats.
pub(super) const SIGN_INTERVAL: Duration = Duration::from_secs(5);
/// The heartbeat timeout. It tolerates two lost or late heartbeats.
const SIGN_MAX: Duration = Duration::from_secs(15);

/// A heartbeat that proves that an agent can write. Stored in `agent.probers` under the agent's id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sign {
    /// Milliseconds since the Unix epoch, by the agent's clock. Used only for display and to
    /// distinguish heartbeats.
    at_ms: u64,
}

/// Tracks the agents' heartbeats.
#[derive(Debug, Default)]
pub(super) struct Attendance {
    /// Each agent's last heartbeat, and when this node first saw it.
    seen: HashMap<NodeId, (Option<Sign>, Instant)>,
}

impl Attendance {
    /// Records the heartbeats of these agents. A new agent gets the full timeout for its first one.
    pub(super) fn observe<'a>(
        &mut self,
        agents: impl IntoIterator<Item = &'a NodeId>,
        signs: &[(String, Sign)],
        now: Instant,
    ) {
        let mut before = std::mem::take(&mut self.seen);
        for agent in agents {
            let sign = signs.iter().find(|(key, _)| key == agent.as_str());
            let sign = sign.map(|(_, sign)| sign.clone());
            let seen = match before.remove(agent) {
                Some((last, since)) if sign.is_none() || sign == last => (last, since),
                _ => (sign, now),
            };
            self.seen.insert(agent.clone(), seen);
        }
    }

    /// Whether the agent can be relied on to publish results.
    pub(super) fn is_able(&self, agent: &NodeId, now: Instant) -> bool {
        let seen = self.seen.get(agent);
        seen.is_none_or(|(_, since)| now.duration_since(*since) < SIGN_MAX)
    }
}

/// Writes this agent's heartbeats until it stops.
pub(super) async fn give_signs(
    records: Records,
    own: NodeId,
    mut servers: watch::Receiver<std::sync::Arc<Servers>>,
) {
    loop {
        if servers
            .wait_for(|servers| !servers.is_empty())
            .await
            .is_ok()
        {
            let sign = Sign {
                at_ms: millis(SystemTime::now()),
            };
            let written = records.put(System::Probers, own.as_str(), &sign);
            if let Err(error) = written.await {
                // The reason is logged by the component that blocks writes.
                debug!(%error, "cannot write a liveness record; other agents must probe the registered servers");
            }
        }
        sleep(SIGN_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn signs(of: &[(&str, u64)]) -> Vec<(String, Sign)> {
        let sign = |(agent, at_ms): &(&str, u64)| ((*agent).to_owned(), Sign { at_ms: *at_ms });
        of.iter().map(sign).collect()
    }

    #[test]
    fn an_agent_without_heartbeats_is_skipped_until_they_resume() {
        let agents: [NodeId; 2] = ["n1".parse().unwrap(), "n2".parse().unwrap()];
        let began = Instant::now();
        let second = |second| began + Duration::from_secs(second);
        let mut attendance = Attendance::default();
        let able = |attendance: &Attendance, now| {
            agents
                .each_ref()
                .map(|agent| attendance.is_able(agent, now))
        };
        // A heartbeat's age counts from when it was first seen: clocks are not compared.
        attendance.observe(&agents, &signs(&[("n1", 7)]), second(0));
        assert_eq!(able(&attendance, second(14)), [true, true]);
        attendance.observe(&agents, &signs(&[("n1", 8)]), second(14));
        assert_eq!(able(&attendance, second(15)), [true, false]);
        attendance.observe(&agents, &signs(&[("n1", 8), ("n2", 3)]), second(28));
        assert_eq!(able(&attendance, second(28)), [true, true]);
        assert_eq!(able(&attendance, second(29)), [false, true]);
    }

    #[test]
    fn a_returning_agent_has_a_grace_period_for_its_first_heartbeat() {
        let agents: [NodeId; 1] = ["n1".parse().unwrap()];
        let began = Instant::now();
        let later = began + SIGN_MAX * 2;
        let mut attendance = Attendance::default();
        attendance.observe(&agents, &signs(&[("n1", 7)]), began);
        attendance.observe([], &signs(&[("n1", 7)]), later);
        attendance.observe(&agents, &signs(&[("n1", 7)]), later);
        assert!(attendance.is_able(&agents[0], later));
    }

    #[tokio::test]
    async fn heartbeats_are_written_while_servers_are_registered() {
        let records = crate::testing::records();
        let server = crate::testing::server("s1", None);
        let servers = Servers::after(&Servers::default(), vec![server], SystemTime::now());
        let (_keep, servers) = watch::channel(std::sync::Arc::new(servers));
        let mut changes = records.changes(System::Probers);
        let own: NodeId = "n1".parse().unwrap();
        let giving = tokio::spawn(give_signs(records.clone(), own, servers));
        let awaited = async {
            while records
                .get::<Sign>(System::Probers, "n1")
                .unwrap()
                .is_none()
            {
                changes.changed().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), awaited)
            .await
            .unwrap();
        giving.abort();
    }
}
