//! Findings: the problems that this node detects, each with start time, cause, evidence and next command.
//!
//! Pure functions turn [`Facts`] into [`Finding`]s, most urgent first. There is one file per subject and one
//! function per finding. An error means that something is not working. A warning needs a look, or is a reminder of
//! an operator's decision. Each finding has a [`Kind`] that is stable across versions, for scripts.

pub(crate) mod address;
mod apps;
mod clocks;
mod database;
mod disk;
mod grouping;
mod identity;
mod keys;
mod members;
mod network;
mod own;
mod replicas;
mod servers;
mod writes;

#[cfg(test)]
mod fixture;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use basic_agent_cluster::health::LocalHealth;
use basic_agent_types::audit::Order;
use basic_agent_types::finding::{Finding, Kind, Severity};
use basic_balancer::EndpointSnapshot;
use basic_membership::{AnnouncedState, Diagnostics, Member, NodeId, RosterEntry};
use basic_sync::model::VersionVector;
use basic_sync::net::{Corruption, DiskStatus, LinkStatus};
use basic_sync::protocol::PeerStatus;
use basic_sync::storage::{DatedAhead, RosterLine};

pub(crate) use self::apps::excuse_updates;
pub(crate) use self::grouping::group;
use crate::events::{HookStatus, JournalStatus};
use basic_agent_cluster::clock::OwnClockAhead;
use basic_agent_cluster::operations::TwoNodes;
use basic_agent_cluster::os::resources::{DiskSpace, OpenFiles};
use basic_agent_cluster::scrub::Scrubbed;
use basic_agent_cluster::servers::Server;
use basic_agent_config::Config;
use basic_agent_types::rfc3339;
use basic_peer::StatisticsSnapshot;

/// How long a node may take to start and find its peers before that is reported.
const START_MAX: Duration = Duration::from_secs(10);

/// The inputs from which findings are computed.
pub(super) struct Facts<'a> {
    pub(super) config: &'a Config,
    pub(super) own_id: &'a NodeId,
    /// This node's advertised address.
    pub(super) own_address: SocketAddr,
    pub(super) announced: AnnouncedState,
    pub(super) members: &'a [Member],
    /// Every member ever seen and not removed, also those that gossip has forgotten.
    pub(super) known: &'a [RosterEntry],
    /// The servers without an agent.
    pub(super) servers: &'a [Server],
    pub(super) health: &'a LocalHealth,
    pub(super) peers: &'a [PeerStatus],
    /// This node's version vector.
    pub(super) vector: &'a VersionVector,
    /// The origins of writes with timestamps far ahead of this node's clock.
    pub(super) dated_ahead: &'a [DatedAhead],
    /// The cluster's replicas, including fenced ones.
    pub(super) roster: &'a [RosterLine],
    /// This node is installing a snapshot.
    pub(super) filling: bool,
    /// The number of quarantined writes that await a decision.
    pub(super) exported: u64,
    /// Set while this node refuses writes because its clock is ahead.
    pub(super) clock_ahead: Option<OwnClockAhead>,
    /// The result of the last scrub, if this node ran it.
    pub(super) scrubbed: Option<&'a Scrubbed>,
    pub(super) links: &'a [LinkStatus],
    pub(super) endpoints: &'a [EndpointSnapshot],
    pub(super) gossip: &'a Diagnostics,
    pub(super) peer_port: &'a StatisticsSnapshot,
    /// Set while this node refuses writes because another process has its id.
    pub(super) conflict: Option<&'a TwoNodes>,
    /// Who decided what about members, by the key of the decision.
    pub(super) orders: &'a BTreeMap<String, Order>,
    /// The health of the store's disk.
    pub(super) store: &'a DiskStatus,
    pub(super) corruption: Corruption,
    /// `None` if it cannot be measured.
    pub(super) disk: Option<DiskSpace>,
    pub(super) files: OpenFiles,
    pub(super) journal: &'a JournalStatus,
    pub(super) hooks: &'a [HookStatus],
    pub(super) database: Option<&'a basic_database_types::Report>,
    pub(super) uptime: Duration,
    pub(super) now: SystemTime,
}

/// Everything that needs attention.
pub(super) fn all(facts: &Facts<'_>) -> Vec<Finding> {
    let mut findings: Vec<Finding> = identity::findings(facts)
        .chain(members::findings(facts))
        .chain(apps::findings(facts))
        .chain(servers::findings(facts))
        .chain(network::findings(facts))
        .chain(replicas::findings(facts))
        .chain(clocks::findings(facts))
        .chain(facts.database.into_iter().flat_map(database::findings))
        .chain(database::only_witnesses(facts))
        .chain(disk::findings(facts))
        .chain(writes::findings(facts))
        .chain(own::findings(facts))
        .chain(keys::findings(facts))
        .collect();
    // Stable: members stay in the order of their ids.
    findings.sort_by_cached_key(urgency);
    findings
}

impl Facts<'_> {
    /// The other live members.
    fn others_live(&self) -> impl Iterator<Item = &Member> {
        let others = self.members.iter().filter(|member| !member.is_self);
        others.filter(|member| member.live)
    }

    /// How a member is named in a sentence, at its beginning or after a comma.
    fn named(&self, member: &Member) -> String {
        if member.is_self {
            format!("{} (this node)", member.id)
        } else {
            member.id.to_string()
        }
    }
}

/// Describes a member's heartbeats, as evidence.
fn heard(member: &Member, facts: &Facts<'_>) -> String {
    let age = match member.heartbeat_age {
        Some(age) if member.live => format!("its last heartbeat came {age:.1?} ago"),
        Some(age) => format!("no heartbeat for {age:.1?}"),
        None => "this node has never received a heartbeat from it".to_owned(),
    };
    let phi = member.phi.map_or_else(String::new, |phi| {
        format!(", phi {phi:.1} (limit {})", facts.config.gossip.phi)
    });
    format!("{age}{phi}")
}

/// The command that asks a member's own agent.
fn status_command(member: &Member) -> String {
    match member.metadata.api {
        Some(api) => format!("on its host: basic-agent status --api http://{api}"),
        None => format!("check the agent on {}", member.peer.ip()),
    }
}

/// Sorts what visitors get before its causes, in lists of findings and of alerts.
pub(crate) fn precedence(kind: &str) -> impl Ord + use<> {
    Kind::named(kind) != Some(Kind::SiteDown)
}

/// Sorts the most urgent finding first. Within a severity, the kinds that only a newer agent knows come last.
pub(crate) fn urgency(finding: &Finding) -> impl Ord + use<> {
    let rank = finding
        .family()
        .map_or(usize::MAX, |family| family as usize);
    (precedence(&finding.kind), finding.severity, rank)
}

#[cfg(test)]
mod tests {
    use super::fixture::Fixture;
    use super::*;
    use basic_membership::MemberState;

    #[test]
    fn a_healthy_cluster_has_no_findings() {
        assert_eq!(Fixture::healthy().findings(), []);
    }

    #[test]
    fn findings_are_sorted_by_severity_and_then_by_urgency() {
        let mut fixture = Fixture::healthy();
        fixture.member("n2").state = MemberState::Suspect;
        fixture.member("n3").state = MemberState::Failed;
        fixture.member("n3").live = false;
        fixture.disk = Some(DiskSpace {
            free: 0,
            total: 1 << 40,
        });
        let kinds = Vec::from_iter(fixture.findings().into_iter().map(|found| found.kind));
        assert_eq!(
            kinds,
            ["disk-nearly-full", "member-failed", "member-suspect"]
        );
    }

    #[test]
    fn a_finding_has_its_cause_evidence_and_next_step() {
        let mut fixture = Fixture::healthy();
        fixture.member("n3").state = MemberState::Failed;
        fixture.member("n3").live = false;
        let json = serde_json::to_value(fixture.findings()).unwrap();
        let found = &json[0];
        assert_eq!(found["severity"], "error");
        assert_eq!(found["code"], "member-failed");
        assert_eq!(found["kind"], "member-failed");
        assert_eq!(found["node"], "n3");
        for field in ["fact", "since", "cause", "evidence", "next"] {
            assert!(
                !found[field].as_str().unwrap().is_empty(),
                "{field}: {json}"
            );
        }
    }
}
