//! Two processes with one node id.

use basic_membership::diagnostics::{ContestedId, IdentityConflict};

use super::{Facts, Finding, Kind, rfc3339};

/// Covers both a duplicate of this node's id and duplicates among other nodes.
pub(super) fn findings(facts: &Facts<'_>) -> impl Iterator<Item = Finding> {
    let contested = facts.gossip.contested.iter();
    own(facts).into_iter().chain(contested.map(of_others))
}

/// Another process has this node's id. The finding stays until an operator resolves it.
fn own(facts: &Facts<'_>) -> Option<Finding> {
    let heard = facts.gossip.identity_conflict.as_ref();
    let rival = match (facts.conflict, heard) {
        (Some(conflict), _) => conflict.rival,
        (None, Some(heard)) => heard.address,
        (None, None) => return None,
    };
    let id = facts.own_id;
    // If the other process counts as the member with this id, the member list has its address, not
    // ours.
    let own = facts
        .conflict
        .map_or(facts.own_address, |conflict| conflict.own);
    let finding = Finding::error(
        Kind::IdentityConflict,
        format!(
            "two processes have the node id {id}: this one at {own}, another at {rival}; neither accepts writes"
        ),
    )
    .about(id)
    .cause("a data directory was copied, or two nodes have the same [node] id")
    .evidence(evidence(heard))
    .next(format!(
        "stop the duplicate and give it its own data directory and id, then run on the remaining node: basic-agent revive {id}"
    ));
    Some(match facts.conflict {
        Some(conflict) => finding.since(conflict.since),
        None => finding,
    })
}

fn evidence(heard: Option<&IdentityConflict>) -> String {
    match heard {
        Some(heard) => format!(
            "gossip from {} (incarnation {}) at {}",
            heard.address,
            heard.incarnation,
            rfc3339(heard.last)
        ),
        None => "the other process has been silent for a while, but that does not determine which one should keep the id".to_owned(),
    }
}

/// Two other processes share an id. An operator must decide whose writes count.
fn of_others(contested: &ContestedId) -> Finding {
    let id = &contested.id;
    let claimants: Vec<String> = contested
        .claimants
        .iter()
        .map(|claimant| {
            format!(
                "{} (incarnation {})",
                claimant.address, claimant.incarnation
            )
        })
        .collect();
    let claimants = claimants.join(" and ");
    Finding::error(
        Kind::IdentityConflict,
        format!("several processes use the node id {id}: {claimants}"),
    )
    .about(id)
    .since(contested.since)
    .cause("a data directory was copied, or two nodes have the same [node] id")
    .evidence(format!("heartbeats of {claimants} are both advancing"))
    .next(format!(
        "stop the duplicate, then run on the remaining node: basic-agent revive {id}"
    ))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use basic_membership::Incarnation;
    use basic_membership::diagnostics::Claimant;

    use super::super::fixture::{Fixture, now};
    use super::*;
    use basic_agent_cluster::operations::TwoNodes;

    #[test]
    fn an_identity_conflict_is_reported_with_both_addresses_and_the_remedy() {
        let mut fixture = Fixture::healthy();
        fixture.conflict = Some(TwoNodes {
            id: "n1".parse().unwrap(),
            own: "10.0.0.1:9400".parse().unwrap(),
            rival: "10.0.0.9:9400".parse().unwrap(),
            since: now() - Duration::from_secs(60),
        });
        let silent = fixture.only(Kind::IdentityConflict);
        assert!(silent.is_error() && silent.since.is_some());
        for part in ["10.0.0.1:9400", "10.0.0.9:9400", "neither accepts writes"] {
            assert!(silent.fact.contains(part), "{silent:?}");
        }
        assert!(silent.next.ends_with("basic-agent revive n1"), "{silent:?}");
        assert!(silent.evidence.contains("has been silent"), "{silent:?}");

        fixture.gossip.identity_conflict = Some(IdentityConflict {
            incarnation: Incarnation(7),
            address: "10.0.0.9:9400".parse().unwrap(),
            last: now(),
        });
        let heard = fixture.only(Kind::IdentityConflict);
        assert!(heard.evidence.contains("incarnation 7"), "{heard:?}");
    }

    #[test]
    fn a_third_node_names_both_claimants() {
        let claimant = |n, address: &str| Claimant {
            incarnation: Incarnation(n),
            address: address.parse().unwrap(),
        };
        let mut fixture = Fixture::healthy();
        fixture.gossip.contested = vec![ContestedId {
            id: "n2".parse().unwrap(),
            claimants: vec![claimant(1, "10.0.0.2:9400"), claimant(2, "10.0.0.8:9400")],
            since: now(),
        }];
        let found = fixture.only(Kind::IdentityConflict);
        assert_eq!(found.node.as_deref(), Some("n2"));
        assert!(found.fact.contains("10.0.0.2:9400") && found.fact.contains("10.0.0.8:9400"));
    }
}
