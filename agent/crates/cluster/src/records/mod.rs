//! The agents' own records: typed documents in reserved collections of the replicated store.
//!
//! Operator decisions, audit entries, keys and probe results are JSON documents in collections whose names start
//! with [`RESERVED_PREFIX`]. They replicate, merge and persist like other documents, but the data API does not let
//! clients write them. This module reads and writes them as serialisable values, and signals local and replicated
//! changes ([`Changes`]).
//!
//! A write can be refused like any other, and then changes nothing. A document that cannot be parsed, because a
//! newer agent wrote it, gives [`RecordError::Unintelligible`] when read by key. A collection scan skips it with
//! one warning.

mod batch;
mod changes;
pub mod shared_files;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use basic_sync::model::document::Revision;
use basic_sync::model::{Change, Collection, InvalidName, Key, Version};
use basic_sync::net::{Handle, ReadError, WriteError};
use basic_sync::protocol::{AckTarget, Operation, WriteRefused};
use basic_sync::storage::state::Page;
use bytes::Bytes;
use dashmap::DashSet;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tracing::warn;

pub use batch::Batch;
pub use changes::{Changes, Updates};

use changes::Signals;

use basic_agent_types::RESERVED_PREFIX;

/// Number of documents read per page.
const PAGE: usize = 500;
/// Maximum number of unparsable documents remembered as already logged.
const MENTIONED_MAX: usize = 1024;

/// A reserved collection that holds the agents' own records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum System {
    /// Operator decisions about nodes, one document each, and the registrations of servers without
    /// an agent.
    Members,
    /// The audit log.
    Audit,
    /// Sealed secrets.
    Keys,
    /// Probe results for servers without an agent.
    Probes,
    /// Heartbeats that show which agents can write their probe results.
    Probers,
    /// Sync tasks and their status.
    Tasks,
    /// Task data that is staged but not yet written.
    TaskData,
    /// Load-balancing overrides for all proxies.
    Proxy,
    /// The database's preferred writer and the nodes' id offsets. No rows.
    Database,
}

/// A record could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The key is invalid.
    #[error(transparent)]
    Key(#[from] InvalidName),
    /// The store cannot be read.
    #[error("the agents' records cannot be read")]
    Read(#[from] ReadError),
    /// The write was refused, or its outcome is unknown.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// The value has no JSON form; nothing was written.
    #[error("the record {collection}/{key} cannot be written as JSON")]
    Encode {
        /// The name of the collection.
        collection: &'static str,
        /// The key.
        key: String,
        /// What is wrong with it.
        source: serde_json::Error,
    },
    /// The document cannot be parsed; another version of the agent may have written it.
    #[error("the record {collection}/{key} cannot be parsed; did a newer agent write it?")]
    Unintelligible {
        /// The name of the collection.
        collection: &'static str,
        /// The key.
        key: String,
        /// What is wrong with it.
        source: serde_json::Error,
    },
}

/// Access to the records. Clones share it.
#[derive(Clone)]
pub struct Records {
    replica: Handle,
    signals: Arc<Signals>,
    mentioned: Arc<DashSet<(String, Version)>>,
}

impl System {
    /// All of them.
    pub const ALL: [System; 9] = [
        Self::Members,
        Self::Audit,
        Self::Keys,
        Self::Probes,
        Self::Probers,
        Self::Tasks,
        Self::TaskData,
        Self::Proxy,
        Self::Database,
    ];

    /// The name of the collection.
    pub fn name(self) -> &'static str {
        match self {
            Self::Members => "agent.members",
            Self::Audit => "agent.audit",
            Self::Keys => "agent.keys",
            Self::Probes => "agent.probes",
            Self::Probers => "agent.probers",
            Self::Tasks => "agent.tasks",
            Self::TaskData => "agent.task-data",
            Self::Proxy => "agent.proxy",
            Self::Database => "agent.database",
        }
    }

    /// Looks up a collection by name.
    pub fn named(name: &str) -> Option<System> {
        Self::ALL.into_iter().find(|system| system.name() == name)
    }

    /// Whether the collection describes one cluster's nodes, secrets or work, so that a restore
    /// skips it. A task's effect is already in the documents, and restoring the task would run it
    /// again.
    pub fn is_bound(self) -> bool {
        match self {
            Self::Members
            | Self::Keys
            | Self::Probes
            | Self::Probers
            | Self::Tasks
            | Self::TaskData
            | Self::Database => true,
            Self::Audit | Self::Proxy => false,
        }
    }
}

/// A reserved collection: a [`System`], or one that a feature declares as a constant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Table(&'static str);

impl Table {
    /// `name` begins with `agent.`; with `agent.state.` if a restore must leave the collection alone.
    pub const fn new(name: &'static str) -> Self {
        Self(name)
    }

    /// The name of the collection.
    pub fn name(self) -> &'static str {
        self.0
    }

    fn key(self, name: &str) -> Result<Key, InvalidName> {
        Key::new(Collection::new(self.name())?, name)
    }
}

impl From<System> for Table {
    fn from(system: System) -> Self {
        Self(system.name())
    }
}

/// Whether a collection describes one running cluster, so that a restore skips it.
pub fn is_bound(collection: &str) -> bool {
    collection.starts_with("agent.state.")
        || System::named(collection).is_some_and(System::is_bound)
}

/// Whether a collection is hidden under its stored name: the keys, every feature's records, and tenants' documents.
pub fn is_private(collection: &str) -> bool {
    collection.starts_with(RESERVED_PREFIX)
        && System::named(collection).is_none_or(|system| system == System::Keys)
}

impl fmt::Debug for Records {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Records").finish_non_exhaustive()
    }
}

impl Records {
    /// Returns the records of a replica, and the future that signals their changes until the
    /// replica stops.
    pub fn new(replica: Handle) -> (Records, impl Future<Output = ()> + Send + 'static) {
        let signals = Arc::new(Signals::default());
        let signalling = changes::signal(replica.clone(), Arc::clone(&signals));
        let records = Records {
            replica,
            signals,
            mentioned: Arc::default(),
        };
        (records, signalling)
    }

    pub(crate) fn replica(&self) -> &Handle {
        &self.replica
    }

    /// Reads a record from the local replica.
    ///
    /// # Errors
    /// [`RecordError`].
    pub fn get<T: DeserializeOwned>(
        &self,
        table: impl Into<Table>,
        key: &str,
    ) -> Result<Option<T>, RecordError> {
        Ok(self.find(table, key)?.map(|(value, _)| value))
    }

    /// Reads a record and its revision.
    ///
    /// # Errors
    /// [`RecordError`].
    pub fn find<T: DeserializeOwned>(
        &self,
        table: impl Into<Table>,
        key: &str,
    ) -> Result<Option<(T, Revision)>, RecordError> {
        let table = table.into();
        let entry = self.replica.entry(&table.key(key)?)?;
        let found = entry.and_then(|entry| Some((entry.value?, entry.revision)));
        let Some((document, revision)) = found else {
            return Ok(None);
        };
        let decoded = serde_json::from_slice(&document);
        decoded
            .map(|value| Some((value, revision)))
            .map_err(|source| RecordError::Unintelligible {
                collection: table.name(),
                key: key.to_owned(),
                source,
            })
    }

    /// The JSON text that is kept under this key.
    ///
    /// # Errors
    /// [`RecordError`].
    pub fn text(&self, table: impl Into<Table>, key: &str) -> Result<Option<Bytes>, RecordError> {
        let table = table.into();
        let entry = self.replica.entry(&table.key(key)?)?;
        Ok(entry.and_then(|entry| entry.value))
    }

    /// Every record of a collection, in key order. Records that cannot be parsed are skipped.
    ///
    /// # Errors
    /// [`RecordError::Read`].
    pub fn all<T: DeserializeOwned>(
        &self,
        table: impl Into<Table>,
    ) -> Result<Vec<(String, T)>, RecordError> {
        self.some(table, |_: &T| true)
    }

    /// The records that satisfy `is_wanted`, in key order. The others are not kept in memory.
    ///
    /// # Errors
    /// [`RecordError::Read`].
    pub fn some<T: DeserializeOwned>(
        &self,
        table: impl Into<Table>,
        is_wanted: impl Fn(&T) -> bool,
    ) -> Result<Vec<(String, T)>, RecordError> {
        self.with_prefix(table, "", is_wanted)
    }

    /// The records whose keys begin with `prefix` and that satisfy `is_wanted`.
    pub fn with_prefix<T: DeserializeOwned>(
        &self,
        table: impl Into<Table>,
        prefix: &str,
        is_wanted: impl Fn(&T) -> bool,
    ) -> Result<Vec<(String, T)>, RecordError> {
        let table = table.into();
        let collection = Collection::new(table.name())?;
        let mut found = Vec::new();
        let mut after: Option<String> = None;
        loop {
            let Page {
                documents, more, ..
            } = self
                .replica
                .documents(&collection, prefix, after.as_deref(), PAGE)?;
            after = documents.last().map(|last| last.key.name().to_owned());
            let parsed = documents.iter().filter_map(|change| self.parse(change));
            found.extend(parsed.filter(|(_, value)| is_wanted(value)));
            if !more || after.is_none() {
                return Ok(found);
            }
        }
    }

    /// Writes a record; returns when it is durable here.
    ///
    /// # Errors
    /// [`RecordError`].
    pub async fn put<T: Serialize>(
        &self,
        table: impl Into<Table>,
        key: &str,
        value: &T,
    ) -> Result<(), RecordError> {
        let batch = Batch::default().put(table, key, value)?;
        self.write(batch).await
    }

    /// Like [`Records::put`], and waits up to `limit` until that many other nodes have stored it. Returns whether they have.
    ///
    /// # Errors
    /// [`RecordError`].
    pub async fn put_with_copies<T: Serialize>(
        &self,
        table: Table,
        key: &str,
        value: &T,
        copies: usize,
        limit: Duration,
    ) -> Result<bool, RecordError> {
        let operations = Batch::default().put(table, key, value)?.into_operations();
        let acks = AckTarget::Peers(copies);
        Ok(self.replica.write(operations, acks, limit).await?.complete)
    }

    /// Deletes a record, and returns whether it existed.
    ///
    /// # Errors
    /// [`RecordError`].
    pub async fn delete(&self, table: impl Into<Table>, key: &str) -> Result<bool, RecordError> {
        match self.write(Batch::default().delete(table, key)?).await {
            Ok(()) => Ok(true),
            Err(RecordError::Write(WriteError::Refused(WriteRefused::NotFound(_)))) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Applies a batch atomically. An empty batch succeeds immediately.
    ///
    /// # Errors
    /// [`RecordError`]; deleting a missing record gives [`WriteRefused::NotFound`].
    pub async fn write(&self, batch: Batch) -> Result<(), RecordError> {
        self.commit(batch).await.map(drop)
    }

    /// Applies a batch atomically, and returns the new revisions in the batch's order.
    ///
    /// # Errors
    /// As for [`Records::write`].
    pub async fn commit(&self, batch: Batch) -> Result<Vec<Revision>, RecordError> {
        let operations: Vec<Operation> = batch.into_operations();
        if operations.is_empty() {
            return Ok(Vec::new());
        }
        let written = self
            .replica
            .write(operations, AckTarget::Local, Duration::ZERO)
            .await;
        // Callers need only the reason, not which operation of the batch was refused.
        match written {
            Ok(receipt) => Ok(receipt.revisions),
            Err(WriteError::Refused(refused)) => {
                Err(WriteError::Refused(refused.reason().clone()).into())
            }
            Err(other) => Err(other.into()),
        }
    }

    /// Subscribes to a collection's future changes, both local and replicated.
    pub fn changes(&self, table: impl Into<Table>) -> Changes {
        self.signals.of(table.into(), &self.replica)
    }

    /// Follows the records that are written to a collection, here or on another node.
    pub fn updates(&self, table: impl Into<Table>) -> Updates {
        Updates {
            records: self.clone(),
            table: table.into(),
            watch: None,
            has_failed: false,
        }
    }

    /// `None` for a deletion or a record that cannot be parsed.
    fn parse<T: DeserializeOwned>(&self, change: &Change) -> Option<(String, T)> {
        let version = change.entry.revision.version;
        let parsed = serde_json::from_slice(change.entry.value.as_ref()?);
        let value = parsed.inspect_err(|error| self.mention(&change.key, version, error));
        Some((change.key.name().to_owned(), value.ok()?))
    }

    fn mention(&self, key: &Key, version: Version, error: &serde_json::Error) {
        let mentioned = &self.mentioned;
        if mentioned.len() >= MENTIONED_MAX {
            mentioned.clear();
        }
        if mentioned.insert((format!("{key:?}"), version)) {
            warn!(record = ?key, %error, "ignoring a record that cannot be parsed; did a newer agent write it?");
        }
    }
}

#[cfg(test)]
mod tests;
