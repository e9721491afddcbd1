//! Whether the removal of a node may discard acknowledged writes. No IO.

use crate::quorum::Quorum;
use crate::record::Node;
use crate::report::{Health, Reports};

/// Whether `node` may have the only copy of an acknowledged write. `is_member` says whether the node is known to run
/// this store.
///
/// Another node stands in for it only while that one reports its data, because an absent node may never return.
pub fn may_hold_only_copy<P>(
    node: &str,
    is_member: bool,
    quorum: &Quorum,
    reports: &Reports<P>,
) -> bool {
    if quorum.removed.contains(node) {
        return false;
    }
    let Some(record) = quorum.record_in_use() else {
        return is_member && !reports.get(node).is_some_and(|report| report.is_empty);
    };
    // A node's report and its vote travel on two connections, which fail at different times.
    let is_present =
        reports.contains_key(node) && quorum.connected.iter().any(|peer| peer.name == node);
    if !is_present && is_member && may_be_outdated(quorum) {
        return true;
    }
    let has_its_writes = |holder: &Node| {
        let stays = holder.name != node && !quorum.removed.contains(&holder.name);
        reports.get(&holder.name).is_some_and(|report| {
            let is_intact =
                report.position.is_some() && (report.data_term > 0 || record.version.revision == 0);
            let writes_alone = holder == record.last_writer() && report.health == Health::Alone;
            stays && report.id == Some(holder.id) && (is_intact || writes_alone)
        })
    };
    // Each write is on only one of the standbys for sure.
    let by_standbys = !record.standbys.is_empty() && record.standbys.iter().all(has_its_writes);
    record.holders().any(|holder| holder.name == node)
        && !has_its_writes(record.last_writer())
        && !by_standbys
}

/// Whether the absent voters may have changed the record, so that any absent node may have written since.
fn may_be_outdated(quorum: &Quorum) -> bool {
    let is_writer = (quorum.record.as_ref()).is_some_and(|record| record.writer == quorum.node);
    let absent = quorum.voters.difference(&quorum.connected);
    let may_return = absent.filter(|voter| !quorum.removed.contains(&voter.name));
    !quorum.has_majority() && (!is_writer || 2 * may_return.count() > quorum.voters.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Phase, Record, Version};
    use crate::report::Report;

    /// The nodes that may hold the only copy, as the first of `present` sees it. Each letter is a node, and `w` writes.
    fn needed(voters: &str, standbys: &str, present: &str) -> String {
        needed_with_reports(voters, standbys, present, present)
    }

    fn needed_with_reports(voters: &str, standbys: &str, present: &str, reporting: &str) -> String {
        let node = |name: char| Node::new(name, name.into());
        let mut version = Version::founded(None, &node('w'), 1);
        version.revision = 1;
        let quorum = Quorum {
            node: node(present.chars().next().unwrap()),
            record: Some(Record {
                version,
                writer: node('w'),
                standbys: standbys.chars().map(node).collect(),
                phase: Phase::Open,
            }),
            voters: voters.chars().map(node).collect(),
            connected: present.chars().map(node).collect(),
            ..Quorum::default()
        };
        let report = |name: char| Report {
            id: Some(name.into()),
            position: Some(()),
            data_term: 1,
            ..Report::default()
        };
        let reports = Reports::from_iter(reporting.chars().map(|it| (it.to_string(), report(it))));
        let others = "wab".chars().filter(|name| !present.starts_with(*name));
        others
            .filter(|name| may_hold_only_copy(&name.to_string(), true, &quorum, &reports))
            .collect()
    }

    #[test]
    fn no_node_is_needed_while_the_others_have_every_write() {
        assert_eq!(needed("wab", "ab", "abw"), "");
        assert_eq!(needed("wab", "ab", "wa"), "");
        assert_eq!(needed("w", "", "w"), "");
    }

    #[test]
    fn the_standbys_stand_in_for_a_lost_writer_only_together() {
        assert_eq!(needed("wab", "ab", "ab"), "b");
        assert_eq!(needed("wab", "b", "ab"), "b");
        assert_eq!(needed("wab", "ab", "aw"), "w");
    }

    #[test]
    fn a_writer_without_standbys_is_needed_whether_it_runs_or_not() {
        assert_eq!(needed("wab", "", "ab"), "w");
        assert_eq!(needed("wab", "", "abw"), "w");
    }

    #[test]
    fn without_a_majority_any_absent_node_may_have_written() {
        assert_eq!(needed("w", "a", "a"), "wb");
        assert_eq!(needed("wab", "ab", "w"), "ab");
    }

    #[test]
    fn the_last_report_of_a_lost_voter_proves_nothing() {
        assert_eq!(needed_with_reports("w", "a", "a", "aw"), "wb");
    }
}
