//! Access tokens and tenants. Both are replicated records, cached in memory for the request path.

mod quota;
mod tenants;
mod tokens;

pub use quota::{QuotaError, Reservation};
pub use tenants::{Account, OpenWatch, Tenants};
pub use tokens::{Token, TokenError, Tokens};

use std::time::Duration;

use basic_agent_types::audit::AuditEntry;
use serde_json::Value;

use crate::operations::{Actor, AuditLog};
use crate::records::{Changes, RecordError};

/// Keeps a cache current. A failed reload is retried, since it may hide a revocation.
async fn follow(mut changes: Changes, reload: impl Fn() -> Result<(), RecordError>) {
    loop {
        while let Err(error) = reload() {
            tracing::warn!(%error, "cannot reload tokens or tenants");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        changes.changed().await;
    }
}

fn audit_entry(audit: &AuditLog, action: &str, actor: &Actor, after: Value) -> AuditEntry {
    let order = audit.order(actor);
    AuditEntry {
        action: action.to_owned(),
        node: order.on.clone(),
        order,
        before: Value::Null,
        after,
    }
}
