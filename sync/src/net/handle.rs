//! The caller's handle: writes, reads, watches, peers, status.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use basic_os::meter;
use parking_lot::RwLock;
use thiserror::Error;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::timeout;

use super::arrival::{self, WaitError};
use super::disk::{Disk, DiskStatus, Stuck};
use super::driver::{Command, Driver, Reply};
use super::hub::{EndHub, Hub};
use super::incoming::{Arrivals, Greeting, Incoming};
use super::lag::{OriginGaps, OriginLag, PeerLag};
use super::linking::ReadOnly;
use super::links::{LinkStatus, Links, Peer};
use super::readers::Readers;
use super::ring::Ring;
use super::verify::{
    Corruption, Report, Responder, Verifier, VerifyError, VerifyOptions, VerifyProgress,
};
use super::watch::{Cursor, Snapshot, Watch, WatchError};
use super::{Changes, Connector, Stream, wall_ms};
use crate::backup::{About, Backup, BackupFailed};
use crate::model::{
    Collection, Delta, Dot, Entry, Frontier, Key, Origin, PeerId, ReplicaId, VersionVector,
};
use crate::protocol::{
    AckTarget, Config, Mesh, Now, Operation, Policies, Replica, Status, TakenIn, WriteReceipt,
    WriteRefused,
};
use crate::storage::history::{self, Keep, Kept};
use crate::storage::state::{self, FeedEnds, Page};
use crate::storage::{self, Exported, FeedEpochs, Storage, StoreError};

/// Bytes counted for a write besides its keys and documents.
const WRITE_OVERHEAD_BYTES: usize = 256;
/// The approximate size limit of a page of quarantined writes.
const EXPORTED_BYTES_MAX: usize = 1024 * 1024;

/// A replica's configuration.
#[derive(Clone, Debug)]
pub struct Options {
    /// The cluster's name. Peers from other clusters are rejected.
    pub cluster: String,
    /// This node's name, as in its certificate.
    pub node: String,
    /// The replica's limits and intervals.
    pub protocol: Config,
    /// Bytes of pushes kept for slow peers.
    pub ring_bytes_max: usize,
    /// The capacity of the driver's command queue.
    pub commands_max: usize,
    /// The limit on uncommitted bytes, applied separately to writes and to peer messages. It must
    /// be at least twice the largest frame.
    pub pending_bytes_max: usize,
    /// How long a commit may take before the disk counts as stuck. Writes then fail instead of
    /// waiting for it.
    pub disk_patience: Duration,
}

impl Options {
    /// The defaults for a node of a cluster.
    pub fn new(cluster: &str, node: &str) -> Self {
        Self {
            cluster: cluster.to_owned(),
            node: node.to_owned(),
            protocol: Config::default(),
            ring_bytes_max: 64 * 1024 * 1024,
            commands_max: 4096,
            pending_bytes_max: 64 * 1024 * 1024,
            disk_patience: Duration::from_secs(5),
        }
    }
}

/// A replica could not be started.
#[derive(Debug, Error)]
pub enum StartError {
    /// Its store cannot be read.
    #[error("the store cannot be read")]
    Store(#[from] StoreError),
    /// The system's random source failed.
    #[error("the system's random source failed")]
    Random(getrandom::Error),
    /// The thread or its runtime could not be created.
    #[error("the replication thread cannot be started")]
    Thread(#[source] std::io::Error),
}

/// A write failed, or its outcome is unknown.
#[derive(Debug, Error)]
pub enum WriteError {
    /// It was refused; nothing changed.
    #[error(transparent)]
    Refused(#[from] WriteRefused),
    /// Writes are suspended on this node for the given reason; nothing changed.
    #[error("{0}")]
    HeldBack(Arc<str>),
    /// The disk is unresponsive; nothing changed.
    #[error(
        "this node's disk has not responded for {0:.1?}; nothing was changed, and writes are refused until it responds"
    )]
    DiskStuck(Duration),
    /// The disk is unresponsive. The write may or may not have been applied.
    #[error(
        "this node's disk has not responded for {0:.1?}; the write may or may not have been applied"
    )]
    Unanswered(Duration),
    /// The replica is stopping; nothing changed.
    #[error("this node is stopping and no longer accepts writes; write on another node")]
    Stopped,
    /// The replica stopped before responding. The write may or may not have been applied.
    #[error(
        "this node stopped before it could respond; the write may or may not have been applied"
    )]
    Unknown,
}

/// A read failed.
#[derive(Debug, Error)]
pub enum ReadError {
    /// The store failed.
    #[error("the store cannot be read")]
    Store(#[from] StoreError),
}

/// Starts a replica on a store, in a dedicated thread that also runs its peer connections.
///
/// # Errors
/// [`StartError`].
pub fn start(
    storage: Arc<dyn Storage>,
    mut options: Options,
    connector: Arc<dyn Connector>,
) -> Result<Handle, StartError> {
    options.protocol.name = PeerId::new(&options.node);
    let (name, mesh) = (options.protocol.name.clone(), options.protocol.mesh);
    let mut random = [0; 24];
    getrandom::fill(&mut random).map_err(StartError::Random)?;
    let (identity, seed) = random.split_at(16);
    let identity = ReplicaId(identity.try_into().unwrap_or_default());
    let seed = u64::from_be_bytes(seed.try_into().unwrap_or_default());
    let started = Instant::now();
    let now = Now {
        wall_ms: wall_ms(),
        elapsed: started.elapsed(),
    };
    let policies = Arc::new(options.protocol.policies.clone());
    let protocol = Config {
        name: PeerId::new(&options.node),
        ..options.protocol
    };
    let replica = Replica::open(&*storage, protocol, identity, now, seed)?;

    let (commands, commands_taken) = mpsc::channel(options.commands_max);
    let (status, status_seen) = watch::channel(Arc::new(replica.status()));
    let (gaps, lacks_seen) = watch::channel(OriginGaps::default());
    let hub = Hub::new(replica.feed().head);
    let (reached, reached_seen) = watch::channel(Frontier::of_vector(&replica.status().vector));
    let ring = Ring::new(options.ring_bytes_max);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(StartError::Thread)?;
    let greeting = Greeting {
        cluster: options.cluster,
        node: options.node,
    };
    let responder = Responder::new(storage.clone(), commands.clone());
    let verifier = Verifier::new(responder.clone(), connector.clone(), greeting.clone());
    let links = Arc::new(Links::new(
        greeting.clone(),
        connector,
        commands.clone(),
        ring.clone(),
        runtime.handle().clone(),
    ));
    let pending_bytes = Arc::new(Semaphore::new(options.pending_bytes_max));
    let disk = Arc::new(Disk::new(options.disk_patience));
    let driver = Driver {
        replica,
        storage: storage.clone(),
        commands: commands_taken,
        links: links.clone(),
        ring,
        status,
        gaps,
        hub: EndHub(hub.clone()),
        reached,
        disk: disk.clone(),
        started,
    };
    runtime.spawn(meter::named(
        "replica repair",
        verifier.clone().heal(storage.clone(), links.clone()),
    ));
    let connections = runtime.handle().clone();
    std::thread::Builder::new()
        .name("replication".to_owned())
        .spawn(move || runtime.block_on(meter::named("replication", driver.run())))
        .map_err(StartError::Thread)?;
    let incoming = Incoming {
        greeting,
        commands: commands.clone(),
        links: links.clone(),
        responder,
        // A separate pool, so that slow peers do not block clients.
        pending_bytes: Arc::new(Semaphore::new(options.pending_bytes_max)),
        arrivals: Arrivals::new(options.pending_bytes_max),
    };
    Ok(Handle {
        storage: Arc::new(Readers::new(storage)),
        commands,
        pending_bytes,
        pending_bytes_max: options.pending_bytes_max,
        links,
        incoming,
        verifier,
        connections,
        status: status_seen,
        gaps: lacks_seen,
        hub,
        reached: reached_seen,
        policies,
        name,
        mesh,
        started,
        disk,
        sealed: Arc::new(AtomicBool::new(false)),
        held_back: Arc::default(),
        read_only: Arc::default(),
    })
}

/// A running replica. Clones share it.
#[derive(Clone)]
pub struct Handle {
    pub(super) storage: Arc<dyn Storage>,
    commands: mpsc::Sender<Command>,
    pending_bytes: Arc<Semaphore>,
    pending_bytes_max: usize,
    links: Arc<Links>,
    incoming: Incoming,
    verifier: Verifier,
    /// The runtime of the replica's thread.
    connections: tokio::runtime::Handle,
    status: watch::Receiver<Arc<Status>>,
    gaps: watch::Receiver<OriginGaps>,
    hub: Arc<Hub>,
    /// Each origin's writes that this node has without a gap.
    pub(super) reached: watch::Receiver<Frontier>,
    /// The collections' policies.
    pub(super) policies: Arc<Policies>,
    /// This node's name.
    name: PeerId,
    mesh: Mesh,
    /// The origin of the replica's monotonic clock.
    started: Instant,
    disk: Arc<Disk>,
    sealed: Arc<AtomicBool>,
    /// The reasons why writes are suspended, by holder.
    held_back: Arc<RwLock<BTreeMap<&'static str, Arc<str>>>>,
    pub(super) read_only: Arc<RwLock<ReadOnly>>,
}

impl fmt::Debug for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle")
            .field("status", &*self.status.borrow())
            .finish_non_exhaustive()
    }
}

impl Handle {
    /// Applies all operations atomically. Returns once they are durable locally, and on the peers
    /// that `acks` requires unless `acks_timeout` expires first. If too many bytes are pending, it
    /// waits for capacity first. It fails instead of waiting for a stuck disk.
    ///
    /// # Errors
    /// [`WriteError`], which says whether anything can have changed.
    pub async fn write(
        &self,
        operations: Vec<Operation>,
        acks: AckTarget,
        acks_timeout: Duration,
    ) -> Result<WriteReceipt, WriteError> {
        if self.sealed.load(Ordering::SeqCst) {
            return Err(WriteError::Stopped);
        }
        if let Some(reason) = self.writes_refused() {
            return Err(WriteError::HeldBack(reason));
        }
        if let Some(reason) = self.read_only_reason(&operations) {
            return Err(WriteError::HeldBack(reason));
        }
        let bytes = operations.iter().map(Operation::weight).sum();
        self.submit(bytes, |reply, permit| Command::Write {
            operations,
            acks,
            acks_timeout,
            reply,
            permit,
        })
        .await
    }

    /// Waits for capacity, sends a command to the driver and awaits the reply. Both waits fail if
    /// the disk is stuck. A command that is cancelled before it is queued never reaches the driver.
    async fn submit<T>(
        &self,
        bytes: usize,
        command: impl FnOnce(Reply<T>, OwnedSemaphorePermit) -> Command,
    ) -> Result<T, WriteError> {
        if let Some(Stuck(waited)) = self.disk.stuck() {
            return Err(WriteError::DiskStuck(waited));
        }
        let permits = self.permits(bytes + WRITE_OVERHEAD_BYTES);
        let (reply, replied) = oneshot::channel();
        if let Some((permit, place)) = self.try_reserve(permits) {
            place.send(command(reply, permit));
        } else {
            let accepted = async {
                let permit = self.pending_bytes.clone().acquire_many_owned(permits).await;
                let permit = permit.map_err(|_| WriteError::Stopped)?;
                let sent = self.commands.send(command(reply, permit)).await;
                sent.map_err(|_| WriteError::Stopped)
            };
            // Boxed, so that the slow path does not enlarge the future on the fast path.
            match Box::pin(self.disk.unless_stuck(accepted)).await {
                Ok(accepted) => accepted?,
                Err(Stuck(waited)) => return Err(WriteError::DiskStuck(waited)),
            }
        }
        match self.disk.unless_stuck(replied).await {
            Ok(reply) => Ok(reply.map_err(|_| WriteError::Unknown)??),
            Err(Stuck(waited)) => Err(WriteError::Unanswered(waited)),
        }
    }

    /// The number of `pending_bytes` permits for a command of this size.
    fn permits(&self, bytes: usize) -> u32 {
        // A write above the bound would wait forever; the replica refuses it.
        u32::try_from(bytes.min(self.pending_bytes_max)).unwrap_or(u32::MAX)
    }

    /// Reserves permits and a queue slot, if both are available without waiting.
    fn try_reserve(
        &self,
        permits: u32,
    ) -> Option<(OwnedSemaphorePermit, mpsc::Permit<'_, Command>)> {
        let permit = self.pending_bytes.clone().try_acquire_many_owned(permits);
        Some((permit.ok()?, self.commands.try_reserve().ok()?))
    }

    /// Merges a part of a backup as if a peer had sent it. The last part carries the backup's
    /// claim. Returns once the part is durable locally. Peers fetch it through anti-entropy.
    ///
    /// # Errors
    /// [`WriteError`]; it is safe to retry a part after any error.
    pub async fn take_in(
        &self,
        changes: Vec<Delta>,
        claim: Option<VersionVector>,
    ) -> Result<TakenIn, WriteError> {
        if self.sealed.load(Ordering::SeqCst) {
            return Err(WriteError::Stopped);
        }
        let bytes = changes.iter().map(Delta::weight).sum();
        self.submit(bytes, |reply, permit| Command::TakeIn {
            changes,
            claim,
            reply,
            permit,
        })
        .await
    }

    /// Resolves the quarantined writes with these numbers and removes them from quarantine. If
    /// `write` is set, each is reapplied as a new write under its collection's merge rule. The
    /// operation is atomic, and durable locally on return.
    ///
    /// # Errors
    /// [`WriteError`]; a write that was already resolved gives [`WriteRefused::NotExported`].
    pub async fn decide(&self, numbers: Vec<u64>, write: bool) -> Result<WriteReceipt, WriteError> {
        if self.sealed.load(Ordering::SeqCst) {
            return Err(WriteError::Stopped);
        }
        if let Some(reason) = self.writes_refused().filter(|_| write) {
            return Err(WriteError::HeldBack(reason));
        }
        // The command carries no payload: the writes are read from disk one at a time.
        self.submit(0, |reply, permit| Command::Decide {
            numbers,
            write,
            reply,
            permit,
        })
        .await
    }

    /// A page of quarantined writes starting at number `from`, and whether more follow. The page
    /// has at most `most` writes and about a megabyte.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn exported(&self, from: u64, most: usize) -> Result<(Vec<Exported>, bool), ReadError> {
        Ok(storage::read(&*self.storage, |reader| {
            storage::exported_page(reader, from, most, EXPORTED_BYTES_MAX)
        })?)
    }

    /// The number of quarantined writes that await a decision.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn exported_count(&self) -> Result<u64, ReadError> {
        Ok(storage::read(&*self.storage, storage::exported_count)?)
    }

    /// The last key installed by the current bootstrap. `None` if there is no bootstrap or it has
    /// installed nothing yet.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn filled_to(&self) -> Result<Option<Key>, ReadError> {
        let settlement = storage::read(&*self.storage, storage::settlement)?;
        Ok(settlement.fill.and_then(|fill| fill.after().cloned()))
    }

    /// Fences the replicas of a node that an operator has removed. Their data is no longer
    /// accepted, no node waits for them, and all other nodes are notified. [`Handle::status`] shows
    /// when it has taken effect. Repeat the call if a disk failure lost the request.
    pub async fn give_up(&self, node: PeerId) {
        // A stopped driver ignores the request.
        let _ = self.commands.send(Command::GiveUp(node)).await;
    }

    /// Queries which peers have a write on disk, so that [`Status::peer_has`] also covers peers
    /// without a direct link. Queries and responses may be lost and expire after a few seconds, so
    /// a caller that is still waiting should repeat the call. A full mesh needs no query, because
    /// every peer reports directly.
    pub async fn call_roll(&self, write: Dot) {
        // A stopped driver ignores the request.
        let _ = self.commands.send(Command::CallRoll(write)).await;
    }

    /// Starts a backup of this replica. It is read in pieces, and each read blocks.
    ///
    /// # Errors
    /// [`BackupFailed::Store`], [`BackupFailed::Filling`].
    pub fn backup(&self, about: About) -> Result<Backup, BackupFailed> {
        Backup::begin(self.storage.clone(), about, wall_ms())
    }

    /// Waits up to `limit` until this node has everything up to `wanted`. It does not wait for a
    /// gap below a local write if no peer can fill it. Later reads reflect the wanted writes or
    /// newer ones.
    ///
    /// # Errors
    /// [`WaitError`] lists the missing writes.
    pub async fn wait_for(&self, wanted: &Frontier, limit: Duration) -> Result<(), WaitError> {
        let (reached, status) = (self.reached.clone(), self.status.clone());
        arrival::wait_for(wanted, reached, status, limit).await
    }

    /// This node's entry for a key. A deleted document is returned as a tombstone.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn entry(&self, key: &Key) -> Result<Option<Entry>, ReadError> {
        self.entry_noting(key, &mut Frontier::default())
    }

    /// Like `entry`, and adds the writes that the result depends on to `seen`.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn entry_noting(&self, key: &Key, seen: &mut Frontier) -> Result<Option<Entry>, ReadError> {
        let record = storage::read(&*self.storage, |reader| state::entry(reader, key))?;
        Ok(record.and_then(|record| {
            record.document.note_writes(seen);
            Entry::at(key, &record.document, wall_ms())
        }))
    }

    /// This node's history retention policy for a collection.
    pub fn keeps(&self, collection: &Collection) -> Keep {
        self.policies.of(collection).history
    }

    /// The versions of a document that this node has retained, newest first. Empty if the document
    /// was never written.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn history(&self, key: &Key) -> Result<Vec<Kept>, ReadError> {
        let keep = self.keeps(key.collection());
        Ok(storage::read(&*self.storage, |reader| {
            history::versions(reader, key, keep, wall_ms())
        })?)
    }

    /// The collections that have any entry, even only a tombstone, in order.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn collections(&self) -> Result<Vec<Collection>, ReadError> {
        Ok(storage::read(&*self.storage, state::collections)?)
    }

    /// A page of a collection's documents, in order of their keys.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn documents(
        &self,
        collection: &Collection,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Page, ReadError> {
        Ok(storage::read(&*self.storage, |reader| {
            state::documents(reader, collection, prefix, after, limit, wall_ms())
        })?)
    }

    /// Watches changes to keys with a prefix, in one collection or all. The watch starts after
    /// `from`, or at the current position if that is `None`.
    ///
    /// # Errors
    /// [`WatchError::Gone`] when the changes after `from` are no longer retained, or `from`
    /// belongs to a feed that was lost.
    pub fn watch(
        &self,
        collection: Option<Collection>,
        prefix: &str,
        from: Option<Cursor>,
    ) -> Result<Watch, WatchError> {
        let replica = self.status.borrow().origin.replica;
        let (ends, epochs) = self.feed()?;
        let now = Cursor {
            replica,
            epoch: epochs.present,
            position: ends.head,
        };
        let from = from.unwrap_or(now);
        let is_there = (ends.floor..=ends.head).contains(&from.position);
        if from.replica != replica || !is_there || !epochs.include(from.epoch, from.position) {
            return Err(WatchError::Gone);
        }
        // New cursors are issued in the current epoch.
        let cursor = Cursor {
            position: from.position,
            ..now
        };
        Ok(Watch::begin(
            self.storage.clone(),
            self.hub.clone(),
            cursor,
            collection,
            prefix.to_owned(),
        ))
    }

    /// A snapshot of the documents whose keys have a prefix, in one collection or all, and a watch
    /// that starts before the first document is read.
    ///
    /// # Errors
    /// [`WatchError::Store`].
    pub fn snapshot(
        &self,
        collection: Option<Collection>,
        prefix: &str,
    ) -> Result<(Snapshot, Watch), WatchError> {
        let watch = self.watch(collection.clone(), prefix, None)?;
        let storage = self.storage.clone();
        let snapshot = Snapshot::begin(storage, collection, prefix.to_owned());
        Ok((snapshot, watch))
    }

    /// The documents of a collection that have a write which `base` lacks. `None` while a snapshot is being installed.
    pub fn changes(
        &self,
        collection: &Collection,
        base: &VersionVector,
    ) -> Result<Option<Changes>, ReadError> {
        Changes::begin(self.storage.clone(), collection, base)
    }

    /// The cursor before the first change that this node keeps.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn first_cursor(&self) -> Result<Cursor, ReadError> {
        let replica = self.status.borrow().origin.replica;
        let (ends, epochs) = self.feed()?;
        Ok(Cursor {
            replica,
            epoch: epochs.present,
            position: ends.floor,
        })
    }

    fn feed(&self) -> Result<(FeedEnds, FeedEpochs), StoreError> {
        storage::read(&*self.storage, |reader| {
            Ok((state::feed_ends(reader)?, storage::feed_epochs(reader)?))
        })
    }

    /// The runtime of the replica's thread. Accept and serve peer connections on it, so that
    /// messages are received and sent without waking another thread. It stops with the replica.
    pub fn connections(&self) -> &tokio::runtime::Handle {
        &self.connections
    }

    /// Makes these the peers to replicate with. Beyond a full mesh, this node links only to
    /// its neighbours among them.
    pub async fn set_peers(&self, peers: Vec<Peer>) {
        let ids: Vec<PeerId> = peers.iter().map(|peer| peer.id.clone()).collect();
        let near = self.mesh.neighbours(&self.name, &ids);
        let ended = self.links.set_peers(peers, &near);
        let down = ended.into_iter().map(Command::LinkDown);
        for command in down.chain([Command::Peers(ids)]) {
            // A stopped driver has no peers.
            let _ = self.commands.send(command).await;
        }
    }

    /// Serves a connection that a peer has opened; `peer` is the name that its
    /// certificate carries. Returns when the connection ends.
    pub async fn serve(&self, stream: Box<dyn Stream>, peer: PeerId) {
        self.incoming.clone().serve(stream, peer).await;
    }

    /// Compares the data of this node and all its peers, and repairs differences if requested. The
    /// report lists the nodes that did not participate.
    ///
    /// # Errors
    /// [`VerifyError`].
    pub async fn verify(&self, options: VerifyOptions) -> Result<Report, VerifyError> {
        self.verifier.run(self.links.peers(), options).await
    }

    /// The progress of the comparison that this node is running, if any.
    pub fn verify_progress(&self) -> Option<VerifyProgress> {
        self.verifier.progress()
    }

    /// The replica's state, as it changes.
    pub fn status(&self) -> watch::Receiver<Arc<Status>> {
        self.status.clone()
    }

    /// The replication lag to and from each peer, sorted by name.
    pub fn lags(&self) -> Vec<PeerLag> {
        let status = self.status.borrow().clone();
        PeerLag::all(&status, self.links(), self.started.elapsed())
    }

    /// This node's lag for each origin. Origins with no missing writes are omitted.
    pub fn origin_lags(&self) -> BTreeMap<Origin, OriginLag> {
        self.gaps.borrow().lags(self.started.elapsed())
    }

    /// The health of the store's disk.
    pub fn disk(&self) -> DiskStatus {
        self.disk.status()
    }

    /// The corruption in the store that is known and not repaired yet.
    pub fn corruption(&self) -> Corruption {
        *self.verifier.corruption.borrow()
    }

    /// The status of the outbound peer connections.
    pub fn links(&self) -> Vec<LinkStatus> {
        self.links.statuses()
    }

    /// Suspends writes until [`Handle::allow_writes`] is called for the same `holder`. New writes
    /// fail with [`WriteError::HeldBack`] and `reason`, a sentence for the client without a full
    /// stop. Reads and replication continue. Several holders may suspend writes at once, and a
    /// repeated call replaces that holder's reason.
    pub fn refuse_writes(&self, holder: &'static str, reason: &str) {
        let mut held_back = self.held_back.write();
        held_back.insert(holder, reason.into());
    }

    /// Lifts this holder's suspension of writes.
    pub fn allow_writes(&self, holder: &str) {
        let mut held_back = self.held_back.write();
        held_back.remove(holder);
    }

    /// All reasons why writes are suspended, joined in one line, or `None` if they are not.
    pub fn writes_refused(&self) -> Option<Arc<str>> {
        let held_back = self.held_back.read();
        let mut reasons = held_back.values();
        let first = reasons.next()?;
        Some(reasons.fold(first.clone(), |all, reason| {
            format!("{all}; and {reason}").into()
        }))
    }

    /// Permanently stops accepting writes: later ones fail with [`WriteError::Stopped`]. Reads continue.
    pub fn end_writes(&self) {
        self.sealed.store(true, Ordering::SeqCst);
    }

    /// Waits up to `limit` until every linked peer has all of this node's writes on disk. Returns
    /// whether they do and at least one peer is linked. A node without known peers returns `true`.
    pub async fn flush(&self, limit: Duration) -> bool {
        let delivered = |status: &Arc<Status>| {
            let mut linked = status.peers.iter().filter(|peer| peer.linked).peekable();
            let reachable = linked.peek().is_some() || status.peers.is_empty();
            reachable && linked.all(|peer| peer.unacknowledged == 0)
        };
        let flush = async {
            self.refresh_status().await;
            self.status.clone().wait_for(delivered).await.ok().map(drop)
        };
        matches!(timeout(limit, flush).await, Ok(Some(())))
    }

    /// Brings [`Handle::status`] up to date; otherwise it may lag by 50 ms. Does nothing if the
    /// replica has stopped.
    pub async fn refresh_status(&self) {
        let (published, ready) = oneshot::channel();
        if self
            .commands
            .send(Command::Publish(published))
            .await
            .is_ok()
        {
            let _ = ready.await;
        }
    }

    /// Waits until the replica has stopped, for whatever reason.
    pub async fn stopped(&self) {
        // The driver holds the other end for as long as it runs.
        let mut status = self.status.clone();
        while status.changed().await.is_ok() {}
    }

    /// Finishes pending commands, closes all connections and stops.
    pub async fn shutdown(&self) {
        self.end_writes();
        let _ = self.commands.send(Command::Stop).await;
        self.stopped().await;
        self.links.set_peers(Vec::new(), &BTreeSet::new());
        self.pending_bytes.close();
    }
}
