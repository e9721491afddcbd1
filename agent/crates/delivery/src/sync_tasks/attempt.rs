//! One attempt at a task: writes its document if that is not yet done, then waits for the targets.
//!
//! **Exactly once.** One commit writes the document, updates the record and deletes the staged data, on condition
//! that the record is unchanged since it was read. If a write's outcome is unknown, the next attempt detects it and
//! does not repeat it.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use basic_agent_cluster::outbound::retry::{Failure, RetryPolicy, jitter};
use basic_agent_types::tasks::Status;
use basic_sync::model::document::{Action, Revision};
use basic_sync::model::{Dot, Key, Timestamp, Version};
use basic_sync::net::WriteError;
use basic_sync::protocol::{Condition, Operation, WriteRefused};
use tracing::{info, warn};

use super::confirm;
use super::record::{Record, moment};
use super::shared::Shared;
use super::table::{Id, Job};
use basic_agent_cluster::records::{Batch, RecordError, System};

/// Maximum retry backoff, before jitter.
const DELAY_MAX: Duration = Duration::from_secs(300);
/// How long a finished task's record is kept, unless it is evicted earlier.
const RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
/// If storing a task had an unknown outcome, it counts as not stored after this many failed
/// lookups.
const LOOKUPS_MAX: u32 = 5;

/// How an attempt ended.
enum Outcome {
    /// All targets confirmed the write, or the reason why they did not.
    Ended(Result<(), (Failure, String)>),
    /// The local write failed temporarily.
    Deferred(String),
    /// The task's record does not exist.
    Missing,
    /// The task belongs to another node or has finished.
    NotOurs,
}

/// Runs one attempt and handles its outcome.
pub(super) async fn run(shared: Arc<Shared>, id: Id, job: Job) {
    let outcome = attempt(&shared, &id, &job).await;
    match outcome {
        Outcome::Ended(result) => retry_or_finish(&shared, &id, &job, result).await,
        Outcome::Deferred(reason) => defer(&shared, &id, &reason),
        Outcome::Missing if was_not_stored(&shared, &id) => {
            info!(
                task = &*id,
                "dropping a task whose write turned out not to be stored"
            );
            shared.table().drop_task(&id);
        }
        Outcome::Missing => defer(&shared, &id, "it is not known yet whether it was stored"),
        Outcome::NotOurs => shared.table().drop_task(&id),
    }
    shared.wake.notify_one();
}

async fn attempt(shared: &Shared, id: &Id, job: &Job) -> Outcome {
    let write = match job.write {
        Some(write) => match shared.records.get::<Record>(System::Tasks, id) {
            Ok(Some(record)) if record.told.node != shared.own.as_str() => {
                return not_ours(job, &record);
            }
            _ => write,
        },
        None => match write(shared, id, job).await {
            Ok((write, version)) => {
                let at = moment(SystemTime::now());
                shared.table().written(id, write, version, &at);
                // Later tasks for the same document may be waiting for this write.
                shared.wake.notify_one();
                write
            }
            Err(outcome) => return outcome,
        },
    };
    Outcome::Ended(confirm::confirmed(shared, id, &job.record, write).await)
}

/// Classifies a record that belongs to another node or to a finished task. If it still names the
/// node that the task is being taken over from, the takeover write may not be on disk yet.
fn not_ours(job: &Job, record: &Record) -> Outcome {
    let from = job.record.told.taken_over_from.as_ref();
    match from == Some(&record.told.node) && !record.told.status.is_final() {
        true => Outcome::Missing,
        false => Outcome::NotOurs,
    }
}

/// Writes the task's data as a document. Returns the write's dot and the document's version.
async fn write(shared: &Shared, id: &Id, job: &Job) -> Result<(Dot, Option<String>), Outcome> {
    let found = shared.records.find::<Record>(System::Tasks, id);
    let (record, revision) = found
        .map_err(|error| failed(&error))?
        .ok_or(Outcome::Missing)?;
    if record.told.node != shared.own.as_str() || record.told.status.is_final() {
        return Err(not_ours(job, &record));
    }
    if let Some(written) = written_as(&record, &revision) {
        return Ok((written.version.dot, Some(written.to_string())));
    }
    let data = shared.records.text(System::TaskData, id);
    let lost = || permanent("its data is not in the store of this node".to_owned());
    let data = data.map_err(|error| failed(&error))?.ok_or_else(lost)?;
    let mut written = record;
    written.told.status = Status::Running;
    written.told.written_at = Some(moment(SystemTime::now()));
    let batch = batch(id, &job.document, data, &written, revision);
    let batch = batch.map_err(|error| failed(&error))?;
    let revisions = shared.records.commit(batch).await;
    let revisions = revisions.map_err(|error| failed(&error))?;
    let revision = revisions
        .first()
        .ok_or_else(|| Outcome::Deferred("the store returned no version".to_owned()))?;
    Ok((revision.version.dot, Some(revision.to_string())))
}

/// The document comes first: see [`written_as`].
fn batch(
    id: &str,
    document: &Key,
    data: bytes::Bytes,
    record: &Record,
    revision: Revision,
) -> Result<Batch, RecordError> {
    let batch = Batch::default().document(Operation::new(document.clone(), Action::Put(data)));
    let batch = batch.put_if(System::Tasks, id, record, Condition::Is(revision))?;
    Ok(batch.delete(System::TaskData, id)?)
}

/// Derives the revision of a task's document from the task's record and that record's revision.
///
/// The record does not contain the version until it is rewritten. However, the operations of a
/// commit have consecutive sequence numbers and timestamps, and the document's directly precedes
/// the record's. (The fingerprint that some collections add cannot be derived.) Any code that
/// rewrites the record must store the version in it.
pub(super) fn written_as(record: &Record, revision: &Revision) -> Option<Revision> {
    record.told.written_at.as_ref()?;
    let stored = record.told.version.as_ref();
    let stored = stored.and_then(|version| version.parse::<Revision>().ok());
    Some(stored.unwrap_or_else(|| {
        let Version { clock, dot } = revision.version;
        let seq = dot.seq.saturating_sub(1);
        Revision {
            version: Version {
                clock: Timestamp(clock.0.saturating_sub(1)),
                dot: Dot { seq, ..dot },
            },
            fingerprint: None,
        }
    }))
}

async fn retry_or_finish(
    shared: &Shared,
    id: &Id,
    job: &Job,
    result: Result<(), (Failure, String)>,
) {
    let attempts = job.record.told.attempts.saturating_add(1);
    let Err((failure, reason)) = result else {
        return finish(shared, id, attempts, None).await;
    };
    let Some(delay) = policy(shared).after_failure(failure, attempts, jitter()) else {
        let error = explain_failure(shared, id, reason);
        return finish(shared, id, attempts, Some(&error)).await;
    };
    let record = shared
        .table()
        .retry(id, attempts, &reason, due(shared, delay));
    if let Some(record) = record {
        persist(shared, Batch::default().put(System::Tasks, id, &record)).await;
    }
}

/// Extends a failed task's error to say whether its data was written.
fn explain_failure(shared: &Shared, id: &str, reason: String) -> String {
    let table = shared.table();
    let written = table
        .record(id)
        .is_some_and(|record| record.told.written_at.is_some());
    match written {
        true => {
            format!("{reason}. The data is written, and reaches all nodes when they can be reached")
        }
        false => format!(
            "{reason}. The data is not written; it stays in agent.task-data for as long as this record"
        ),
    }
}

async fn finish(shared: &Shared, id: &Id, attempts: u32, error: Option<&str>) {
    let at = moment(SystemTime::now());
    let finished = shared.table().finish(id, attempts, error, &at);
    let Some((record, evicted)) = finished else {
        return;
    };
    if let Some(error) = error {
        warn!(task = &**id, attempts, error, "a task failed");
    }
    persist(
        shared,
        Batch::default().put_for(System::Tasks, id, &record, RETENTION),
    )
    .await;
    delete_records(shared, evicted).await;
}

fn defer(shared: &Shared, id: &Id, reason: &str) {
    let times = shared.table().held_up(id);
    let delay = policy(shared).backoff(times + 1);
    shared.table().hold_up(id, reason, due(shared, delay));
}

/// Persists a result that has already taken effect. If this fails, the task is in its previous
/// state after a restart, and the only cost is a repeated attempt.
async fn persist(shared: &Shared, batch: Result<Batch, RecordError>) {
    let persisted = match batch {
        Ok(batch) => shared.records.write(batch).await,
        Err(error) => Err(error),
    };
    if let Err(error) = persisted {
        warn!(%error, "cannot record the result of a task");
    }
}

/// Deletes the records of finished tasks.
pub(super) async fn delete_records(shared: &Shared, evicted: Vec<Id>) {
    for id in evicted {
        let mut deleted = shared.records.delete(System::Tasks, &id).await;
        if matches!(shared.records.text(System::TaskData, &id), Ok(Some(_))) {
            deleted = deleted.and(shared.records.delete(System::TaskData, &id).await);
        }
        if let Err(error) = deleted {
            warn!(%error, "the record of an old task could not be deleted");
        }
    }
}

/// Whether a failed write may have been applied anyway.
pub(super) fn is_outcome_unknown(error: &RecordError) -> bool {
    matches!(
        error,
        RecordError::Write(
            WriteError::Unanswered(_)
                | WriteError::Unknown
                | WriteError::Refused(WriteRefused::Storage(_))
        )
    )
}

fn was_not_stored(shared: &Shared, id: &str) -> bool {
    let disk = shared.replica.disk();
    let works = disk.stuck.is_none() && disk.failure.is_none();
    works && shared.table().held_up(id) >= LOOKUPS_MAX
}

/// Classifies a failure to write the task's data.
fn failed(error: &RecordError) -> Outcome {
    match error {
        RecordError::Write(WriteError::Refused(
            WriteRefused::Unfit(_)
            | WriteRefused::Conflict(_)
            | WriteRefused::DocumentTooLarge { .. }
            | WriteRefused::TooLarge { .. },
        ))
        | RecordError::Key(_)
        | RecordError::Encode { .. }
        | RecordError::Unintelligible { .. } => permanent(error.to_string()),
        RecordError::Write(_) | RecordError::Read(_) => Outcome::Deferred(error.to_string()),
    }
}

fn permanent(reason: String) -> Outcome {
    Outcome::Ended(Err((Failure::Lasting, reason)))
}

fn policy(shared: &Shared) -> RetryPolicy {
    RetryPolicy {
        retries: shared.config.retries.into(),
        interval: shared.config.retry_interval,
        longest: DELAY_MAX,
    }
}

fn due(shared: &Shared, delay: Duration) -> (Duration, String) {
    let at = moment(SystemTime::now() + delay);
    (shared.began.elapsed() + delay, at)
}

#[cfg(test)]
mod tests;
