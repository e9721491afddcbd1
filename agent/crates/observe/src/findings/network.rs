//! Findings about the peer network: seeds, rejected agents, reachability and replication links.

use std::time::Duration;

use basic_agent_cluster::checks;
use basic_membership::{Member, MemberState, NodeId, RejectReason, Rejection};
use basic_sync::net::LinkStatus;

use super::{Facts, Finding, Kind, START_MAX};

/// Rejected datagrams older than this are not reported.
const REJECTION_RECENT: Duration = Duration::from_secs(120);
/// A link that has been down for less than this is not reported.
const LINK_DOWN_MIN: Duration = Duration::from_secs(5);

pub(super) fn findings(facts: &Facts<'_>) -> impl Iterator<Item = Finding> {
    let rejections = facts.gossip.rejections.iter();
    let foreign_peers = rejections.filter_map(|rejection| foreign_peer(facts, rejection));
    let links = facts.links.iter().filter_map(|link| broken(facts, link));
    foreign_peers
        .chain(not_reached(facts))
        .chain(alone(facts))
        .chain(own_seed(facts))
        .chain(silent_seeds(facts))
        .chain(unresolved_seeds(facts))
        .chain(links)
}

fn foreign_peer(facts: &Facts<'_>, rejection: &Rejection) -> Option<Finding> {
    // A time in the future counts as now.
    let age = facts.now.duration_since(rejection.last).unwrap_or_default();
    if age >= REJECTION_RECENT {
        return None;
    }
    let source = rejection.source;
    // A sender that is now a live member has been fixed.
    if facts.others_live().any(|member| member.peer == source) {
        return None;
    }
    let (fact, cause, next) = match rejection.reason {
        RejectReason::OtherSecret => (
            format!("an agent at {source} has a different peer secret"),
            "the secrets differ",
            checks::SHARE_SECRET,
        ),
        RejectReason::OtherCluster => (
            format!("an agent at {source} belongs to another cluster"),
            "the same secret is used with another cluster name, a recovery has replaced one of the two clusters, or a rehearsal runs at a former member's address",
            "set the same [node] cluster on all nodes; after a recovery, stop the old hosts; beside a rehearsal, keep the cluster running, and end the rehearsal or give it another peer port",
        ),
        RejectReason::AddressTaken => (
            format!(
                "the agent {} at {source} advertises {}, the peer port of another node",
                rejection.sender.as_ref().map_or("there", NodeId::as_str),
                rejection.detail.as_deref().unwrap_or("an address"),
            ),
            "two agents advertise the same address; the second is rejected",
            "give each agent its own reachable [peer] advertise address; if this one replaced the other, \
             it is admitted automatically within 10 s of the other going silent",
        ),
        RejectReason::FormerLife => (
            format!(
                "the agent {} at {source} announces an older incarnation than previously seen",
                rejection.sender.as_ref().map_or("there", NodeId::as_str),
            ),
            "its data directory is new and its clock moved backwards, or datagrams are being replayed",
            "synchronise its clock (NTP; `timedatectl` shows the state) and restart that agent; if no \
             agent was started there, this is a harmless replay",
        ),
        _ => return None,
    };
    let kind = match rejection.reason {
        RejectReason::AddressTaken => Kind::AddressTaken,
        RejectReason::FormerLife => Kind::OldIncarnation,
        _ => Kind::StrangeAgent,
    };
    let handshakes = facts.peer_port.other_secret + facts.peer_port.other_cluster;
    Some(
        Finding::error(kind, fact)
            .since(rejection.first)
            .cause(cause)
            .evidence(format!(
                "{} datagrams were rejected, the last {} s ago; {handshakes} TLS handshakes failed for the same reason",
                rejection.count,
                age.as_secs()
            ))
            .next(next),
    )
}

/// Peers respond to this node, but none of them ever initiates an exchange with it.
fn not_reached(facts: &Facts<'_>) -> Option<Finding> {
    let others = facts.others_live().count();
    let limit = checks::inbound_silence_max(facts.config.gossip.interval);
    let reached = facts.gossip.last_inbound.is_some_and(|age| age <= limit);
    if others == 0 || reached || facts.uptime < START_MAX.max(limit) || facts.gossip.removals_held {
        return None;
    }
    let evidence = match facts.gossip.last_inbound {
        Some(age) => format!(
            "{others} other members are alive, but none has initiated gossip with this node for {age:.0?}"
        ),
        None => format!(
            "{others} other members are alive, but none has ever initiated gossip with this node"
        ),
    };
    Some(
        Finding::error(
            Kind::NotReached,
            format!("other nodes cannot reach this one at {}, its advertised address", facts.own_address),
        )
        .about(facts.own_id)
        .cause("[peer] advertise is another node's address or an unused one, or a firewall blocks datagrams to the peer port")
        .evidence(evidence)
        .next("basic-agent doctor shows where the advertised address leads; correct [peer] advertise, or allow UDP and TCP"),
    )
}

fn alone(facts: &Facts<'_>) -> Option<Finding> {
    let others = facts.members.iter().any(|member| !member.is_self);
    let seeds = &facts.config.peer.seeds;
    let elsewhere = seeds
        .iter()
        .filter(|seed| seed.socket_address() != Some(facts.own_address));
    let elsewhere: Vec<String> = elsewhere.map(ToString::to_string).collect();
    if others || elsewhere.is_empty() || facts.uptime < START_MAX {
        return None;
    }
    let unresolved: Vec<String> = unresolved(facts).collect();
    let cause = if unresolved.is_empty() {
        "no seed responds".to_owned()
    } else {
        unresolved.join("; ")
    };
    Some(
        Finding::error(Kind::Alone, "no other member was found")
            .cause(cause)
            .evidence(format!(
                "no response for {:.0?} from: {}",
                facts.uptime,
                elsewhere.join(", ")
            ))
            .next("start an agent on a seed, correct [peer] seeds, or allow UDP on the peer port; basic-agent doctor tries each seed"),
    )
}

/// Every seed is this node's advertised address. This happens when the address of the node to join
/// was given as its own.
fn own_seed(facts: &Facts<'_>) -> Option<Finding> {
    let others = facts.members.iter().any(|member| !member.is_self);
    let seeds = &facts.config.peer.seeds;
    let own = |address| address == Some(facts.own_address);
    if others || seeds.is_empty() || !seeds.iter().all(|seed| own(seed.socket_address())) {
        return None;
    }
    let address = facts.own_address;
    Some(
        Finding::warning(
            Kind::SeedIsSelf,
            "no other member was found: [peer] seeds lists only this node",
        )
        .cause("[peer] advertise is the address of the node to join, or [peer] seeds that of this node")
        .evidence(format!("both are {address}"))
        .next("set [peer] advertise to an address of this node; basic-agent doctor shows where the advertised one leads"),
    )
}

fn silent_seeds(facts: &Facts<'_>) -> Option<Finding> {
    let silent = facts.gossip.silent_seeds.iter();
    let silent: Vec<String> = silent
        .filter(|seed| **seed != facts.own_address)
        .map(ToString::to_string)
        .collect();
    // A node that found no peers has a separate finding.
    let found_others = facts.members.len() > 1;
    if silent.is_empty() || !found_others || facts.uptime < START_MAX {
        return None;
    }
    Some(
        Finding::warning(
            Kind::SeedSilent,
            format!("no agent has responded at {}, listed in [peer] seeds", silent.join(", ")),
        )
        .cause("no agent runs there, or the address is wrong")
        .evidence("the other members were found without it; a restart of the whole cluster may need it")
        .next("start an agent there, or remove it from [peer] seeds; basic-agent doctor tries each seed"),
    )
}

fn unresolved_seeds(facts: &Facts<'_>) -> Option<Finding> {
    let unresolved: Vec<String> = unresolved(facts).collect();
    let found_others = facts.members.len() > 1;
    if unresolved.is_empty() || !found_others {
        return None;
    }
    Some(
        Finding::warning(Kind::SeedUnresolved, "the name of a seed does not resolve")
            .cause("the name is wrong, or the name server does not respond")
            .evidence(unresolved.join("; "))
            .next(checks::CORRECT_SEED_NAME),
    )
}

fn unresolved(facts: &Facts<'_>) -> impl Iterator<Item = String> {
    let names = facts.gossip.unresolved_seeds.iter();
    names.map(|(name, error)| format!("{name} does not resolve: {error}"))
}

fn broken(facts: &Facts<'_>, link: &LinkStatus) -> Option<Finding> {
    let id = link.peer.id.as_str();
    let removed = |member: &Member| member.state == MemberState::Removed;
    let member = facts
        .others_live()
        .find(|member| member.id.as_str() == id && !removed(member))?;
    let error = link.last_error.as_ref().filter(|_| !link.up)?;
    // A node that has just died still counts as alive for a moment.
    let lasts = facts.now.duration_since(link.since).unwrap_or_default();
    let (kind, next) = match link.incompatibility() {
        Some(_) => (
            Kind::VersionsIncompatible,
            "run the same or consecutive releases on both nodes, or stop one of them; \
             until then a node that starts does not become ready",
        ),
        None if lasts < LINK_DOWN_MIN => return None,
        None => (
            Kind::ReplicationBroken,
            "if the cause is the network, allow TCP on the peer port as well as UDP",
        ),
    };
    Some(
        Finding::error(
            kind,
            format!("cannot replicate to {id} although it is alive"),
        )
        .about(&member.id)
        .cause(error.clone())
        .evidence(format!(
            "a connection to {} fails; gossip reaches it",
            link.peer.address
        ))
        .next(next),
    )
}

#[cfg(test)]
mod tests {
    use basic_sync::model::PeerId;
    use basic_sync::net::Peer;

    use super::super::fixture::{Fixture, now};
    use super::*;

    fn seeds(fixture: &mut Fixture, seeds: &str) {
        use basic_agent_config::{Config, FlagValue, Sources};
        let flag = FlagValue {
            flag: "--set".to_owned(),
            value: format!("peer.seeds={seeds}"),
        };
        let sources = Sources {
            flags: vec![flag],
            environment: [("BASIC_AGENT_PEER_SECRET".into(), "x".repeat(32).into())]
                .into_iter()
                .collect(),
            ..Sources::default()
        };
        fixture.config.peer = Config::load(&sources).unwrap().config.peer;
    }

    #[test]
    fn an_agent_with_another_secret_is_reported_while_it_is_recent() {
        let mut fixture = Fixture::healthy();
        fixture.gossip.rejections = vec![Rejection {
            source: "10.0.0.9:9400".parse().unwrap(),
            reason: RejectReason::OtherSecret,
            sender: None,
            cluster: None,
            detail: None,
            count: 40,
            first: now() - Duration::from_secs(600),
            last: now() - Duration::from_secs(1),
        }];
        let found = fixture.only(Kind::StrangeAgent);
        assert!(
            found.is_error() && found.fact.contains("10.0.0.9:9400"),
            "{found:?}"
        );
        fixture.gossip.rejections[0].last = now() - Duration::from_secs(600);
        assert_eq!(fixture.findings(), []);
        fixture.gossip.rejections[0].last = now();
        fixture.gossip.rejections[0].reason = RejectReason::NotGossip;
        assert_eq!(fixture.findings(), [], "anybody may send anything");
    }

    #[test]
    fn a_rejected_agent_is_reported_with_the_remedy() {
        let mut fixture = Fixture::healthy();
        let refused = |reason, detail: Option<&str>| Rejection {
            source: "10.0.0.9:9400".parse().unwrap(),
            reason,
            sender: Some("n9".parse().unwrap()),
            cluster: None,
            detail: detail.map(str::to_owned),
            count: 4,
            first: now(),
            last: now(),
        };
        let taken = refused(RejectReason::AddressTaken, Some("10.0.0.2:9400"));
        fixture.gossip.rejections = vec![taken];
        let found = fixture.only(Kind::AddressTaken);
        assert!(found.fact.contains("10.0.0.2:9400"), "{found:?}");
        assert!(found.next.contains("within 10 s"), "{found:?}");
        fixture.gossip.rejections = vec![refused(RejectReason::FormerLife, None)];
        let found = fixture.only(Kind::OldIncarnation);
        assert!(found.fact.contains("n9"), "{found:?}");
        assert!(found.next.contains("clock"), "{found:?}");
    }

    #[test]
    fn a_node_without_incoming_gossip_is_reported_unless_it_has_no_peers() {
        for silence in [None, Some(Duration::from_secs(6))] {
            let mut fixture = Fixture::healthy();
            fixture.gossip.last_inbound = silence;
            let found = fixture.only(Kind::NotReached);
            assert!(found.fact.contains("10.0.0.1:9400"), "{found:?}");
            assert!(found.evidence.starts_with("2 other members"), "{found:?}");
            fixture.uptime = Duration::from_secs(3);
            assert_eq!(fixture.findings(), [], "it has just started");
            fixture.uptime = Duration::from_secs(3600);
            for id in ["n2", "n3"] {
                fixture.member(id).live = false;
                fixture.member(id).state = MemberState::Left;
            }
            assert_eq!(fixture.findings(), []);
        }
    }

    #[test]
    fn a_lone_node_reports_its_seeds_and_unresolved_names() {
        let mut fixture = Fixture::healthy();
        fixture.members.truncate(1);
        fixture.endpoints.truncate(1);
        assert_eq!(
            fixture.findings(),
            [],
            "without seeds it is meant to be alone"
        );
        seeds(&mut fixture, "127.0.0.1:9410,peer.example.org:9400");
        let found = fixture.only(Kind::Alone);
        assert!(
            found.is_error() && found.evidence.contains("127.0.0.1:9410"),
            "{found:?}"
        );
        let name = "peer.example.org:9400".to_owned();
        let unresolved = &mut fixture.gossip.unresolved_seeds;
        unresolved.insert(name, "no such host".to_owned());
        let found = fixture.only(Kind::Alone);
        assert!(
            found.cause.contains("does not resolve: no such host"),
            "{found:?}"
        );
        fixture.uptime = Duration::ZERO;
        assert_eq!(fixture.findings(), []);
    }

    #[test]
    fn a_node_that_is_its_own_only_seed_reports_that_at_once() {
        let mut fixture = Fixture::healthy();
        fixture.config.peer.seeds = vec!["10.0.0.1:9400".parse().unwrap()];
        assert_eq!(fixture.findings(), [], "it was found by the others");
        fixture.members.truncate(1);
        fixture.endpoints.truncate(1);
        fixture.uptime = Duration::ZERO;
        let found = fixture.only(Kind::SeedIsSelf);
        assert!(found.evidence.contains("10.0.0.1:9400"), "{found:?}");
    }

    #[test]
    fn silent_or_unresolved_seeds_are_a_warning_if_there_are_other_members() {
        let mut fixture = Fixture::healthy();
        let own = "10.0.0.1:9400".parse().unwrap();
        fixture.gossip.silent_seeds = vec![own];
        assert_eq!(fixture.findings(), [], "its own address");
        fixture.gossip.silent_seeds = vec![own, "10.0.0.7:9400".parse().unwrap()];
        let silent = fixture.only(Kind::SeedSilent);
        assert!(
            !silent.is_error() && silent.fact.contains("10.0.0.7:9400"),
            "{silent:?}"
        );
        fixture.gossip.silent_seeds.clear();
        let name = "peer.example.org:9400".to_owned();
        fixture
            .gossip
            .unresolved_seeds
            .insert(name, "no such host".to_owned());
        let unresolved = fixture.only(Kind::SeedUnresolved);
        assert!(
            unresolved.evidence.contains("peer.example.org"),
            "{unresolved:?}"
        );
    }

    #[test]
    fn a_failing_connection_to_a_live_member_is_an_error() {
        let mut fixture = Fixture::healthy();
        fixture.links = vec![LinkStatus {
            peer: Peer {
                id: PeerId::new("n2"),
                address: "10.0.0.2:9400".parse().unwrap(),
            },
            up: false,
            since: now() - Duration::from_secs(6),
            last_error: Some("no answer".to_owned()),
            is_incompatible: false,
            frames_lost: 0,
            queued: Default::default(),
        }];
        let found = fixture.only(Kind::ReplicationBroken);
        assert_eq!(found.cause, "no answer");
        fixture.links[0].since = now();
        assert_eq!(fixture.findings(), [], "it may have died");
        fixture.links[0].since = now() - Duration::from_secs(6);
        fixture.member("n2").state = MemberState::Removed;
        fixture.member("n2").since = now();
        assert_eq!(fixture.findings(), [], "nobody wants to send it data");
        fixture.member("n2").live = false;
        fixture.member("n2").state = MemberState::Left;
        assert_eq!(fixture.findings(), []);
    }
}
