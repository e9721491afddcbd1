//! Lists and resolves quarantined writes, whose documents may have been deleted in the meantime.
//!
//! These writes exist only on the node that made them, so both routes use the local store. A decision covers named
//! documents, or everything quarantined at that time. It runs in atomic, durable batches and continues if the
//! client disconnects. A write that its collection rejects stays quarantined, and the response gives the reason.
//! The audit log records the request beforehand and the result afterwards.

use std::collections::{BTreeMap, BTreeSet};

use basic_agent_types::quarantine::{
    ExportedAction, ExportedDecision, ExportedList, ExportedWrite, RefusedWrite,
};
use basic_agent_types::rfc3339_of_ms;
use basic_sync::model::document::Document;
use basic_sync::model::{Key, PeerId, ReplicaId};
use basic_sync::net::{Handle, ReadError, WriteError};
use basic_sync::protocol::Status;
use basic_sync::storage::Exported;
use serde_json::json;
use serde_json::value::RawValue;
use tokio::task::JoinError;
use tracing::info;

use super::Maintenance;
use crate::operations::Actor;
use crate::records::{RecordError, is_private};

/// Number of writes read per page.
const PAGE: usize = 1000;
/// Number of writes resolved per transaction.
const BATCH: usize = 64;
/// Maximum number of rejected writes listed in a response.
const REFUSED_MAX: usize = 100;

/// Why quarantined writes were not resolved.
#[derive(Debug, thiserror::Error)]
pub enum QuarantineError {
    /// A named document has no quarantined write.
    #[error("no write of {0} is quarantined on this node; nothing was changed")]
    NotFound(String),
    /// The audit log cannot be written; nothing was changed.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// The replica refused a write; earlier ones remain.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// The store cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The task that reads the store failed.
    #[error(transparent)]
    Join(#[from] JoinError),
}

impl Maintenance {
    /// One page of quarantined writes. Blocks while the disk is read.
    pub fn quarantined(&self, from: u64, limit: usize) -> Result<ExportedList, ReadError> {
        let (page, more) = self.replica.exported(from, limit)?;
        let names = names(&self.replica.status().borrow());
        Ok(ExportedList {
            total: self.replica.exported_count()?,
            items: page.iter().map(|one| describe(one, &names)).collect(),
            next: page.last().filter(|_| more).map(|last| last.number + 1),
        })
    }

    /// Resolves the quarantined writes of the `wanted` documents, or all.
    pub async fn resolve(
        self,
        choice: ExportedAction,
        wanted: Option<BTreeSet<String>>,
        actor: Actor,
    ) -> Result<ExportedDecision, QuarantineError> {
        let chosen = chosen(&self.replica, wanted.as_ref()).await?;
        let action = match choice {
            ExportedAction::Write => "write-exported",
            ExportedAction::Drop => "drop-exported",
        };
        let begun = json!({ "writes": chosen.len(), "decision": "begun" });
        self.audit.note(action, &actor, begun).await?;
        let mut decided = ExportedDecision::default();
        let outcome = all_of(&self.replica, choice, &chosen, &mut decided).await;
        decided.left = self.replica.exported_count()?;
        let after = json!({
            "decision": if outcome.is_ok() { "carried out" } else { "broken off" },
            "written": decided.written,
            "dropped": decided.dropped,
            "refused": decided.refused,
        });
        info!(%after, "quarantined writes resolved");
        self.record_result(action, &actor, after).await;
        outcome?;
        Ok(decided)
    }
}

/// The quarantined writes of the `wanted` documents, or all of them.
async fn chosen(
    replica: &Handle,
    wanted: Option<&BTreeSet<String>>,
) -> Result<Vec<(u64, Key)>, QuarantineError> {
    let replica = replica.clone();
    let names = wanted.cloned();
    let reading = tokio::task::spawn_blocking(move || {
        let (mut chosen, mut from, mut more) = (Vec::new(), 0, true);
        while more {
            let (page, rest) = replica.exported(from, PAGE)?;
            more = rest && !page.is_empty();
            from = page.last().map_or(from, |last| last.number + 1);
            let page = page.into_iter().map(|one| (one.number, one.delta.key));
            let is_named = |key: &Key| {
                names
                    .as_ref()
                    .is_none_or(|names| names.contains(&full(key)))
            };
            chosen.extend(page.filter(|(_, key)| is_named(key)));
        }
        Ok::<_, ReadError>(chosen)
    });
    let chosen = reading.await??;
    let found: BTreeSet<String> = chosen.iter().map(|(_, key)| full(key)).collect();
    let mut missing = wanted
        .into_iter()
        .flatten()
        .filter(|name| !found.contains(*name));
    match missing.next() {
        Some(name) => {
            let name: String = name.chars().take(100).collect();
            Err(QuarantineError::NotFound(name))
        }
        None => Ok(chosen),
    }
}

/// Resolves the writes in batches. A rejected batch is retried one write at a time.
async fn all_of(
    replica: &Handle,
    choice: ExportedAction,
    chosen: &[(u64, Key)],
    decided: &mut ExportedDecision,
) -> Result<(), WriteError> {
    for batch in chosen.chunks(BATCH) {
        match one_batch(replica, choice, batch, decided).await {
            Err(WriteError::Refused(_)) => {}
            outcome => {
                outcome?;
                continue;
            }
        }
        for one in batch.chunks(1) {
            match one_batch(replica, choice, one, decided).await {
                Err(WriteError::Refused(refused)) => {
                    refuse(decided, &one[0].1, &refused.to_string());
                }
                outcome => outcome?,
            }
        }
    }
    Ok(())
}

async fn one_batch(
    replica: &Handle,
    choice: ExportedAction,
    batch: &[(u64, Key)],
    decided: &mut ExportedDecision,
) -> Result<(), WriteError> {
    let numbers = batch.iter().map(|(number, _)| *number).collect();
    replica
        .decide(numbers, choice == ExportedAction::Write)
        .await?;
    let count = u64::try_from(batch.len()).unwrap_or(u64::MAX);
    match choice {
        ExportedAction::Write => decided.written += count,
        ExportedAction::Drop => decided.dropped += count,
    }
    Ok(())
}

fn names(status: &Status) -> BTreeMap<ReplicaId, PeerId> {
    let lines = status.roster.iter();
    lines
        .map(|line| (line.replica, line.name.clone()))
        .collect()
}

fn full(key: &Key) -> String {
    format!("{}/{}", key.collection(), key.name())
}

fn refuse(decided: &mut ExportedDecision, key: &Key, reason: &str) {
    decided.refused += 1;
    if decided.refusals.len() < REFUSED_MAX {
        decided.refusals.push(RefusedWrite {
            collection: key.collection().to_string(),
            key: key.name().to_owned(),
            reason: reason.to_owned(),
        });
    }
}

fn describe(one: &Exported, names: &BTreeMap<ReplicaId, PeerId>) -> ExportedWrite {
    let Exported { number, delta } = one;
    let version = delta.write.version;
    let replica = version.dot.origin.replica;

    let has_value = delta.write.parts.iter().any(|part| part.value.is_some());
    let document = Document::from_writes(vec![delta.write.clone()]).unwrap_or_default();
    let value = document
        .value(0)
        .filter(|_| !is_private(delta.key.collection().as_str()))
        .and_then(|text| String::from_utf8(text.to_vec()).ok());
    ExportedWrite {
        number: *number,
        node: names.get(&replica).map(ToString::to_string),
        replica: replica.to_string(),
        collection: delta.key.collection().to_string(),
        key: delta.key.name().to_owned(),
        date: rfc3339_of_ms(version.clock.millis()),
        op: if has_value { "write" } else { "delete" }.into(),
        value: value.and_then(|text| RawValue::from_string(text).ok()),
    }
}
