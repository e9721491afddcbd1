//! Audited operations on the whole replica: restore, repair, and resolving quarantined writes.
//!
//! Each is recorded before it changes anything and again when it ends, so callers must not cancel one.

mod quarantine;
mod restore;
mod verify;

use basic_sync::net::Handle;
use serde_json::Value;
use tracing::warn;

use crate::operations::{Actor, AuditLog};
use crate::scrub::Scrub;

pub use quarantine::QuarantineError;
pub use restore::{BadUpload, RestoreError};
pub use verify::RepairError;

/// Runs maintenance operations. Clones share the replica.
#[derive(Clone, Debug)]
pub struct Maintenance {
    replica: Handle,
    audit: AuditLog,
    scrub: Scrub,
}

impl Maintenance {
    /// `scrub` receives the results of comparisons.
    pub fn new(replica: Handle, audit: AuditLog, scrub: Scrub) -> Self {
        Self {
            replica,
            audit,
            scrub,
        }
    }

    /// The work is done and its start is on record, so a failure is only logged.
    async fn record_result(&self, action: &str, actor: &Actor, result: Value) {
        if let Err(error) = self.audit.note(action, actor, result).await {
            warn!(%error, action, "cannot write a result to the audit log");
        }
    }
}
