//! Copies of the data that are not trusted, snapshots, writes that were kept aside, and what there is to tell of all.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basic_membership::{MemberState, NodeId};
use basic_sync::codec::{VECTORS_BYTES_MAX, vector_bytes};
use basic_sync::protocol::{PeerStatus, ROSTER_MAX, Trust};

use super::{Code, Facts, Finding};
use basic_agent_control::host::bytes;
use basic_agent_control::scrub::Scrubbed;

/// Nothing else makes nodes forget what they remember for ever.
const BEGIN_ANEW: &str = "To begin anew: `basic-agent backup`, stop all agents, move their data directories away (and keep them), start them, `basic-agent restore --as-new`";
/// A replica looks so many times who is here while a deletion is remembered at least.
const LOOKS: u32 = 24;
/// Nodes that a finding names at most.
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

/// What a comparison found that nobody had asked for.
fn differing(facts: &Facts<'_>) -> Option<Finding> {
    let Scrubbed { at, differing } = facts.scrubbed.filter(|found| found.differing > 0)?;
    let fact = format!("{differing} documents are not the same on all nodes");
    Some(
        Finding::error(Code::DataDiffers, fact)
            .since(*at)
            .cause("a disk, or whatever else changed a node's files, did so behind its agent's back")
            .evidence("all nodes were compared, once each had what the others had written")
            .next("`basic-agent sync verify` names the documents, and who holds what; `basic-agent sync repair` mends them"),
    )
}

/// What is not taken from a peer, and why.
fn of_peer(facts: &Facts<'_>, peer: &PeerStatus) -> Option<Finding> {
    let id = &peer.peer;
    let found = match peer.trust {
        Trust::Unknown | Trust::Full => return None,
        Trust::Fenced => {
            let fact = format!("nothing is taken from {id}: its copy of the data is not whole");
            Finding::warning(Code::ReplicaFenced, fact)
                .cause("it was away for too long, or takes over a snapshot for another reason")
                .next("wait: it takes over a snapshot by itself, and is trusted again then")
        }
        Trust::Stale => {
            let fact = format!(
                "nothing is taken from {id}: it lacks deletions that the others no longer remember"
            );
            Finding::warning(Code::ReplicaStale, fact)
                .cause("an old copy of its disk was put back, most likely, or of this node's")
                .next(
                    "wait a minute: the one of the two that is behind takes over a snapshot by itself. If it stays so, each lacks something of the other: decide whose copy counts, stop the other agent, move its data directory away (and keep it), and start it again",
                )
        }
        Trust::Foreign if facts.roster.len() >= ROSTER_MAX => {
            let fact = format!(
                "nothing is taken from {id}: its copy of the data is none that is remembered, and there is no room for more"
            );
            Finding::error(Code::ReplicaForeign, fact)
                .cause("all copies that ever were are remembered, also those that were given up")
                .next("make room: see what is said of the number of copies")
        }
        Trust::Foreign => {
            let fact =
                format!("nothing is exchanged with {id}: its data is that of another cluster");
            Finding::error(Code::ReplicaForeign, fact)
                .cause("both sides were in use before they met, and each has forgotten deletions by now")
                .next(
                    "decide which side stays; on each node of the other: `basic-agent backup`, stop the agent, move its data directory away, start it again, and `basic-agent restore --as-new` what is missing",
                )
        }
    };
    let found = found.evidence(format!(
        "its agent is {}linked and has {} writes that are not here",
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

/// Nodes of which no replica counts any more, also those that this node has not heard of since it started. One that was
/// removed, or has left in good order, is away on purpose.
fn given_up(facts: &Facts<'_>) -> Vec<Finding> {
    let names = |fenced: bool| -> BTreeSet<&str> {
        let lines = facts.roster.iter().filter(|line| line.fenced == fenced);
        lines.map(|line| line.name.as_str()).collect()
    };
    let (gone, there) = (names(true), names(false));
    let gone = gone.difference(&there).filter(|id| !is_meant(facts, id));
    // A peer that is there says more.
    let told = |id: &str| {
        let mut peers = facts.peers.iter();
        peers.any(|peer| peer.peer.as_str() == id && peer.trust == Trust::Fenced)
    };
    let gone = gone.filter(|id| !told(id));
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
    let fact = format!("{id} is away, and deletions are no longer remembered for it");
    Finding::warning(Code::ReplicaFenced, fact)
        .about(id)
        .cause("it was away for too long, or an operator had removed it")
        .evidence(format!(
            "it was away for {:.1?} while most nodes were here; [replication] absent_max is {limit}",
            Duration::from_millis(absent)
        ))
        .next(format!(
            "start its agent: it takes over a snapshot, and what only it had is kept aside there (`basic-agent sync exported`); or `basic-agent remove {id}`"
        ))
}

/// Half of the nodes or more are away, and deletions are kept for them for ever: those that are here give nobody up then,
/// since the others may go on by themselves. Only an operator knows better.
fn held_back(facts: &Facts<'_>) -> Option<Finding> {
    let remembered = facts.config.replication.tombstone_age;
    let live = facts.members.iter().filter(|member| member.live);
    let live: BTreeSet<&str> = live.map(|member| member.id.as_str()).collect();
    let is_away = |id: &&str| {
        let known = facts.known.iter().find(|known| known.id.as_str() == *id);
        // One that had gone when this node came is not known here.
        let silent = known.map_or(facts.uptime, |known| {
            let heard = known.last_seen.unwrap_or(known.first_seen);
            facts.now.duration_since(heard).unwrap_or_default()
        });
        !live.contains(id) && silent > remembered
    };
    let copies = facts.roster.iter().filter(|line| !line.fenced);
    let copies: Vec<&str> = copies.map(|line| line.name.as_str()).collect();
    let mut away: Vec<&str> = copies.iter().copied().filter(is_away).collect();
    // Where all nodes were off for long, the others may only need a moment more to start.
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
        "deletions are kept until {}{more} {are} back or removed",
        named.join(", ")
    );
    let removals = named.iter().map(|id| format!("`basic-agent remove {id}`"));
    let removals: Vec<String> = removals.collect();
    Some(
        Finding::warning(Code::DeletionsKept, fact)
            .cause("half of the nodes or more are away, by `leave` too; they may go on elsewhere, so that only an operator can say that they need not be waited for")
            .evidence(format!(
                "{} of {} copies of the data have been away for more than {}; what is deleted or has expired takes room on the disks meanwhile",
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
        Finding::warning(Code::Filling, "this node takes over a snapshot of the data")
            .cause("it is new, or was away for too long, or an old copy of its disk was put back")
            .evidence(format!("{} linked peers can give it one", trusted.count()))
            .next("wait; `basic-agent sync status` says how far it is")
    })
}

fn exported(facts: &Facts<'_>) -> Option<Finding> {
    let count = Some(facts.exported).filter(|count| *count > 0)?;
    let fact = format!("{count} writes were kept aside and wait for a decision");
    Some(
        Finding::warning(Code::WritesExported, fact)
            .cause("only this node had them when it had been away for too long: whether their documents were deleted meanwhile is not known any more")
            .evidence("they are safe in this node's store, and on no other")
            .next("`basic-agent sync exported` lists them; --write makes them again, --drop forgets them"),
    )
}

/// Each start of a node that writes makes what all nodes tell each other longer, for ever. What fits no message is not
/// told at all, since a part of it would be wrong. From half of that on it is worth a word: there is time to begin anew.
fn starts(facts: &Facts<'_>) -> Option<Finding> {
    let told = vector_bytes(facts.vector);
    if told < VECTORS_BYTES_MAX / 2 {
        return None;
    }
    let count = facts.vector.iter().count();
    let finding = if told < VECTORS_BYTES_MAX {
        let share = told * 100 / VECTORS_BYTES_MAX;
        let fact = format!(
            "the nodes were started so often that telling each other of it takes {share} % of the room there is"
        );
        Finding::warning(Code::StartsTooMany, fact)
    } else {
        let fact = "the nodes were started too often to tell each other what they have: who starts now gets nothing";
        Finding::error(Code::StartsTooMany, fact)
    };
    Some(
        finding
            .cause("what was written after each start is remembered apart, for ever, and something starts the agents again and again")
            .evidence(format!(
                "{count} starts with writes; to tell of them takes {} of {}",
                bytes(told as u64),
                bytes(VECTORS_BYTES_MAX as u64)
            ))
            .next(format!(
                "find what restarts the agents (`basic-agent events`, the journal of the service). {BEGIN_ANEW}"
            )),
    )
}

/// Each start of a node with an empty data directory makes another copy of the data. Those before are remembered for
/// ever, lest one that comes back brings what was deleted; and where there is no room for more, no node can join. From
/// half of that on it is worth a word, as with starts.
fn copies(facts: &Facts<'_>) -> Option<Finding> {
    let count = facts.roster.len();
    if count < ROSTER_MAX / 2 {
        return None;
    }
    let finding = if count < ROSTER_MAX {
        let fact = format!(
            "{count} copies of the data are remembered; beyond {ROSTER_MAX} no new node can join"
        );
        Finding::warning(Code::CopiesTooMany, fact)
    } else {
        let fact = format!(
            "no new node can join, nor one with an empty data directory: {count} copies of the data are remembered"
        );
        Finding::error(Code::CopiesTooMany, fact)
    };
    let mut by_node: BTreeMap<&str, usize> = BTreeMap::new();
    for line in facts.roster {
        *by_node.entry(line.name.as_str()).or_default() += 1;
    }
    let most = by_node.into_iter().max_by_key(|(_, copies)| *copies);
    let (node, copies) = most.unwrap_or_default();
    Some(
        finding
            .cause("nodes are started with an empty data directory again and again, and each time that makes a copy more")
            .evidence(format!("{copies} of them are of {node}"))
            .next(format!(
                "let the nodes keep their data directories ([node] data_dir) when they are started again. {BEGIN_ANEW}"
            )),
    )
}

#[cfg(test)]
mod tests {
    use basic_membership::{Incarnation, JoinMark, RosterEntry};
    use basic_sync::model::{Epoch, Origin, PeerId, ReplicaId, SeqRange, Timestamp};
    use basic_sync::protocol::Progress;
    use basic_sync::storage::RosterLine;

    use super::super::scene::{Scene, now};
    use super::*;
    use basic_agent_control::operations::decision::Order;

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
    fn a_peer_from_which_nothing_is_taken_is_told_with_what_to_do() {
        for (trust, code, word) in [
            (Trust::Fenced, Code::ReplicaFenced, "by itself"),
            (Trust::Stale, Code::ReplicaStale, "whose copy counts"),
            (Trust::Foreign, Code::ReplicaForeign, "which side stays"),
        ] {
            let mut scene = Scene::healthy();
            scene.peers = vec![peer(trust)];
            let found = scene.only(code);
            assert!(found.next.contains(word), "{found:?}");
            assert_eq!(found.node.as_deref(), Some("n2"));
            assert_eq!(found.is_error(), trust == Trust::Foreign);
        }
        let mut scene = Scene::healthy();
        scene.peers = vec![peer(Trust::Full)];
        assert_eq!(scene.findings(), []);
    }

    #[test]
    fn a_member_that_was_given_up_is_told_until_it_is_back_or_gone_for_good() {
        let mut scene = Scene::healthy();
        scene.roster = vec![line(1, "n1", false), line(2, "n2", true)];
        let found = scene.only(Code::ReplicaFenced);
        assert!(found.evidence.contains("8.0s"), "{found:?}");
        // As another replica.
        scene.roster.push(line(3, "n2", false));
        assert_eq!(scene.findings(), []);
        scene.roster.pop();
        // This node has started since, and not heard of it.
        scene.members.retain(|member| member.id.as_str() != "n2");
        scene
            .endpoints
            .retain(|known| known.endpoint.id.as_str() != "n2");
        scene.only(Code::ReplicaFenced);
        scene
            .orders
            .insert("n2/removed".to_owned(), Order::default());
        assert_eq!(scene.findings(), []);
    }

    #[test]
    fn for_whom_deletions_are_kept_is_told_once_half_of_the_nodes_are_away_for_long() {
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
        let mut scene = Scene::healthy();
        let names = ["n1", "n2", "n3", "n6", "n5", "n4"];
        scene.roster = (1..)
            .zip(names)
            .map(|(replica, name)| line(replica, name, false))
            .collect();
        scene.known = vec![left("n4", 3), left("n5", 2), left("n6", 1)];
        assert_eq!(scene.findings(), [], "the third may be back soon");
        scene.known[2] = left("n6", 2);
        let found = scene.only(Code::DeletionsKept);
        assert!(
            found.fact.contains("until n4, n5, n6 are back"),
            "{found:?}"
        );
        assert!(found.next.contains("`basic-agent remove n6`"), "{found:?}");
        scene.uptime = Duration::from_secs(60);
        assert_eq!(scene.findings(), [], "they may only start later");

        // This node came when the third had gone, and has not known for long.
        scene.known.pop();
        scene.uptime = day;
        assert_eq!(scene.findings(), []);
        scene.uptime = 2 * day;
        scene.only(Code::DeletionsKept);
        // More than half of those that count are here now, and give up the others by themselves.
        scene.roster[3].fenced = true;
        scene
            .orders
            .insert("n6/removed".to_owned(), Order::default());
        assert_eq!(scene.findings(), []);
    }

    #[test]
    fn a_snapshot_and_writes_that_were_kept_aside_are_told() {
        let mut scene = Scene::healthy();
        scene.filling = true;
        assert!(!scene.only(Code::Filling).is_error());
        scene.filling = false;
        scene.exported = 7;
        assert!(
            scene
                .only(Code::WritesExported)
                .fact
                .starts_with("7 writes")
        );
    }

    #[test]
    fn copies_that_differ_are_told_until_the_next_comparison() {
        let mut scene = Scene::healthy();
        let scrubbed = |differing| Scrubbed {
            at: now(),
            differing,
        };
        scene.scrubbed = Some(scrubbed(2));
        let found = scene.only(Code::DataDiffers);
        assert!(found.is_error() && found.next.contains("sync repair"));
        scene.scrubbed = Some(scrubbed(0));
        assert_eq!(scene.findings(), []);
    }

    #[test]
    fn too_many_starts_are_told_while_there_is_room_for_as_many_again() {
        let mut scene = Scene::healthy();
        let mut start = 0_u64;
        let mut start_until = |scene: &mut Scene, share: usize| {
            while vector_bytes(&scene.vector) * 100 < VECTORS_BYTES_MAX * share {
                for _ in 0..20_000 {
                    start += 1;
                    let origin = Origin {
                        replica: ReplicaId([1; 16]),
                        epoch: Epoch(start << 40),
                    };
                    let range = SeqRange { first: 1, last: 9 };
                    scene.vector.insert_range(origin, range);
                }
            }
        };
        start_until(&mut scene, 40);
        assert_eq!(scene.findings(), []);
        start_until(&mut scene, 50);
        let many = scene.only(Code::StartsTooMany);
        assert!(
            !many.is_error() && many.next.contains("--as-new"),
            "{many:?}"
        );
        start_until(&mut scene, 100);
        assert!(scene.only(Code::StartsTooMany).is_error());
    }

    #[test]
    fn too_many_copies_are_told_while_there_is_room_for_as_many_again() {
        let mut scene = Scene::healthy();
        let copies = |count: usize| {
            let mut roster = vec![line(2, "n2", true); count];
            roster[0].fenced = false;
            roster
        };
        scene.roster = copies(ROSTER_MAX / 2 - 1);
        assert_eq!(scene.findings(), []);
        scene.roster = copies(ROSTER_MAX / 2);
        let many = scene.only(Code::CopiesTooMany);
        assert!(
            !many.is_error() && many.evidence.ends_with("of n2"),
            "{many:?}"
        );
        scene.roster = copies(ROSTER_MAX);
        assert!(scene.only(Code::CopiesTooMany).is_error());
        // One that comes now is most likely new, and not of another cluster.
        scene.peers = vec![peer(Trust::Foreign)];
        let all = scene.findings();
        let foreign = all.iter().find(|found| found.code == Code::ReplicaForeign);
        assert!(
            foreign.is_some_and(|found| found.fact.contains("no room")),
            "{all:?}"
        );
    }
}
