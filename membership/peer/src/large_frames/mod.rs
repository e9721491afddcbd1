//! Gossip frames that are too large for a datagram, over the peer port's TLS.
//!
//! A datagram above the path MTU is fragmented, and losing one fragment loses it all. Such frames use a
//! `basic-gossip/1` stream instead. Each peer has one connection, opened on the first frame and closed when idle.
//! Sending never blocks. The receiver gets the frame with the sender's advertised address.
//!
//! Delivery is best effort, as with datagrams. Frames for an unreachable or slow peer are dropped oldest first, and
//! counted. The constants below limit queued frames, peers, connections and frame size.

mod queue;
#[cfg(test)]
mod tests;
mod wire;

use std::collections::HashMap;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use basic_membership::LargeFrameError;
use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use self::queue::FrameQueue;
pub use self::wire::FRAME_BYTES_MAX;
use self::wire::{read_hello, write_hello};
use super::accept::Incoming;
use super::connect::Connector;
use super::framing::{ReadError, read_body, read_length, write_frame};
use super::notices::Notices;
use super::protocol::Protocol;
use super::stream::PeerStream;

/// Maximum number of frames queued per peer, so that a slow peer costs about 1 MiB at most.
const WAITING_MAX: usize = 16;
/// Maximum number of outgoing connections, including those being opened. Frames for further peers
/// are dropped until a connection becomes idle.
const WRITERS_MAX: usize = 256;
/// Maximum number of incoming connections; further ones are closed.
const READERS_MAX: usize = 256;
/// The idle timeout of an outgoing connection.
const WRITER_IDLE_MAX: Duration = Duration::from_secs(60);
/// The idle timeout of an incoming connection. It is longer, so that the sender closes first.
const READER_IDLE_MAX: Duration = Duration::from_secs(300);
/// The timeout for the hello, for the rest of a partly received frame, and for writing a frame.
const PROGRESS_MAX: Duration = Duration::from_secs(5);
/// Backoff after a failed connection. It is constant, because large frames are rare.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// Sends large frames; cheap to clone, usable from any thread and any runtime.
#[derive(Clone)]
pub struct LargeFrames {
    shared: Arc<Shared>,
}

impl LargeFrames {
    /// Returns the sender and its [`Driver`], which the caller must run. `advertised` is this
    /// agent's advertised address.
    pub fn new(connector: Connector, advertised: SocketAddr) -> (LargeFrames, Driver) {
        // The channel has capacity for every possible connection, so announcing one never fails.
        let (opened, to_open) = mpsc::channel(WRITERS_MAX);
        let shared = Arc::new(Shared {
            connector,
            advertised,
            queues: Mutex::default(),
            opened,
            counters: Counters::default(),
            notices: Notices::default(),
        });
        (
            LargeFrames {
                shared: shared.clone(),
            },
            Driver { shared, to_open },
        )
    }

    /// Queues a frame for the agent at `to` without blocking. The frame is dropped if it is empty,
    /// exceeds [`FRAME_BYTES_MAX`], or the peer limit is reached;
    /// [`statistics`](LargeFrames::statistics) counts these.
    ///
    /// # Errors
    /// Why this frame was dropped. Evicting an older frame is not an error.
    pub fn send(&self, to: SocketAddr, frame: Bytes) -> Result<(), LargeFrameError> {
        let sent = self.enqueue(to, frame);
        // Count the evicted frames, or this one if it was rejected.
        self.shared.counters.dropped(sent.unwrap_or(1));
        sent.map(drop)
    }

    /// Returns the number of older frames evicted.
    fn enqueue(&self, to: SocketAddr, frame: Bytes) -> Result<u64, LargeFrameError> {
        if frame.is_empty() || frame.len() > FRAME_BYTES_MAX {
            return Err(LargeFrameError::Length);
        }
        let mut queues = self.shared.queues.lock();
        if let Some(queue) = queues.get(&to) {
            return Ok(queue.push(frame));
        }
        if queues.len() >= WRITERS_MAX {
            return Err(LargeFrameError::TooManyPeers);
        }
        self.shared
            .opened
            .try_send(to)
            .map_err(|error| match error {
                TrySendError::Full(_) => LargeFrameError::TooManyPeers,
                TrySendError::Closed(_) => LargeFrameError::Stopped,
            })?;
        let queue = FrameQueue::new(WAITING_MAX);
        let older = queue.push(frame);
        queues.insert(to, Arc::new(queue));
        Ok(older)
    }

    /// What has been sent, received and dropped so far.
    pub fn statistics(&self) -> Statistics {
        self.shared.counters.snapshot()
    }
}

impl fmt::Debug for LargeFrames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LargeFrames")
            .field("statistics", &self.statistics())
            .finish()
    }
}

/// Counts of large frames, from the start of the process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Statistics {
    /// Frames written to a peer's connection.
    pub sent: u64,
    /// Frames received and handed on.
    pub received: u64,
    /// Frames dropped because they were too large, the queue was full or the peer was unreachable.
    pub dropped: u64,
    /// Incoming connections closed because of what they carried or because
    /// there were too many.
    pub refused: u64,
}

/// Runs the incoming and outgoing connections of [`LargeFrames`].
#[derive(Debug)]
pub struct Driver {
    shared: Arc<Shared>,
    to_open: mpsc::Receiver<SocketAddr>,
}

impl Driver {
    /// Runs until the listener that feeds `incoming` stops or the future is dropped, which closes
    /// all connections. Received frames go to `received` with the sender's advertised address.
    /// While that channel is full, no connection is read, which applies backpressure to the
    /// senders.
    pub async fn run(
        mut self,
        mut incoming: mpsc::Receiver<Incoming>,
        received: mpsc::Sender<(SocketAddr, Bytes)>,
    ) {
        let mut writers = JoinSet::new();
        let mut readers = JoinSet::new();
        loop {
            tokio::select! {
                Some(to) = self.to_open.recv() => {
                    writers.spawn(self.shared.clone().write_to(to));
                }
                connection = incoming.recv() => {
                    let Some(connection) = connection else { return };
                    if readers.len() < READERS_MAX {
                        readers.spawn(self.shared.clone().receive(connection, received.clone()));
                    } else {
                        self.shared.counters.refused();
                    }
                }
                Some(_) = writers.join_next() => {}
                Some(_) = readers.join_next() => {}
            }
        }
    }
}

struct Shared {
    connector: Connector,
    advertised: SocketAddr,
    queues: Mutex<HashMap<SocketAddr, Arc<FrameQueue>>>,
    opened: mpsc::Sender<SocketAddr>,
    counters: Counters,
    notices: Notices,
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared")
            .field("advertised", &self.advertised)
            .finish_non_exhaustive()
    }
}

impl Shared {
    /// Runs one outgoing connection, from its first frame until it is idle.
    async fn write_to(self: Arc<Self>, to: SocketAddr) {
        let Some(queue) = self.queues.lock().get(&to).cloned() else {
            return;
        };
        loop {
            if let Err(error) = self.write_frames(to, &queue).await {
                self.counters.dropped(queue.clear());
                tracing::debug!(%to, %error, "lost the connection for large gossip frames");
                sleep(RECONNECT_DELAY).await;
            }
            // A sender holds this lock while it pushes: either it finds no
            // queue and opens a new connection, or the frame is seen here.
            let mut queues = self.queues.lock();
            if queue.is_empty() {
                queues.remove(&to);
                return;
            }
        }
    }

    /// Connects and writes frames until the idle timeout.
    async fn write_frames(&self, to: SocketAddr, queue: &FrameQueue) -> io::Result<()> {
        let connection = self.connector.connect(to, Protocol::Gossip).await;
        let (mut stream, _) = connection.map_err(io::Error::other)?;
        timeout(PROGRESS_MAX, write_hello(&mut stream, self.advertised)).await??;
        while let Ok(frame) = timeout(WRITER_IDLE_MAX, queue.pop()).await {
            let written = timeout(PROGRESS_MAX, write_frame(&mut stream, &frame)).await;
            written
                .map_err(io::Error::from)
                .flatten()
                .inspect_err(|_| self.counters.dropped(1))?;
            self.counters.sent();
        }
        timeout(PROGRESS_MAX, stream.shutdown()).await?
    }

    async fn receive(
        self: Arc<Self>,
        connection: Incoming,
        received: mpsc::Sender<(SocketAddr, Bytes)>,
    ) {
        let Incoming {
            mut stream,
            peer,
            address,
        } = connection;
        let error = match self.read_frames(&mut stream, &received).await {
            Ok(()) | Err(ReadError::End) => return,
            Err(error) => error,
        };
        if matches!(error, ReadError::Length(..) | ReadError::Content(_)) {
            self.counters.refused();
            if let Some(suppressed) = self.notices.admit(address.ip(), Instant::now()) {
                tracing::warn!(%peer, %address, %error, suppressed, "refused gossip from a peer");
            }
        }
    }

    async fn read_frames(
        &self,
        stream: &mut PeerStream,
        received: &mpsc::Sender<(SocketAddr, Bytes)>,
    ) -> Result<(), ReadError> {
        let from = timeout(PROGRESS_MAX, read_hello(stream))
            .await
            .map_err(io::Error::from)??;
        while let Ok(length) = timeout(READER_IDLE_MAX, read_length(stream, FRAME_BYTES_MAX)).await
        {
            let body = timeout(PROGRESS_MAX, read_body(stream, length?)).await;
            let frame = body.map_err(io::Error::from)??;
            if received.send((from, frame)).await.is_err() {
                break;
            }
            self.counters.received();
        }
        Ok(())
    }
}

#[derive(Debug, Default)]
struct Counters {
    sent: AtomicU64,
    received: AtomicU64,
    dropped: AtomicU64,
    refused: AtomicU64,
}

impl Counters {
    fn sent(&self) {
        self.sent.fetch_add(1, Ordering::Relaxed);
    }

    fn received(&self) {
        self.received.fetch_add(1, Ordering::Relaxed);
    }

    fn dropped(&self, frames: u64) {
        self.dropped.fetch_add(frames, Ordering::Relaxed);
    }

    fn refused(&self) {
        self.refused.fetch_add(1, Ordering::Relaxed);
    }

    fn snapshot(&self) -> Statistics {
        Statistics {
            sent: self.sent.load(Ordering::Relaxed),
            received: self.received.load(Ordering::Relaxed),
            dropped: self.dropped.load(Ordering::Relaxed),
            refused: self.refused.load(Ordering::Relaxed),
        }
    }
}
