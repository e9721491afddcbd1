//! Replication of chosen scopes between clusters. Sans-IO.
//!
//! A link keeps no queue and no cursor. Imported writes are stored under aliases (`model/alias.rs`), so the
//! receiver's version vector says what it still needs, on every node. The sender reads the rest with an [`Export`].
//! The receiver checks each [`Batch`] against the link's [`Filter`] and applies it like a part of a backup. A
//! [`Hold`] keeps tombstones until the other cluster no longer needs them.

mod export;
mod hold;

use serde::{Deserialize, Serialize};
use thiserror::Error;

pub use export::Export;
pub(crate) use hold::Holds;
pub use hold::{Checkpoint, HOLDS, Hold, Spread};

use crate::model::{Delta, Key, VersionVector};

/// A set of [scopes](Key::scope), as patterns that may end in `*`. A leading `!` excludes. The longest match decides.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter(pub Vec<String>);

/// Writes for another cluster, and what it may claim once it has them and all earlier batches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The writes, under their aliases.
    pub changes: Vec<Delta>,
    /// Ranges of those aliases.
    pub claim: VersionVector,
}

/// The sender broke the link's rules. Nothing was changed.
#[derive(Debug, Error)]
pub enum Violation {
    /// A write is not in the filter.
    #[error("it sent data of {0}, which the link does not include")]
    OutsideFilter(String),
    /// A write or claim could be mistaken for one of this cluster, or for one of another scope.
    #[error("it sent a write or a claim under an invalid origin")]
    Origin,
}

impl Filter {
    /// Whether a scope is in the set.
    pub fn includes(&self, scope: &str) -> bool {
        let matches = self.0.iter().filter_map(|rule| {
            let pattern = rule.trim_start_matches('!');
            let fits = match pattern.strip_suffix('*') {
                Some(prefix) => scope.starts_with(prefix),
                None => scope == pattern,
            };
            fits.then_some((pattern.len(), pattern.len() == rule.len()))
        });
        matches.max().is_some_and(|(_, included)| included)
    }

    /// Whether a key's scope is in the set.
    pub fn covers(&self, key: &Key) -> bool {
        self.includes(&key.scope())
    }
}

impl Batch {
    /// Checks a received batch.
    pub fn check(&self, filter: &Filter) -> Result<(), Violation> {
        if let Some(change) = self.changes.iter().find(|one| !filter.covers(&one.key)) {
            return Err(Violation::OutsideFilter(change.key.scope().into_owned()));
        }
        let origins = self.changes.iter().map(|change| change.dot().origin);
        let origins: std::collections::BTreeSet<_> = origins.collect();
        let valid = origins.iter().all(|origin| origin.is_alias())
            && (self.claim.iter()).all(|(origin, _)| origins.contains(&origin));
        valid.then_some(()).ok_or(Violation::Origin)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::document::Document;
    use crate::model::{Collection, Dot, Epoch, Origin, ReplicaId, Timestamp, Version};

    fn filter(rules: &[&str]) -> Filter {
        Filter(rules.iter().map(ToString::to_string).collect())
    }

    fn change(collection: &str, name: &str, aliased: bool) -> Delta {
        let key = Key::new(Collection::new(collection).unwrap(), name).unwrap();
        let origin = Origin {
            replica: ReplicaId([1; 16]),
            epoch: Epoch(7),
        };
        let dot = Dot { origin, seq: 1 };
        let version = Version {
            clock: Timestamp(1),
            dot: if aliased { dot.twin(&key) } else { dot },
        };
        let write = Document::of_root(version, None).into_writes().remove(0);
        Delta { key, write }
    }

    #[test]
    fn the_longest_pattern_decides() {
        let filter = filter(&[
            "*",
            "!agent.*",
            "agent.t.acme.*",
            "agent.config/default/web",
        ]);
        for (collection, name, included) in [
            ("users", "a", true),
            ("agent.keys", "a", false),
            ("agent.t.acme.users", "a", true),
            ("agent.t.acme2.users", "a", false),
            ("agent.config.content", "default/web/nginx.conf/1", true),
            ("agent.config", "default/web2/nginx.conf/1", false),
        ] {
            let key = change(collection, name, true).key;
            assert_eq!(filter.covers(&key), included, "{key:?}");
        }
    }

    #[test]
    fn a_batch_outside_its_filter_or_under_a_native_origin_is_refused() {
        let check = |change: Delta, claimed: Delta| {
            let mut claim = VersionVector::default();
            claim.insert(claimed.dot());
            let changes = vec![change];
            Batch { changes, claim }.check(&filter(&["users"]))
        };
        let (user, order) = (change("users", "a", true), change("orders", "a", true));
        let native = change("users", "a", false);
        check(user.clone(), user.clone()).unwrap();
        let outside = check(order.clone(), order.clone());
        assert!(matches!(outside, Err(Violation::OutsideFilter(scope)) if scope == "orders"));
        for (change, claimed) in [(&native, &native), (&user, &native), (&user, &order)] {
            let refused = check(change.clone(), claimed.clone());
            assert!(matches!(refused, Err(Violation::Origin)));
        }
    }
}
