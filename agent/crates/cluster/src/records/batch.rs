//! Records that are written together.

use std::time::Duration;

use basic_sync::model::InvalidName;
use basic_sync::model::document::Action;
use basic_sync::protocol::{Condition, Operation};
use bytes::Bytes;
use serde::Serialize;

use super::{RecordError, Table};

/// Writes and deletions that are applied atomically; see [`Records::write`](super::Records::write).
#[derive(Debug, Default)]
pub struct Batch {
    operations: Vec<Operation>,
}

impl Batch {
    /// Adds a record write.
    ///
    /// # Errors
    /// [`RecordError::Key`], [`RecordError::Encode`].
    pub fn put<T: Serialize>(
        mut self,
        table: impl Into<Table>,
        key: &str,
        value: &T,
    ) -> Result<Self, RecordError> {
        let table = table.into();
        let operation = Operation::new(table.key(key)?, encode(table, key, value)?);
        self.operations.push(operation);
        Ok(self)
    }

    /// Adds a conditional record write. If the condition fails, the whole batch is rejected.
    ///
    /// # Errors
    /// [`RecordError::Key`], [`RecordError::Encode`].
    pub fn put_if<T: Serialize>(
        mut self,
        table: impl Into<Table>,
        key: &str,
        value: &T,
        condition: Condition,
    ) -> Result<Self, RecordError> {
        let table = table.into();
        let mut operation = Operation::new(table.key(key)?, encode(table, key, value)?);
        operation.condition = condition;
        self.operations.push(operation);
        Ok(self)
    }

    /// Adds a write of a record that expires after `ttl`.
    ///
    /// # Errors
    /// [`RecordError::Key`], [`RecordError::Encode`].
    pub fn put_for<T: Serialize>(
        mut self,
        table: impl Into<Table>,
        key: &str,
        value: &T,
        ttl: Duration,
    ) -> Result<Self, RecordError> {
        let table = table.into();
        let mut operation = Operation::new(table.key(key)?, encode(table, key, value)?);
        operation.ttl = Some(ttl);
        self.operations.push(operation);
        Ok(self)
    }

    /// Adds a write of JSON text, which is stored verbatim.
    ///
    /// # Errors
    /// [`InvalidName`].
    pub fn put_text(
        mut self,
        table: impl Into<Table>,
        key: &str,
        text: Bytes,
    ) -> Result<Self, InvalidName> {
        let table = table.into();
        let operation = Operation::new(table.key(key)?, Action::Put(text));
        self.operations.push(operation);
        Ok(self)
    }

    /// Adds an operation on a client document.
    pub fn document(mut self, operation: Operation) -> Self {
        self.operations.push(operation);
        self
    }

    /// Adds the deletion of a record, which must exist.
    ///
    /// # Errors
    /// [`InvalidName`].
    pub fn delete(mut self, table: impl Into<Table>, key: &str) -> Result<Self, InvalidName> {
        let table = table.into();
        self.operations
            .push(Operation::new(table.key(key)?, Action::Delete));
        Ok(self)
    }

    pub(super) fn into_operations(self) -> Vec<Operation> {
        self.operations
    }
}

fn encode<T: Serialize>(
    table: impl Into<Table>,
    key: &str,
    value: &T,
) -> Result<Action, RecordError> {
    let table = table.into();
    let document = serde_json::to_vec(value).map_err(|source| RecordError::Encode {
        collection: table.name(),
        key: key.to_owned(),
        source,
    })?;
    Ok(Action::Put(document.into()))
}
