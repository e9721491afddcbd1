//! Decision documents and their combined effect.
//!
//! One document for each decision about a node, so that two operators who decide different things at the same time
//! do not overwrite each other: `{id}/drain`, `{id}/fail`, `{id}/weight`, `{id}/removed`. Lifting a decision
//! deletes its document. Every document records who requested it. Pure: documents in, directives out.

use basic_membership::{Directive, Directives, JoinMark, NodeId};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use basic_agent_types::audit::Order;

/// The maximum weight, the same as for `[app] weight`.
pub const WEIGHT_MAX: u32 = u16::MAX as u32;

/// Overrides the weight that a node announces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WeightOrder {
    /// The weight, up to [`WEIGHT_MAX`].
    pub weight: u32,
    /// Who requested it.
    #[serde(flatten)]
    pub order: Order,
}

/// A removal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovalOrder {
    /// The removal applies until the node joins with a later mark.
    pub joined: JoinMark,
    /// Who requested it.
    #[serde(flatten)]
    pub order: Order,
}

/// What a document in `agent.members` decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// No new requests.
    Drain,
    /// The node is treated as failed.
    Fail,
    /// The node's weight is overridden.
    Weight,
    /// The node is no longer a member.
    Removed,
}

/// A document that has no effect because it cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Misread {
    /// Its key.
    pub key: String,
    /// What is wrong with it.
    pub reason: String,
}

impl Kind {
    const ALL: [Kind; 4] = [Self::Drain, Self::Fail, Self::Weight, Self::Removed];

    fn suffix(self) -> &'static str {
        match self {
            Self::Drain => "drain",
            Self::Fail => "fail",
            Self::Weight => "weight",
            Self::Removed => "removed",
        }
    }

    /// The key of this decision about a node.
    pub fn key(self, id: &NodeId) -> String {
        format!("{id}/{}", self.suffix())
    }
}

/// Computes each node's directives from the documents of `agent.members`, and lists those that
/// cannot be parsed. Documents that are not decisions, such as server registrations, are skipped.
pub fn directives(documents: &[(String, Value)]) -> (Directives, Vec<Misread>) {
    let mut directives = Directives::new();
    let mut misread = Vec::new();
    for (key, document) in documents {
        let Some((id, kind)) = parse_key(key) else {
            continue;
        };
        match decide(
            directives.get(&id).copied().unwrap_or_default(),
            kind,
            document,
        ) {
            Ok(directive) => {
                directives.insert(id, directive);
            }
            Err(error) => misread.push(Misread {
                key: key.clone(),
                reason: error.to_string(),
            }),
        }
    }
    (directives, misread)
}

fn parse_key(key: &str) -> Option<(NodeId, Kind)> {
    let (id, suffix) = key.rsplit_once('/')?;
    let kind = Kind::ALL.into_iter().find(|kind| kind.suffix() == suffix)?;
    Some((id.parse().ok()?, kind))
}

/// The requester is only informational: a document without one still takes effect.
fn decide(
    mut directive: Directive,
    kind: Kind,
    document: &Value,
) -> Result<Directive, serde_json::Error> {
    #[derive(Deserialize)]
    struct Weight {
        weight: u16,
    }
    #[derive(Deserialize)]
    struct Removal {
        joined: JoinMark,
    }
    #[derive(Deserialize)]
    struct Anything {}
    match kind {
        Kind::Drain => {
            Anything::deserialize(document)?;
            directive.drain = true;
        }
        Kind::Fail => {
            Anything::deserialize(document)?;
            directive.failed = true;
        }
        Kind::Weight => directive.weight = Some(Weight::deserialize(document)?.weight.into()),
        Kind::Removed => directive.removed = Some(Removal::deserialize(document)?.joined),
    }
    Ok(directive)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn order() -> Order {
        Order {
            at: "2026-01-01T00:00:00Z".to_owned(),
            by: "liang".to_owned(),
            from: "127.0.0.1".to_owned(),
            on: "n1".to_owned(),
            why: Some("a new disk".to_owned()),
        }
    }

    fn id(text: &str) -> NodeId {
        text.parse().unwrap()
    }

    #[test]
    fn the_records_about_a_node_combine_into_one_directive() {
        let weight = WeightOrder {
            weight: 300,
            order: order(),
        };
        let removal = RemovalOrder {
            joined: JoinMark(7),
            order: order(),
        };
        let documents = [
            (Kind::Drain.key(&id("n1")), json!(order())),
            (Kind::Fail.key(&id("n1")), json!(order())),
            (Kind::Weight.key(&id("n1")), json!(weight)),
            (Kind::Removed.key(&id("n2")), json!(removal)),
            ("s1/server".to_owned(), json!({ "address": "10.0.0.9:80" })),
        ];
        let (directives, misread) = directives(&documents);
        assert_eq!(misread, []);
        assert_eq!(
            directives,
            Directives::from([
                (
                    id("n1"),
                    Directive {
                        drain: true,
                        failed: true,
                        weight: Some(300),
                        removed: None
                    }
                ),
                (
                    id("n2"),
                    Directive {
                        removed: Some(JoinMark(7)),
                        ..Directive::default()
                    }
                ),
            ])
        );
    }

    #[test]
    fn an_unreadable_record_has_no_effect_and_is_reported() {
        let documents = [
            ("n1/drain".to_owned(), json!(true)),
            ("n1/weight".to_owned(), json!({ "weight": 70_000 })),
            ("n2/weight".to_owned(), json!({ "share": 3 })),
            ("n2/removed".to_owned(), json!({ "joined": "yesterday" })),
            ("n3/drain".to_owned(), json!({})),
        ];
        let (directives, misread) = directives(&documents);
        let keys: Vec<&str> = misread.iter().map(|one| one.key.as_str()).collect();
        assert_eq!(keys, ["n1/drain", "n1/weight", "n2/weight", "n2/removed"]);
        let drained = Directive {
            drain: true,
            ..Directive::default()
        };
        assert_eq!(directives, Directives::from([(id("n3"), drained)]));
    }

    proptest! {
        #[test]
        fn the_order_of_the_documents_does_not_matter(seed in 0_usize..24, weight in 0_u32..=WEIGHT_MAX) {
            let mut documents = vec![
                ("n1/drain".to_owned(), json!(order())),
                ("n1/fail".to_owned(), json!(order())),
                ("n1/weight".to_owned(), json!({ "weight": weight })),
                ("n1/removed".to_owned(), json!({ "joined": 9 })),
            ];
            let expected = directives(&documents);
            documents.rotate_left(seed % 4);
            documents.swap(seed / 8, 3);
            prop_assert_eq!(directives(&documents), expected);
        }

        #[test]
        fn no_key_or_document_causes_a_panic(key in ".{0,40}", text in ".{0,40}", number: i64) {
            for document in [json!(text), json!(number), json!({ "weight": number, "joined": number }), json!(null)] {
                for key in [key.clone(), format!("{key}/weight"), "n1/removed".to_owned()] {
                    let _ = directives(&[(key, document.clone())]);
                }
            }
        }
    }
}
