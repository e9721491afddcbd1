//! The owner's loop for one sink: passes over the source, and the jobs that are due.
//!
//! A page has each key at most once and ends before the next begins, which keeps the order per key. The cursor
//! moves only after a whole pass; if one is interrupted, the ledger shows which part is done.

use std::collections::BTreeSet;
use std::time::Duration;

use basic_agent_types::sinks::SinkMode;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;
use tracing::warn;

use super::dispatch::{Delivery, Dispatcher};
use super::event::Entry;
use super::source::{DELETED, Pass};
use super::store::{JOBS, Job, LEDGER, Progress, REMAP, Work};
use super::{Result, Sink, digest, micros, now};

/// Deliveries made within about this interval before a crash are repeated.
const SAVE_INTERVAL: Duration = Duration::from_millis(200);
/// How often to save a cursor that has only advanced past other tables' changes.
const IDLE_SAVE_INTERVAL: Duration = Duration::from_secs(60);
const BLOCKED_BACKOFF: Duration = Duration::from_secs(1);
/// A sink that was further behind than this, or than half of `tombstone_age`, may have missed a tombstone.
const LAG_SAFE: Duration = Duration::from_secs(600);
/// Expired documents beyond this limit are found by a sweep.
const EXPIRED_MAX: usize = 1000;

/// What the source has announced since the last pass began.
#[derive(Default)]
struct Backlog {
    since: Option<u64>,
    expired: BTreeSet<String>,
}

/// What a pass does with the changes.
#[derive(Clone, Copy, PartialEq)]
enum Purpose {
    Deliver,
    /// The former owner may have sent rows that the ledger lacks, so a filter must not hide their deletion.
    TakeOver,
    /// Record the existing rows without sending them.
    Skip,
    Backfill(u64),
}

struct Worker<'a> {
    sink: &'a Sink,
    dispatcher: Dispatcher<'a>,
    backlog: &'a Mutex<Backlog>,
    cursor: Value,
    purpose: Purpose,
    next_pass: u64,
    tombstone_age: Duration,
}

pub(super) async fn run(sink: Sink, tombstone_age: Duration, stop: oneshot::Receiver<()>) {
    let start = sink.store.progress.borrow().clone();
    let backlog = Mutex::new(Backlog {
        since: Some(start.cursor_time),
        ..Backlog::default()
    });
    let wake = Notify::new();
    let worker = Worker {
        sink: &sink,
        dispatcher: Dispatcher::new(&sink),
        backlog: &backlog,
        cursor: match &start.cursor {
            Value::Null => start.first_pass.clone(),
            cursor => cursor.clone(),
        },
        purpose: match start.cursor_time {
            0 if !sink.settings.backfill => Purpose::Skip,
            _ if start.cursor.is_null() => Purpose::Deliver,
            _ => Purpose::TakeOver,
        },
        next_pass: 0,
        tombstone_age,
    };
    let following = sink.source.follow(|expired| {
        let mut backlog = backlog.lock();
        backlog.since.get_or_insert_with(now);
        if backlog.expired.len() < EXPIRED_MAX {
            backlog.expired.extend(expired.map(str::to_owned));
        }
        wake.notify_one();
    });
    let running = async {
        tokio::join!(
            following,
            worker.run(&wake),
            sink.keep_saving(),
            sink.keep_probing(),
            sink.keep_verifying()
        )
    };
    let hands_over = tokio::select! {
        _ = running => false,
        signal = stop => signal.is_ok(),
    };
    // After a partition, this node may have overwritten what the other side's owner sent.
    if hands_over && sink.store.progress.borrow().counts.success > start.counts.success {
        sink.store.put(
            JOBS,
            &format!("rewind-{}", now()),
            &Job::new(Work::Rewind(start.cursor)),
        );
    }
    if let Err(error) = sink.store.save().await {
        warn!(sink = sink.store.name, %error, "the last deliveries were not recorded and will be repeated");
    }
}

impl Sink {
    /// Continues from the last owner's progress, as far as it holds for the current settings.
    pub(super) fn resume(&self, node: &str) -> Result<()> {
        let mut saved = self.store.load_progress(node)?;
        let (source, mapping) = (
            self.settings.source.to_string(),
            digest(&[&format!("{:?}", self.settings.mapping)]),
        );
        if saved.source != source {
            (saved.cursor, saved.cursor_time) = (Value::Null, 0);
            saved.first_pass = Value::Null;
            // These name rows of the former source.
            for (id, job) in self.store.jobs()? {
                if matches!(job.work, Work::Key { .. } | Work::Rewind(_)) {
                    self.store.delete(JOBS, &id);
                }
            }
        } else if saved.mapping != mapping {
            self.store.put(JOBS, REMAP, &Job::new(Work::Remap(now())));
        }
        self.store.progress.send_replace(Progress {
            source,
            mapping,
            failures: 0,
            error: None,
            ..saved
        });
        Ok(())
    }

    async fn keep_saving(&self) {
        let (mut progress, mut jobs) = (
            self.store.progress.subscribe(),
            self.store.records.changes(JOBS),
        );
        let mut recount = true;
        loop {
            if recount && let Ok(jobs) = self.store.jobs() {
                let dead = jobs.values().filter(|job| job.letter.is_some()).count() as u64;
                self.store.progress.send_modify(|progress| {
                    (progress.dead_letters, progress.queued) = (dead, jobs.len() as u64 - dead);
                });
            }
            // The store reports its own failures, and a full buffer stops delivery.
            let failed = self.store.save().await.is_err();
            sleep(SAVE_INTERVAL).await;
            recount = failed
                || tokio::select! {
                    biased;
                    () = jobs.changed() => true,
                    _ = progress.changed() => false,
                };
        }
    }

    async fn keep_probing(&self) {
        loop {
            self.target.probe().await;
            sleep(self.settings.health_interval).await;
        }
    }
}

impl Worker<'_> {
    async fn run(mut self, wake: &Notify) {
        loop {
            // Run both, even if one of them fails.
            let (changes, jobs) = (self.catch_up().await, self.run_jobs().await);
            let blocked = changes.and(jobs).err().map(|error| error.to_string());
            self.sink.store.progress.send_modify(|progress| {
                if blocked.is_some() && blocked != progress.blocked {
                    warn!(
                        sink = self.sink.store.name,
                        error = blocked,
                        "the sink is blocked"
                    );
                }
                progress.busy_since = blocked
                    .as_ref()
                    .map(|_| progress.busy_since.unwrap_or_else(now));
                progress.blocked.clone_from(&blocked);
            });
            let next_pass = self.backlog.lock().since.map(|_| self.next_pass);
            match self
                .dispatcher
                .next_due()
                .into_iter()
                .chain(next_pass)
                .min()
                .map(|due| due.saturating_sub(now()))
            {
                _ if blocked.is_some() => sleep(BLOCKED_BACKOFF).await,
                Some(0) => tokio::task::yield_now().await,
                delay => tokio::select! {
                    () = wake.notified(), if next_pass.is_none() => {}
                    () = self.dispatcher.jobs_changed() => {}
                    () = sleep(delay.map_or(Duration::MAX, Duration::from_micros)) => {}
                },
            }
        }
    }

    async fn catch_up(&mut self) -> Result<()> {
        let (began, settings) = (now(), &self.sink.settings);
        // The clock may have been set back.
        self.next_pass = self.next_pass.min(began + micros(settings.interval));
        let Some(since) = self
            .backlog
            .lock()
            .since
            .take_if(|_| began >= self.next_pass)
        else {
            return Ok(());
        };
        self.advance(began, since)
            .await
            .inspect_err(|_| self.backlog.lock().since = Some(since))?;
        if settings.mode != SinkMode::Realtime {
            self.next_pass = began + micros(settings.interval);
        }
        Ok(())
    }

    async fn advance(&mut self, began: u64, since: u64) -> Result<()> {
        let sink = self.sink;
        let save = |cursor: &Value| {
            sink.store.progress.send_modify(|progress| {
                (progress.cursor, progress.cursor_time) = (cursor.clone(), began);
            });
        };
        self.dispatcher.check_capacity()?;
        let mut pass = sink.source.pass(&self.cursor).await?;
        let purpose = self.purpose;
        if purpose == Purpose::Skip {
            // If this pass is interrupted, later changes must not count as existing rows.
            (self.cursor, self.purpose) = (pass.cursor.clone(), Purpose::Deliver);
            save(&self.cursor);
        } else if self.cursor.is_null() {
            self.cursor = sink.source.rewound(&pass);
            let progress = &sink.store.progress;
            progress.send_modify(|progress| progress.first_pass.clone_from(&self.cursor));
        }
        let found = self.scan(&mut pass, purpose).await?;
        let expired = std::mem::take(&mut self.backlog.lock().expired);
        let was_behind = now().saturating_sub(since) > micros(LAG_SAFE.min(self.tombstone_age / 2));
        if pass.rebuilt || was_behind || expired.len() >= EXPIRED_MAX {
            for prefix in sink.ledger_prefixes() {
                self.sweep(&prefix, pass.rebuilt).await?;
            }
        }
        let mut deliveries = Vec::new();
        for key in expired {
            let change = sink.plan_key(&key, &key).await?;
            deliveries.extend(
                change
                    .filter(|change| change.may_be_known() && !change.is_handled())
                    .filter(|change| !change.is_premature())
                    .map(|change| Delivery::of_change(sink, change)),
            );
        }
        self.dispatcher.send(deliveries).await?;
        if found
            || pass.rebuilt
            || began.abs_diff(sink.store.progress.borrow().cursor_time) > micros(IDLE_SAVE_INTERVAL)
        {
            save(&pass.cursor);
        }
        (self.cursor, self.purpose) = (pass.cursor, Purpose::Deliver);
        Ok(())
    }

    /// Returns whether the pass had any change.
    async fn scan(&mut self, pass: &mut Pass, purpose: Purpose) -> Result<bool> {
        let (sink, mut found) = (self.sink, false);
        let may_regress = pass.rebuilt || matches!(purpose, Purpose::Backfill(_));
        let remap = self.dispatcher.pending_remap();
        while let Some(page) = sink.source.page(pass).await? {
            let mut deliveries = Vec::new();
            found |= !page.is_empty();
            for change in page {
                let mut change = sink.plan(change)?;
                let may_be_unrecorded =
                    purpose == Purpose::TakeOver && change.after.version[1] == DELETED;
                if (sink.excludes(&change) && !may_be_unrecorded)
                    || (change.is_stale() && !may_regress)
                {
                    continue;
                }
                if change.is_premature() && !pass.rebuilt {
                    continue;
                }
                match purpose {
                    Purpose::Skip if !change.may_be_known() => {
                        sink.remember(&change.after);
                        continue;
                    }
                    Purpose::Backfill(nonce) => change.resend(nonce, true),
                    _ if change.is_handled() => continue,
                    _ => {}
                }
                if let Some(nonce) = remap {
                    change.renew(nonce);
                    sink.remember(&change.in_doubt());
                }
                deliveries.push(Delivery::of_change(sink, change));
            }
            if remap.is_some() && !deliveries.is_empty() {
                // Write ahead. If the mapping were reverted before a response is recorded, the old ledger entry
                // would match again, and the receiver would keep the row as the abandoned mapping made it.
                sink.store.flush().await?;
            }
            self.dispatcher.send(deliveries).await?;
            // A job for a key must wait: it would send a newer state than this pass may still hold.
            self.dispatcher
                .send_due(|work| matches!(work, Work::Task(_)))
                .await?;
        }
        Ok(found)
    }

    /// Sends the deletion of every key in this part of the ledger that the receiver may have and the source lacks.
    async fn sweep(&mut self, prefix: &str, rebuilt: bool) -> Result<()> {
        let (sink, mut after) = (self.sink, None);
        sink.store.flush().await?;
        while let Some(page) = sink.store.page::<Entry>(LEDGER, prefix, &mut after)? {
            let mut deliveries = Vec::new();
            for (_, entry) in page {
                // A recent row without a tombstone was not deleted: it has yet to reach this node.
                let is_old =
                    rebuilt || now().saturating_sub(entry.time) > micros(self.tombstone_age / 2);
                if !entry.live {
                    continue;
                }
                let deletion = match sink.source.get(&entry.locator).await? {
                    None => is_old.then(|| entry.deletion()),
                    Some(change) => Some(change).filter(|change| change.version[1] == DELETED),
                };
                let change = deletion.map(|deletion| sink.plan(deletion)).transpose()?;
                deliveries.extend(
                    change
                        .filter(|change| !change.is_handled() && !change.is_stale())
                        .map(|change| Delivery::of_change(sink, change)),
                );
            }
            self.dispatcher.send(deliveries).await?;
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    async fn run_jobs(&mut self) -> Result<()> {
        self.dispatcher
            .send_due(|work| matches!(work, Work::Task(_) | Work::Key { .. }))
            .await?;
        let scan = self
            .dispatcher
            .jobs
            .iter()
            .find_map(|(id, job)| match &job.work {
                Work::Rewind(cursor) => Some((id.clone(), cursor.clone(), Purpose::Deliver)),
                Work::Remap(_) => Some((id.clone(), Value::Null, Purpose::Deliver)),
                Work::Backfill(nonce) => Some((id.clone(), Value::Null, Purpose::Backfill(*nonce))),
                _ => None,
            });
        if let Some((id, cursor, purpose)) = scan {
            // One backfill serves all that were requested before it began.
            let mut served = vec![id];
            if matches!(purpose, Purpose::Backfill(_)) {
                served = self.dispatcher.backfills();
            }
            let mut pass = self.sink.source.pass(&cursor).await?;
            self.scan(&mut pass, purpose).await?;
            served.iter().for_each(|id| self.dispatcher.remove(id));
        }
        Ok(())
    }
}
