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
pub(super) mod compose;
pub(super) mod database;
pub(super) mod databases;
pub(super) mod deploy;
pub(super) mod events;
pub(crate) mod files;
pub(super) mod gossip;
pub(super) mod job;
pub(super) mod log;
pub(super) mod node;
pub(super) mod peer;
pub(super) mod process;
pub(super) mod proxy;
pub(super) mod public;
pub(super) mod redis;
pub(super) mod replication;
mod route;
pub(super) mod scaling;
pub(super) mod service;
pub(super) mod sink;
pub(super) mod stores;
pub(super) mod sync;
pub(super) mod traces;

use crate::family::Family;
use crate::key::{AnyKey, KeyId};

pub(super) use collection::{
    COLLECTION_DOCUMENT_MAX, COLLECTION_HISTORY, COLLECTION_HISTORY_AGE, COLLECTION_MERGE,
    COLLECTION_TTL, COLLECTIONS,
};
pub(super) use route::{
    ROUTE_ACCESS, ROUTE_HASH, ROUTE_REPEAT, ROUTE_RESPOND, ROUTE_RESPONSE_TIMEOUT,
    ROUTE_RETRY_STALLED, ROUTE_STRATEGY, ROUTES,
};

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
    deploy::KEYS,
    compose::KEYS,
    public::KEYS,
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

/// All families, in display order.
pub(super) static FAMILIES: [&Family; 10] = [
    &databases::DATABASES,
    &COLLECTIONS,
    &ROUTES,
    &files::FILES,
    &sink::SINKS,
    &service::SERVICES,
    &stores::STORES,
    &job::JOBS,
    &alerts::RULES,
    &alerts::RECEIVERS,
];

/// The family of this name.
pub(super) fn family(name: &str) -> Option<&'static Family> {
    FAMILIES.into_iter().find(|family| family.name == name)
}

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
