//! One sink's replicated records, behind a write buffer.
//!
//! Every key starts with the sink's name and a dot. Other versions read these formats: only add fields.

use std::collections::BTreeMap;
use std::time::Duration;

use basic_agent_cluster::records::{Batch, RecordError, Records, Table};
use basic_agent_types::sinks::DeadLetter;
use basic_sync::model::document::Action;
use basic_sync::model::{Collection, Key};
use basic_sync::net::Handle;
use basic_sync::protocol::Operation;
use bytes::Bytes;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::watch;

use super::{digest, now};

type Result<T> = std::result::Result<T, RecordError>;

pub(super) const TASKS: Table = Table::new("agent.state.sink-tasks");
pub(super) const JOBS: Table = Table::new("agent.state.sink-jobs");
pub(super) const LEDGER: Table = Table::new("agent.state.sink-ledger");
pub(super) const STATUS: Table = Table::new("agent.state.sink-status");
/// The write order: a dead letter is durable before the ledger marks its change as handled, and the
/// cursor comes last.
pub(super) const TABLES: [Table; 4] = [TASKS, JOBS, LEDGER, STATUS];

/// Keys in [`STATUS`].
pub(super) const PROGRESS: &str = "progress";
pub(super) const VERIFICATION: &str = "verification";
/// Followed by a node id.
const COUNTS: &str = "counts-";

/// The id in [`JOBS`] of [`Work::Remap`].
pub(super) const REMAP: &str = "remap";

/// How long finished tasks and the ledger entries of deleted keys are kept.
pub(super) const RETENTION: Duration = Duration::from_secs(7 * 86_400);
/// Within the replica's limits on one write.
const BATCH_RECORDS: usize = 250;
const BATCH_BYTES: usize = 512 << 10;
const BUFFERED_MAX: usize = 2000;
const PAGE: usize = 500;

/// What the owner publishes.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Progress {
    pub(super) node: String,
    pub(super) cursor: Value,
    /// While `cursor` is null: the cursor from which to repeat an interrupted first pass.
    pub(super) first_pass: Value,
    /// When the cursor was current, and the settings that it is valid for.
    pub(super) cursor_time: u64,
    pub(super) source: String,
    pub(super) mapping: String,
    pub(super) busy_since: Option<u64>,
    /// What agents up to release 881e706 have counted. Later ones leave it unchanged.
    #[serde(flatten)]
    pub(super) legacy_counts: Counts,
    /// What `node` has counted, which is stored in a record of its own.
    #[serde(skip)]
    pub(super) counts: Counts,
    pub(super) queued: u64,
    pub(super) dead_letters: u64,
    /// Consecutive failed requests, and the last cause.
    pub(super) failures: u32,
    pub(super) error: Option<String>,
    pub(super) blocked: Option<String>,
    pub(super) probed: bool,
    pub(super) health_error: Option<String>,
}

/// One node's share of the statistics, as in a grow-only counter CRDT. Owners overlap during a handover or a
/// partition, so they would overwrite each other's counts in a shared record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Counts {
    pub(super) success: u64,
    pub(super) failed: u64,
    pub(super) retries: u64,
}

/// Work that any node may hand to the owner. A dead letter is a job that has failed.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Job {
    pub(super) work: Work,
    /// When to run the job. With `None`, it waits for an operator.
    pub(super) due: Option<u64>,
    pub(super) letter: Option<DeadLetter>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Work {
    /// Send a key's current state. A repair has a nonce, and says whether the receiver lacks the row.
    Key {
        key: String,
        locator: String,
        repair: Option<(u64, bool)>,
    },
    /// Send the record with this key in [`TASKS`].
    Task(String),
    /// Send what differs from the ledger after this cursor.
    Rewind(Value),
    /// Send the rows that a new mapping changes. Until that is done, every change is sent with this nonce, because
    /// reverting a mapping would otherwise repeat earlier task ids.
    Remap(u64),
    /// Send every row again, with this nonce.
    Backfill(u64),
}

/// A buffered record's JSON and time to live, or its deletion.
type Write = Option<(Bytes, Option<Duration>)>;

pub(super) struct Store {
    pub(super) name: String,
    pub(super) progress: watch::Sender<Progress>,
    pub(super) records: Records,
    replica: Handle,
    buffer: Mutex<BTreeMap<(&'static str, String), Write>>,
    flushing: tokio::sync::Mutex<()>,
}

impl Job {
    pub(super) fn new(work: Work) -> Self {
        Self {
            work,
            due: Some(0),
            letter: None,
        }
    }

    /// The id of a key's job, and the prefix of the ids of its tasks.
    pub(super) fn subject(entity: &str, key: &str) -> String {
        digest(&[entity, key])
    }
}

impl Store {
    pub(super) fn new(replica: &Handle, records: &Records, name: &str) -> Self {
        Self {
            name: name.to_owned(),
            progress: watch::Sender::default(),
            records: records.clone(),
            replica: replica.clone(),
            buffer: Mutex::default(),
            flushing: Default::default(),
        }
    }

    pub(super) fn key(&self, id: &str) -> String {
        format!("{}.{id}", self.name)
    }

    pub(super) fn get<T: DeserializeOwned>(&self, table: Table, id: &str) -> Result<Option<T>> {
        match self.buffer.lock().get(&(table.name(), id.to_owned())) {
            Some(write) => Ok(parse(write)),
            None => self.records.get(table, &self.key(id)),
        }
    }

    /// The next stored records whose ids start with `prefix`; `None` at the end. Advances `after`.
    pub(super) fn page<T: DeserializeOwned>(
        &self,
        table: Table,
        prefix: &str,
        after: &mut Option<String>,
    ) -> Result<Option<Vec<(String, T)>>> {
        let page = self
            .replica
            .documents(
                &Collection::new(table.name())?,
                &self.key(prefix),
                after.as_deref(),
                PAGE,
            )?
            .documents;
        *after = page.last().map(|last| last.key.name().to_owned());
        let records = page.into_iter().filter_map(|record| {
            Some((
                record.key.name().split_once('.')?.1.to_owned(),
                serde_json::from_slice(&record.entry.value?).ok()?,
            ))
        });
        Ok(after.is_some().then(|| records.collect()))
    }

    pub(super) fn jobs(&self) -> Result<BTreeMap<String, Job>> {
        let (buffer, mut jobs, mut after) = (self.buffer.lock(), BTreeMap::new(), None);
        while let Some(page) = self.page(JOBS, "", &mut after)? {
            jobs.extend(page);
        }
        for ((_, id), write) in buffer
            .iter()
            .filter(|((table, _), _)| *table == JOBS.name())
        {
            jobs.remove(id);
            jobs.extend(parse(write).map(|job| (id.clone(), job)));
        }
        Ok(jobs)
    }

    /// Queues a backfill under an id of its own, so that the end of a running one does not remove it.
    pub(super) fn request_backfill(&self) {
        let nonce = now();
        self.put(
            JOBS,
            &format!("backfill-{nonce}"),
            &Job::new(Work::Backfill(nonce)),
        );
    }

    /// The last owner's progress, with the counts of `node`.
    pub(super) fn load_progress(&self, node: &str) -> Result<Progress> {
        Ok(Progress {
            node: node.to_owned(),
            counts: self
                .get(STATUS, &format!("{COUNTS}{node}"))?
                .unwrap_or_default(),
            ..self.get(STATUS, PROGRESS)?.unwrap_or_default()
        })
    }

    /// Writes what has changed in the progress, and the rest of the buffer.
    pub(super) async fn save(&self) -> Result<()> {
        let mut progress = self.progress.borrow().clone();
        let (id, counts) = (
            format!("{COUNTS}{}", progress.node),
            std::mem::take(&mut progress.counts),
        );
        if self.get::<Counts>(STATUS, &id)?.unwrap_or_default() != counts {
            self.put(STATUS, &id, &counts);
        }
        if self.get(STATUS, PROGRESS)?.as_ref() != Some(&progress) {
            self.put(STATUS, PROGRESS, &progress);
        }
        self.flush().await
    }

    /// The saved counts of all nodes together.
    pub(super) fn total_counts(&self) -> Result<Counts> {
        let progress: Progress = self.get(STATUS, PROGRESS)?.unwrap_or_default();
        let mut total = progress.legacy_counts;
        for (_, counts) in self
            .records
            .with_prefix(STATUS, &self.key(COUNTS), |_: &Counts| true)?
        {
            total.success += counts.success;
            total.failed += counts.failed;
            total.retries += counts.retries;
        }
        Ok(total)
    }

    pub(super) fn put(&self, table: Table, id: &str, value: &impl Serialize) {
        self.put_expiring(table, id, value, false);
    }

    pub(super) fn put_expiring(
        &self,
        table: Table,
        id: &str,
        value: &impl Serialize,
        expires: bool,
    ) {
        let json = serde_json::to_vec(value).expect("records have only string keys");
        self.buffer.lock().insert(
            (table.name(), id.to_owned()),
            Some((json.into(), expires.then_some(RETENTION))),
        );
    }

    pub(super) fn delete(&self, table: Table, id: &str) {
        self.buffer
            .lock()
            .insert((table.name(), id.to_owned()), None);
    }

    /// Applies backpressure.
    pub(super) async fn flush_if_full(&self) -> Result<()> {
        if self.buffer.lock().len() < BUFFERED_MAX {
            return Ok(());
        }
        self.flush().await
    }

    /// Writes the buffer. After a failure or cancellation it is unchanged.
    pub(super) async fn flush(&self) -> Result<()> {
        let _flushing = self.flushing.lock().await;
        let written = self.buffer.lock().clone();
        for table in TABLES {
            let collection = Collection::new(table.name())?;
            let (mut batches, mut batch, mut count, mut bytes) =
                (Vec::new(), Batch::default(), 0, 0);
            for ((_, id), write) in written
                .iter()
                .filter(|((name, _), _)| *name == table.name())
            {
                let key = Key::new(collection.clone(), &self.key(id))?;
                let (size, action, ttl) = match write.clone() {
                    Some((json, ttl)) => (json.len(), Action::Put(json), ttl),
                    None if self.records.text(table, key.name())?.is_some() => {
                        (0, Action::Delete, None)
                    }
                    None => continue,
                };
                (count, bytes) = (count + 1, bytes + size);
                if count > BATCH_RECORDS || bytes > BATCH_BYTES {
                    batches.push(self.records.write(std::mem::take(&mut batch)));
                    (count, bytes) = (1, size);
                }
                batch = batch.document(Operation {
                    ttl,
                    ..Operation::new(key, action)
                });
            }
            batches.push(self.records.write(batch));
            try_join_all(batches).await?;
        }
        self.buffer
            .lock()
            .retain(|key, write| written.get(key) != Some(write));
        Ok(())
    }
}

fn parse<T: DeserializeOwned>(write: &Write) -> Option<T> {
    serde_json::from_slice(&write.as_ref()?.0).ok()
}
