//! JobFirst's `ServiceSyncTask`: data that a client hands to a sink. Each target has its own record and job.

use basic_agent_cluster::records::{Batch, RecordError};
use basic_agent_types::sinks::{
    ServiceSyncTask, ServiceTaskStatus, ServiceTaskTarget, SinkMode, is_name,
};
use basic_sync::protocol::Condition;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::event::{Event, Kind, project, redact};
use super::store::{JOBS, Job, PROGRESS, Progress, STATUS, Store, TASKS, Work};
use super::{Result, Sink, SinkError, Sinks, digest, micros, now, rfc3339};
use crate::sync_tasks::{TaskError, task, timestamp};

/// Limits a task's size, because a whole round of tasks is held in memory.
const TASK_BYTES_MAX: usize = 256 << 10;

#[derive(Serialize, Deserialize)]
struct Record {
    task: ServiceSyncTask,
    fingerprint: String,
    key: String,
    mode: SinkMode,
    accepted: u64,
    attempts: u32,
    target: ServiceTaskTarget,
    /// It will not be sent again, and its data is gone.
    closed: bool,
}

pub(super) enum Ending<'a> {
    Confirmed,
    /// It is a dead letter.
    Failed(&'a str),
    Abandoned(&'a str),
}

impl Sinks {
    /// Accepts a task once it is on this node's disk. Returns its status, and whether it is new.
    pub async fn submit(&self, mut task: ServiceSyncTask) -> Result<(ServiceTaskStatus, bool)> {
        let (id, mode) = normalize(&mut task).map_err(SinkError::Invalid)?;
        let fingerprint = digest(&[&json!(task).to_string()]);
        let mut is_new = false;
        if self.task_records(&id)?.is_empty() {
            match self
                .parts
                .records
                .write(self.enqueue(&task, &id, mode, &fingerprint)?)
                .await
            {
                Err(error) if self.task_records(&id)?.is_empty() => return Err(error.into()),
                // An error here means that the same id was submitted concurrently.
                result => is_new = result.is_ok(),
            }
        }
        if self
            .task_records(&id)?
            .iter()
            .any(|(_, record)| record.fingerprint != fingerprint)
        {
            return Err(SinkError::Conflict(format!(
                "task {id:?} exists with other contents"
            )));
        }
        Ok((self.task(&id)?.unwrap_or_default(), is_new))
    }

    /// The status of a submitted task.
    pub fn task(&self, id: &str) -> Result<Option<ServiceTaskStatus>> {
        let (mut view, mut retrying) = (ServiceTaskStatus::default(), false);
        for (
            store,
            Record {
                task,
                mode,
                accepted,
                attempts,
                target,
                ..
            },
        ) in self.task_records(id)?
        {
            retrying |= store
                .get(STATUS, PROGRESS)?
                .is_some_and(|progress: Progress| progress.failures > 0);
            view.targets.insert(store.name, target);
            view = ServiceTaskStatus {
                task_id: id.to_owned(),
                source_service: task.source_service,
                target_service: task.target_service,
                data_type: task.data_type,
                sync_mode: mode,
                accepted_at: rfc3339(accepted),
                attempts: view.attempts.max(attempts),
                ..view
            };
        }
        let any = |status| view.targets.values().any(|target| target.status == status);
        let status = match (any("waiting"), any("failed")) {
            (true, _) if retrying => "retrying",
            (true, _) => "queued",
            (false, true) => "failed",
            (false, false) => "completed",
        };
        Ok((!view.targets.is_empty()).then(|| ServiceTaskStatus {
            status: status.to_owned(),
            ..view
        }))
    }

    fn task_records(&self, id: &str) -> Result<Vec<(Store, Record)>, RecordError> {
        let mut found = Vec::new();
        for store in self.config().sinks.keys().map(|name| self.store(name)) {
            found.extend(
                store
                    .get(TASKS, &digest(&[id]))?
                    .map(|record| (store, record)),
            );
        }
        Ok(found)
    }

    fn enqueue(
        &self,
        task: &ServiceSyncTask,
        id: &str,
        mode: Option<SinkMode>,
        fingerprint: &str,
    ) -> Result<Batch> {
        let (config, accepted, record_id) = (self.config(), now(), digest(&[id]));
        let (service, (entity, _)) = (&task.target_service, split(&task.data_type));
        let key = task::key_in(&json!(task.data), entity).unwrap_or_default();
        // Tasks without a key are independent of each other.
        let subject = if key.is_empty() {
            record_id.clone()
        } else {
            Job::subject(entity, &key)
        };
        let mut batch = None::<Batch>;
        for (name, settings) in &config.sinks {
            let is_instance = name
                .rsplit_once('-')
                .is_some_and(|(stem, number)| stem == service && number.parse::<u16>().is_ok());
            if name != service && !is_instance {
                continue;
            }
            let (store, limit) = (self.store(name), usize::from(config.sync.queue_max));
            if store
                .jobs()?
                .values()
                .filter(|job| matches!(job.work, Work::Task(_)))
                .count()
                >= limit
            {
                return Err(SinkError::Full(limit, "waiting and failed tasks"));
            }
            let mut record = Record {
                task: task.clone(),
                fingerprint: fingerprint.to_owned(),
                key: key.clone(),
                mode: mode.unwrap_or(settings.mode),
                accepted,
                attempts: 0,
                target: ServiceTaskTarget {
                    status: "waiting".to_owned(),
                    ..Default::default()
                },
                closed: false,
            };
            redact(&settings.mapping, &mut record.task.data);
            let mut job = Job::new(Work::Task(record_id.clone()));
            if record.mode != SinkMode::Realtime {
                job.due = Some(accepted.next_multiple_of(micros(settings.interval)));
            }
            let with_task = batch.unwrap_or_default().put_if(
                TASKS,
                &store.key(&record_id),
                &record,
                Condition::Absent,
            )?;
            batch = Some(with_task.put(
                JOBS,
                &store.key(&format!("{subject}-{accepted:014x}{}", &record_id[..8])),
                &job,
            )?);
        }
        batch.ok_or_else(|| SinkError::Invalid(format!("target_service {service:?} is not a configured sink; see `basic-agent sync targets`")))
    }
}

/// The event of a task that is still to be sent.
pub(super) fn load(sink: &Sink, id: &str) -> Result<Option<(Event, SinkMode)>> {
    let Some(Record {
        task,
        key,
        mode,
        accepted,
        closed: false,
        ..
    }) = sink.store.get(TASKS, id)?
    else {
        return Ok(None);
    };
    let (entity, kind) = split(&task.data_type);
    let mut mapping = sink.settings.mapping.clone();
    if entity != sink.settings.entity {
        mapping.fields.clear();
    }
    let data = project(&mapping, task.data);
    let event = Event {
        task_id: task.task_id.unwrap_or_default(),
        entity: entity.to_owned(),
        kind,
        key,
        timestamp: task.timestamp.unwrap_or_else(|| rfc3339(accepted)),
        changes: data.clone(),
        data,
        sender: task.source_service,
        ..Event::default()
    };
    Ok(Some((event, mode)))
}

/// Records how a job ended, if it is a task.
pub(super) fn finish(store: &Store, job: &Job, attempts: u32, ending: Ending<'_>) -> Result<()> {
    if let Work::Task(id) = &job.work
        && let Some(mut record) = store.get::<Record>(TASKS, id)?
    {
        let (status, reason) = match ending {
            Ending::Confirmed => ("confirmed", None),
            Ending::Failed(reason) | Ending::Abandoned(reason) => {
                ("failed", Some(reason.to_owned()))
            }
        };
        record.target = ServiceTaskTarget {
            status: status.to_owned(),
            at: Some(rfc3339(now())),
            reason,
        };
        record.attempts += attempts;
        record.closed |= !matches!(ending, Ending::Failed(_));
        if record.closed {
            record.task.data.clear();
        }
        store.put_expiring(TASKS, id, &record, record.closed);
    }
    Ok(())
}

/// Replaces Go's zero values and validates the rest. Returns the id and the mode.
fn normalize(task: &mut ServiceSyncTask) -> Result<(String, Option<SinkMode>), String> {
    for field in [
        &mut task.task_id,
        &mut task.source_service,
        &mut task.sync_mode,
        &mut task.timestamp,
    ] {
        field.take_if(|text| text.is_empty() || text == timestamp::ZERO);
    }
    let mut random = [0; 10];
    getrandom::fill(&mut random).map_err(|error| error.to_string())?;
    let id = task
        .task_id
        .get_or_insert_with(|| task::new_id(now() / 1000, random))
        .clone();
    if !task::is_id(&id) {
        return Err(TaskError::Id.to_string());
    }
    if task
        .timestamp
        .as_deref()
        .is_some_and(|text| !timestamp::is_rfc3339(text))
    {
        return Err(TaskError::Timestamp.to_string());
    }
    if !is_name(split(&task.data_type).0) {
        return Err(
            "data_type must be a name such as \"user\", or an event type such as \"user.deleted\""
                .to_owned(),
        );
    }
    if json!(task).to_string().len() > TASK_BYTES_MAX {
        return Err(format!(
            "a ServiceSyncTask may have at most {TASK_BYTES_MAX} bytes"
        ));
    }
    let mode = serde_json::from_value(json!(task.sync_mode))
        .map_err(|error| format!("sync_mode: {error}"))?;
    Ok((id, mode))
}

fn split(data_type: &str) -> (&str, Kind) {
    let event = data_type
        .split_once('.')
        .and_then(|(entity, kind)| Some((entity, serde_json::from_value(json!(kind)).ok()?)));
    event.unwrap_or((data_type, Kind::Updated))
}
