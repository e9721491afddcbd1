//! Makes one finding of those that have the same cause, so that it also gives one alert.
//!
//! Each feature reports on its subjects one by one. A full disk affects every directory on it, though, and a lost host
//! every name of the site.

use basic_agent_types::finding::{Finding, Kind};

/// How many of a group's other subjects its evidence names.
const NAMED_MAX: usize = 50;

/// When the findings of one kind and one node are a group.
#[derive(PartialEq)]
struct Rule<'a> {
    /// What must be equal.
    shared: Option<&'a str>,
    size_min: usize,
}

/// A group keeps the place and the subject of its first finding.
pub(crate) fn group(findings: Vec<Finding>) -> Vec<Finding> {
    let mut groups = Vec::<Vec<Finding>>::new();
    for finding in findings {
        match groups
            .iter_mut()
            .find(|group| have_one_cause(&group[0], &finding))
        {
            Some(group) => group.push(finding),
            None => groups.push(vec![finding]),
        }
    }
    for group in &mut groups {
        if rule(&group[0]).is_some_and(|rule| group.len() >= rule.size_min) {
            let others = group.split_off(1);
            mention(&mut group[0], &others);
        }
    }
    groups.concat()
}

fn rule(finding: &Finding) -> Option<Rule<'_>> {
    finding.subject.as_ref()?;
    let cause = Some(finding.cause.as_str());
    let (shared, size_min) = match Kind::named(&finding.kind)? {
        // The kind is the cause, and the field `cause` has only an example.
        Kind::DirectoryFull | Kind::DirectoryUnwatched => (None, 2),
        // The evidence has the addresses.
        Kind::NameHasOneNode | Kind::NameLeadsNowhere => (Some(finding.evidence.as_str()), 2),
        Kind::DirectoryPeer
        | Kind::DirectoryIndex
        | Kind::ContainerUnavailable
        | Kind::ContainerRepaired => (cause, 2),
        // A few of these can fail in the same way by chance, and each has a next step of its own.
        Kind::CertificatePending
        | Kind::CertificateMissing
        | Kind::CertificateRenewalFailed
        | Kind::DomainNotServed
        | Kind::JobMissed
        | Kind::SinkFailing => (cause, 4),
        _ => return None,
    };
    (shared != Some("")).then_some(Rule { shared, size_min })
}

fn have_one_cause(first: &Finding, second: &Finding) -> bool {
    first.kind == second.kind
        && first.severity == second.severity
        && first.node == second.node
        && rule(first).is_some()
        && rule(first) == rule(second)
}

fn mention(first: &mut Finding, others: &[Finding]) {
    let subjects = others.iter().filter_map(|other| other.subject.as_deref());
    let named = Vec::from_iter(subjects.take(NAMED_MAX)).join(", ");
    let separator = if first.evidence.is_empty() { "" } else { "; " };
    first.fact = format!(
        "{} (and {} more with the same cause)",
        first.fact,
        others.len()
    );
    first.evidence = format!("{}{separator}it also affects {named}", first.evidence);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_with_the_same_dead_address_are_one_finding() {
        let dead = |name, address| {
            Finding::warning(Kind::NameLeadsNowhere, name)
                .subject(name)
                .evidence(address)
        };
        let grouped = group(vec![
            dead("a", "10.0.0.1"),
            dead("b", "10.0.0.2"),
            dead("c", "10.0.0.1"),
        ]);
        assert_eq!(grouped[0].fact, "a (and 1 more with the same cause)");
        assert_eq!(grouped[0].evidence, "10.0.0.1; it also affects c");
        assert_eq!(grouped[1..], [dead("b", "10.0.0.2")]);
    }

    #[test]
    fn other_nodes_and_independent_problems_stay_apart() {
        let count = |kind, nodes: &[&str]| {
            let finding = |(subject, node)| {
                Finding::warning(kind, "")
                    .about(node)
                    .subject(subject)
                    .cause("the same")
            };
            group(nodes.iter().enumerate().map(finding).collect()).len()
        };
        assert_eq!(count(Kind::DirectoryFull, &["n1", "n2", "n1"]), 2);
        assert_eq!(count(Kind::SinkFailing, &["n1"; 3]), 3);
        assert_eq!(count(Kind::SinkFailing, &["n1"; 4]), 1);
        assert_eq!(count(Kind::StateNotReplicated, &["n1"; 9]), 9);
    }
}
