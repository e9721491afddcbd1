//! Findings about untrusted replicas, snapshots, quarantined writes and replication metadata limits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basic_membership::{MemberState, NodeId};
use basic_sync::codec::{VECTORS_BYTES_MAX, vector_bytes};
use basic_sync::protocol::{PeerStatus, ROSTER_MAX, Trust};

use super::{Facts, Finding, Kind};
use basic_agent_cluster::os::resources::bytes;
use basic_agent_cluster::scrub::Scrubbed;

/// Only rebuilding the cluster clears the metadata that nodes keep forever.
const BEGIN_ANEW: &str = "To rebuild the cluster: `basic-agent backup`, stop all agents, move their data directories away (and keep them), start them, `basic-agent restore --as-new`";
/// How many times a replica checks for present nodes within `tombstone_age`.
const LOOKS: u32 = 24;
/// Maximum number of nodes listed in a finding.
const NAMED_MAX: usize = 8;

pub(super) fn findings(facts: &Facts<'_>) -> impl Iterator<Item = Finding> {
    let peers = facts.peers.iter().filter_map(|peer| of_peer(facts, peer));
    given_up(facts)
        .into_iter()
        .chain(held_back(facts))
        .chain(differing(facts))
        .chain(peers)
        .chain(filling(facts))
        .chain(exported(facts))
        .chain(starts(facts))
        .chain(copies(facts))
}

/// Differences found by the background scrub.
fn differing(facts: &Facts<'_>) -> Option<Finding> {
    let Scrubbed { at, differing } = facts.scrubbed.filter(|found| found.differing > 0)?;
    let fact = format!("{differing} documents differ between nodes");
    Some(
        Finding::error(Kind::DataDiffers, fact)
            .since(*at)
            .cause("a disk fault or another process changed a node's files")
            .evidence("all nodes were compared after they had caught up with each other")
            .next("`basic-agent sync verify` lists the documents and each node's version; `basic-agent sync repair` repairs them"),
    )
}

/// Why this node does not replicate from a peer.
fn of_peer(facts: &Facts<'_>, peer: &PeerStatus) -> Option<Finding> {
    let id = &peer.peer;
    let found = match peer.trust {
        Trust::Unknown | Trust::Full => return None,
        Trust::Fenced => {
            let fact = format!("not replicating from {id}: its replica is incomplete");
            Finding::warning(Kind::ReplicaIncomplete, fact)
                .cause(
                    "it was offline for too long, or is installing a snapshot for another reason",
                )
                .next("wait: it installs a snapshot automatically, and replication then resumes")
        }
        Trust::Stale => {
            let fact = format!(
                "not replicating from {id}: it missed deletions whose tombstones were garbage-collected"
            );
            Finding::warning(Kind::ReplicaStale, fact)
                .cause("its disk, or this node's, was probably restored from an old copy")
                .next(
                    "wait a minute: the stale node installs a snapshot automatically. If this persists, each lacks data from the other: choose the replica to keep, stop the other agent, move its data directory away (and keep it), and restart it",
                )
        }
        Trust::Foreign if facts.roster.len() >= ROSTER_MAX => {
            let fact = format!(
                "not replicating from {id}: its replica is unknown, and the replica limit is reached"
            );
            Finding::error(Kind::ReplicaNotAdmitted, fact)
                .cause("every replica that ever existed counts towards the limit, including fenced ones")
                .next("see the finding about the number of replicas")
        }
        Trust::Foreign => {
            let fact = format!("not replicating with {id}: its data belongs to another cluster");
            Finding::error(Kind::ReplicaForeign, fact)
                .cause("both sides were in use before they connected, and each has already garbage-collected tombstones")
                .next(
                    "choose the side to keep; on each node of the other: `basic-agent backup`, stop the agent, move its data directory away, start it again, and `basic-agent restore --as-new` what is missing",
                )
        }
    };
    let found = found.evidence(format!(
        "its agent is {}connected and has {} writes that this node lacks",
        if peer.linked { "" } else { "not " },
        peer.behind
    ));
    let member = facts
        .members
        .iter()
        .find(|one| one.id.as_str() == id.as_str());
    Some(match member {
        Some(member) => found.about(&member.id),
        None => found,
    })
}

/// Nodes whose replicas are all fenced, including those not seen since this node started. Nodes
/// that were removed or left gracefully are absent on purpose, and are not reported.
fn given_up(facts: &Facts<'_>) -> Vec<Finding> {
    let names = |fenced: bool| -> BTreeSet<&str> {
        let lines = facts.roster.iter().filter(|line| line.fenced == fenced);
        lines.map(|line| line.name.as_str()).collect()
    };
    let (gone, there) = (names(true), names(false));
    let gone = gone.difference(&there).filter(|id| !is_meant(facts, id));
    // A connected peer has a more detailed finding.
    let reported = |id: &str| {
        let mut peers = facts.peers.iter();
        peers.any(|peer| peer.peer.as_str() == id && peer.trust == Trust::Fenced)
    };
    let gone = gone.filter(|id| !reported(id));
    gone.filter_map(|id| Some(away_too_long(facts, &id.parse().ok()?)))
        .collect()
}

fn is_meant(facts: &Facts<'_>, id: &str) -> bool {
    let member = facts.members.iter().find(|one| one.id.as_str() == id);
    let state = member.map(|member| member.state);
    matches!(state, Some(MemberState::Left | MemberState::Removed))
        || facts.orders.contains_key(&format!("{id}/removed"))
}

fn away_too_long(facts: &Facts<'_>, id: &NodeId) -> Finding {
    let lines = facts.roster.iter();
    let lines = lines.filter(|line| line.name.as_str() == id.as_str());
    let absent = lines.map(|line| line.absent_ms).max().unwrap_or(0);
    let limit = humantime::format_duration(facts.config.replication.absent_max);
    let fact = format!("{id} is offline and fenced: tombstones are no longer retained for it");
    Finding::warning(Kind::ReplicaFenced, fact)
        .about(id)
        .cause("it was offline for too long, or an operator had removed it")
        .evidence(format!(
            "it was offline for {:.1?} while a majority was online; [replication] absent_max is {limit}",
            Duration::from_millis(absent)
        ))
        .next(format!(
            "start its agent: it installs a snapshot and quarantines its unreplicated writes (`basic-agent sync exported`); or `basic-agent remove {id}`"
        ))
}

/// At least half of the nodes are offline, so tombstones are kept for them indefinitely. The
/// remaining nodes fence no one, because the others may be running as a separate partition. Only an
/// operator can know.
fn held_back(facts: &Facts<'_>) -> Option<Finding> {
    let remembered = facts.config.replication.tombstone_age;
    let live = facts.members.iter().filter(|member| member.live);
    let live: BTreeSet<&str> = live.map(|member| member.id.as_str()).collect();
    let is_away = |id: &&str| {
        let known = facts.known.iter().find(|known| known.id.as_str() == *id);
        // A node that was gone before this one joined is not on its roster.
        let silent = known.map_or(facts.uptime, |known| {
            let heard = known.last_seen.unwrap_or(known.first_seen);
            facts.now.duration_since(heard).unwrap_or_default()
        });
        !live.contains(id) && silent > remembered
    };
    let copies = facts.roster.iter().filter(|line| !line.fenced);
    let copies: Vec<&str> = copies.map(|line| line.name.as_str()).collect();
    let mut away: Vec<&str> = copies.iter().copied().filter(is_away).collect();
    // After a long outage of all nodes, the others may just need a little longer to start.
    let has_just_started = facts.uptime < remembered / LOOKS;
    if has_just_started || away.is_empty() || 2 * away.len() < copies.len() {
        return None;
    }
    away.sort_unstable();
    let are = if away.len() == 1 { "is" } else { "are" };
    let named = &away[..away.len().min(NAMED_MAX)];
    let more = match away.len() - named.len() {
        0 => String::new(),
        others => format!(" and {others} more"),
    };
    let fact = format!(
        "tombstones are retained until {}{more} {are} back or removed",
        named.join(", ")
    );
    let removals = named.iter().map(|id| format!("`basic-agent remove {id}`"));
    let removals: Vec<String> = removals.collect();
    Some(
        Finding::warning(Kind::DeletionsKept, fact)
            .cause("at least half of the nodes are offline or have left; they may still be running elsewhere, so only an operator can fence them")
            .evidence(format!(
                "{} of {} replicas have been offline for more than {}; deleted and expired documents use disk space meanwhile",
                away.len(),
                copies.len(),
                humantime::format_duration(remembered)
            ))
            .next(format!(
                "start their agents; or, for those that do not come back: {}{more}",
                removals.join(", ")
            )),
    )
}

fn filling(facts: &Facts<'_>) -> Option<Finding> {
    facts.filling.then(|| {
        let trusted = facts
            .peers
            .iter()
            .filter(|peer| peer.linked && peer.trust == Trust::Full);
        Finding::warning(Kind::Filling, "this node is installing a snapshot")
            .cause("it is new, was offline for too long, or its disk was restored from an old copy")
            .evidence(format!(
                "{} connected peers can provide one",
                trusted.count()
            ))
            .next("wait; `basic-agent sync status` shows the progress")
    })
}

fn exported(facts: &Facts<'_>) -> Option<Finding> {
    let count = Some(facts.exported).filter(|count| *count > 0)?;
    let fact = format!("{count} writes are quarantined and need a decision");
    Some(
        Finding::warning(Kind::WritesExported, fact)
            .cause("only this node had them when it was fenced after a long absence; their documents may have been deleted since")
            .evidence("they are stored durably, on this node only")
            .next("`basic-agent sync exported` lists them; --write reapplies them, --drop discards them"),
    )
}

/// Each restart of a node that writes adds a permanent entry to the version vector. A vector too
/// large for a message is not sent at all, because a partial one would be wrong. The warning starts
/// at half the limit, which leaves time to rebuild the cluster.
fn starts(facts: &Facts<'_>) -> Option<Finding> {
    let reported = vector_bytes(facts.vector);
    if reported < VECTORS_BYTES_MAX / 2 {
        return None;
    }
    let count = facts.vector.iter().count();
    let finding = if reported < VECTORS_BYTES_MAX {
        let share = reported * 100 / VECTORS_BYTES_MAX;
        let fact = format!(
            "the nodes have restarted so often that the version vector uses {share} % of its size limit"
        );
        Finding::warning(Kind::StartsTooMany, fact)
    } else {
        let fact = "the nodes have restarted so often that the version vector exceeds its size limit: a node that starts now receives no data";
        Finding::error(Kind::StartsTooMany, fact)
    };
    Some(
        finding
            .cause("each run with writes adds a permanent entry, and something keeps restarting the agents")
            .evidence(format!(
                "{count} runs with writes; their entries use {} of {}",
                bytes(reported as u64),
                bytes(VECTORS_BYTES_MAX as u64)
            ))
            .next(format!(
                "find what restarts the agents (`basic-agent events`, the journal of the service). {BEGIN_ANEW}"
            )),
    )
}

/// Each start with an empty data directory registers a new replica. Old replicas are remembered
/// forever, so that a returning one cannot resurrect deleted data. Once the roster is full, no node
/// can join. As with restarts, the warning starts at half the limit.
fn copies(facts: &Facts<'_>) -> Option<Finding> {
    let count = facts.roster.len();
    if count < ROSTER_MAX / 2 {
        return None;
    }
    let finding = if count < ROSTER_MAX {
        let fact =
            format!("{count} replicas are registered; beyond {ROSTER_MAX} no new node can join");
        Finding::warning(Kind::CopiesTooMany, fact)
    } else {
        let fact = format!(
            "no new node can join, nor one with an empty data directory: {count} replicas are registered"
        );
        Finding::error(Kind::CopiesTooMany, fact)
    };
    let mut by_node: BTreeMap<&str, usize> = BTreeMap::new();
    for line in facts.roster {
        *by_node.entry(line.name.as_str()).or_default() += 1;
    }
    let most = by_node.into_iter().max_by_key(|(_, copies)| *copies);
    let (node, copies) = most.unwrap_or_default();
    Some(
        finding
            .cause("nodes keep starting with an empty data directory, and each such start registers a new replica")
            .evidence(format!("{copies} of them belong to {node}"))
            .next(format!(
                "preserve the data directories ([node] data_dir) across restarts. {BEGIN_ANEW}"
            )),
    )
}

#[cfg(test)]
mod tests {
    use basic_membership::{Incarnation, JoinMark, RosterEntry};
    use basic_sync::model::{Epoch, Origin, PeerId, ReplicaId, SeqRange, Timestamp};
    use basic_sync::protocol::Progress;
    use basic_sync::storage::RosterLine;

    use super::super::fixture::{Fixture, now};
    use super::*;
    use basic_agent_types::audit::Order;

    fn peer(trust: Trust) -> PeerStatus {
        PeerStatus {
            peer: PeerId::new("n2"),
            linked: true,
            heard: true,
            behind: 3,
            unacknowledged: 0,
            caught_up: true,
            near: true,
            lazy: false,
            trust,
            progress: Progress::default(),
        }
    }

    fn line(replica: u8, name: &str, fenced: bool) -> RosterLine {
        RosterLine {
            replica: ReplicaId([replica; 16]),
            name: PeerId::new(name),
            fenced,
            born: Timestamp(1),
            absent_ms: 8_000,
        }
    }

    #[test]
    fn a_fenced_stale_or_foreign_peer_is_reported_with_advice() {
        for (trust, kind, word) in [
            (Trust::Fenced, Kind::ReplicaIncomplete, "automatically"),
            (Trust::Stale, Kind::ReplicaStale, "the replica to keep"),
            (Trust::Foreign, Kind::ReplicaForeign, "the side to keep"),
        ] {
            let mut fixture = Fixture::healthy();
            fixture.peers = vec![peer(trust)];
            let found = fixture.only(kind);
            assert!(found.next.contains(word), "{found:?}");
            assert_eq!(found.node.as_deref(), Some("n2"));
            assert_eq!(found.is_error(), trust == Trust::Foreign);
        }
        let mut fixture = Fixture::healthy();
        fixture.peers = vec![peer(Trust::Full)];
        assert_eq!(fixture.findings(), []);
    }

    #[test]
    fn a_fenced_member_is_reported_until_it_returns_or_is_removed() {
        let mut fixture = Fixture::healthy();
        fixture.roster = vec![line(1, "n1", false), line(2, "n2", true)];
        let found = fixture.only(Kind::ReplicaFenced);
        assert!(found.evidence.contains("8.0s"), "{found:?}");
        // The node returns as a new replica.
        fixture.roster.push(line(3, "n2", false));
        assert_eq!(fixture.findings(), []);
        fixture.roster.pop();
        // This node has restarted since, and has not seen n2.
        fixture.members.retain(|member| member.id.as_str() != "n2");
        fixture
            .endpoints
            .retain(|known| known.endpoint.id.as_str() != "n2");
        fixture.only(Kind::ReplicaFenced);
        fixture
            .orders
            .insert("n2/removed".to_owned(), Order::default());
        assert_eq!(fixture.findings(), []);
    }

    #[test]
    fn retained_tombstones_are_reported_once_half_of_the_nodes_are_long_absent() {
        let day = Duration::from_secs(24 * 3600);
        let left = |id: &str, days: u32| RosterEntry {
            id: id.parse().unwrap(),
            incarnation: Incarnation(1),
            joined: JoinMark(1),
            peer: "10.0.0.9:9400".parse().unwrap(),
            first_seen: now() - 9 * day,
            last_seen: Some(now() - days * day),
            last_state: MemberState::Left,
        };
        let mut fixture = Fixture::healthy();
        let names = ["n1", "n2", "n3", "n6", "n5", "n4"];
        fixture.roster = (1..)
            .zip(names)
            .map(|(replica, name)| line(replica, name, false))
            .collect();
        fixture.known = vec![left("n4", 3), left("n5", 2), left("n6", 1)];
        assert_eq!(fixture.findings(), [], "the third may be back soon");
        fixture.known[2] = left("n6", 2);
        let found = fixture.only(Kind::DeletionsKept);
        assert!(
            found.fact.contains("until n4, n5, n6 are back"),
            "{found:?}"
        );
        assert!(found.next.contains("`basic-agent remove n6`"), "{found:?}");
        fixture.uptime = Duration::from_secs(60);
        assert_eq!(fixture.findings(), [], "they may only start later");

        // This node joined after the third was gone, and has not been running for long.
        fixture.known.pop();
        fixture.uptime = day;
        assert_eq!(fixture.findings(), []);
        fixture.uptime = 2 * day;
        fixture.only(Kind::DeletionsKept);
        // A majority of the unfenced replicas is now present, and fences the others automatically.
        fixture.roster[3].fenced = true;
        fixture
            .orders
            .insert("n6/removed".to_owned(), Order::default());
        assert_eq!(fixture.findings(), []);
    }

    #[test]
    fn a_snapshot_and_quarantined_writes_are_reported() {
        let mut fixture = Fixture::healthy();
        fixture.filling = true;
        assert!(!fixture.only(Kind::Filling).is_error());
        fixture.filling = false;
        fixture.exported = 7;
        assert!(
            fixture
                .only(Kind::WritesExported)
                .fact
                .starts_with("7 writes")
        );
    }

    #[test]
    fn differing_replicas_are_reported_until_the_next_comparison() {
        let mut fixture = Fixture::healthy();
        let scrubbed = |differing| Scrubbed {
            at: now(),
            differing,
        };
        fixture.scrubbed = Some(scrubbed(2));
        let found = fixture.only(Kind::DataDiffers);
        assert!(found.is_error() && found.next.contains("sync repair"));
        fixture.scrubbed = Some(scrubbed(0));
        assert_eq!(fixture.findings(), []);
    }

    #[test]
    fn a_growing_version_vector_is_reported_at_half_its_limit() {
        let mut fixture = Fixture::healthy();
        let mut start = 0_u64;
        let mut start_until = |fixture: &mut Fixture, share: usize| {
            while vector_bytes(&fixture.vector) * 100 < VECTORS_BYTES_MAX * share {
                for _ in 0..20_000 {
                    start += 1;
                    let origin = Origin {
                        replica: ReplicaId([1; 16]),
                        epoch: Epoch(start << 40),
                    };
                    let range = SeqRange { first: 1, last: 9 };
                    fixture.vector.insert_range(origin, range);
                }
            }
        };
        start_until(&mut fixture, 40);
        assert_eq!(fixture.findings(), []);
        start_until(&mut fixture, 50);
        let many = fixture.only(Kind::StartsTooMany);
        assert!(
            !many.is_error() && many.next.contains("--as-new"),
            "{many:?}"
        );
        start_until(&mut fixture, 100);
        assert!(fixture.only(Kind::StartsTooMany).is_error());
    }

    #[test]
    fn a_growing_replica_list_is_reported_at_half_its_limit() {
        let mut fixture = Fixture::healthy();
        let copies = |count: usize| {
            let mut roster = vec![line(2, "n2", true); count];
            roster[0].fenced = false;
            roster
        };
        fixture.roster = copies(ROSTER_MAX / 2 - 1);
        assert_eq!(fixture.findings(), []);
        fixture.roster = copies(ROSTER_MAX / 2);
        let many = fixture.only(Kind::CopiesTooMany);
        assert!(
            !many.is_error() && many.evidence.ends_with("to n2"),
            "{many:?}"
        );
        fixture.roster = copies(ROSTER_MAX);
        assert!(fixture.only(Kind::CopiesTooMany).is_error());
        // A peer that connects now is most likely new, rather than from another cluster.
        fixture.peers = vec![peer(Trust::Foreign)];
        let all = fixture.findings();
        let foreign = all
            .iter()
            .find(|found| found.kind == "replica-not-admitted");
        assert!(
            foreign.is_some_and(|found| found.fact.contains("replica limit is reached")),
            "{all:?}"
        );
    }
}
