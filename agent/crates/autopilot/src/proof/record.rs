//! The stored result of a node's last test. No IO.
//!
//! The record's key is the node's id, which a replacement host may take over. That host inherits neither the proof nor
//! the failure, so the record also says which installation was tested.

use basic_agent_api_types::public::Proof;
use basic_membership::JoinMark;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    #[serde(flatten)]
    pub(super) proof: Proof,
    /// When the tested installation joined the cluster. Earlier releases did not store it.
    pub(super) joined: Option<JoinMark>,
}

impl Record {
    /// The proof, if it is about the installation that has `joined` then.
    pub(super) fn about(self, joined: JoinMark) -> Option<Proof> {
        let is_same = if let Some(tested) = self.joined {
            tested == joined
        } else {
            let tested: Timestamp = self.proof.at.as_ref()?.parse().ok()?;
            u64::try_from(tested.as_millisecond()).is_ok_and(|time| time >= joined.0)
        };
        is_same.then_some(self.proof)
    }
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
