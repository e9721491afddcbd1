//! Verifies and repairs the replicas of all nodes.

use basic_agent_types::duration_ms;
use basic_agent_types::verify::{
    ComparedNode, DifferingKey, DifferingPart, Hold, KeyName, KeyRemedy, TableFault, Verification,
};
use basic_sync::model::document::Part;
use basic_sync::net::{Finding, NodeReport, Outcome, Repair, Report, VerifyError, VerifyOptions};
use basic_sync::storage::records;
use basic_sync::verify::{Fault, FaultKind, PartDifference, PartState, Reason};
use serde_json::json;
use tracing::info;

use super::Maintenance;
use crate::operations::Actor;
use crate::records::{RecordError, is_private};

/// Maximum length of a value in a report, in characters.
const VALUE_MAX: usize = 200;

/// Why a repair did not run.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The audit log cannot be written; nothing was changed.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// The comparison failed.
    #[error(transparent)]
    Verify(#[from] VerifyError),
}

impl Maintenance {
    /// Compares the replicas or plans a repair. Use [`Self::repair`] for options that change data.
    pub async fn verify(&self, options: VerifyOptions) -> Result<Verification, VerifyError> {
        let plans = matches!(options.repair, Repair::Plan);
        let report = self.replica.verify(options).await?;
        if !plans {
            self.scrub.learn(&report);
        }
        Ok(verification(&report))
    }

    /// Repairs the replicas.
    pub async fn repair(
        self,
        options: VerifyOptions,
        actor: Actor,
    ) -> Result<Verification, RepairError> {
        let begun = json!({ "repair": "begun" });
        self.audit.note("repair-data", &actor, begun).await?;
        let outcome = self.replica.verify(options).await;
        let after = match &outcome {
            Ok(report) => {
                self.scrub.learn(report);
                json!({
                    "repair": "ended",
                    "differing": report.differing,
                    "mended": report.mended,
                    "tables_mended": report.nodes.iter().map(|node| node.mended).sum::<u64>(),
                })
            }
            Err(error) => json!({ "repair": "not done", "reason": error.to_string() }),
        };
        info!(%after, "data repair finished");
        self.record_result("repair-data", &actor, after).await;
        Ok(verification(&outcome?))
    }
}

fn verification(report: &Report) -> Verification {
    let names: Vec<String> = report
        .nodes
        .iter()
        .map(|node| node.node.to_string())
        .collect();
    let findings = report.findings.iter();
    let undecided = report.undecided_keys.iter();
    Verification {
        equal: report.is_clean(),
        complete: report.complete,
        took_ms: duration_ms(report.took),
        nodes: report.nodes.iter().map(compared_node).collect(),
        differing: report.differing,
        differences: findings.map(|one| differing_key(one, &names)).collect(),
        undecided: report.undecided,
        undecided_keys: undecided.map(|key| key_name(key)).collect(),
        in_flight: report.in_flight,
        mended: report.mended,
    }
}

fn compared_node(node: &NodeReport) -> ComparedNode {
    ComparedNode {
        id: node.node.to_string(),
        compared: node.failed.is_none(),
        error: node.failed.clone(),
        documents: node.documents,
        rows: node.rows,
        digest_right: node.digest_right,
        faulty: node.faulty,
        faults: node.faults.iter().map(table_fault).collect(),
        mended: node.mended,
    }
}

fn table_fault(fault: &Fault) -> TableFault {
    let name = (!fault.key.is_empty()).then(|| key_name(&fault.key));
    let (collection, key) = name.map(|name| (name.collection, name.key)).unzip();
    TableFault {
        kind: match fault.kind {
            FaultKind::KeyUnreadable => "key-unreadable",
            FaultKind::EntryUnreadable => "document-unreadable",
            FaultKind::DotMissing => "write-not-in-index",
            FaultKind::DotStray => "index-without-write",
            FaultKind::VectorLacks => "write-not-in-vector",
            FaultKind::FeedMissing => "change-not-in-feed",
            FaultKind::FeedStray => "feed-without-change",
            FaultKind::FeedHole => "feed-position-missing",
            FaultKind::RowUnreadable => "index-unreadable",
            FaultKind::Digest => "digest-wrong",
        }
        .into(),
        collection,
        key,
        write: fault.dot.map(|dot| format!("{}:{}", dot.origin, dot.seq)),
        position: (fault.position > 0).then_some(fault.position),
    }
}

/// Decodes a stored key. An invalid one is converted lossily to text.
fn key_name(key: &[u8]) -> KeyName {
    match records::decode_key(key) {
        Ok(key) => KeyName {
            collection: key.collection().to_string(),
            key: key.name().to_owned(),
        },
        Err(_) => KeyName {
            collection: String::new(),
            key: String::from_utf8_lossy(key).into_owned(),
        },
    }
}

fn differing_key(finding: &Finding, names: &[String]) -> DifferingKey {
    let key = key_name(&finding.difference.key);
    let parts = finding.difference.parts.iter();
    let mut parts: Vec<_> = parts.map(|part| differing_part(part, names)).collect();
    if is_private(&key.collection) {
        for hold in parts.iter_mut().flat_map(|part| &mut part.holds) {
            hold.value = None;
        }
    }
    let name = |node: &usize| names.get(*node).cloned();
    DifferingKey {
        key,
        parts,
        remedy: finding.remedy.as_ref().map(|remedy| KeyRemedy {
            nodes: remedy.nodes.iter().filter_map(name).collect(),
            reason: remedy
                .reason
                .map(|reason| match reason {
                    Reason::Merged => "merged",
                    Reason::Sound => "sound",
                    Reason::Majority => "majority",
                    Reason::Hash => "hash",
                    Reason::Forgotten => "forgotten",
                })
                .map(str::to_owned),
            outcome: match remedy.outcome {
                Outcome::Planned => "planned",
                Outcome::Mended => "mended",
                Outcome::Open => "open",
                Outcome::Impossible => "impossible",
                Outcome::Doubtful => "doubtful",
            }
            .into(),
        }),
    }
}

fn differing_part(difference: &PartDifference, names: &[String]) -> DifferingPart {
    let (part, name) = match &difference.part {
        None => ("row", None),
        Some(Part::Root) => ("document", None),
        Some(Part::Field(name)) => ("field", Some(name.to_string())),
        Some(Part::Tally(origin)) => ("count", Some(origin.to_string())),
        Some(Part::Reset(origin)) => ("reset", Some(origin.to_string())),
        Some(Part::Set) => ("set", None),
        Some(Part::Element(tag)) => {
            let dot = tag.dot;
            let name = format!("{}:{}:{}", dot.origin, dot.seq, tag.index);
            ("element", Some(name))
        }
        Some(Part::Expiry) => ("expiry", None),
    };
    let readable = difference.part.is_none();
    let states = difference.states.iter().zip(names);
    let holds = states.filter_map(|(state, node)| Some(hold(state.as_ref()?, node, readable)));
    DifferingPart {
        part: part.into(),
        name,
        holds: holds.collect(),
    }
}

fn hold(state: &PartState, node: &str, of_row: bool) -> Hold {
    let (state, value, version) = match state {
        PartState::Absent if of_row => ("readable", None, None),
        PartState::Absent => ("absent", None, None),
        PartState::Damaged => ("unreadable", None, None),
        PartState::Is(version, None) => ("removed", None, Some(version.to_string())),
        PartState::Is(version, Some(value)) => {
            let text = String::from_utf8_lossy(value);
            let shown: String = text.chars().take(VALUE_MAX).collect();
            ("value", Some(shown), Some(version.to_string()))
        }
    };
    Hold {
        node: node.to_owned(),
        state: state.into(),
        value,
        version,
    }
}

#[cfg(test)]
mod tests {
    use basic_sync::model::document::Revision;
    use basic_sync::model::{Collection, Key};
    use basic_sync::verify::Difference;

    use super::*;

    #[test]
    fn reports_omit_the_values_of_private_collections() {
        let revision: Revision = "1c9-0123456789abcdef0123456789abcdef-7-3".parse().unwrap();
        let shown = ["users", "agent.state.tokens", "agent.t.shop.users"].map(|name| {
            let key = Key::new(Collection::new(name).unwrap(), "k").unwrap();
            let states = vec![Some(PartState::Is(revision.version, Some("secret".into())))];
            let parts = vec![PartDifference {
                part: Some(Part::Root),
                states,
            }];
            let difference = Difference {
                key: records::encode_key(&key).into(),
                parts,
            };
            let finding = Finding {
                difference,
                remedy: None,
            };
            json!(differing_key(&finding, &["n1".into()]))
                .to_string()
                .contains("secret")
        });
        assert_eq!(shown, [true, false, false]);
    }
}
