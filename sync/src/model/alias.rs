//! Aliases: the origins under which another cluster's writes are stored.
//!
//! A version vector says that a replica has *every* write in a range, but a link carries only some collections.
//! So an imported write keeps its clock and sequence number, and its origin is replaced by an alias that is specific
//! to the write's [scope](Key::scope). A range of an alias then means "every write of that origin in that scope",
//! whichever link brought it, and replicates within the cluster like any other range.
//!
//! The alias is the same in all clusters, and its own inverse given the scope. It differs from the origin only in
//! the epoch, so versions keep their order. Tallies and set tags keep the original origin: a write that is stored
//! under both names counts once.

use std::borrow::Cow;

use super::{Dot, Epoch, Key, Origin, Version};

/// No epoch has this bit: it would begin after the year 6429.
const ALIAS: u64 = 1 << 63;
/// The collections of shared configuration, whose keys begin with `TENANT/NAMESPACE/`.
const CONFIG: [&str; 2] = ["agent.config", "agent.config.content"];

impl Key {
    /// The smallest unit that a link can carry: the collection, or `agent.config/TENANT/NAMESPACE`.
    pub fn scope(&self) -> Cow<'_, str> {
        let collection = self.collection().as_str();
        if !CONFIG.contains(&collection) {
            return collection.into();
        }
        let parts: Vec<_> = self.name().split('/').take(2).collect();
        format!("{}/{}", CONFIG[0], parts.join("/")).into()
    }
}

impl Origin {
    /// Whether its writes came through a link.
    pub fn is_alias(self) -> bool {
        self.epoch.0 & ALIAS != 0
    }

    /// The alias of an origin in `key`'s scope, or the origin of an alias.
    pub(crate) fn twin(self, key: &Key) -> Self {
        let hash = blake3::hash(key.scope().as_bytes());
        let mask = u64::from_be_bytes(hash.as_bytes().as_chunks().0[0]) | ALIAS;
        Self {
            epoch: Epoch(self.epoch.0 ^ mask),
            ..self
        }
    }
}

impl Dot {
    /// The same write under its other name.
    pub(crate) fn twin(self, key: &Key) -> Self {
        Self {
            origin: self.origin.twin(key),
            ..self
        }
    }

    /// Whether a write with this dot may hold a tally or tag of `origin`.
    pub(crate) fn is_by(self, origin: Origin) -> bool {
        self.origin == origin || (self.origin.is_alias() && self.origin.replica == origin.replica)
    }
}

impl Version {
    /// The version that the write had in the cluster that made it.
    pub(crate) fn original(mut self, key: &Key) -> Self {
        if self.dot.origin.is_alias() {
            self.dot = self.dot.twin(key);
        }
        self
    }
}
