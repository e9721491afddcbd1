//! The part of the handle that links between clusters use.

use std::sync::Arc;

use tokio::sync::watch;

use super::{Handle, ReadError};
use crate::link::{Batch, Export, Filter, Spread};
use crate::model::Frontier;
use crate::protocol::{Operation, Policies};

/// Scopes that refuse client writes, each with the reason.
pub(super) type ReadOnly = Vec<(Filter, Arc<str>)>;

impl Handle {
    /// Reads [`Export::next`] from this replica. Blocks.
    pub fn export(&self, export: &mut Export, bytes: usize) -> Result<Option<Batch>, ReadError> {
        Ok(export.next(&*self.storage, bytes)?)
    }

    /// Runs [`Spread::update`] on this replica.
    pub fn spread(&self, spread: &mut Spread, received_ms: u64) -> Result<u64, ReadError> {
        Ok(spread.update(&*self.storage, received_ms)?)
    }

    /// Changes with every commit that extends an origin's gapless range.
    pub fn commits(&self) -> watch::Receiver<Frontier> {
        self.reached.clone()
    }

    /// The collections' policies.
    pub fn policies(&self) -> &Policies {
        &self.policies
    }

    /// Replaces the set of scopes in which [`Handle::write`] is refused. Each comes with its reason.
    pub fn set_read_only(&self, scopes: Vec<(Filter, Arc<str>)>) {
        *self.read_only.write() = scopes;
    }

    pub(super) fn read_only_reason(&self, operations: &[Operation]) -> Option<Arc<str>> {
        let scopes = self.read_only.read();
        let touches = |filter: &Filter| operations.iter().any(|one| filter.covers(&one.key));
        let (_, reason) = scopes.iter().find(|(filter, _)| touches(filter))?;
        Some(reason.clone())
    }
}
