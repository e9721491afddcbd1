//! The values in force, each with its origin.

use std::collections::BTreeMap;
use std::fmt;

use toml_edit::Value;

use super::family::Named;
use super::key::{AnyKey, KeyId};
use super::layer::Layer;
use super::origin::Origin;
use super::schema;
use super::sources::Sources;

/// The value in force of every key that has one, with its origin, in the order of the schema.
#[derive(Debug, Clone)]
pub struct Origins {
    pub(super) keys: Vec<Effective>,
    /// The values of each user-named table.
    pub(super) named: BTreeMap<Named, Vec<Effective>>,
    /// The sources and what they contained, for a reload.
    pub(super) sources: Sources,
    pub(super) layer: Layer,
}

/// One key, the value in force, and where it came from.
#[derive(Clone)]
pub(super) struct Effective {
    pub(super) key: &'static dyn AnyKey,
    /// For display: secrets are redacted.
    pub(super) value: Value,
    /// For writing a configuration file.
    pub(super) unredacted: Value,
    pub(super) origin: Origin,
}

impl Origins {
    /// Where the value of a key came from; none if the key is unset or there is no such key.
    pub fn of(&self, table: &str, name: &str) -> Option<&Origin> {
        let found = self.keys.iter().find(|effective| {
            let id = effective.key.id();
            id.table == table && id.name == name
        });
        found.map(|effective| &effective.origin)
    }

    /// Where the value of a key in a user-named table came from, such as the table `users` of
    /// `collections`.
    pub fn of_named(&self, family: &str, table: &str, name: &str) -> Option<&Origin> {
        let family = schema::family(family)?;
        let named = (family.name, table.to_owned());
        let mut effective = self.named.get(&named)?.iter();
        let found = effective.find(|effective| effective.key.id().name == name);
        found.map(|effective| &effective.origin)
    }

    pub(super) fn of_key(&self, id: KeyId) -> Option<&Origin> {
        self.of(id.table, id.name)
    }
}

impl fmt::Debug for Effective {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} = {} ({})", self.key.id(), self.value, self.origin)
    }
}
