//! Hooks: deliver selected events to a command or a webhook.
//!
//! Each hook receives each record's JSON in order, one at a time. Its queue holds [`QUEUE_MAX`] events; on overflow
//! the oldest is dropped, counted and logged. A failed delivery is logged and counted, and the next one starts.
//!
//! Every agent observes cluster events. With [`HooksOn::OneNode`], the agent chosen by `owner` delivers an event,
//! and the next agent does if that one fails within `STANDBY`. All agents therefore need the same hook
//! configuration. Delivery is at least once: duplicates occur when membership views differ or an owner fails after
//! delivering. Receivers can deduplicate by node, kind and incarnation. A killed agent loses its hook queues, but
//! the events stay in its journal.

mod owner;
mod payload;
mod queue;
mod statistics;
mod webhook;
mod worker;

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_types::event_kind::Kind;
use basic_membership::{Cluster, Incarnation, Member, MemberState, NodeId};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tracing::debug;

use super::record::Record;
use basic_agent_config::{EventsConfig, HooksOn};

use basic_agent_cluster::os::subprocess::CommandHook;
use queue::Queue;
use webhook::Webhook;
use worker::{Hook, Worker};

pub use statistics::HookStatus;
pub use webhook::TlsError;

/// The capacity of each hook's queue.
pub const QUEUE_MAX: usize = 256;
/// How long after an event its owner's failure makes the next agent deliver it. Long enough for a
/// slow hook.
const STANDBY: Duration = Duration::from_secs(60);

/// The hooks of this agent. Clones share them.
#[derive(Clone)]
pub struct Hooks(Arc<Shared>);

struct Shared {
    own: NodeId,
    on: HooksOn,
    kinds: Vec<Kind>,
    /// Events whose owner has not been determined yet.
    arriving: Queue<Job>,
    workers: Vec<Worker>,
    /// Closed once no job holds a receiver.
    open: watch::Sender<()>,
}

/// An event on its way to a hook.
#[derive(Clone)]
struct Job {
    record: Arc<Record>,
    _open: watch::Receiver<()>,
}

/// An event that another agent delivers, unless it fails.
struct Standby {
    record: Arc<Record>,
    owner: NodeId,
    incarnation: Incarnation,
    until: Instant,
}

/// Who has to deliver an event.
#[derive(Debug, PartialEq, Eq)]
enum Duty {
    Ours,
    Of(NodeId, Incarnation),
}

impl fmt::Debug for Hooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hooks").finish_non_exhaustive()
    }
}

impl Hooks {
    /// Creates the configured hooks. None is called before [`Hooks::run`].
    ///
    /// # Errors
    /// A webhook needs TLS and the system has no root certificates.
    pub(super) fn new(config: &EventsConfig, own: NodeId) -> Result<Hooks, TlsError> {
        let mut workers = Vec::new();
        if let Some(command) = CommandHook::new(&config.command, "[events] command") {
            workers.push(Worker::new(Hook::Command(command)));
        }
        if let Some(url) = &config.webhook {
            workers.push(Worker::new(Hook::Webhook(Webhook::new(url)?)));
        }
        Ok(Hooks(Arc::new(Shared {
            own,
            on: config.hooks_on,
            kinds: config.on.kinds().to_vec(),
            arriving: Queue::new(QUEUE_MAX),
            workers,
            open: watch::Sender::new(()),
        })))
    }

    /// Queues an event if a hook subscribes to its kind. Never blocks.
    pub(super) fn offer(&self, record: &Arc<Record>) {
        if self.0.workers.is_empty() || !self.0.kinds.contains(&record.fact.kind) {
            return;
        }
        let job = Job {
            record: Arc::clone(record),
            _open: self.0.open.subscribe(),
        };
        if self.0.arriving.push(job).is_some() {
            self.0.workers.iter().for_each(Worker::count_dropped);
        }
    }

    /// Delivers events until the future is dropped.
    pub(super) async fn run(self, cluster: Cluster) {
        let workers = self.0.workers.iter().map(Worker::run);
        tokio::join!(
            self.dispatch(cluster),
            futures_util::future::join_all(workers)
        );
    }

    /// Waits until all events are delivered, or `limit` has passed.
    pub(super) async fn idle(&self, limit: Duration) {
        if timeout(limit, self.0.open.closed()).await.is_err() {
            tracing::warn!("stopping before all events were delivered to the hooks");
        }
    }

    /// The delivery statistics of each configured hook.
    pub fn status(&self) -> Vec<HookStatus> {
        self.0.workers.iter().map(Worker::status).collect()
    }

    async fn dispatch(&self, cluster: Cluster) {
        let mut changes = cluster.watch();
        let mut standby: VecDeque<Standby> = VecDeque::new();
        loop {
            tokio::select! {
                job = self.0.arriving.next() => {
                    let members = cluster.members();
                    match self.duty(&job.record, members.iter()) {
                        Duty::Ours => self.deliver(&job),
                        Duty::Of(owner, incarnation) => {
                            debug!(event = %job.record.id, %owner, "another agent runs the hooks");
                            standby.truncate(QUEUE_MAX - 1);
                            standby.push_front(Standby {
                                record: job.record,
                                owner,
                                incarnation,
                                until: Instant::now() + STANDBY,
                            });
                        }
                    }
                }
                changed = changes.changed() => {
                    if changed.is_err() {
                        return std::future::pending().await;
                    }
                    let members = changes.borrow_and_update().clone();
                    self.take_over(&mut standby, || members.iter(), Instant::now());
                }
            }
        }
    }

    fn deliver(&self, job: &Job) {
        for worker in &self.0.workers {
            worker.push(job.clone());
        }
    }

    fn duty<'a>(&self, record: &Record, members: impl IntoIterator<Item = &'a Member>) -> Duty {
        let alone = self.0.on == HooksOn::EveryNode || record.fact.kind.is_own_affair();
        let owner = (!alone).then(|| owner::of(record, members)).flatten();
        match owner {
            Some(owner) if owner.id != self.0.own => Duty::Of(owner.id.clone(), owner.incarnation),
            // Also deliver if no agent takes traffic: a duplicate is better than a lost event.
            _ => Duty::Ours,
        }
    }

    /// Delivers or reassigns the events whose owners have since failed.
    fn take_over<'a, M>(
        &self,
        standby: &mut VecDeque<Standby>,
        members: impl Fn() -> M,
        now: Instant,
    ) where
        M: Iterator<Item = &'a Member>,
    {
        standby.retain_mut(|event| {
            if event.until <= now {
                return false;
            }
            let is_well = |member: &Member| {
                member.id == event.owner
                    && member.incarnation == event.incarnation
                    && member.state != MemberState::Failed
            };
            if members().any(is_well) {
                return true;
            }
            match self.duty(&event.record, members()) {
                Duty::Ours => {
                    let record = Arc::clone(&event.record);
                    let _open = self.0.open.subscribe();
                    self.deliver(&Job { record, _open });
                    false
                }
                Duty::Of(owner, incarnation) => {
                    event.owner = owner;
                    event.incarnation = incarnation;
                    true
                }
            }
        });
    }
}

#[cfg(test)]
mod tests;
