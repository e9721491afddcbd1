//! Which changes a replica collects for its watchers.

use std::collections::BTreeSet;

use crate::model::Collection;

/// The collections that have watchers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Watched {
    /// All collections.
    All,
    /// Only these collections.
    Only(BTreeSet<Collection>),
}

impl Watched {
    /// Whether a collection is watched; for `None`, whether all are.
    pub fn includes(&self, collection: Option<&Collection>) -> bool {
        match self {
            Self::All => true,
            Self::Only(some) => collection.is_some_and(|one| some.contains(one)),
        }
    }
}

/// Combines the watchers' subscriptions, where `None` means all collections.
impl FromIterator<Option<Collection>> for Watched {
    fn from_iter<I: IntoIterator<Item = Option<Collection>>>(wanted: I) -> Self {
        let only: Option<BTreeSet<Collection>> = wanted.into_iter().collect();
        only.map_or(Self::All, Self::Only)
    }
}
