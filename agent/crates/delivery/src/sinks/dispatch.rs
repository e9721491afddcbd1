//! Sends a page of deliveries, and records each result in the ledger, a task or a dead letter.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use basic_agent_cluster::outbound::Error;
use basic_agent_cluster::outbound::retry::{Failure, RetryPolicy};
use basic_agent_cluster::records::Changes;
use basic_agent_types::sinks::{DeadLetter, SinkMode};
use futures_util::{FutureExt as _, StreamExt as _, stream};
use tracing::warn;

use super::event::{Entry, Event, Transition};
use super::service_task::{self, Ending};
use super::store::{JOBS, Job, REMAP, Work};
use super::target::{Outcome, is_transient};
use super::{Result, Sink, SinkError, micros, now, rfc3339};

/// With this many dead letters a sink stops, and further changes wait in the source.
const DEAD_LETTERS_MAX: usize = 10_000;
/// Maximum number of jobs sent between two reads of the source.
const JOBS_PER_ROUND: usize = 100;
/// The backoff for retrying a dead letter with a transient cause.
const REDELIVERY: RetryPolicy =
    RetryPolicy::unlimited(Duration::from_secs(2), Duration::from_secs(3600));
/// How often a job checks whether its row has reached this node.
const PREMATURE_BACKOFF: Duration = Duration::from_secs(1);
const PREMATURE_CAUSE: &str =
    "the sink's owner lacks the state that was sent, and waits up to a day for it";

pub(super) struct Delivery {
    event: Event,
    batched: bool,
    /// The id of the job that is stored if the delivery fails.
    id: String,
    job: Job,
    /// The ledger entries before and after a change.
    entries: Option<(Entry, Entry)>,
}

/// What a due job turns out to be.
enum Loaded {
    Ready(Box<Delivery>),
    Obsolete,
    /// The job must wait for its row, because the cursor has already passed it.
    Premature,
}

pub(super) struct Dispatcher<'a> {
    sink: &'a Sink,
    pub(super) jobs: BTreeMap<String, Job>,
    changes: Changes,
    outdated: bool,
}

impl Delivery {
    pub(super) fn of_change(
        sink: &Sink,
        Transition {
            event,
            before,
            after,
        }: Transition,
    ) -> Self {
        Self {
            batched: sink.settings.mode == SinkMode::Batch,
            id: Job::subject(&event.entity, &event.key),
            job: Job::new(Work::Key {
                key: after.key.clone(),
                locator: after.locator.clone(),
                repair: None,
            }),
            event,
            entries: Some((before, after)),
        }
    }

    /// The entry of the row that this delivery creates.
    fn creation(&self) -> Option<&Entry> {
        let (before, after) = self.entries.as_ref()?;
        (!before.live && after.live).then_some(after)
    }
}

impl<'a> Dispatcher<'a> {
    pub(super) fn new(sink: &'a Sink) -> Self {
        Self {
            sink,
            jobs: BTreeMap::new(),
            changes: sink.store.records.changes(JOBS),
            outdated: true,
        }
    }

    pub(super) async fn jobs_changed(&mut self) {
        self.changes.changed().await;
        self.outdated = true;
    }

    pub(super) fn next_due(&self) -> Option<u64> {
        self.jobs.values().filter_map(|job| job.due).min()
    }

    /// The nonce of a new mapping that has yet to be applied to every row.
    pub(super) fn pending_remap(&self) -> Option<u64> {
        match self.jobs.get(REMAP)?.work {
            Work::Remap(nonce) => Some(nonce),
            _ => None,
        }
    }

    /// The ids of the backfill jobs.
    pub(super) fn backfills(&self) -> Vec<String> {
        self.jobs
            .iter()
            .filter(|(_, job)| matches!(job.work, Work::Backfill(_)))
            .map(|(id, _)| id.clone())
            .collect()
    }

    pub(super) fn remove(&mut self, id: &str) {
        if self.jobs.remove(id).is_some() {
            self.sink.store.delete(JOBS, id);
        }
    }

    /// Sends changes, which have different keys.
    pub(super) async fn send(&mut self, deliveries: Vec<Delivery>) -> Result<()> {
        self.check_capacity()?;
        self.dispatch(deliveries).await
    }

    /// Sends some of the jobs that are due. A key's tasks keep their order, even if an earlier one is not due yet.
    pub(super) async fn send_due(&mut self, is_wanted: fn(&Work) -> bool) -> Result<()> {
        self.reload()?;
        let now = now();
        let is_due = |job: &Job| is_wanted(&job.work) && job.due.is_some_and(|due| due <= now);
        let mut subjects: HashSet<_> = self
            .jobs
            .iter()
            .filter(|(_, job)| is_due(job))
            .map(|(id, _)| subject(id))
            .collect();
        let mut due = Vec::new();
        for (id, job) in &self.jobs {
            if (is_due(job) || (is_wanted(&job.work) && job.letter.is_none()))
                && subjects.remove(subject(id))
            {
                due.push((id, job));
            }
        }
        due.sort_by_key(|(_, job)| job.due);
        let due: Vec<_> = due
            .into_iter()
            .take(JOBS_PER_ROUND)
            .map(|(id, job)| (id.clone(), job.clone()))
            .collect();
        let mut deliveries = Vec::new();
        for (id, job) in due {
            match self.load(id.clone(), job).await? {
                Loaded::Ready(delivery) => deliveries.push(*delivery),
                Loaded::Obsolete => self.remove(&id),
                Loaded::Premature => self.postpone(&id),
            }
        }
        self.dispatch(deliveries).await
    }

    /// Only the cause is stored, once. The new due time stays in memory.
    fn postpone(&mut self, id: &str) {
        let Some(job) = self.jobs.get_mut(id) else {
            return;
        };
        job.due = Some(now() + micros(PREMATURE_BACKOFF));
        if let Some(letter) = &mut job.letter
            && letter.error != PREMATURE_CAUSE
        {
            PREMATURE_CAUSE.clone_into(&mut letter.error);
            self.sink.store.put(JOBS, id, job);
        }
    }

    pub(super) fn check_capacity(&mut self) -> Result<()> {
        self.reload()?;
        let letters = self.jobs.values().filter(|job| job.letter.is_some());
        if self.jobs.len() >= DEAD_LETTERS_MAX && letters.count() >= DEAD_LETTERS_MAX {
            return Err(SinkError::Full(DEAD_LETTERS_MAX, "dead letters"));
        }
        Ok(())
    }

    fn reload(&mut self) -> Result<()> {
        self.jobs_changed().now_or_never();
        if self.outdated {
            (self.jobs, self.outdated) = (self.sink.store.jobs()?, false);
        }
        Ok(())
    }

    /// A job holds no row, so a retry sends the current state and cannot overwrite newer data.
    async fn load(&self, id: String, job: Job) -> Result<Loaded> {
        let sink = self.sink;
        let delivery = match job.work.clone() {
            Work::Key {
                key,
                locator,
                repair,
            } => {
                let change = sink.plan_key(&key, &locator).await?;
                if repair.is_none() && change.as_ref().is_some_and(Transition::is_premature) {
                    return Ok(Loaded::Premature);
                }
                change
                    .filter(|change| {
                        repair.is_some() || !(change.is_stale() || sink.excludes(change))
                    })
                    .map(|mut change| {
                        if let Some((nonce, missing)) = repair {
                            change.resend(nonce, missing);
                        }
                        Delivery {
                            id,
                            job,
                            ..Delivery::of_change(sink, change)
                        }
                    })
            }
            Work::Task(task) => service_task::load(sink, &task)?.map(|(event, mode)| Delivery {
                event,
                batched: mode == SinkMode::Batch,
                id,
                job,
                entries: None,
            }),
            Work::Rewind(_) | Work::Remap(_) | Work::Backfill(_) => None,
        };
        Ok(delivery.map_or(Loaded::Obsolete, |delivery| Loaded::Ready(delivery.into())))
    }

    async fn dispatch(&mut self, deliveries: Vec<Delivery>) -> Result<()> {
        let sink = self.sink;
        sink.store.flush_if_full().await?;
        if deliveries.is_empty() {
            return Ok(());
        }
        sink.store.progress.send_modify(|progress| {
            (progress.busy_since, progress.blocked) = (progress.busy_since.or(Some(now())), None);
        });
        let (batched, single): (Vec<_>, Vec<_>) = deliveries
            .iter()
            .partition(|delivery| delivery.batched && delivery.job.letter.is_none());
        let mut groups: Vec<_> = batched
            .chunks(sink.settings.batch_size.into())
            .map(|group| (group, true))
            .collect();
        groups.extend(single.chunks(1).map(|group| (group, false)));
        while !groups.is_empty() {
            let requests: Vec<_> = groups
                .drain(..)
                .map(|(group, is_batch)| transmit(sink, group, is_batch))
                .collect();
            let mut responses =
                stream::iter(requests).buffer_unordered(sink.settings.concurrency.into());
            while let Some((group, is_batch, outcome)) = responses.next().await {
                if is_batch && outcome.error.is_some() {
                    // Only single requests show which change is at fault.
                    groups.extend(group.chunks(1).map(|group| (group, false)));
                    continue;
                }
                for delivery in group {
                    match &outcome.error {
                        None => self.confirm(delivery, outcome.attempts)?,
                        Some(error) => self.reject(delivery, outcome.attempts, error)?,
                    }
                }
            }
        }
        Ok(())
    }

    fn confirm(&mut self, delivery: &Delivery, attempts: u32) -> Result<()> {
        let (store, id) = (&self.sink.store, &delivery.id);
        service_task::finish(store, &delivery.job, attempts, Ending::Confirmed)?;
        self.remove(id);
        if let Some((_, after)) = &delivery.entries {
            self.sink.remember(after);
            self.sink.end_creation(&after.key);
        }
        // A failed task holds old data, so it must not be retried after this.
        let related = self
            .jobs
            .range(format!("{}-", subject(id))..format!("{}.", subject(id)));
        let older = related.filter(|(other, job)| {
            job.letter.is_some() && (delivery.entries.is_some() || *other < id)
        });
        for (other, job) in older
            .map(|(id, job)| (id.clone(), job.clone()))
            .collect::<Vec<_>>()
        {
            service_task::finish(
                store,
                &job,
                0,
                Ending::Abandoned("superseded by newer data"),
            )?;
            self.remove(&other);
        }
        store
            .progress
            .send_modify(|progress| progress.counts.success += 1);
        Ok(())
    }

    fn reject(&mut self, delivery: &Delivery, attempts: u32, error: &Error) -> Result<()> {
        let (store, Delivery { event, id, job, .. }) = (&self.sink.store, delivery);
        service_task::finish(store, job, attempts, Ending::Failed(&error.to_string()))?;
        let attempts = attempts + job.letter.as_ref().map_or(0, |letter| letter.attempts);
        if job.letter.is_none() {
            warn!(sink = store.name, id = store.key(id), %error, "a delivery became a dead letter");
            store
                .progress
                .send_modify(|progress| progress.counts.failed += 1);
        }
        let letter = DeadLetter {
            id: store.key(id),
            target: store.name.clone(),
            key: event.key.clone(),
            task_id: event.task_id.clone(),
            event_type: event.event_type(),
            error: error.to_string(),
            attempts,
            failed_at: rfc3339(now()),
            retry_at: None,
        };
        let due = is_transient(error).then(|| now() + micros(REDELIVERY.backoff(attempts)));
        let job = Job {
            work: job.work.clone(),
            due,
            letter: Some(letter),
        };
        store.put(JOBS, id, &job);
        self.jobs.insert(id.clone(), job);
        if let Some((mut entry, after)) = delivery.entries.clone() {
            // A retry of this deletion may have only the entry to take its version from.
            if !entry.live && !after.live {
                entry.version = after.version;
            }
            (entry.key, entry.locator, entry.revision) = (after.key, after.locator, after.revision);
            self.sink.remember(&entry);
        }
        Ok(())
    }
}

async fn transmit<'a>(
    sink: &Sink,
    group: &'a [&'a Delivery],
    is_batch: bool,
) -> (&'a [&'a Delivery], bool, Outcome) {
    let events: Vec<_> = group.iter().map(|delivery| &delivery.event).collect();
    let request = if is_batch {
        sink.renderer.batch(&events)
    } else {
        sink.renderer.single(events[0])
    };
    if request.is_ok() {
        for entry in group.iter().filter_map(|delivery| delivery.creation()) {
            sink.begin_creation(entry);
        }
    }
    let outcome = match request {
        Ok(request) if group[0].job.letter.is_some() => sink.target.deliver_once(&request).await,
        Ok(request) => sink.target.deliver(&request).await,
        Err(cause) => Outcome {
            attempts: 0,
            error: Some(Error::new(Failure::Lasting, cause)),
        },
    };
    (group, is_batch, outcome)
}

fn subject(id: &str) -> &str {
    id.split_once('-').map_or(id, |(subject, _)| subject)
}
