//! Outbound connections: one task per peer and lane.
//!
//! The live lane is always up. After the handshake it notifies the replica, which responds with its
//! vector, and then sends from the peer's queue and the ring. The bulk lane connects on demand and
//! closes when idle.
//!
//! Failed attempts are retried with backoff. An inbound connection from the peer triggers an
//! immediate retry, because the peer misses this node's writes until both directions are up.

use std::collections::{BTreeSet, HashMap};
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use basic_os::backoff::Backoff;
use basic_os::causes::with_causes;
use basic_os::meter;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter, ReadHalf, WriteHalf};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::driver::Command;
use super::handshake::{self, SUPPORTED};
use super::incoming::Greeting;
use super::ring::{Next, Reader, Ring};
use super::{Connector, Stream};
use crate::codec::{self, Lane};
use crate::model::PeerId;
use crate::protocol::Message;

/// The queue capacity per peer and lane. It exceeds a snapshot's window plus the responses to it.
/// Later vectors and acknowledgements make up for dropped messages.
const QUEUE_MAX: usize = 192;
/// The initial and the maximum reconnect backoff.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// A connection that lasts this long resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(5);
/// The write timeout, after which a connection is closed.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// The idle timeout of a bulk connection.
const BULK_IDLE: Duration = Duration::from_secs(30);

/// A peer to connect to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    /// Its name, which its certificate must carry.
    pub id: PeerId,
    /// Where its agent listens for peers.
    pub address: SocketAddr,
}

/// The status of the outbound connection to a peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LinkStatus {
    /// The peer.
    pub peer: Peer,
    /// Whether the live lane is up.
    pub up: bool,
    /// When `up` last changed.
    pub since: SystemTime,
    /// Why the last attempt failed, if it did.
    pub last_error: Option<String>,
    /// The last attempt failed because the two nodes share no protocol version.
    pub is_incompatible: bool,
    /// Frames dropped because the peer was too slow. It recovers their contents with a pull.
    pub frames_lost: u64,
    /// The data queued for the peer.
    pub queued: Queued,
}

impl LinkStatus {
    /// The last error, if it is that the two nodes share no protocol version.
    pub fn incompatibility(&self) -> Option<&str> {
        self.last_error.as_deref().filter(|_| self.is_incompatible)
    }
}

/// The data queued for a peer, excluding both kernels' socket buffers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Queued {
    /// The number of messages: pull chunks, vectors, acknowledgements.
    pub messages: usize,
    /// The bytes of pushes waiting in the ring.
    pub ring_bytes: u64,
}

/// All connections that this node opens.
pub(super) struct Links {
    /// All peers, sorted by name. Beyond a full mesh, most of them have no link.
    peers: Mutex<Vec<Peer>>,
    links: Mutex<HashMap<PeerId, PeerConnection>>,
    shared: Shared,
}

#[derive(Clone)]
struct Shared {
    greeting: Greeting,
    connector: Arc<dyn Connector>,
    commands: mpsc::Sender<Command>,
    ring: Arc<Ring>,
    runtime: tokio::runtime::Handle,
}

struct PeerConnection {
    live: mpsc::Sender<Message>,
    bulk: mpsc::Sender<Message>,
    status: Arc<Mutex<LinkStatus>>,
    /// The live lane's reader id in the ring.
    reader: Arc<AtomicU64>,
    /// The session of the most recently queued snapshot chunk.
    snapshot: Arc<AtomicU64>,
    /// Notified when the peer is reachable again.
    back: Arc<Notify>,
    tasks: [JoinHandle<()>; 2],
}

impl Links {
    pub(super) fn new(
        greeting: Greeting,
        connector: Arc<dyn Connector>,
        commands: mpsc::Sender<Command>,
        ring: Arc<Ring>,
        runtime: tokio::runtime::Handle,
    ) -> Self {
        let shared = Shared {
            greeting,
            connector,
            commands,
            ring,
            runtime,
        };
        Self {
            peers: Mutex::default(),
            links: Mutex::default(),
            shared,
        }
    }

    /// Queues a message for a peer. A full queue or an unknown peer drops it.
    pub(super) fn send(&self, peer: &PeerId, message: Message) {
        let links = self.links.lock();
        let Some(link) = links.get(peer) else { return };
        if let Message::SnapshotChunk(chunk) = &message {
            link.snapshot.store(chunk.session, Ordering::Relaxed);
        }
        let queue = match message {
            Message::PullChunk(_) | Message::SnapshotChunk(_) => &link.bulk,
            _ => &link.live,
        };
        if queue.try_send(message).is_err() {
            debug!(%peer, "a message was dropped: the queue is full");
        }
    }

    /// Queues a message for each of these peers.
    pub(super) fn send_all(&self, peers: &[PeerId], message: &Message) {
        for peer in peers {
            self.send(peer, message.clone());
        }
    }

    /// Replaces the peer list and connects to the peers in `near`. Returns the peers whose link was
    /// closed because they were removed, are no longer neighbours, or changed address.
    pub(super) fn set_peers(&self, mut peers: Vec<Peer>, near: &BTreeSet<PeerId>) -> Vec<PeerId> {
        peers.sort_by(|a, b| a.id.cmp(&b.id));
        self.peers.lock().clone_from(&peers);
        peers.retain(|peer| near.contains(&peer.id));
        let mut links = self.links.lock();
        let mut ended = Vec::new();
        links.retain(|id, link| {
            let stays = peers.contains(&link.status.lock().peer);
            if !stays {
                ended.push(id.clone());
            }
            stays
        });
        for peer in peers {
            links
                .entry(peer.id.clone())
                .or_insert_with(|| PeerConnection::open(&self.shared, peer));
        }
        ended
    }

    /// All peers, sorted by name.
    pub(super) fn peers(&self) -> Vec<Peer> {
        self.peers.lock().clone()
    }

    /// Reports an inbound connection from the peer, which cuts short any reconnect backoff.
    pub(super) fn is_back(&self, peer: &PeerId) {
        if let Some(link) = self.links.lock().get(peer) {
            // The notification is stored, so an attempt that is failing right now does not miss it.
            // At worst it shortens a later backoff to the minimum.
            link.back.notify_one();
        }
    }

    pub(super) fn statuses(&self) -> Vec<LinkStatus> {
        let ring = &self.shared.ring;
        let mut statuses: Vec<LinkStatus> = self
            .links
            .lock()
            .values()
            .map(|link| LinkStatus {
                queued: link.queued(ring),
                ..link.status.lock().clone()
            })
            .collect();
        statuses.sort_by(|a, b| a.peer.id.cmp(&b.peer.id));
        statuses
    }
}

impl PeerConnection {
    fn open(shared: &Shared, peer: Peer) -> Self {
        let (live, live_queue) = mpsc::channel(QUEUE_MAX);
        let (bulk, bulk_queue) = mpsc::channel(QUEUE_MAX);
        let status = Arc::new(Mutex::new(LinkStatus {
            peer: peer.clone(),
            up: false,
            since: SystemTime::now(),
            last_error: None,
            is_incompatible: false,
            frames_lost: 0,
            queued: Queued::default(),
        }));
        // No reader has this number.
        let reader = Arc::new(AtomicU64::new(u64::MAX));
        let back = Arc::new(Notify::new());
        let task = LaneTask {
            shared: shared.clone(),
            peer,
            status: status.clone(),
            reader: reader.clone(),
            back: back.clone(),
        };
        let bulk_task = LaneTask {
            shared: shared.clone(),
            peer: task.peer.clone(),
            status: status.clone(),
            reader: reader.clone(),
            back: back.clone(),
        };
        let snapshot = Arc::new(AtomicU64::new(0));
        let tasks = [
            shared.runtime.spawn(meter::named(
                "replication to peers",
                task.run_live(live_queue),
            )),
            shared.runtime.spawn(meter::named(
                "replication to peers",
                bulk_task.run_bulk(bulk_queue, snapshot.clone()),
            )),
        ];
        Self {
            live,
            bulk,
            status,
            reader,
            snapshot,
            back,
            tasks,
        }
    }

    fn queued(&self, ring: &Ring) -> Queued {
        let lanes = [&self.live, &self.bulk].into_iter();
        Queued {
            messages: lanes.map(|lane| QUEUE_MAX - lane.capacity()).sum(),
            ring_bytes: ring.waiting_for(self.reader.load(Ordering::Relaxed)),
        }
    }
}

struct LaneTask {
    shared: Shared,
    peer: Peer,
    status: Arc<Mutex<LinkStatus>>,
    reader: Arc<AtomicU64>,
    back: Arc<Notify>,
}

impl LaneTask {
    /// Keeps the live lane connected while the peer is in the list.
    async fn run_live(self, mut queue: mpsc::Receiver<Message>) {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            match self.connect(Lane::Live).await {
                Ok((reader, writer)) => {
                    let started = Instant::now();
                    let ended = self.live(reader, writer, &mut queue).await;
                    if started.elapsed() >= STABLE_AFTER {
                        backoff.reset();
                    }
                    self.record_down(&ended);
                    if self
                        .shared
                        .commands
                        .send(Command::LinkDown(self.peer.id.clone()))
                        .await
                        .is_err()
                    {
                        return;
                    }
                }
                Err(error) => self.record_down(&error),
            }
            // Discard messages that were queued for the old connection.
            while queue.try_recv().is_ok() {}
            // Always wait the minimum backoff, however often the peer reconnects.
            sleep(jittered(RETRY_MIN)).await;
            let rest = jittered(backoff.advance() - RETRY_MIN);
            if timeout(rest, self.back.notified()).await.is_ok() {
                backoff.reset();
            }
        }
    }

    /// Sends until the connection fails, and returns the error.
    async fn live(
        &self,
        mut reader: ReadHalf<Box<dyn Stream>>,
        writer: WriteHalf<Box<dyn Stream>>,
        queue: &mut mpsc::Receiver<Message>,
    ) -> io::Error {
        let mut ring = self.shared.ring.subscribe();
        self.reader.store(ring.id(), Ordering::Relaxed);
        {
            let mut status = self.status.lock();
            status.up = true;
            status.since = SystemTime::now();
            status.last_error = None;
            status.is_incompatible = false;
        }
        info!(peer = %self.peer.id, address = %self.peer.address, "replication link is up");
        if self
            .shared
            .commands
            .send(Command::LinkUp(self.peer.id.clone()))
            .await
            .is_err()
        {
            return io::Error::other("the replica has stopped");
        }
        let mut writer = BufWriter::with_capacity(16 * 1024, writer);
        let mut unexpected = [0; 1];
        loop {
            let outcome = tokio::select! {
                message = queue.recv() => match message {
                    Some(message) => self.send_message(&mut writer, &message).await,
                    None => return io::Error::other("the peer was removed from the peer list"),
                },
                more = ring.changed() => match more {
                    true => self.send_ring(&mut writer, &ring, queue).await,
                    false => return io::Error::other("the replica has stopped"),
                },
                read = reader.read(&mut unexpected) => Err(match read {
                    Ok(0) => io::Error::new(io::ErrorKind::UnexpectedEof, "the peer disconnected"),
                    Ok(_) => io::Error::new(io::ErrorKind::InvalidData, "the peer sent unexpected data"),
                    Err(error) => error,
                }),
            };
            // Flush when nothing else is ready to be sent.
            let idle = queue.is_empty() && !ring.has_changed();
            let outcome = match outcome {
                Ok(()) if idle => within(SEND_TIMEOUT, writer.flush()).await,
                other => other,
            };
            if let Err(error) = outcome {
                return error;
            }
        }
    }

    async fn send_ring(
        &self,
        writer: &mut BufWriter<WriteHalf<Box<dyn Stream>>>,
        ring: &Reader,
        queue: &mut mpsc::Receiver<Message>,
    ) -> io::Result<()> {
        loop {
            // A long backlog must not hold up acknowledgements and pulls.
            if let Ok(message) = queue.try_recv() {
                self.send_message(writer, &message).await?;
            }
            match ring.next() {
                Next::Frame(frame) => self.send(writer, &frame).await?,
                Next::Lost(frames) => {
                    warn!(peer = %self.peer.id, frames, "the peer is too slow for the live stream; it will pull");
                    self.status.lock().frames_lost += frames;
                }
                Next::Empty => return Ok(()),
            }
        }
    }

    /// Drops a message that exceeds the frame limit. A diagnostic finding warns of that well in advance.
    async fn send_message(
        &self,
        writer: &mut BufWriter<WriteHalf<Box<dyn Stream>>>,
        message: &Message,
    ) -> io::Result<()> {
        match codec::encode_message(message) {
            Ok(frame) => self.send(writer, &frame).await,
            Err(error) => {
                debug!(peer = %self.peer.id, %error, "a message was dropped");
                Ok(())
            }
        }
    }

    async fn send(
        &self,
        writer: &mut BufWriter<WriteHalf<Box<dyn Stream>>>,
        frame: &Bytes,
    ) -> io::Result<()> {
        within(SEND_TIMEOUT, writer.write_all(frame)).await
    }

    /// Sends pull and snapshot chunks, over a connection that is opened on demand.
    ///
    /// Only the latest snapshot session's chunks are sent. On a slow link, they would otherwise
    /// queue behind a cancelled session's window, and the receiver would cancel each new session in
    /// turn.
    async fn run_bulk(self, mut queue: mpsc::Receiver<Message>, snapshot: Arc<AtomicU64>) {
        while let Some(first) = queue.recv().await {
            let (mut reader, writer) = match self.connect(Lane::Bulk).await {
                Ok(halves) => halves,
                Err(error) => {
                    debug!(peer = %self.peer.id, %error, "cannot serve a pull: no bulk connection");
                    // The requester cancels the session and retries.
                    while queue.try_recv().is_ok() {}
                    continue;
                }
            };
            let mut writer = BufWriter::with_capacity(16 * 1024, writer);
            let mut next = Some(first);
            while let Some(message) = next {
                let latest = snapshot.load(Ordering::Relaxed);
                let sent = match &message {
                    Message::SnapshotChunk(chunk) if chunk.session != latest => Ok(()),
                    message => self.send_message(&mut writer, message).await,
                };
                let flushed = match sent {
                    Ok(()) if queue.is_empty() => within(SEND_TIMEOUT, writer.flush()).await,
                    other => other,
                };
                if let Err(error) = flushed {
                    debug!(peer = %self.peer.id, %error, "the bulk connection failed");
                    break;
                }
                next = tokio::select! {
                    biased;
                    // The peer closed the connection. Chunks for its next process would be lost on it.
                    _ = reader.read_u8() => None,
                    next = timeout(BULK_IDLE, queue.recv()) => next.ok().flatten(),
                };
            }
            let _ = timeout(SEND_TIMEOUT, writer.shutdown()).await;
        }
    }

    /// Connects and performs the handshake.
    async fn connect(
        &self,
        lane: Lane,
    ) -> io::Result<(ReadHalf<Box<dyn Stream>>, WriteHalf<Box<dyn Stream>>)> {
        let (connector, greeting) = (&*self.shared.connector, &self.shared.greeting);
        let stream = handshake::connect(connector, greeting, &self.peer, lane, SUPPORTED).await?;
        Ok(tokio::io::split(stream))
    }

    fn record_down(&self, error: &io::Error) {
        let mut status = self.status.lock();
        let text = with_causes(error);
        let news = status.up || status.last_error.as_deref() != Some(text.as_str());
        if std::mem::replace(&mut status.up, false) {
            status.since = SystemTime::now();
        }
        if news {
            info!(peer = %self.peer.id, address = %self.peer.address, error = %text, "replication link is down");
        }
        status.last_error = Some(text);
        status.is_incompatible = handshake::is_incompatible(error);
    }
}

impl Drop for PeerConnection {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(limit, work).await.unwrap_or_else(|_| {
        Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "timed out writing to the peer",
        ))
    })
}

/// Scales a backoff by a random factor from 0.75 to 1.25, so that nodes that failed together do not
/// reconnect together.
fn jittered(backoff: Duration) -> Duration {
    let mut byte = [128];
    // If the random source fails, there is no jitter.
    let _ = getrandom::fill(&mut byte);
    backoff.mul_f64(0.75 + f64::from(byte[0]) / 510.0)
}

#[cfg(test)]
mod tests {
    use super::super::Connecting;
    use super::*;

    /// An unreachable peer that records the time of each connection attempt.
    struct Unreachable(mpsc::UnboundedSender<tokio::time::Instant>);

    impl Connector for Unreachable {
        fn connect<'c>(&'c self, _: &'c Peer) -> Connecting<'c> {
            let _ = self.0.send(tokio::time::Instant::now());
            Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reconnection_backs_off_until_the_peer_is_seen_again() {
        let (tried, mut attempts) = mpsc::unbounded_channel();
        let greeting = Greeting {
            cluster: "c".to_owned(),
            node: "n1".to_owned(),
        };
        let links = Links::new(
            greeting,
            Arc::new(Unreachable(tried)),
            mpsc::channel(8).0,
            Ring::new(1),
            tokio::runtime::Handle::current(),
        );
        let peer = Peer {
            id: PeerId::new("n2"),
            address: ([127, 0, 0, 1], 1).into(),
        };
        links.set_peers(vec![peer.clone()], &BTreeSet::from([peer.id.clone()]));
        let mut before = attempts.recv().await.unwrap();
        let mut pauses = Vec::new();
        for _ in 0..10 {
            let next = attempts.recv().await.unwrap();
            pauses.push(next - before);
            before = next;
        }
        let longest = RETRY_MAX.mul_f64(1.25) + Duration::from_millis(2);
        assert!(
            pauses.iter().all(|backoff| *backoff <= longest),
            "{pauses:?}"
        );
        assert!(pauses[9] >= RETRY_MAX.mul_f64(0.7), "{pauses:?}");
        // Each inbound connection triggers a retry, but no sooner than the minimum backoff.
        for _ in 0..3 {
            sleep(Duration::from_millis(1)).await;
            links.is_back(&peer.id);
            links.is_back(&peer.id);
            let next = attempts.recv().await.unwrap();
            let backoff = next - before;
            let shortest = RETRY_MIN.mul_f64(0.7);
            assert!(
                backoff >= shortest && backoff <= 2 * RETRY_MIN,
                "{backoff:?}"
            );
            before = next;
        }
        let after = attempts.recv().await.unwrap() - before;
        assert!(after <= 2 * RETRY_MIN, "they begin anew: {after:?}");
        let then = attempts.recv().await.unwrap() - before - after;
        assert!(then > after, "{then:?}");
    }
}
