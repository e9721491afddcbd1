//! Chooses the agent that delivers an event to the hooks.
//!
//! Rendezvous hashing (Thaler and Ravishankar, "Using name-based mappings to increase hit rates", 1998) over the
//! agents that serve traffic: each has a score for the event's node and kind, and the highest wins. The node that
//! the event is about never delivers it: it may be down, or about to stop.

use basic_membership::{Member, MemberState, NodeId};

use crate::events::record::Record;

/// The member that delivers an event; `None` if only the event's own node takes traffic.
pub(super) fn of<'a>(
    record: &Record,
    members: impl IntoIterator<Item = &'a Member>,
) -> Option<&'a Member> {
    let able = |member: &&Member| {
        let takes_traffic = matches!(member.state, MemberState::Active | MemberState::Suspect);
        takes_traffic && member.id != record.fact.node
    };
    let agents = members.into_iter().filter(able);
    agents.max_by_key(|member| (score(record, &member.id), &member.id))
}

fn score(record: &Record, agent: &NodeId) -> [u8; 32] {
    basic_agent_cluster::owner::score(&[
        record.fact.node.as_str(),
        record.fact.kind.as_str(),
        agent.as_str(),
    ])
}
