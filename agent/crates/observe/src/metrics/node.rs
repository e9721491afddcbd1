//! This node, its app, and the members as it sees them.

use std::fmt;
use std::sync::Arc;

use basic_agent_cluster::health::LocalHealth;
use basic_balancer::probe::AppState;
use basic_membership::{AnnouncedState, Member, MemberState, Members};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeGaugeValue};

use crate::monitor::Sources;
use basic_agent_cluster::instrumentation::Encoder;

/// Maximum number of members with their own series.
const MEMBERS_MAX: usize = 1024;

#[derive(Debug)]
pub(super) struct Node {
    id: String,
    cluster: String,
    announced: AnnouncedState,
    members: Arc<Members>,
    /// The state of each server without an agent.
    servers: Vec<MemberState>,
    app: LocalHealth,
    writes_refused: bool,
    identity_conflict: bool,
}

impl Node {
    pub(super) fn of(sources: &Sources) -> Self {
        let servers = sources.registry.servers();
        Self {
            id: sources.cluster.identity().id.to_string(),
            cluster: sources.config.node.cluster.to_string(),
            announced: sources.cluster.metadata().announced,
            members: sources.cluster.members(),
            servers: servers.iter().map(|server| server.state()).collect(),
            app: sources.app_health.borrow().clone(),
            writes_refused: sources.replica.writes_refused().is_some(),
            identity_conflict: sources.latch.closed().is_some(),
        }
    }

    /// One series per member whose value is known.
    fn per_member<V: EncodeGaugeValue>(
        &self,
        read: impl Fn(&Member) -> Option<V>,
    ) -> impl Iterator<Item = ([(&'static str, &str); 1], V)> {
        let members = self.members.iter().take(MEMBERS_MAX);
        members.filter_map(move |member| Some(([("member", member.id.as_str())], read(member)?)))
    }
}

impl Collector for Node {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut encoder = Encoder::new(encoder);
        let version = basic_os::version::current();
        encoder.info("build", "Build information.", &[("version", version)])?;
        let labels = [("node", self.id.as_str()), ("cluster", &self.cluster)];
        encoder.info("node", "Node id and cluster name.", &labels)?;
        encoder.states(
            "state",
            "State announced by this node: 1 for the current state.",
            AnnouncedState::ALL.map(AnnouncedState::as_str),
            self.announced.as_str(),
        )?;
        encoder.flag(
            "writes_refused",
            "Whether this node currently refuses writes; status shows why.",
            self.writes_refused,
        )?;
        encoder.flag(
            "identity_conflict",
            "Whether another process has the id of this node.",
            self.identity_conflict,
        )?;
        app(&mut encoder, &self.app)?;

        let members = self.members.iter().map(|member| member.state);
        encoder.gauges(
            "members",
            "Members with an agent, including this node, by observed state.",
            by_state(members),
        )?;
        encoder.gauges(
            "servers",
            "Servers without an agent, by state.",
            by_state(self.servers.iter().copied()),
        )?;
        encoder.gauges(
            "member_up",
            "Whether this node receives a member's heartbeats. Limited to the first 1024 members by name.",
            self.per_member(|member| Some(u32::from(member.live))),
        )?;
        encoder.gauges(
            "member_app_healthy",
            "Whether a member's app passes its health checks, as reported by that member.",
            self.per_member(|member| Some(u32::from(member.metadata.app.healthy))),
        )?;
        encoder.gauges(
            "member_heartbeat_age_seconds",
            "How long ago the heartbeat of a member last advanced here.",
            self.per_member(|member| Some(member.heartbeat_age?.as_secs_f64())),
        )?;
        encoder.gauges(
            "member_clock_offset_seconds",
            "The clock of a member minus the clock of this node.",
            self.per_member(|member| Some(seconds(member.clock_offset?.0))),
        )
    }
}

fn app(encoder: &mut Encoder<'_>, app: &LocalHealth) -> fmt::Result {
    encoder.gauge_if_known(
        "app_healthy",
        "Whether the local app passes its health checks; absent before the first check.",
        match app.state {
            AppState::Unknown => None,
            AppState::Healthy => Some(1u32),
            AppState::Unhealthy => Some(0),
        },
    )?;
    encoder.gauge_if_known(
        "app_check_seconds",
        "Duration of the app's last successful health check.",
        app.latency.map(|latency| latency.as_secs_f64()),
    )
}

/// The count for every state, including zero counts.
fn by_state(
    present: impl Iterator<Item = MemberState>,
) -> impl Iterator<Item = ([(&'static str, &'static str); 1], usize)> {
    let present: Vec<MemberState> = present.collect();
    MemberState::ALL.into_iter().map(move |state| {
        let with = present.iter().filter(|present| **present == state);
        ([("state", state.as_str())], with.count())
    })
}

#[allow(clippy::cast_precision_loss)] // far more than anybody's clock is off
fn seconds(millis: i64) -> f64 {
    millis as f64 / 1e3
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_without_members_are_zero() {
        let states = [
            MemberState::Active,
            MemberState::Failed,
            MemberState::Active,
        ];
        let counts: Vec<_> = by_state(states.into_iter()).collect();
        assert_eq!(counts.len(), MemberState::ALL.len());
        for ([(_, state)], count) in counts {
            let expected = match state {
                "active" => 2,
                "failed" => 1,
                _ => 0,
            };
            assert_eq!(count, expected, "{state}");
        }
    }

    #[test]
    fn a_clock_offset_keeps_its_sign() {
        assert!((seconds(-1_500) + 1.5).abs() < 1e-9);
    }
}
