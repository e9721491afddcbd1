//! Decides whether a deployment may start, and which nodes take part in which order. No IO.

use std::cmp::Reverse;
use std::time::Duration;

use basic_agent_types::deploy::SkippedNode;

use super::DeployError;
use crate::rollout::protocol::Fitness;
use crate::rollout::standing::Standing;

const VERSION_BYTES_MAX: usize = 200;

/// A member of the cluster, and its response to the check.
pub(crate) struct Candidate {
    pub(crate) node: String,
    pub(crate) is_witness: bool,
    pub(crate) is_serving: bool,
    pub(crate) standing: Standing,
    pub(crate) response: Response,
}

pub(crate) enum Response {
    Report(Box<Fitness>),
    /// Its agent has stopped in order. It has given up its vote, so it counts for no majority.
    Stopped,
    /// The membership has lost it.
    Down,
    /// It seems to be up, and the call has failed.
    Failed(String),
}

/// The nodes of a deployment.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    /// In the order of their updates. The one that serves most comes last.
    pub(crate) nodes: Vec<String>,
    pub(crate) skipped: Vec<SkippedNode>,
    pub(crate) changed_by_hand: Vec<String>,
    /// The nodes on which a change by hand would not be noticed.
    pub(crate) unchecked: Vec<String>,
    /// That of the node which serves most.
    pub(crate) trial_timeout: Option<Duration>,
}

/// With `overwrites`, code that was changed by hand is no reason to refuse.
pub(crate) fn admit(
    candidates: Vec<Candidate>,
    overwrites: bool,
) -> Result<Admission, DeployError> {
    require_majority(&candidates)?;
    let mut admission = Admission::default();
    let mut ranked = Vec::new();
    let mut changes = Vec::new();
    for candidate in candidates {
        let node = candidate.node;
        let fitness = match candidate.response {
            Response::Report(fitness) => fitness,
            Response::Failed(error) => {
                let text = format!("{node} does not respond: {error}");
                return Err(DeployError::Unfit(text));
            }
            Response::Stopped | Response::Down if candidate.is_witness => continue,
            Response::Stopped | Response::Down => {
                admission.skip(node, "is down");
                continue;
            }
        };
        if fitness.is_busy {
            return Err(DeployError::Busy(node));
        } else if let Some(problem) = fitness.problem {
            return Err(DeployError::Unfit(format!("{node}: {problem}")));
        } else if candidate.is_witness {
            continue;
        }
        if !fitness.changed_by_hand.is_empty() {
            let files = fitness.changed_by_hand.iter();
            let files = Vec::from_iter(files.map(|file| file.display().to_string()));
            changes.push(format!("on {node}, {}", files.join(", ")));
            admission.changed_by_hand.push(node.clone());
        }
        if fitness.is_passive {
            admission.skip(node, "is starting");
            continue;
        } else if fitness.lacks_fingerprint {
            admission.unchecked.push(node.clone());
        }
        let has_visitors = [!fitness.is_withdrawn, candidate.is_serving];
        let rank = Reverse(candidate.standing.lasting_rank());
        let rank = ((fitness.is_writer, rank), has_visitors);
        ranked.push(((rank, node), fitness.trial_timeout));
    }
    if !changes.is_empty() && !overwrites {
        return Err(DeployError::ChangedByHand(changes.join("; ")));
    }
    ranked.sort();
    let Some((_, trial_timeout)) = ranked.last() else {
        return Err(DeployError::Unfit("no node runs the app".to_owned()));
    };
    admission.trial_timeout = *trial_timeout;
    admission.nodes = ranked.into_iter().map(|((_, node), _)| node).collect();
    Ok(admission)
}

pub(crate) fn check_version(version: &str) -> Result<(), DeployError> {
    let is_text =
        (1..=VERSION_BYTES_MAX).contains(&version.len()) && !version.contains(char::is_control);
    if is_text && !version.starts_with('-') {
        return Ok(());
    }
    Err(DeployError::Invalid(
        "a version has 1 to 200 bytes without control characters, and does not begin with -",
    ))
}

impl Admission {
    fn skip(&mut self, node: String, reason: &str) {
        let reason = reason.to_owned();
        self.skipped.push(SkippedNode { node, reason });
    }
}

/// The other side of a partition must not be able to deploy too.
fn require_majority(candidates: &[Candidate]) -> Result<(), DeployError> {
    let responses = || candidates.iter().map(|candidate| &candidate.response);
    let reports = Vec::from_iter(responses().filter_map(|response| match response {
        Response::Report(fitness) => Some(fitness),
        _ => None,
    }));
    let expected = responses().filter(|response| !matches!(response, Response::Stopped));
    if 2 * reports.len() > expected.count() || reports.iter().any(|fitness| fitness.is_writer) {
        return Ok(());
    }
    Err(DeployError::Unfit(
        "neither the writer nor a majority of the nodes responds".to_owned(),
    ))
}

#[cfg(test)]
mod tests {
    use basic_agent_types::candidacy::{ConditionKind, Duty, NodeCondition};

    use super::*;

    fn candidate(node: &str, response: Response) -> Candidate {
        Candidate {
            node: node.to_owned(),
            is_witness: node == "witness",
            is_serving: false,
            standing: Standing {
                conditions: Vec::from_iter(
                    (node == "drained").then(|| NodeCondition::new(ConditionKind::Drained, "")),
                ),
                duty: Duty::Site,
            },
            response,
        }
    }

    fn reporting(node: &str, change: fn(&mut Fitness)) -> Candidate {
        let mut fitness = Box::default();
        change(&mut fitness);
        candidate(node, Response::Report(fitness))
    }

    #[test]
    fn the_writer_comes_last_and_every_other_node_with_the_app_is_updated_or_named() {
        let candidates = vec![
            reporting("n1", |fitness| fitness.is_writer = true),
            reporting("n2", |_| {}),
            reporting("n3", |fitness| fitness.is_passive = true),
            candidate("n4", Response::Stopped),
            candidate("n5", Response::Down),
            candidate("witness", Response::Down),
        ];
        let admission = admit(candidates, false).unwrap();
        assert_eq!(admission.nodes, ["n2", "n1"]);
        let skipped = Vec::from_iter(admission.skipped.iter().map(|skipped| &skipped.node));
        assert_eq!(skipped, ["n3", "n4", "n5"]);
    }

    #[test]
    fn the_new_version_is_tried_on_a_node_that_would_keep_the_role() {
        let candidates = vec![
            reporting("drained", |_| {}),
            reporting("n1", |fitness| fitness.is_writer = true),
            reporting("n2", |_| {}),
        ];
        assert_eq!(
            admit(candidates, false).unwrap().nodes,
            ["n2", "drained", "n1"]
        );
    }

    #[test]
    fn a_change_by_hand_is_overwritten_only_on_request() {
        let changed = || {
            vec![reporting("n1", |fitness| {
                fitness.changed_by_hand.push("a.py".into());
            })]
        };
        let refusal = admit(changed(), false).unwrap_err();
        assert!(matches!(refusal, DeployError::ChangedByHand(it) if it == "on n1, a.py"));
        assert_eq!(admit(changed(), true).unwrap().changed_by_hand, ["n1"]);
    }

    #[test]
    fn a_minority_and_a_failed_check_refuse() {
        for other in [Response::Down, Response::Failed(String::new())] {
            let candidates = vec![reporting("n1", |_| {}), candidate("n2", other)];
            assert!(matches!(
                admit(candidates, false),
                Err(DeployError::Unfit(_))
            ));
        }
    }

    #[test]
    fn a_version_is_any_text_that_cannot_pass_for_an_option() {
        for version in ["v1.2", "feature/梁", "a b; $(c)"] {
            assert!(check_version(version).is_ok(), "{version}");
        }
        for version in ["", "-rf", "--help", "a\nb", &"a".repeat(201)] {
            assert!(check_version(version).is_err(), "{version}");
        }
    }
}
