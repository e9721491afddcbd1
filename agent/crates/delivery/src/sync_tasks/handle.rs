//! The entry point: validates, stores, queues and lists tasks.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use basic_agent_types::tasks::statistics::Statistics;
use basic_agent_types::tasks::{Counts, Status, Target, TaskView, Told};
use basic_membership::Cluster;
use basic_sync::model::document::Merge;
use basic_sync::net::{Handle, WriteError};
use basic_sync::protocol::{Condition, WriteRefused};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::info;

use super::attempt;
use super::record::{Record, moment};
use super::refusal::SubmitError;
use super::runner;
use super::shared::Shared;
use super::table::{FINISHED_MAX, TaskTable};
use super::targets;
use super::task::{Task, new_id};
use basic_agent_cluster::instrumentation::TaskFigures;
use basic_agent_cluster::records::{Batch, RecordError, Records, System};
use basic_agent_config::Config;

/// The tasks of this agent. Clones share them.
#[derive(Clone)]
pub struct SyncTasks(pub(super) Arc<Shared>);

/// The result of an accepted request.
#[derive(Debug, Clone, PartialEq)]
pub enum Submitted {
    /// The task is on the local disk and will be run.
    New(TaskView),
    /// The task was accepted earlier; nothing has changed.
    Known(TaskView),
}

impl fmt::Debug for SyncTasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SyncTasks").finish_non_exhaustive()
    }
}

impl SyncTasks {
    /// Loads this node's tasks from the store. Also returns the future that runs them: it starts
    /// once the node has caught up with its peers, and runs until the agent stops.
    ///
    /// # Errors
    /// [`RecordError`]: the store cannot be read.
    pub fn open(
        config: &Config,
        cluster: Cluster,
        replica: Handle,
        records: Records,
    ) -> Result<(Self, impl Future<Output = ()> + Send + use<>), RecordError> {
        let mut table = TaskTable::new(config.sync.queue_max.into(), FINISHED_MAX);
        let own = cluster.identity().id.clone();
        let found = runner::find(&mut table, &records, &own)?;
        if found > 0 {
            info!(tasks = found, "resuming tasks from a previous run");
        }
        let tasks = Self(Arc::new(Shared {
            records,
            replica,
            cluster,
            own,
            config: config.sync.clone(),
            collections: config.collections.clone(),
            began: Instant::now(),
            table: Mutex::new(table),
            wake: Notify::new(),
        }));
        let running = runner::run(tasks.0.clone());
        Ok((tasks, running))
    }

    /// Accepts a task and returns once it is on the local disk. Resubmitting the same id and
    /// contents is idempotent. The submission continues if the caller is cancelled, so a stored
    /// task is always queued.
    ///
    /// # Errors
    /// [`SubmitError`].
    pub async fn submit(&self, task: Task) -> Result<Submitted, SubmitError> {
        let shared = self.0.clone();
        match tokio::spawn(async move { shared.submit(task).await }).await {
            Ok(submitted) => submitted,
            // Only a runtime shutdown cancels it, so the process is exiting.
            Err(error) if error.is_cancelled() => {
                Err(RecordError::Write(WriteError::Unknown).into())
            }
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    }

    /// Looks up a task. For another node's task, returns the state that has replicated here.
    ///
    /// # Errors
    /// [`RecordError`].
    pub fn get(&self, id: &str) -> Result<Option<TaskView>, RecordError> {
        let own = self.0.table().view(id);
        match own {
            Some(view) => Ok(Some(view)),
            None => self
                .0
                .stored(id)
                .map(|record| record.map(|record| view_of(id, record))),
        }
    }

    /// Up to `limit` of this node's tasks, newest first, optionally filtered by status.
    pub fn list(&self, status: Option<Status>, limit: usize) -> Vec<TaskView> {
        self.0.table().list(status, limit)
    }
}

impl Shared {
    async fn submit(&self, task: Task) -> Result<Submitted, SubmitError> {
        let id = match &task.id {
            Some(id) => id.clone(),
            None => fresh_id()?,
        };
        if let Some(known) = self.known(&id, &task.fingerprint)? {
            return Ok(known);
        }
        self.check(&task)?;
        let targets = targets::targets(&self.cluster, &task.targets)?;
        let priority = task.priority;
        let number = self.table().hold(priority)?;
        let document = task.document.clone();
        let data = task.data.clone();
        let fingerprint = task.fingerprint.clone();
        let record = self.record(number, task, targets);
        let stored = match batch(&id, &record, data) {
            Ok(batch) => self.records.commit(batch).await,
            Err(error) => Err(error),
        };
        match stored {
            Err(error) if !attempt::is_outcome_unknown(&error) => {
                self.table().let_go(priority);
                return self.resolve_conflict(&id, &fingerprint, error);
            }
            stored => {
                // Queue the task even if the write's outcome is unknown. A worker looks up the
                // record before it acts.
                self.table()
                    .accept(id.as_str().into(), record.clone(), document);
                self.wake.notify_one();
                stored?;
            }
        }
        Ok(Submitted::New(view_of(&id, record)))
    }

    /// The existing task with this id, if its contents match.
    fn known(&self, id: &str, fingerprint: &str) -> Result<Option<Submitted>, SubmitError> {
        let own = {
            let table = self.table();
            table.view(id).zip(table.record(id).cloned())
        };
        let found = match own {
            Some((view, record)) => Some((view, record.fingerprint)),
            None => self
                .stored(id)?
                .map(|record| (view_of(id, record.clone()), record.fingerprint)),
        };
        match found {
            None => Ok(None),
            Some((view, known)) if known == fingerprint => Ok(Some(Submitted::Known(view))),
            Some(_) => Err(SubmitError::OtherContents(id.to_owned())),
        }
    }

    /// Handles a failure to store a task, which may mean that a concurrent request with the same id
    /// won.
    fn resolve_conflict(
        &self,
        id: &str,
        fingerprint: &str,
        error: RecordError,
    ) -> Result<Submitted, SubmitError> {
        let taken = matches!(
            &error,
            RecordError::Write(WriteError::Refused(WriteRefused::ConditionFailed { .. }))
        );
        match taken
            .then(|| self.known(id, fingerprint))
            .transpose()?
            .flatten()
        {
            Some(known) => Ok(known),
            None => Err(error.into()),
        }
    }

    fn stored(&self, id: &str) -> Result<Option<Record>, RecordError> {
        self.records.get(System::Tasks, id)
    }

    /// Checks that the collection accepts the data.
    fn check(&self, task: &Task) -> Result<(), SubmitError> {
        let collection = task.document.collection().as_str();
        let settings = self
            .collections
            .get(collection)
            .cloned()
            .unwrap_or_default();
        let merge = match settings.merge {
            Merge::Lww | Merge::Fields => None,
            Merge::Counter => Some("counter"),
            Merge::Set => Some("set"),
        };
        let collection = collection.to_owned();
        if let Some(merge) = merge {
            return Err(SubmitError::Merge { collection, merge });
        }
        let (bytes, most) = (task.data.len(), settings.document_max.as_u64());
        match u64::try_from(bytes).is_ok_and(|bytes| bytes <= most) {
            true => Ok(()),
            false => Err(SubmitError::TooLarge {
                collection,
                bytes,
                most,
            }),
        }
    }

    fn record(&self, number: u64, task: Task, targets: BTreeSet<String>) -> Record {
        let targets = targets.into_iter().map(|name| (name, Target::waiting()));
        Record {
            number,
            fingerprint: task.fingerprint,
            told: Told {
                status: Status::Queued,
                node: self.own.to_string(),
                taken_over_from: None,
                source_node: task.source,
                target_nodes: task.targets,
                data_type: task.data_type,
                priority: task.priority,
                timestamp: task.timestamp,
                collection: task.document.collection().to_string(),
                key: task.document.name().to_owned(),
                version: None,
                attempts: 0,
                accepted_at: moment(SystemTime::now()),
                written_at: None,
                finished_at: None,
                targets: targets.collect(),
                error: None,
            },
        }
    }
}

/// The batch that stores a task: its record, on condition that none exists, and its data.
fn batch(id: &str, record: &Record, data: bytes::Bytes) -> Result<Batch, RecordError> {
    let batch = Batch::default().put_if(System::Tasks, id, record, Condition::Absent)?;
    Ok(batch.put_text(System::TaskData, id, data)?)
}

fn view_of(id: &str, record: Record) -> TaskView {
    TaskView {
        task_id: id.to_owned(),
        told: record.told,
        next_attempt_at: None,
    }
}

fn fresh_id() -> Result<String, SubmitError> {
    let mut random = [0; 10];
    getrandom::fill(&mut random).map_err(|_| SubmitError::Random)?;
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    Ok(new_id(
        u64::try_from(since.as_millis()).unwrap_or_default(),
        random,
    ))
}

impl TaskFigures for SyncTasks {
    fn statistics(&self) -> Statistics {
        self.0.table().statistics()
    }

    fn counts(&self) -> Counts {
        self.0.table().counts()
    }
}
