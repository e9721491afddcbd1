//! The audit log: who decided what, when, from where and why.
//!
//! Each decision is one replicated document in `agent.audit`. Keys start with the time, so key order is
//! chronological. The newest [`ENTRIES_MAX`] are retained; the node that adds an entry deletes the excess.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use basic_agent_types::audit::{AuditEntry, Order};
use basic_membership::NodeId;
use serde_json::Value;
use tracing::{info, warn};

use crate::records::{Batch, RecordError, Records, System};

/// Maximum number of entries retained.
const ENTRIES_MAX: usize = 10_000;
/// Maximum number of entries deleted by one pruning pass; the next pass deletes the rest.
const PRUNED_MAX: usize = 256;
/// Pruning reads the whole log, so only one in this many additions does it.
const PRUNE_EVERY: u32 = 128;
/// Maximum length of an operator's name, in characters.
const BY_MAX: usize = 100;
/// Maximum length of a reason, in characters.
const WHY_MAX: usize = 500;

/// Who made a request, as claimed by the client, and from which address.
#[derive(Debug, Clone)]
pub struct Actor {
    by: Option<String>,
    from: Option<IpAddr>,
    why: Option<String>,
}

/// A field is too long for the audit log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("\"{field}\" has {count} characters; at most {most} are allowed")]
pub struct ActorError {
    /// The field's name.
    pub field: &'static str,
    /// Its length in characters.
    pub count: usize,
    /// The maximum length.
    pub most: usize,
}

/// The audit log. Clones share it.
#[derive(Clone)]
pub struct AuditLog {
    records: Records,
    own: NodeId,
    /// Distinguishes the entries that this agent writes within one millisecond.
    number: Arc<AtomicU32>,
}

impl fmt::Debug for AuditLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AuditLog").finish_non_exhaustive()
    }
}

impl Actor {
    /// Creates an actor. Empty strings count as absent.
    ///
    /// # Errors
    /// [`ActorError`].
    pub fn new(
        by: Option<&str>,
        from: Option<IpAddr>,
        why: Option<&str>,
    ) -> Result<Self, ActorError> {
        Ok(Self {
            by: words("by", by, BY_MAX)?,
            from,
            why: words("why", why, WHY_MAX)?,
        })
    }

    /// Uses `name` as the default for an unnamed actor on this machine.
    pub(super) fn or_named(&self, name: &str) -> Self {
        let is_here = self.from.is_none_or(|from| from.is_loopback());
        let by = self.by.clone();
        let by = by.or_else(|| is_here.then(|| name.to_owned()));
        Self { by, ..self.clone() }
    }
}

fn words(
    field: &'static str,
    text: Option<&str>,
    most: usize,
) -> Result<Option<String>, ActorError> {
    let text = text.map(str::trim).filter(|text| !text.is_empty());
    match text.map(|text| text.chars().count()) {
        Some(count) if count > most => Err(ActorError { field, count, most }),
        _ => Ok(text.map(str::to_owned)),
    }
}

impl AuditLog {
    /// Creates the log for the agent on node `own`.
    pub fn new(records: Records, own: NodeId) -> Self {
        Self {
            records,
            own,
            number: Arc::default(),
        }
    }

    /// Describes a request that `actor` makes to this agent now.
    pub fn order(&self, actor: &Actor) -> Order {
        let unknown = || "unknown".to_owned();
        Order {
            at: humantime::format_rfc3339_millis(SystemTime::now()).to_string(),
            by: actor.by.clone().unwrap_or_else(unknown),
            from: actor.from.map_or_else(unknown, |from| from.to_string()),
            on: self.own.to_string(),
            why: actor.why.clone(),
        }
    }

    /// Atomically writes a decision's changes and its audit entry. Then logs the decision and
    /// prunes the oldest entries beyond the limit.
    ///
    /// # Errors
    /// [`RecordError`]; nothing was recorded.
    pub async fn write(&self, changes: Batch, entry: &AuditEntry) -> Result<(), RecordError> {
        let number = self.number.fetch_add(1, Ordering::Relaxed);
        let batch = changes.put(System::Audit, &self.key(number), entry)?;
        self.records.write(batch).await?;
        let Order { by, from, why, .. } = &entry.order;
        info!(
            action = entry.action,
            node = entry.node,
            by,
            from,
            why,
            "operator decision recorded"
        );
        if number.is_multiple_of(PRUNE_EVERY)
            && let Err(error) = self.prune(ENTRIES_MAX).await
        {
            // The entry is already stored. A later write prunes again.
            warn!(%error, "old audit records could not be deleted");
        }
        Ok(())
    }

    /// Records the progress of an action that `actor` requested from this agent. The entry has no
    /// previous state.
    ///
    /// # Errors
    /// [`RecordError`]; nothing was recorded.
    pub async fn note(&self, action: &str, actor: &Actor, after: Value) -> Result<(), RecordError> {
        self.note_about(&self.own.to_string(), action, actor, after)
            .await
    }

    /// Like [`AuditLog::note`], for an action that concerns `node`.
    ///
    /// # Errors
    /// [`RecordError`]; nothing was recorded.
    pub async fn note_about(
        &self,
        node: &str,
        action: &str,
        actor: &Actor,
        after: Value,
    ) -> Result<(), RecordError> {
        let entry = AuditEntry {
            action: action.to_owned(),
            node: node.to_owned(),
            order: self.order(actor),
            before: Value::Null,
            after,
        };
        self.write(Batch::default(), &entry).await
    }

    /// The newest entries first, at most `limit`, of one node or of all. Blocks while the disk is read.
    ///
    /// # Errors
    /// [`RecordError`].
    pub fn newest(&self, node: Option<&str>, limit: usize) -> Result<Vec<AuditEntry>, RecordError> {
        let entries = self.records.all::<AuditEntry>(System::Audit)?;
        let entries = entries.into_iter().rev().map(|(_, entry)| entry);
        let wanted = entries.filter(|entry| node.is_none_or(|node| entry.node == node));
        Ok(wanted.take(limit).collect())
    }

    fn key(&self, number: u32) -> String {
        let since = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        format!("{:015}-{number:08x}-{}", since.as_millis(), self.own)
    }

    async fn prune(&self, most: usize) -> Result<(), RecordError> {
        let records = self.records.clone();
        let reading = tokio::task::spawn_blocking(move || {
            records.all::<serde::de::IgnoredAny>(System::Audit)
        });
        // The panic hook has already reported a panic in the reader.
        let Ok(found) = reading.await else {
            return Ok(());
        };
        let keys: Vec<String> = found?.into_iter().map(|(key, _)| key).collect();
        let over = keys.len().saturating_sub(most).min(PRUNED_MAX);
        // Separate writes, because another node may have deleted some meanwhile.
        let deletions = keys
            .iter()
            .take(over)
            .map(|key| self.records.delete(System::Audit, key));
        futures_util::future::try_join_all(deletions)
            .await
            .map(drop)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::records;

    fn log() -> AuditLog {
        AuditLog::new(records(), "n1".parse().unwrap())
    }

    fn entry(log: &AuditLog, node: &str, number: usize) -> AuditEntry {
        let from = "127.0.0.1".parse().ok();
        let actor = Actor::new(Some(" liang "), from, Some("")).unwrap();
        AuditEntry {
            action: "drain".to_owned(),
            node: node.to_owned(),
            order: log.order(&actor),
            before: json!(number),
            after: json!(number + 1),
        }
    }

    #[tokio::test]
    async fn audit_entries_are_listed_newest_first_and_the_oldest_are_evicted() {
        let log = log();
        for number in 0..6 {
            let node = if number % 2 == 0 { "n2" } else { "n3" };
            log.write(Batch::default(), &entry(&log, node, number))
                .await
                .unwrap();
        }
        let numbers = |node, limit| -> Vec<Value> {
            let entries = log.newest(node, limit).unwrap();
            entries.into_iter().map(|entry| entry.before).collect()
        };
        assert_eq!(numbers(None, 4), [5, 4, 3, 2]);
        assert_eq!(numbers(Some("n2"), 4), [4, 2, 0]);
        log.prune(2).await.unwrap();
        assert_eq!(numbers(None, 4), [5, 4]);
        log.prune(2).await.unwrap();
        assert_eq!(numbers(None, 4), [5, 4]);
    }

    #[tokio::test]
    async fn an_audit_entry_is_written_atomically_with_its_changes() {
        let log = log();
        let changes = Batch::default()
            .delete(System::Members, "n2/drain")
            .unwrap();
        assert!(log.write(changes, &entry(&log, "n2", 0)).await.is_err());
        assert_eq!(log.newest(None, 1).unwrap(), []);
    }

    #[tokio::test]
    async fn an_audit_entry_has_its_author_and_source_and_omits_absent_fields() {
        let log = log();
        let entry = serde_json::to_value(entry(&log, "n2", 0)).unwrap();
        assert_eq!(entry["by"], "liang");
        assert_eq!(entry["from"], "127.0.0.1");
        assert_eq!(entry["on"], "n1");
        assert_eq!(entry.get("why"), None);
        assert!(entry["at"].as_str().unwrap().ends_with('Z'), "{entry}");
    }

    #[test]
    fn oversized_audit_fields_are_refused_with_their_limit() {
        let error = Actor::new(None, None, Some(&"梁".repeat(WHY_MAX + 1))).unwrap_err();
        assert_eq!((error.field, error.most), ("why", WHY_MAX));
        assert!(Actor::new(Some(&"b".repeat(BY_MAX)), None, Some(&"梁".repeat(WHY_MAX))).is_ok());
    }
}
