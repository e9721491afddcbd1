//! Each node's candidacy as the writer, and the choice of a successor for a handover.

use basic_agent_config::WITNESS_LABEL;
use basic_agent_types::candidacy::{ConditionKind, Duty, NodeCandidacy, NodeCondition};
use basic_agent_types::database::DatabaseStatus;
use basic_database_types::{Code, Error, NodeReport, State};

use super::Writer;

impl Writer {
    /// The conditions of each node that has data, with those of its store in `status`, and its rank as the writer.
    pub fn candidates(&self, status: &DatabaseStatus) -> Vec<NodeCandidacy> {
        let conditions = &self.conditions;
        let mut candidates = Vec::new();
        for member in conditions.cluster().members().iter() {
            let report = status
                .report
                .nodes
                .iter()
                .find(|report| report.node == member.id.as_str());
            if report.is_some()
                || member.state.is_running() && !member.metadata.labels.contains_key(WITNESS_LABEL)
            {
                let mut all = conditions.of(member);
                all.extend(report.and_then(of_store));
                candidates.push(NodeCandidacy::new(member.id.as_str(), all, self.duty));
            }
        }
        candidates
    }

    /// What this cluster's writer does.
    pub fn duty(&self) -> Duty {
        self.duty
    }
}

fn of_store(report: &NodeReport) -> Option<NodeCondition> {
    let full = report
        .problems
        .iter()
        .find(|problem| problem.code == Code::Full);
    Some(match (report.state, full) {
        (State::Unreachable, _) => {
            NodeCondition::new(ConditionKind::Unreachable, "it is unreachable")
        }
        (_, Some(full)) => NodeCondition::new(ConditionKind::DiskFull, &full.message),
        (State::Ready, None) => return None,
        _ => NodeCondition::new(ConditionKind::NotInSync, "its database is not in sync"),
    })
}

/// `able` has the nodes that the election prefers, the best first.
pub(super) fn choose_successor(
    wanted: Option<&str>,
    able: &[String],
    status: &DatabaseStatus,
    candidates: &[NodeCandidacy],
) -> Result<String, Error> {
    let refuse = |code, message: String| {
        Err(Error::new(code, message)
            .next("see `basic-agent status`, and repeat the command once the cause is gone"))
    };
    let missing = &status.failover.waiting_for;
    let is_writer = |node: &str| status.report.writer.as_deref() == Some(node);
    let nodes = || {
        status
            .report
            .nodes
            .iter()
            .map(|report| report.node.as_str())
    };
    let reason = |node: &str| match candidates.iter().find(|candidate| candidate.node == node) {
        // The node's conditions may not have arrived yet.
        Some(candidate) => candidate.reason.as_deref().unwrap_or(
            "its agent declines the role, and `basic-agent status` on its host says why",
        ),
        None => "it is unreachable",
    };
    match wanted {
        Some(node) if is_writer(node) || able.iter().any(|other| other == node) => {
            Ok(node.to_owned())
        }
        None if !able.is_empty() => Ok(able[0].clone()),
        Some(node) if !nodes().any(|other| other == node) => {
            let message = format!("no running node named {node} has a copy of the data");
            Err(Error::new(Code::NotFound, message).next("`basic-agent members` lists the nodes"))
        }
        _ if !missing.is_empty() => refuse(
            Code::NoWriter,
            format!(
                "the writer cannot be changed by a vote while this node cannot reach {}",
                missing.join(", ")
            ),
        ),
        Some(node) => refuse(
            Code::Redundancy,
            format!("{node} cannot become the writer: {}", reason(node)),
        ),
        None => {
            let reasons = nodes()
                .filter(|node| !is_writer(node))
                .map(|node| format!("; {node}: {}", reason(node)));
            refuse(
                Code::Redundancy,
                format!(
                    "no other node can become the writer{}",
                    String::from_iter(reasons)
                ),
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use basic_database_types::{Failover, Report};

    use super::*;

    #[test]
    fn a_handover_goes_only_to_a_preferred_node_and_a_refusal_names_its_reason() {
        let node = |name: &str| NodeReport {
            node: name.to_owned(),
            ..NodeReport::default()
        };
        let report = Report {
            writer: Some("n1".to_owned()),
            nodes: ["n1", "n2", "n3"].map(node).into(),
            ..Report::default()
        };
        let status = DatabaseStatus::new(report, Failover::default());
        let able = ["n3".to_owned()];
        let differs = NodeCondition::new(ConditionKind::CodeDiffers, "its code differs");
        let candidates = [NodeCandidacy::new("n2", vec![differs], Duty::Site)];
        let attempt =
            |wanted, able: &[String]| choose_successor(wanted, able, &status, &candidates);
        let choose = |wanted, able: &[String]| attempt(wanted, able).map_err(|error| error.code);
        assert_eq!(choose(None, &able).as_deref(), Ok("n3"));
        assert_eq!(choose(Some("n3"), &able).as_deref(), Ok("n3"));
        assert_eq!(choose(Some("n1"), &able).as_deref(), Ok("n1"));
        assert_eq!(choose(Some("n2"), &able), Err(Code::Redundancy));
        assert_eq!(choose(Some("n9"), &able), Err(Code::NotFound));
        assert_eq!(choose(None, &[]), Err(Code::Redundancy));
        assert_eq!(
            attempt(Some("n2"), &able).unwrap_err().message,
            "n2 cannot become the writer: its code differs"
        );
        assert_eq!(
            attempt(None, &[]).unwrap_err().message,
            "no other node can become the writer; n2: its code differs; n3: it is unreachable"
        );
    }
}
