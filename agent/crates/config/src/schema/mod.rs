//! The schema: every key with its kind, default, limits, flag and meaning, in the order in which it is shown.
//!
//! A key is declared in its table's file and read in `load.rs`. The file parser, environment variable names,
//! the flags of `run`, `config show` and `config default` are all derived from [`KEYS`], and from its
//! families ([`FAMILIES`]) for tables whose names the user chooses.

pub(super) mod alerts;
pub(super) mod api;
pub(super) mod app;
pub(super) mod backup;
mod collection;
pub(super) mod database;
pub(super) mod events;
pub(crate) mod files;
pub(super) mod gossip;
pub(super) mod job;
pub(super) mod log;
pub(super) mod node;
pub(super) mod peer;
pub(super) mod proxy;
pub(super) mod redis;
pub(super) mod replication;
mod route;
pub(super) mod scaling;
pub(super) mod sink;
pub(super) mod sync;
pub(super) mod traces;

use std::fmt;

use crate::family::FAMILIES;
use crate::value::{Raw, Setting, ValueError};

pub(super) use collection::{
    COLLECTION_DOCUMENT_MAX, COLLECTION_HISTORY, COLLECTION_HISTORY_AGE, COLLECTION_MERGE,
    COLLECTION_TTL, COLLECTIONS,
};
pub(super) use route::{
    ROUTE_ACCESS, ROUTE_HASH, ROUTE_REPEAT, ROUTE_RESPONSE_TIMEOUT, ROUTE_RETRY_STALLED,
    ROUTE_STRATEGY, ROUTES,
};

/// One key whose values are of type `T`.
pub(super) struct Key<T: 'static> {
    id: KeyId,
    initial: Initial,
    limits: Option<(T, T)>,
    flag: Option<&'static str>,
    doc: &'static str,
}

/// Table and name of a key. Displayed as in messages: `[peer] listen`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId {
    /// The table, such as `peer`.
    pub table: &'static str,
    /// The name within the table, such as `listen`.
    pub name: &'static str,
}

/// A key's value when it is not set.
#[derive(Debug, Clone, Copy)]
pub enum Initial {
    /// This value, written as an environment variable would hold it.
    Default(&'static str),
    /// No value; the example shows what one looks like.
    Unset {
        /// A value to show in the default file.
        example: &'static str,
    },
}

/// How the flag of a key is written on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlagShape {
    /// `--flag VALUE`, once.
    One,
    /// `--flag VALUE`, any number of times.
    Many,
    /// `--flag`, or `--flag=false` to override an earlier source.
    Switch,
}

/// A type-erased key.
pub trait AnyKey: Sync {
    /// Table and name.
    fn id(&self) -> KeyId;
    /// The value when the key is not set.
    fn initial(&self) -> Initial;
    /// The flag of `run` that sets it, with its dashes, if it has one of its own.
    fn flag(&self) -> Option<&'static str>;
    /// How that flag is written.
    fn flag_shape(&self) -> FlagShape;
    /// Its meaning, one sentence.
    fn doc(&self) -> &'static str;
    /// The minimum and maximum value, if it has limits.
    fn limits(&self) -> Option<(String, String)>;
    /// Validates a value and converts it to TOML.
    fn check(&self, raw: &Raw) -> Result<toml_edit::Value, ValueError>;
}

/// The tables, in the order in which they are shown.
static TABLES: &[&[&dyn AnyKey]] = &[
    node::KEYS,
    peer::KEYS,
    gossip::KEYS,
    app::KEYS,
    database::KEYS,
    redis::KEYS,
    api::KEYS,
    proxy::KEYS,
    replication::KEYS,
    sync::KEYS,
    backup::KEYS,
    scaling::KEYS,
    events::KEYS,
    log::KEYS,
    alerts::KEYS,
    traces::KEYS,
];

/// Every key outside the families.
pub static KEYS: &[&dyn AnyKey] = &{
    let mut keys = [TABLES[0][0]; count(TABLES)];
    let mut tables = TABLES;
    while let [earlier @ .., last] = tables {
        let (_, free) = keys.split_at_mut(count(earlier));
        free.split_at_mut(last.len()).0.copy_from_slice(last);
        tables = earlier;
    }
    keys
};

const fn count(tables: &[&[&dyn AnyKey]]) -> usize {
    match tables {
        [] => 0,
        [first, rest @ ..] => first.len() + count(rest),
    }
}

/// The key at `table` and `name`, if there is one.
pub(super) fn find(table: &str, name: &str) -> Option<&'static dyn AnyKey> {
    KEYS.iter()
        .copied()
        .find(|key| key.id().table == table && key.id().name == name)
}

/// The keys called `name`, wherever they are.
pub(super) fn homes(name: &str) -> impl Iterator<Item = KeyId> {
    let families = FAMILIES.into_iter().flat_map(|family| family.keys);
    let keys = KEYS.iter().chain(families);
    keys.map(|key| key.id()).filter(move |id| id.name == name)
}

/// The tables in the order in which they are shown. Those of the families come after them.
pub(super) fn tables() -> Vec<&'static str> {
    let mut tables: Vec<_> = KEYS.iter().map(|key| key.id().table).collect();
    tables.dedup();
    tables
}

/// The names of the keys of `table`.
pub(super) fn names(table: &str) -> impl Iterator<Item = &'static str> + Clone {
    KEYS.iter()
        .map(|key| key.id())
        .filter(move |id| id.table == table)
        .map(|id| id.name)
}

impl<T> Key<T> {
    const fn new(id: KeyId, initial: Initial, doc: &'static str) -> Self {
        Self {
            id,
            initial,
            limits: None,
            flag: None,
            doc,
        }
    }

    const fn with_flag(mut self, flag: &'static str) -> Self {
        self.flag = Some(flag);
        self
    }

    const fn within(mut self, min: T, max: T) -> Self
    where
        T: Copy,
    {
        self.limits = Some((min, max));
        self
    }
}

impl<T: Setting> Key<T> {
    /// Table and name.
    pub(super) fn id(&self) -> KeyId {
        self.id
    }

    /// The default value, in the syntax of an environment variable.
    pub(super) fn default(&self) -> Option<&'static str> {
        match self.initial {
            Initial::Default(text) => Some(text),
            Initial::Unset { .. } => None,
        }
    }

    /// Parses a value as this key's type and checks its limits.
    pub(super) fn parse(&self, raw: &Raw) -> Result<T, ValueError> {
        let value = match raw {
            Raw::Toml(value) => T::from_toml(value)?,
            Raw::Text(text) => T::from_text(text)?,
        };
        match &self.limits {
            // Written so that a float that is not a number is out of range too.
            Some((min, max)) if !(*min <= value && value <= *max) => Err(ValueError::OutOfRange {
                value: value.to_text(),
                min: min.to_text(),
                max: max.to_text(),
            }),
            _ => Ok(value),
        }
    }
}

impl<T: Setting> AnyKey for Key<T> {
    fn id(&self) -> KeyId {
        self.id
    }

    fn initial(&self) -> Initial {
        self.initial
    }

    fn flag(&self) -> Option<&'static str> {
        self.flag
    }

    fn flag_shape(&self) -> FlagShape {
        T::FLAG_SHAPE
    }

    fn doc(&self) -> &'static str {
        self.doc
    }

    fn limits(&self) -> Option<(String, String)> {
        self.limits
            .as_ref()
            .map(|(min, max)| (min.to_text(), max.to_text()))
    }

    fn check(&self, raw: &Raw) -> Result<toml_edit::Value, ValueError> {
        self.parse(raw).map(|value| value.to_toml())
    }
}

impl KeyId {
    /// The name of the variable that sets this key, such as `BASIC_AGENT_PEER_LISTEN`.
    pub(super) fn variable(self) -> String {
        format!("BASIC_AGENT_{}_{}", self.table, self.name).to_ascii_uppercase()
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}] {}", self.table, self.name)
    }
}
