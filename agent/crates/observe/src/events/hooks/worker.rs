//! One hook and its queue, delivered in order, one event at a time.

use std::time::SystemTime;

use basic_os::causes::with_causes;
use parking_lot::Mutex;
use tracing::{debug, warn};

use super::payload::Payload;
use super::queue::Queue;
use super::statistics::{Counters, HookStatus};
use super::webhook::{Webhook, WebhookError};
use super::{Job, QUEUE_MAX};
use basic_agent_cluster::os::subprocess::{CommandError, CommandHook};

/// One in this many dropped events is logged.
const DROPPED_LOGGED: u64 = 100;

/// A destination for events.
pub(super) enum Hook {
    Command(CommandHook),
    Webhook(Webhook),
}

/// A hook, its queue and its counters.
pub(super) struct Worker {
    hook: Hook,
    queue: Queue<Job>,
    counters: Mutex<Counters>,
}

/// Why an event could not be delivered.
#[derive(Debug, thiserror::Error)]
enum DeliveryError {
    #[error("cannot serialise the event as JSON")]
    Encode(#[from] serde_json::Error),
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error(transparent)]
    Webhook(#[from] WebhookError),
}

impl Hook {
    fn name(&self) -> &'static str {
        match self {
            Hook::Command(_) => "command",
            Hook::Webhook(_) => "webhook",
        }
    }

    fn target(&self) -> String {
        match self {
            Hook::Command(command) => command.program(),
            Hook::Webhook(webhook) => webhook.target(),
        }
    }
}

impl Worker {
    pub(super) fn new(hook: Hook) -> Self {
        Self {
            hook,
            queue: Queue::new(QUEUE_MAX),
            counters: Mutex::default(),
        }
    }

    pub(super) fn push(&self, job: Job) {
        if self.queue.push(job).is_some() {
            self.count_dropped();
        }
    }

    pub(super) fn count_dropped(&self) {
        let mut counters = self.counters.lock();
        counters.dropped += 1;
        counters.last_dropped = Some(SystemTime::now());
        let dropped = counters.dropped;
        drop(counters);
        if dropped % DROPPED_LOGGED == 1 {
            warn!(
                hook = self.hook.name(),
                dropped,
                "the hook's queue is full; the oldest events are dropped from it but stay in the journal"
            );
        }
    }

    pub(super) async fn run(&self) {
        loop {
            let job = self.queue.next().await;
            let delivered = self.deliver(&job).await;
            let hook = self.hook.name();
            let event = job.record.id;
            let mut counters = self.counters.lock();
            match delivered {
                Ok(()) => {
                    counters.delivered += 1;
                    counters.last_delivered = Some(SystemTime::now());
                    debug!(hook, %event, "event delivered to the hook");
                }
                Err(error) => {
                    let reason = with_causes(&error);
                    warn!(hook, %event, kind = %job.record.fact.kind, reason, "cannot deliver an event to the hook");
                    counters.failed += 1;
                    counters.last_failed = Some(SystemTime::now());
                    counters.last_error = Some(reason);
                }
            }
        }
    }

    pub(super) fn status(&self) -> HookStatus {
        let waiting = self.queue.len();
        let counters = self.counters.lock();
        HookStatus {
            hook: self.hook.name(),
            target: self.hook.target(),
            delivered: counters.delivered,
            failed: counters.failed,
            retried: counters.retried,
            dropped: counters.dropped,
            waiting,
            last_error: counters.last_error.clone(),
            last_delivered: counters.last_delivered,
            last_failed: counters.last_failed,
            last_dropped: counters.last_dropped,
        }
    }

    async fn deliver(&self, job: &Job) -> Result<(), DeliveryError> {
        let payload = Payload::of(&job.record)?;
        match &self.hook {
            Hook::Command(command) => command.deliver(&payload.body).await?,
            Hook::Webhook(webhook) => {
                let retried = |error: &WebhookError| {
                    let mut counters = self.counters.lock();
                    counters.retried += 1;
                    counters.last_failed = Some(SystemTime::now());
                    counters.last_error = Some(with_causes(error));
                };
                webhook.deliver(&payload, retried).await?;
            }
        }
        Ok(())
    }
}
