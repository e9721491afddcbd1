//! Merges a backup into the replica.
//!
//! A restore verifies each frame before merging it, so a corrupt frame changes nothing. Earlier frames stay merged,
//! as if a peer had sent them. A partial restore is safe to leave or to retry from the start, and the response
//! reports its progress.
//!
//! Records about one cluster's nodes and secrets ([`records::is_bound`]) are not restored: "n2 is removed" would
//! stop a new n2, and no node could decrypt the keys. These writes are not marked as seen either, so a returning
//! node of the old cluster still replicates them.

use std::time::Duration;

use basic_agent_types::restore::Restored;
use basic_agent_types::rfc3339_of_ms;
use basic_sync::backup::{Item, Manifest, Reader};
use basic_sync::model::{Delta, VersionVector};
use basic_sync::net::WriteError;
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use serde_json::json;
use tokio::time::timeout;
use tracing::{info, warn};

use super::Maintenance;
use crate::operations::Actor;
use crate::records::{self, RecordError, Table};

/// How long the next bytes of an upload may take.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of skipped writes that are tracked individually.
const LEFT_OUT_MAX: u64 = 65_536;

/// Why a restore stopped.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The upload is unusable. The text says how much was merged before.
    #[error("{1}")]
    Upload(BadUpload, String),
    /// The audit log cannot be written; nothing was changed.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// The replica refused a write; earlier ones remain.
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// What is wrong with an upload.
#[derive(Clone, Copy, Debug)]
pub enum BadUpload {
    /// It stalled.
    TimedOut,
    /// It is truncated or corrupt.
    Corrupt,
    /// It has too many node records.
    TooLarge,
    /// It has records that the caller may not write.
    Forbidden,
}

/// A restore in progress.
struct Restore {
    maintenance: Maintenance,
    actor: Actor,
    forbidden: &'static [Table],
    reader: Reader,
    restored: Restored,
    left_out: VersionVector,
    /// Whether the start has been written to the audit log.
    is_recorded: bool,
}

impl Maintenance {
    /// Merges the backup that `body` yields. Stops before the first write to a `forbidden` table.
    pub async fn restore<E>(
        self,
        actor: Actor,
        forbidden: &'static [Table],
        body: impl Stream<Item = Result<Bytes, E>> + Unpin,
    ) -> Result<Restored, RestoreError> {
        let mut restore = Restore {
            maintenance: self.clone(),
            actor,
            forbidden,
            reader: Reader::new(None),
            restored: Restored::default(),
            left_out: VersionVector::default(),
            is_recorded: false,
        };
        let outcome = restore.merge(body).await;
        let restored = restore.restored;
        if restore.is_recorded {
            let after = json!({
                "restore": if outcome.is_ok() { "ended" } else { "broken off" },
                "taken_in": restored.taken_in,
                "superseded": restored.superseded,
                "exported": restored.exported,
            });
            self.record_result("restore", &restore.actor, after).await;
        }
        outcome?;
        info!(cluster = %restored.cluster, node = %restored.node, taken = %restored.taken, taken_in = restored.taken_in, known = restored.known, deleted = restored.deleted, exported = restored.exported, superseded = restored.superseded, left_out = restored.left_out, "backup restored");
        Ok(restored)
    }
}

impl Restore {
    async fn merge<E>(
        &mut self,
        mut body: impl Stream<Item = Result<Bytes, E>> + Unpin,
    ) -> Result<(), RestoreError> {
        loop {
            let Ok(next) = timeout(IDLE_TIMEOUT, body.next()).await else {
                return Err(self.bad(BadUpload::TimedOut, "timed out receiving the backup"));
            };
            match next {
                None => {
                    return self
                        .reader
                        .finish()
                        .map_err(|error| self.bad(BadUpload::Corrupt, error));
                }
                Some(Err(_)) => {
                    return Err(self.bad(
                        BadUpload::Corrupt,
                        "the backup ended before it was complete",
                    ));
                }
                Some(Ok(bytes)) => self.reader.push(&bytes),
            }
            while let Some(piece) = self.next_piece()? {
                self.take(piece).await?;
            }
        }
    }

    fn next_piece(&mut self) -> Result<Option<Item>, RestoreError> {
        let piece = self.reader.next_piece();
        let piece = piece.map_err(|error| self.bad(BadUpload::Corrupt, error))?;
        Ok(piece.map(|piece| piece.item))
    }

    async fn take(&mut self, item: Item) -> Result<(), RestoreError> {
        match item {
            Item::Manifest(Manifest {
                cluster,
                node,
                began_ms,
                ..
            }) => {
                let begun = json!({
                    "restore": "begun",
                    "cluster": cluster,
                    "node": node,
                    "taken": rfc3339_of_ms(began_ms),
                });
                match self
                    .maintenance
                    .audit
                    .note("restore", &self.actor, begun)
                    .await
                {
                    // The block applies to new writes. A restore merges old ones, so it continues.
                    Err(RecordError::Write(WriteError::HeldBack(reason))) => {
                        warn!(%reason, "cannot write a restore to the audit log");
                    }
                    recorded => {
                        recorded?;
                        self.is_recorded = true;
                    }
                }
                info!(%cluster, %node, "restore started");
                self.restored.cluster = cluster;
                self.restored.node = node;
                Ok(())
            }
            Item::Writes(writes) => {
                let mut names = writes.iter().map(|delta| delta.key.collection().as_str());
                if let Some(name) =
                    names.find(|name| self.forbidden.iter().any(|table| table.name() == *name))
                {
                    let what =
                        format!("restoring {name} needs an admin token or a loopback client");
                    return Err(self.bad(BadUpload::Forbidden, what));
                }
                self.restored.writes += writes.len() as u64;
                let (bound, restorable) = writes.into_iter().partition(is_bound);
                self.leave_out(bound)?;
                self.take_in(restorable, None).await
            }
            Item::Claim(claim) => {
                let mut rest = VersionVector::default();
                for (origin, range) in self.left_out.missing_from(&claim) {
                    rest.insert_range(origin, range);
                }
                self.take_in(Vec::new(), Some(rest)).await
            }
            Item::End(totals) => {
                self.restored.taken = rfc3339_of_ms(totals.ended_ms);
                Ok(())
            }
        }
    }

    fn leave_out(&mut self, writes: Vec<Delta>) -> Result<(), RestoreError> {
        self.restored.left_out += writes.len() as u64;
        if self.restored.left_out > LEFT_OUT_MAX {
            let what = format!("the backup contains more than {LEFT_OUT_MAX} node records");
            return Err(self.bad(BadUpload::TooLarge, what));
        }
        for delta in writes {
            self.left_out.insert(delta.dot());
        }
        Ok(())
    }

    async fn take_in(
        &mut self,
        writes: Vec<Delta>,
        claim: Option<VersionVector>,
    ) -> Result<(), RestoreError> {
        let taken = self.maintenance.replica.take_in(writes, claim).await?;
        self.restored.taken_in += taken.taken_in;
        self.restored.superseded += taken.superseded;
        self.restored.known += taken.repeated;
        self.restored.deleted += taken.deleted;
        self.restored.exported += taken.exported;
        Ok(())
    }

    fn bad(&self, kind: BadUpload, what: impl std::fmt::Display) -> RestoreError {
        let text = match self.restored.taken_in {
            0 => format!("{what}; nothing was changed"),
            taken => format!(
                "{what}; {taken} earlier writes were merged, no newer data was overwritten, and the restore is safe to retry"
            ),
        };
        RestoreError::Upload(kind, text)
    }
}

fn is_bound(delta: &Delta) -> bool {
    records::is_bound(delta.key.collection().as_str())
}
