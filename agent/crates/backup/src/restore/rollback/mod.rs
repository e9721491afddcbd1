//! `restore --as-new`: rolls back to a backup using ordinary writes.
//!
//! The backup's writes are merged into documents in a temporary store, in a private directory under TMPDIR that is
//! removed afterwards. Each collection is then compared with the agent's in key order, and differences are written
//! in batches. These writes supersede all earlier ones, replicate normally and are visible to watches. Reserved
//! collections are skipped, apart from shared configuration ([`files`]).
//!
//! Concurrent writes may or may not be overwritten. A document that the agent rejects is left unchanged and
//! reported at the end. If the agent becomes unreachable, completed writes remain, and a rerun does the rest. The
//! agent cannot distinguish these writes from others, so the command reports its start and end for the audit log.

mod files;
mod operation;
mod sides;

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use basic_agent_cluster::client::{Client, ClientError, Target};
use basic_agent_types::Attribution;
use basic_agent_types::access::{public_name, split_collection};
use basic_agent_types::data::{Batch, BatchOperation as Operation, Op};
use basic_agent_types::restore::{RollbackNote, RollbackStage};
use basic_sync::backup::{Item, Manifest, Scratch, ScratchError};
use basic_sync::model::{Change, Collection};
use serde_json::json;
use serde_json::value::RawValue;

use crate::Error;
use crate::file::{ArchiveError, Source, Survey, moment};
use basic_agent_cluster::console::Console;
use operation::{attempts, is_about_documents};
use sides::{Now, Then, now_ms};

/// The limits of a batch. The agent accepts 256 operations and 1.5 MiB, and a single document may
/// have 1 MiB.
const OPERATIONS_MAX: usize = 256;
const BATCH_BYTES: usize = 512 * 1024;
/// A document with no more TTL left than this is not restored.
const TTL_MIN_MS: u64 = 1_000;

/// What was done.
#[derive(Debug, Default)]
pub struct Done {
    pub written: u64,
    pub deleted: u64,
    pub same: u64,
    /// Documents created since the backup that were not deleted.
    pub kept: u64,
    pub refused: Vec<String>,
    /// The shared files restored.
    pub files: usize,
}

struct Rollback {
    /// Selects the tenant of the current collection.
    client: Client,
    delete_newer: bool,
    batch: Vec<Operation>,
    batch_bytes: usize,
    done: Done,
}

/// The documents of a backup.
pub(super) struct Unpacked {
    scratch: Scratch,
    directory: Directory,
}

/// Reads and verifies the whole file.
pub(super) fn unpack(
    source: Source,
    output: &mut dyn Console,
) -> Result<(Survey, Unpacked), Error> {
    let directory = Directory::make()?;
    let at = |source| directory.error(source);
    let mut scratch = Scratch::new(&directory.0).map_err(at)?;
    let survey = source.survey(false, |piece, source| {
        output.progress("unpacked", source.position(), Some(source.length()));
        match &piece.item {
            Item::Writes(writes) => scratch.take_in(writes).map_err(at),
            _ => Ok(()),
        }
    });
    output.end_progress();
    Ok((survey?, Unpacked { scratch, directory }))
}

/// Writes what differs.
pub(super) async fn execute(
    Unpacked { scratch, directory }: &Unpacked,
    manifest: &Manifest,
    delete_newer: bool,
    words: &Attribution,
    client: &Client,
    output: &mut dyn Console,
) -> Result<Done, Error> {
    let at = |source| directory.error(source);
    let begun = RollbackStage::Begun {
        cluster: manifest.cluster.clone(),
        node: manifest.node.clone(),
        taken: moment(manifest.began_ms),
        delete_newer,
    };
    record(words, begun, client).await?;
    let mut rollback = Rollback {
        client: client.clone(),
        delete_newer,
        batch: Vec::new(),
        batch_bytes: 0,
        done: Done::default(),
    };
    let outcome = async {
        rollback.collections(scratch, &at, output).await?;
        let done = &mut rollback.done;
        done.files =
            files::restore(scratch, &at, delete_newer, words, client, &mut done.refused).await?;
        Ok::<_, Error>(())
    }
    .await;
    let written = rollback.done.written;
    let deleted = rollback.done.deleted;
    let refused = rollback.done.refused.len() as u64;
    let ended = match outcome {
        Ok(()) => RollbackStage::Ended {
            written,
            deleted,
            refused,
        },
        Err(_) => RollbackStage::Aborted {
            written,
            deleted,
            refused,
        },
    };
    if let Err(error) = record(words, ended, client).await {
        // The start is already in the audit log, and the writes have taken effect.
        output.remark(&format!(
            "cannot write the result of the restore to the audit log: {error}"
        ));
    }
    outcome.map(|()| rollback.done)
}

impl Rollback {
    /// Compares every collection in the backup, except the agents' own.
    async fn collections(
        &mut self,
        scratch: &Scratch,
        at: &impl Fn(ScratchError) -> ArchiveError,
        output: &mut dyn Console,
    ) -> Result<(), Error> {
        let mut collection = scratch.collection_after(None).map_err(at)?;
        while let Some(name) = collection {
            if let Some(Ok(tenant)) =
                split_collection(name.as_str()).map(|(tenant, _)| tenant.parse())
            {
                self.client = self.client.with_tenant(&tenant);
                let compared = self.collection(scratch, &name, at, output).await;
                output.end_progress();
                compared?;
            }
            collection = scratch.collection_after(Some(&name)).map_err(at)?;
        }
        Ok(())
    }

    /// Compares a collection with what the agent has of it.
    async fn collection(
        &mut self,
        scratch: &Scratch,
        name: &Collection,
        at: &impl Fn(ScratchError) -> ArchiveError,
        output: &mut dyn Console,
    ) -> Result<(), Error> {
        let mut then = Then::new(scratch, name);
        let client = self.client.clone();
        let mut now = Now::new(&client, name);
        let mut before = then.next().map_err(at)?;
        let mut after = now.next().await?;
        loop {
            output.count("compared", name.as_str(), self.done.total());
            let order = match (&before, &after) {
                (None, None) => break,
                (Some(_), None) => std::cmp::Ordering::Less,
                (None, Some(_)) => std::cmp::Ordering::Greater,
                (Some(change), Some(now)) => change.key.name().cmp(&now.key),
            };
            if order.is_le()
                && let Some(change) = before.take()
            {
                let now = after.as_ref().filter(|_| order.is_eq());
                self.set_back(&change, now.map(|now| now.value.get()))
                    .await?;
                before = then.next().map_err(at)?;
            }
            if order.is_ge()
                && let Some(document) = after.take()
            {
                if order.is_gt() {
                    self.made_since(name, document.key).await?;
                }
                after = now.next().await?;
            }
        }
        self.send().await
    }

    async fn set_back(&mut self, change: &Change, now: Option<&str>) -> Result<(), Error> {
        // A listed document always has a value, which was validated as JSON.
        let text = change.entry.value.as_deref().map(<[u8]>::to_vec);
        let Some(Ok(text)) = text.map(String::from_utf8) else {
            return Ok(());
        };
        if now == Some(text.as_str()) {
            self.done.same += 1;
            return Ok(());
        }
        let left = change
            .entry
            .expires_at
            .map(|at| at.saturating_sub(now_ms()));
        if left.is_some_and(|left| left <= TTL_MIN_MS) {
            return Ok(());
        }
        let key = &change.key;
        let bytes = text.len();
        let put = Operation {
            op: Op::Put,
            collection: public_name(key.collection().as_str()).to_owned(),
            key: key.name().to_owned(),
            value: RawValue::from_string(text).ok(),
            if_match: None,
            if_absent: false,
            ttl: left.map(|left| format!("{left}ms")),
        };
        self.add(put, bytes).await
    }

    async fn made_since(&mut self, collection: &Collection, key: String) -> Result<(), Error> {
        if !self.delete_newer {
            self.done.kept += 1;
            return Ok(());
        }
        let delete = Operation {
            op: Op::Delete,
            collection: public_name(collection.as_str()).to_owned(),
            key,
            value: None,
            if_match: None,
            if_absent: false,
            ttl: None,
        };
        self.add(delete, 0).await
    }

    async fn add(&mut self, operation: Operation, bytes: usize) -> Result<(), Error> {
        if self.batch.len() >= OPERATIONS_MAX || self.batch_bytes + bytes > BATCH_BYTES {
            self.send().await?;
        }
        self.batch_bytes += bytes;
        self.batch.push(operation);
        Ok(())
    }

    /// Writes the batch. If it is rejected, retries its operations one by one.
    async fn send(&mut self) -> Result<(), Error> {
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        if batch.is_empty() {
            return Ok(());
        }
        match write(&self.client, &batch).await {
            Ok(()) => batch.iter().for_each(|operation| self.done.note(operation)),
            Err(error) if is_about_documents(&error) => {
                for operation in batch {
                    self.send_alone(operation).await?;
                }
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    async fn send_alone(&mut self, operation: Operation) -> Result<(), Error> {
        let mut refusal = None;
        for attempt in attempts(&operation) {
            let mut written = Ok(());
            for batch in &attempt {
                written = write(&self.client, batch).await;
                if written.is_err() {
                    break;
                }
            }
            match written {
                Ok(()) => {
                    self.done.note(&operation);
                    return Ok(());
                }
                // Deleted by somebody else meanwhile.
                Err(_) if operation.op == Op::Delete && is_gone(&written) => return Ok(()),
                Err(error) if is_about_documents(&error) => {
                    refusal.get_or_insert(error);
                }
                Err(error) => return Err(error.into()),
            }
        }
        let reason = refusal.map_or_else(String::new, |error| error.to_string());
        let refused = format!("{}/{}: {reason}", operation.collection, operation.key);
        self.done.refused.push(refused);
        Ok(())
    }
}

async fn write(client: &Client, operations: &[Operation]) -> Result<(), ClientError> {
    // `json!` would round the numbers of the documents.
    let batch = Batch {
        operations: operations.to_vec(),
    };
    let body = serde_json::to_string(&batch).map_err(ClientError::Unintelligible)?;
    let response = client.post(Target::new("/v1/data:batch"), body.into());
    response.await.map(drop)
}

fn is_gone(written: &Result<(), ClientError>) -> bool {
    matches!(written, Err(ClientError::Refused { refusal }) if refusal.status() == 404)
}

impl Done {
    fn total(&self) -> u64 {
        self.written + self.deleted + self.same + self.kept
    }

    fn note(&mut self, operation: &Operation) {
        if operation.op == Op::Delete {
            self.deleted += 1;
        } else {
            self.written += 1;
        }
    }

    /// Fails if the agent rejected a document.
    pub fn check(&self) -> Result<(), Error> {
        let refused = &self.refused;
        match refused.first() {
            None => Ok(()),
            Some(first) => Err(ArchiveError::NotAll {
                count: refused.len(),
                first: first.clone(),
            }
            .into()),
        }
    }
}

/// A temporary directory that is removed recursively when dropped.
struct Directory(PathBuf);

impl Directory {
    fn error(&self, source: ScratchError) -> ArchiveError {
        let path = self.0.clone();
        ArchiveError::Scratch { path, source }
    }

    fn make() -> Result<Self, ArchiveError> {
        let mut random = [0; 8];
        getrandom::fill(&mut random).map_err(ArchiveError::Random)?;
        let name = format!("basic-agent-restore-{:016x}", u64::from_be_bytes(random));
        let path = std::env::temp_dir().join(name);
        match DirBuilder::new().mode(0o700).create(&path) {
            Ok(()) => Ok(Self(path)),
            Err(source) => Err(ArchiveError::Unwritable { path, source }),
        }
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        remove(&self.0);
    }
}

fn remove(path: &Path) {
    // Anything that cannot be removed stays in a private directory.
    let _ = fs::remove_dir_all(path);
}

/// Asks the agent to record the rollback's stage in the audit log.
async fn record(
    words: &Attribution,
    stage: RollbackStage,
    client: &Client,
) -> Result<(), ClientError> {
    let body = json!(RollbackNote {
        stage,
        by: words.by.clone(),
        why: words.why.clone()
    })
    .to_string();
    let response = client.post(Target::new("/v1/restore/as-new"), body.into());
    response.await.map(drop)
}
