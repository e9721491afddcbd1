//! Judges what the site's visitors get, from the conditions of the nodes that could serve them. No IO.

use basic_agent_types::candidacy::{ConditionKind, NodeCandidacy};

#[derive(Debug, PartialEq)]
pub(super) enum Visitors {
    Served,
    /// They get none of the app's pages, for this reason.
    Refused(String),
    Unknown,
}

/// With `writer`, only that node's app serves.
pub(super) fn judge(nodes: &[NodeCandidacy], writer: Option<&str>) -> Visitors {
    use ConditionKind::{
        AppWaiting, OnlyCheckFails, PageDiverted, PagesFail, PathBroken, PortsClosed,
        SharedSymptom, Starting, Unreachable,
    };
    let has = |node: &NodeCandidacy, kinds: &[ConditionKind]| {
        kinds.iter().any(|kind| node.condition(*kind).is_some())
    };
    let could_serve = |node: &&NodeCandidacy| {
        writer.is_none_or(|writer| node.node == writer) && !has(node, &[Unreachable, Starting])
    };
    let serves = |node: &NodeCandidacy| {
        let is_healthy = !node
            .conditions
            .iter()
            .any(|condition| condition.kind.makes_unhealthy());
        (is_healthy || has(node, &[OnlyCheckFails]))
            && !has(
                node,
                &[
                    PagesFail,
                    PathBroken,
                    PortsClosed,
                    PageDiverted,
                    AppWaiting,
                    SharedSymptom,
                ],
            )
    };
    let failure = |node: &NodeCandidacy| {
        if let Some(broken) = node.condition(PathBroken).or(node.condition(PortsClosed)) {
            return Some(format!("on {}, {}", node.node, broken.reason));
        }
        let failure = node.condition(PagesFail)?;
        let lock = node
            .condition(ConditionKind::LockWait)
            .map(|lock| format!("; {}", lock.reason));
        Some(format!(
            "the app on {} fails: {}{}",
            node.node,
            failure.reason,
            String::from_iter(lock)
        ))
    };
    let nodes = || nodes.iter().filter(could_serve);
    if nodes().any(serves) {
        Visitors::Served
    } else if nodes().all(|node| has(node, &[PagesFail, PathBroken, PortsClosed])) {
        nodes()
            .find_map(failure)
            .map_or(Visitors::Unknown, Visitors::Refused)
    } else {
        Visitors::Unknown
    }
}

#[cfg(test)]
mod tests {
    use basic_agent_types::candidacy::ConditionKind::*;
    use basic_agent_types::candidacy::{Duty, NodeCondition};

    use super::*;

    fn node(name: &str, kinds: &[ConditionKind]) -> NodeCandidacy {
        NodeCandidacy::new(
            name,
            kinds
                .iter()
                .map(|kind| NodeCondition::new(*kind, "status 500"))
                .collect(),
            Duty::Site,
        )
    }

    #[test]
    fn the_site_is_down_only_if_no_node_that_gets_requests_has_pages() {
        let down = Visitors::Refused("the app on n1 fails: status 500".to_owned());
        let nodes = [
            node("n1", &[PagesFail]),
            node("n2", &[Unreachable]),
            node("n3", &[]),
        ];
        assert_eq!(judge(&nodes, None), Visitors::Served);
        assert_eq!(judge(&nodes, Some("n1")), down);
        assert_eq!(judge(&nodes[..2], None), down);
    }

    #[test]
    fn a_start_that_fails_as_on_the_previous_writer_shows_no_pages() {
        assert_eq!(
            judge(&[node("n1", &[SharedSymptom])], None),
            Visitors::Unknown
        );
    }

    #[test]
    fn a_failing_health_check_alone_shows_neither_an_outage_nor_pages() {
        assert_eq!(judge(&[node("n1", &[AppFailing])], None), Visitors::Unknown);
        assert_eq!(
            judge(&[node("n1", &[AppFailing, OnlyCheckFails])], None),
            Visitors::Served
        );
    }
}
