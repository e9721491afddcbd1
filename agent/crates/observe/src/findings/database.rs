//! The problems that the nodes' databases report.

use basic_database_types::{Error, NodeReport, Report};

use super::apps::is_witness;
use super::{Facts, Finding, Kind, Severity};

pub(super) fn findings(report: &Report) -> impl Iterator<Item = Finding> {
    report.nodes.iter().flat_map(|node| {
        node.problems
            .iter()
            .filter(|problem| problem.code != basic_database_types::Code::Hint)
            .map(move |problem| finding(node, problem))
    })
}

pub(super) fn only_witnesses(facts: &Facts<'_>) -> Option<Finding> {
    let finding = || {
        Finding::error(
            Kind::OnlyWitnesses,
            "only witnesses are known to this node, so no requests are served",
        )
        .cause("a witness votes on the writer, and has neither an app nor a database")
        .next("check [peer] seeds, or add a node with [app] and [database]")
    };
    (facts.config.node.is_witness() && facts.members.iter().all(is_witness)).then(finding)
}

fn finding(node: &NodeReport, problem: &Error) -> Finding {
    let severity = if problem.is_warning() {
        Severity::Warning
    } else {
        Severity::Error
    };
    let rotation = if node.serving { "in" } else { "out of" };
    let fact = format!(
        "the database of {} needs attention ({})",
        node.node, problem.code
    );
    Finding::new(severity, Kind::of_database(problem.code), fact)
        .about(&node.node)
        .cause(&problem.message)
        .evidence(format!(
            "its state is {}, and its app is {rotation} rotation",
            node.state
        ))
        .next(&problem.next)
}
