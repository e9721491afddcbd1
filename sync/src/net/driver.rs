//! The thread that owns the replica and the store's only writer.
//!
//! The loop waits for a command or the replica's deadline, drains the queue into one transaction,
//! pushes its writes to peers, makes it durable, replies, and sends the remaining messages. The
//! next batch accumulates during the sync, which provides group commit. Peers sync concurrently, so
//! a write is durable on them after one hop and one sync instead of two.
//!
//! Under heavy peer traffic, pushes are briefly delayed to form larger batches, because a sync, an
//! acknowledgement and notifying each watcher cost as much as many changes (compare PostgreSQL's
//! `commit_delay`). A local client's write is never delayed and flushes the waiting pushes. An
//! isolated write from any node is not delayed either.
//!
//! When a few clients write concurrently, others may be waiting only for a CPU. The driver yields
//! so that they can join the commit ([`FEW_WRITES`]). This is free when CPUs are idle and saves a
//! commit when they are busy.
//!
//! A bootstrapping node serves no requests yet, and a commit costs it as much as hundreds of
//! documents. It therefore batches all peer messages, and for longer, which delays acknowledgements
//! by some tens of milliseconds.
//!
//! While a snapshot is being sent or received, a second thread waits for the disk, and this one
//! keeps reading and sending chunks or decoding them. For a few ordinary writes, the handoff would
//! cost more than it saves. Before reading each chunk, the driver yields to the sync thread and to
//! threads that serve clients, so snapshots use only spare CPU time.
//!
//! If the store fails, the batch's writes get an error, the replica rolls back to the on-disk
//! state, and the thread continues. A full disk thus rejects writes until there is free space. If
//! the store hangs, the thread blocks, and [`Disk`] reports that to waiters.

use std::collections::HashMap;
use std::ops::Range;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use basic_os::causes::with_causes;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};
use tokio::task::yield_now;
use tokio::time::{timeout, timeout_at};
use tracing::{debug, error, info, warn};

use super::background::Background;
use super::disk::Disk;
use super::hub::EndHub;
use super::lag::OriginGaps;
use super::links::Links;
use super::ring::Ring;
use crate::codec;
use crate::model::{Delta, Dot, Frontier, PeerId, VersionVector};
use crate::protocol::{
    AckTarget, Decide, Input, Message, Now, Operation, Output, Replica, RequestId, Status, TakeIn,
    TakenIn, WriteReceipt, WriteRefused, WriteRequest, finish, serve, stage,
};
use crate::storage::repair::{Mend, Mended};
use crate::storage::{Storage, StoreError};

/// The maximum number of commands per commit.
const BATCH_MAX: usize = 1024;
/// With this many client writes in a batch, the driver yields the CPU once so that more can join. A
/// single write does not wait, and larger batches are already worth a commit.
const FEW_WRITES: Range<usize> = 2..16;
/// The number of changes, from several pushes in one commit, that indicates more are coming.
const GATHER_FROM: u64 = 4;
/// How long after such a commit pushes are held for batching. The timer rounds it up.
const GATHER_TIME: Duration = Duration::from_millis(1);
/// How long peer messages are held for batching during bootstrap.
const BOOTSTRAP_BATCH_TIME: Duration = Duration::from_millis(20);
/// The snapshot bytes that end a batch early. It is half of the in-flight window, so that the other
/// half arrives while this one is installed.
const BOOTSTRAP_BATCH_BYTES: usize = 4 * 1024 * 1024;
/// The minimum interval between status updates.
const STATUS_INTERVAL: Duration = Duration::from_millis(50);
/// The backoff after a failed attempt to reload the replica from the store.
const RELOAD_BACKOFF: Duration = Duration::from_millis(200);

/// The reply channel for a write or a part of a backup.
pub(super) type Reply<T> = oneshot::Sender<Result<T, WriteRefused>>;

/// The reply channel for repair steps. An error explains why nothing was done.
pub(super) type RepairReply = oneshot::Sender<Result<Vec<Mended>, String>>;

/// A command for the driver. Its permit, if any, bounds the pending bytes and is released when the
/// command completes.
pub(super) enum Command {
    Write {
        operations: Vec<Operation>,
        acks: AckTarget,
        acks_timeout: Duration,
        reply: Reply<WriteReceipt>,
        permit: OwnedSemaphorePermit,
    },
    TakeIn {
        changes: Vec<Delta>,
        claim: Option<VersionVector>,
        reply: Reply<TakenIn>,
        permit: OwnedSemaphorePermit,
    },
    Message {
        peer: PeerId,
        message: Message,
        permit: OwnedSemaphorePermit,
    },
    Repair {
        work: Vec<Mend>,
        reply: RepairReply,
    },
    Decide {
        numbers: Vec<u64>,
        write: bool,
        reply: Reply<WriteReceipt>,
        permit: OwnedSemaphorePermit,
    },
    GiveUp(PeerId),
    CallRoll(Dot),
    LinkUp(PeerId),
    LinkDown(PeerId),
    Peers(Vec<PeerId>),
    /// Publish the status after processing all earlier commands.
    Publish(oneshot::Sender<()>),
    /// Finish all earlier commands, then stop.
    Stop,
}

pub(super) struct Driver {
    pub(super) replica: Replica,
    pub(super) storage: Arc<dyn Storage>,
    pub(super) commands: mpsc::Receiver<Command>,
    pub(super) links: Arc<Links>,
    pub(super) ring: Arc<Ring>,
    pub(super) status: watch::Sender<Arc<Status>>,
    pub(super) gaps: watch::Sender<OriginGaps>,
    pub(super) hub: EndHub,
    pub(super) reached: watch::Sender<Frontier>,
    pub(super) disk: Arc<Disk>,
    pub(super) started: Instant,
}

/// State kept between iterations of the loop.
struct LoopState {
    background: Background,
    replies: HashMap<RequestId, Reply<WriteReceipt>>,
    repair_replies: HashMap<RequestId, RepairReply>,
    taken_replies: HashMap<RequestId, Reply<TakenIn>>,
    next_request: u64,
    /// Inputs of a failed commit that must be retried, because their senders will not repeat them.
    again: Vec<Input>,
    /// Whether reloading the replica failed after a store error.
    broken: bool,
    published: Instant,
    /// Whether a command has arrived since `published`.
    unpublished: bool,
    /// Pushes and snapshot chunks are held for batching until this time.
    gather_until: Instant,
    /// Whether a snapshot chunk was read for a peer during the sync.
    served: bool,
}

/// One batch: inputs for the replica, and the permits they hold until they are done.
#[derive(Default)]
struct Batch {
    inputs: Vec<Input>,
    permits: Vec<OwnedSemaphorePermit>,
    writes: Vec<RequestId>,
    repairs: Vec<RequestId>,
    published: Vec<oneshot::Sender<()>>,
    /// The number of push messages.
    pushes: usize,
    /// The total size of the snapshot chunks.
    snapshot_bytes: usize,
    /// Whether the batch must not wait, because it has other input or a deadline has passed.
    urgent: bool,
    stop: bool,
}

impl Driver {
    /// Runs until told to stop. Blocks the thread it is called on.
    pub(super) async fn run(mut self) {
        let mut turn = LoopState {
            background: Background::default(),
            replies: HashMap::new(),
            repair_replies: HashMap::new(),
            taken_replies: HashMap::new(),
            next_request: 0,
            again: Vec::new(),
            broken: false,
            published: Instant::now(),
            unpublished: false,
            gather_until: Instant::now(),
            served: false,
        };
        loop {
            let mut batch = self.gather(&mut turn).await;
            let stop = batch.stop;
            self.turn(&mut turn, &mut batch).await;
            if stop {
                break;
            }
            // The connections share this thread. Let them send the output and queue new messages
            // for the next batch.
            yield_now().await;
        }
        self.publish(&mut turn);
    }

    /// Waits for a command or a deadline, then drains the queue up to [`BATCH_MAX`] and
    /// [`BOOTSTRAP_BATCH_BYTES`]. Under heavy peer traffic, it also waits briefly for more messages.
    async fn gather(&mut self, turn: &mut LoopState) -> Batch {
        let mut batch = Batch {
            urgent: !turn.again.is_empty(),
            inputs: std::mem::take(&mut turn.again),
            ..Batch::default()
        };
        let elapsed = self.started.elapsed();
        let status_due = turn.published.duration_since(self.started) + STATUS_INTERVAL;
        let due = self.replica.next_deadline();
        let mut deadline = due;
        if turn.unpublished {
            deadline = deadline.min(status_due);
        }
        if turn.broken {
            deadline = elapsed + RELOAD_BACKOFF;
        }
        match self.first(deadline.saturating_sub(elapsed)).await {
            Ok(command) => {
                turn.unpublished = true;
                turn.take(command, &mut batch);
            }
            Err(TryRecvError::Disconnected) => batch.stop = true,
            Err(TryRecvError::Empty) => batch.urgent = true,
        }
        let gather_until = turn.gather_until.min(self.started + due);
        let mut has_yielded = false;
        while batch.inputs.len() < BATCH_MAX
            && batch.snapshot_bytes < BOOTSTRAP_BATCH_BYTES
            && !batch.stop
        {
            match self.next(&batch, gather_until).await {
                Some(command) => turn.take(command, &mut batch),
                None if !has_yielded && FEW_WRITES.contains(&batch.writes.len()) => {
                    thread::yield_now();
                    has_yielded = true;
                }
                None => break,
            }
        }
        batch.inputs.push(Input::Tick);
        batch
    }

    /// The first command of a batch, if one arrives before the timeout.
    async fn first(&mut self, limit: Duration) -> Result<Command, TryRecvError> {
        // Even an expired timer takes a millisecond, which is longer than a snapshot step.
        if limit.is_zero() && self.replica.moves_snapshot() {
            return self.commands.try_recv().or_else(|_| {
                thread::yield_now();
                self.commands.try_recv()
            });
        }
        match timeout(limit, self.commands.recv()).await {
            Ok(command) => command.ok_or(TryRecvError::Disconnected),
            Err(_) => Err(TryRecvError::Empty),
        }
    }

    /// The next command of a batch. Waits until `gather_until` unless the batch is urgent.
    async fn next(&mut self, batch: &Batch, gather_until: Instant) -> Option<Command> {
        if let Ok(command) = self.commands.try_recv() {
            return Some(command);
        }
        if batch.urgent || Instant::now() >= gather_until {
            return None;
        }
        let next = timeout_at(gather_until.into(), self.commands.recv());
        next.await.ok().flatten()
    }

    async fn turn(&mut self, turn: &mut LoopState, batch: &mut Batch) {
        if turn.broken {
            match self.reload() {
                Ok(()) => turn.broken = false,
                Err(error) => {
                    turn.again = std::mem::take(&mut batch.inputs);
                    turn.again.retain(is_about_a_link);
                    return self.failed(turn, batch, &error);
                }
            }
        }
        let inputs = std::mem::take(&mut batch.inputs);
        let about_links = inputs
            .iter()
            .filter(|input| is_about_a_link(input))
            .cloned()
            .collect();
        let now = self.now();
        let disk = self.disk.clone();
        let head_before = self.replica.feed().head;
        let watched = self.hub.0.watched();
        self.replica.collect_changes(watched.clone());
        let staged = disk.within(|| stage(&mut self.replica, &*self.storage, now, inputs));
        let outcome = match staged {
            Ok(early) => {
                let pushes = !early.is_empty();
                for output in early {
                    self.output(turn, output);
                }
                self.finish(turn, now, pushes).await
            }
            Err(error) => Err(error),
        };
        match outcome {
            Ok(outputs) => {
                let changes = self.replica.take_changes();
                let is_watched = !changes.is_empty();
                let head = self.replica.feed().head;
                // Only a commit that wrote something shows that the disk works.
                if head > head_before {
                    if disk.works() {
                        info!("the store has recovered; writes are accepted");
                    }
                    self.hub.0.dispatch(&watched, changes, head);
                    if batch.pushes > 1 && head - head_before >= GATHER_FROM {
                        turn.gather_until = Instant::now() + GATHER_TIME;
                    }
                }
                let bootstrapping = self.replica.takes_over();
                self.storage.set_filling(bootstrapping);
                if bootstrapping {
                    turn.gather_until = Instant::now() + BOOTSTRAP_BATCH_TIME;
                }
                self.publish_frontier();
                let acknowledges =
                    matches!(outputs.first(), Some(Output::Send(_, Message::Ack { .. })));
                if is_watched && acknowledges {
                    // Watchers wait for the changes, but the acknowledgement is seldom awaited. If
                    // CPUs are scarce, let the watchers run first.
                    thread::yield_now();
                }
                for output in outputs {
                    self.output(turn, output);
                }
                // Skip this if a chunk was read during the sync, where it delayed no local write.
                if !std::mem::take(&mut turn.served) {
                    self.serve(turn);
                }
            }
            Err(error) => {
                turn.again = about_links;
                turn.broken = self.reload().is_err();
                self.failed(turn, batch, &error);
            }
        }
        if turn.published.elapsed() >= STATUS_INTERVAL || !batch.published.is_empty() {
            self.publish(turn);
        }
        for published in batch.published.drain(..) {
            // The caller may have gone away.
            let _ = published.send(());
        }
    }

    /// Rolls the replica back to the stored state after a store error.
    fn reload(&mut self) -> Result<(), StoreError> {
        // Reloading cancels any snapshot installation.
        self.storage.set_filling(false);
        let disk = self.disk.clone();
        disk.within(|| self.replica.reload(&*self.storage))?;
        // A commit that failed in its last step may still have been applied.
        self.hub.0.skip_to(self.replica.feed().head);
        Ok(())
    }

    /// Makes the staged transaction durable and returns the remaining outputs. `pushes` is set if
    /// there are pushes to send during the sync.
    async fn finish(
        &mut self,
        turn: &mut LoopState,
        now: Now,
        pushes: bool,
    ) -> Result<Vec<Output>, StoreError> {
        let disk = self.disk.clone();
        let has_work = self.replica.takes_over() || self.replica.serves_snapshot();
        if has_work && disk.within(|| self.storage.is_staged()) {
            let storage = self.storage.clone();
            let thread = thread::Builder::new().name("settle".to_owned());
            let settling = turn.background.run(thread, move || storage.settle());
            let settled = disk.while_awaiting(async {
                loop {
                    // Let the connections send first: the pushes, then each chunk that was read.
                    yield_now().await;
                    let serves = self.replica.serves_snapshot();
                    if serves && settling.is_empty() {
                        thread::yield_now();
                    }
                    if !serves || !settling.is_empty() {
                        break settling.await;
                    }
                    self.serve(turn);
                    turn.served = true;
                }
            });
            match settled.await.map_err(|_| StoreError::NotRun)? {
                Ok(settled) => settled?,
                Err(panicked) => resume_unwind(panicked),
            }
            // Avoid calling the store: a checkpoint may now hold the journal's lock for a sync.
            return Ok(self.replica.drain(now));
        }
        if pushes {
            // The connections share this thread, which is about to block.
            yield_now().await;
        }
        disk.within(|| finish(&mut self.replica, &*self.storage, now))
    }

    /// Reads a chunk of a snapshot, if a peer wants one.
    fn serve(&mut self, turn: &mut LoopState) {
        let disk = self.disk.clone();
        match disk.within(|| serve(&mut self.replica, &*self.storage)) {
            Ok(outputs) => outputs
                .into_iter()
                .for_each(|output| self.output(turn, output)),
            Err(error) => {
                warn!(error = %with_causes(&error), "a snapshot for a peer cannot be read; the peer will retry");
            }
        }
    }

    fn failed(&self, turn: &mut LoopState, batch: &Batch, error: &StoreError) {
        if self.disk.failed(error) {
            error!(error = %with_causes(error), "the store failed; writes are refused until it recovers");
        }
        for id in &batch.writes {
            if let Some(reply) = turn.replies.remove(id) {
                // The caller may have gone away.
                let _ = reply.send(Err(WriteRefused::from(error)));
            }
            if let Some(reply) = turn.taken_replies.remove(id) {
                let _ = reply.send(Err(WriteRefused::from(error)));
            }
        }
        for id in &batch.repairs {
            if let Some(reply) = turn.repair_replies.remove(id) {
                let _ = reply.send(Err(with_causes(error)));
            }
        }
    }

    fn output(&self, turn: &mut LoopState, output: Output) {
        match output {
            Output::Reply(id, result) => {
                if let Some(reply) = turn.replies.remove(&id) {
                    let _ = reply.send(result);
                }
            }
            Output::Mended(id, outcomes) => {
                if let Some(reply) = turn.repair_replies.remove(&id) {
                    let _ = reply.send(Ok(outcomes));
                }
            }
            Output::TakenIn(id, taken) => {
                if let Some(reply) = turn.taken_replies.remove(&id) {
                    let _ = reply.send(taken);
                }
            }
            Output::Send(peer, message) => self.links.send(&peer, message),
            Output::Broadcast(message) => match codec::encode_message(&message) {
                Ok(frame) => self.ring.push(frame),
                Err(error) => debug!(%error, "a broadcast message was dropped"),
            },
            Output::Multicast(peers, message) => self.links.send_all(&peers, &message),
        }
    }

    fn publish(&self, turn: &mut LoopState) {
        turn.published = Instant::now();
        turn.unpublished = false;
        let status = Arc::new(self.replica.status());
        self.warn_of_future_timestamps(&status);
        self.gaps
            .send_modify(|gaps| gaps.record(&status, self.started.elapsed()));
        self.status.send_if_modified(|published| {
            let changed = **published != *status;
            *published = status;
            changed
        });
    }

    /// Publishes the frontier. It runs before the replies, so that a client never waits for a write
    /// that was already acknowledged to it.
    fn publish_frontier(&mut self) {
        let advanced = self.replica.take_advanced();
        if !advanced.is_empty() {
            self.reached.send_if_modified(|reached| {
                let further = advanced.into_iter().map(|dot| reached.note(dot));
                further.fold(false, |any, one| any | one)
            });
        }
    }

    /// Warns once per origin about timestamps that are far ahead.
    fn warn_of_future_timestamps(&self, status: &Status) {
        let published = self.status.borrow();
        let is_known = |origin| published.dated_ahead.iter().any(|one| one.origin == origin);
        for one in &status.dated_ahead {
            if !is_known(one.origin) {
                warn!(origin = %one.origin, date_ms = one.latest.millis(), key = ?one.key, "received a write with a timestamp far ahead of this node's clock; it was applied without advancing any clock");
            }
        }
    }

    fn now(&self) -> Now {
        Now {
            wall_ms: super::wall_ms(),
            elapsed: self.started.elapsed(),
        }
    }
}

impl LoopState {
    fn take(&mut self, command: Command, batch: &mut Batch) {
        let message = match &command {
            Command::Message { message, .. } => Some(message),
            _ => None,
        };
        match message {
            Some(Message::Push { .. }) => batch.pushes += 1,
            Some(Message::SnapshotChunk(chunk)) => batch.snapshot_bytes += chunk.weight(),
            _ => batch.urgent = true,
        }
        let input = match command {
            Command::Write {
                operations,
                acks,
                acks_timeout,
                reply,
                permit,
            } => {
                let id = self.request(batch, permit);
                self.replies.insert(id, reply);
                Input::Write(WriteRequest {
                    id,
                    operations,
                    acks,
                    acks_timeout,
                })
            }
            Command::TakeIn {
                changes,
                claim,
                reply,
                permit,
            } => {
                let id = self.request(batch, permit);
                self.taken_replies.insert(id, reply);
                Input::TakeIn(TakeIn { id, changes, claim })
            }
            Command::Message {
                peer,
                message,
                permit,
            } => {
                batch.permits.push(permit);
                Input::Message(peer, message)
            }
            Command::Repair { work, reply } => {
                self.next_request += 1;
                let id = RequestId(self.next_request);
                self.repair_replies.insert(id, reply);
                batch.repairs.push(id);
                Input::Mend(id, work)
            }
            Command::Decide {
                numbers,
                write,
                reply,
                permit,
            } => {
                let id = self.request(batch, permit);
                self.replies.insert(id, reply);
                Input::Decide(Decide { id, numbers, write })
            }
            Command::GiveUp(node) => Input::GiveUp(node),
            Command::CallRoll(write) => Input::CallRoll(write),
            Command::LinkUp(peer) => Input::LinkUp(peer),
            Command::LinkDown(peer) => Input::LinkDown(peer),
            Command::Peers(peers) => Input::Peers(peers),
            Command::Publish(published) => {
                batch.published.push(published);
                return;
            }
            Command::Stop => {
                // Writes that still wait for peers will get no more acknowledgements.
                batch.inputs.push(Input::Settle);
                batch.stop = true;
                return;
            }
        };
        batch.inputs.push(input);
    }

    /// Assigns an id to a request that expects a reply, and adds it to the batch.
    fn request(&mut self, batch: &mut Batch, permit: OwnedSemaphorePermit) -> RequestId {
        self.next_request += 1;
        let id = RequestId(self.next_request);
        batch.writes.push(id);
        batch.permits.push(permit);
        id
    }
}

fn is_about_a_link(input: &Input) -> bool {
    matches!(
        input,
        Input::LinkUp(_) | Input::LinkDown(_) | Input::Peers(_)
    )
}
