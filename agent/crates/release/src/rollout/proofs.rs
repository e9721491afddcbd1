//! The stored result of a node's last `handover --test`. [`crate::proof`] writes it.
//!
//! The record's key is the node's id, which a replacement host may take over. That host inherits neither the proof nor
//! the failure, so the record also says which installation was tested.

use basic_agent_cluster::records::{RecordError, Records, Table};
use basic_agent_types::public::Proof;
use basic_membership::{JoinMark, Member};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The keys are the nodes.
pub(crate) const TABLE: Table = Table::new("agent.state.proofs");

#[derive(Serialize, Deserialize)]
pub(crate) struct Record {
    #[serde(flatten)]
    pub(crate) proof: Proof,
    /// When the tested installation joined the cluster. Earlier releases did not store it.
    pub(crate) joined: Option<JoinMark>,
}

impl Record {
    /// The proof, if it is about the installation that has `joined` then.
    pub(crate) fn about(self, joined: JoinMark) -> Option<Proof> {
        let is_same = if let Some(tested) = self.joined {
            tested == joined
        } else {
            let tested: Timestamp = self.proof.at.as_ref()?.parse().ok()?;
            u64::try_from(tested.as_millisecond()).is_ok_and(|time| time >= joined.0)
        };
        is_same.then_some(self.proof)
    }
}

/// Whether a member's last test has failed.
pub(crate) fn has_failed(records: &Records, member: &Member) -> Result<bool, RecordError> {
    let record = records.get::<Record>(TABLE, member.id.as_str())?;
    let proof = record.and_then(|record| record.about(member.metadata.joined));
    Ok(proof.is_some_and(|proof| !proof.causes.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_that_takes_over_an_id_has_not_been_tested() {
        for stored in [
            r#"{"node":"n2","at":"1970-01-01T00:00:05Z"}"#,
            r#"{"node":"n2","at":"2030-01-01T00:00:00Z","joined":1000}"#,
        ] {
            let about = |joined| {
                serde_json::from_str::<Record>(stored)
                    .unwrap()
                    .about(JoinMark(joined))
            };
            assert_eq!(about(1000), Some(serde_json::from_str(stored).unwrap()));
            assert_eq!(about(9000), None);
        }
    }
}
