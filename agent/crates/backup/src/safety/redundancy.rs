//! Judges what the failure of a host would mean. No IO.

use std::collections::BTreeSet;

use basic_agent_types::database::DatabaseStatus;
use basic_agent_types::safety::{Redundancy, Safety};
use basic_database_types::{Code, Error, State, Topology};

/// The members whose heartbeats are current.
pub(super) struct Live {
    pub(super) own: String,
    /// This node loses many packets to the others.
    pub(super) is_lossy: bool,
    pub(super) nodes: BTreeSet<String>,
    /// How many of them have caught up and are not witnesses.
    pub(super) replicas: usize,
}

/// Returns the redundancy, and how many hosts may fail.
pub(super) fn judge(status: &DatabaseStatus, live: &Live) -> (Redundancy, usize) {
    let report = &status.report;
    let failover = &status.failover;
    let ready = (report.nodes.iter())
        .filter(|it| it.state == State::Ready && live.nodes.contains(&it.node));
    let ready = BTreeSet::from_iter(ready.map(|it| &it.node));
    let copies = match report.mode {
        Topology::Shared => return (Redundancy::External, 0),
        _ if outage(status, live).is_some() => 0,
        // An acknowledged write is on the writer and on any one of the standbys, so all of them must be there.
        Topology::Primary | Topology::Replicated if failover.fenced => {
            let mut holders = failover.standbys.iter().chain(&report.writer);
            if failover.standbys.is_empty() || !holders.all(|node| ready.contains(node)) {
                return (Redundancy::None, 0);
            }
            if failover.has_unreplicated_commits {
                return (Redundancy::Asynchronous, 1);
            }
            let voters = failover
                .voters
                .iter()
                .filter(|node| live.nodes.contains(*node));
            let is_automatic = voters.count() > failover.voters.len() / 2 + 1
                && own_problems(status, live).all(|problem| problem.code != Code::Redundancy);
            return (
                if is_automatic {
                    Redundancy::Automatic
                } else {
                    Redundancy::Manual
                },
                1,
            );
        }
        Topology::Primary => 0,
        Topology::Replicated => ready.len(),
        _ => live.replicas,
    };
    match copies {
        0 | 1 => (Redundancy::None, 0),
        _ => (Redundancy::Asynchronous, copies - 1),
    }
}

/// The data is as safe as the weakest of its stores.
pub(super) fn include(safety: &mut Safety, store: &DatabaseStatus, live: &Live) {
    let (redundancy, hosts) = judge(store, live);
    if hosts == 0 || safety.redundancy == Redundancy::Automatic {
        safety.redundancy = redundancy;
    }
    safety.hosts_may_fail = safety.hosts_may_fail.min(hosts);
}

pub(super) fn include_redis(safety: &mut Safety, redis: DatabaseStatus, live: &Live) {
    include(safety, &redis, live);
    let outage = outage(&redis, live).map(|cause| format!("Redis: {cause}"));
    safety.outage = safety.outage.take().or(outage);
    safety.redis = Some(redis);
}

/// Why this node accepts no writes.
pub(super) fn outage(status: &DatabaseStatus, live: &Live) -> Option<String> {
    // Over a lossy link, the statuses of a working writer pause for seconds. Such a node runs no visitor's request.
    let is_only_unheard = live.is_lossy
        && (status.report.writer.as_ref())
            .is_some_and(|writer| *writer != live.own && live.nodes.contains(writer));
    let refusal = own_problems(status, live).find(|problem| match problem.code {
        Code::NoWriter => !is_only_unheard,
        code => code == Code::Isolated,
    });
    // The store's reports travel by TCP, so they may arrive while gossip's datagrams do not.
    let reports = |node: &String| {
        status
            .report
            .nodes
            .iter()
            .any(|report| report.node == *node && report.state == State::Ready)
    };
    let lost = status.report.writer.as_ref().filter(|writer| {
        status.failover.fenced && !live.nodes.contains(*writer) && !reports(writer)
    });
    (refusal.map(|it| it.message.clone()))
        .or_else(|| lost.map(|writer| format!("the writer {writer} does not respond")))
}

fn own_problems<'a>(status: &'a DatabaseStatus, live: &'a Live) -> impl Iterator<Item = &'a Error> {
    let own = status.report.nodes.iter().filter(|it| it.node == live.own);
    own.flat_map(|it| &it.problems)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The writer is `a`, and each letter is a node.
    fn check(standbys: &str, voters: &str, live: &str) -> (Redundancy, usize) {
        let names = |letters: &str| Vec::from_iter(letters.chars().map(String::from));
        let nodes = ["a", "b", "c"].map(|node| json!({"node": node, "state": "ready"}));
        let failover =
            json!({"fenced": true, "standbys": names(standbys), "voters": names(voters)});
        let status =
            json!({"mode": "primary", "writer": "a", "nodes": nodes, "failover": failover});
        let live = Live {
            own: "b".to_owned(),
            is_lossy: false,
            nodes: names(live).into_iter().collect(),
            replicas: 3,
        };
        judge(&serde_json::from_value(status).unwrap(), &live)
    }

    #[test]
    fn a_lossy_node_does_not_take_a_live_writers_pause_for_an_outage() {
        let problem = Error::new(Code::NoWriter, "no writer");
        let nodes = [json!({"node": "b", "state": "ready", "problems": [problem]})];
        let status = json!({"mode": "primary", "writer": "a", "nodes": nodes});
        let status = serde_json::from_value(status).unwrap();
        let is_reported = |is_lossy, nodes: &str| {
            let live = Live {
                own: "b".to_owned(),
                is_lossy,
                nodes: nodes.chars().map(String::from).collect(),
                replicas: 3,
            };
            outage(&status, &live).is_some()
        };
        assert!(!is_reported(true, "abc"));
        assert!(is_reported(true, "bc"));
        assert!(is_reported(false, "abc"));
    }

    #[test]
    fn a_host_may_fail_only_while_the_writer_and_all_standbys_respond() {
        assert_eq!(check("bc", "abc", "abc"), (Redundancy::Automatic, 1));
        assert_eq!(check("b", "abc", "ab"), (Redundancy::Manual, 1));
        assert_eq!(check("b", "a", "ab"), (Redundancy::Manual, 1));
        for (standbys, live) in [("bc", "ab"), ("bc", "bc"), ("", "abc")] {
            assert_eq!(check(standbys, "abc", live), (Redundancy::None, 0));
        }
    }
}
