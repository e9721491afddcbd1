//! Inbound peer connections: handshake, validation and reading.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tracing::{debug, warn};

use super::Stream;
use super::driver::Command;
use super::handshake::{self, SUPPORTED};
use super::links::Links;
use super::verify::Responder;
use crate::codec::{
    self, DecodeError, FRAME_BYTES_MAX, HELLO_BYTES_MAX, Hello, LENGTH_BYTES, Lane,
};
use crate::model::PeerId;
use crate::protocol::Message;

/// How long a peer may take to send its hello.
pub(super) const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// The read timeout of a live connection. Vectors arrive every second, so silence means it is dead.
const LIVE_SILENCE_MAX: Duration = Duration::from_secs(15);
/// The read timeout of a bulk connection. The sender closes an idle one sooner.
const BULK_SILENCE_MAX: Duration = Duration::from_secs(60);
/// The limit on one peer's in-flight bytes: a frame in each of two lanes, and the same again for
/// dead connections that have not timed out yet.
const ARRIVING_BYTES_MAX: usize = 4 * FRAME_BYTES_MAX;
/// One peer's in-flight frames may take at most the pending-bytes limit divided by this.
const PEERS_ARRIVING: usize = 2;
/// The maximum initial allocation for a frame. A snapshot chunk fits.
const READ_AHEAD_BYTES: usize = 192 * 1024;

/// How this node introduces itself.
#[derive(Clone, Debug)]
pub(super) struct Greeting {
    pub(super) cluster: String,
    pub(super) node: String,
}

/// A peer's hello was rejected.
#[derive(Debug, Error)]
enum HelloRefused {
    #[error(
        "the peer belongs to the cluster \"{theirs}\" and this node to \"{ours}\"; set the same [node] cluster on both"
    )]
    Cluster { theirs: String, ours: String },
    #[error("the peer identifies as \"{claimed}\" but its certificate says \"{certified}\"")]
    Node { claimed: String, certified: PeerId },
    #[error("the peer has this node's own name, \"{0}\"; every node needs its own [node] id")]
    OwnName(String),
}

impl Greeting {
    /// Checks a peer's hello against this node's cluster and name, and against the peer's certificate.
    pub(super) fn check(&self, hello: &Hello, certified: &PeerId) -> io::Result<()> {
        let refused = if hello.cluster != self.cluster {
            HelloRefused::Cluster {
                theirs: hello.cluster.clone(),
                ours: self.cluster.clone(),
            }
        } else if hello.node != certified.as_str() {
            HelloRefused::Node {
                claimed: hello.node.clone(),
                certified: certified.clone(),
            }
        } else if hello.node == self.node {
            HelloRefused::OwnName(hello.node.clone())
        } else {
            return Ok(());
        };
        Err(io::Error::new(io::ErrorKind::PermissionDenied, refused))
    }
}

/// State shared by the connection readers.
#[derive(Clone)]
pub(super) struct Incoming {
    pub(super) greeting: Greeting,
    pub(super) commands: mpsc::Sender<Command>,
    pub(super) links: Arc<Links>,
    /// Serves verification requests.
    pub(super) responder: Responder,
    /// One permit per uncommitted byte.
    pub(super) pending_bytes: Arc<Semaphore>,
    pub(super) arrivals: Arrivals,
}

/// Limits each peer's in-flight bytes across its connections: frames that it has announced but not
/// fully sent. Otherwise one peer could take the whole message budget and block all others.
#[derive(Clone)]
pub(super) struct Arrivals {
    /// The limit per peer, in bytes.
    most: usize,
    peers: Arc<Mutex<HashMap<PeerId, Weak<Semaphore>>>>,
}

impl Arrivals {
    /// `pending_bytes_max` is the total message budget. A peer's share always fits at least one frame.
    pub(super) fn new(pending_bytes_max: usize) -> Self {
        let share = pending_bytes_max / PEERS_ARRIVING;
        Self {
            most: share.clamp(FRAME_BYTES_MAX, ARRIVING_BYTES_MAX),
            peers: Arc::default(),
        }
    }

    /// The semaphore shared by a peer's connections, with one permit per byte.
    fn of(&self, peer: &PeerId) -> Arc<Semaphore> {
        let mut all = self.peers.lock();
        if let Some(known) = all.get(peer).and_then(Weak::upgrade) {
            return known;
        }
        all.retain(|_, known| known.strong_count() > 0);
        let new = Arc::new(Semaphore::new(self.most));
        all.insert(peer.clone(), Arc::downgrade(&new));
        new
    }
}

impl Incoming {
    /// Serves one connection until it ends.
    pub(super) async fn serve(self, mut stream: Box<dyn Stream>, peer: PeerId) {
        match self.read_all(&mut stream, &peer).await {
            Ok(()) => debug!(%peer, "a replication connection ended"),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                warn!(%peer, %error, "a replication connection was refused");
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                warn!(%peer, %error, "a replication connection was closed: the peer sent an invalid message");
            }
            Err(error) => debug!(%peer, %error, "a replication connection failed"),
        }
    }

    async fn read_all(&self, stream: &mut Box<dyn Stream>, peer: &PeerId) -> io::Result<()> {
        let lane = handshake::accept(stream, &self.greeting, peer, SUPPORTED).await?;
        let silence_max = match lane {
            Lane::Live => {
                self.links.is_back(peer);
                LIVE_SILENCE_MAX
            }
            Lane::Bulk => BULK_SILENCE_MAX,
            Lane::Verify => return self.responder.serve(stream).await,
        };
        let arriving = self.arrivals.of(peer);
        loop {
            let first = timeout(silence_max, read_length(stream, FRAME_BYTES_MAX)).await;
            let Some(length) = first.map_err(|_| silent())?? else {
                return Ok(());
            };
            let permits = u32::try_from(length).unwrap_or(u32::MAX);
            let Ok(arrives) = arriving.acquire_many(permits).await else {
                return Ok(());
            };
            let Ok(permit) = self.pending_bytes.clone().acquire_many_owned(permits).await else {
                return Ok(());
            };
            let frame = timeout(silence_max, read_body(stream, length))
                .await
                .map_err(|_| silent())??;
            drop(arrives);
            let message = codec::decode_message_of(&frame.into()).map_err(invalid)?;
            if matches!(message, Message::SnapshotChunk(_)) {
                // Let the thread that stores earlier chunks run first. Later chunks are then
                // decoded while it waits for the disk, even if both threads share a CPU.
                std::thread::yield_now();
            }
            let command = Command::Message {
                peer: peer.clone(),
                message,
                permit,
            };
            if self.commands.send(command).await.is_err() {
                return Ok(());
            }
        }
    }
}

/// Reads a peer's hello.
pub(super) async fn read_hello(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Hello> {
    let read = async {
        let length = read_length(stream, HELLO_BYTES_MAX).await?.ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the peer disconnected before the handshake",
            )
        })?;
        let frame = read_body(stream, length).await?;
        codec::decode_hello(&frame).map_err(invalid)
    };
    timeout(HELLO_TIMEOUT, read).await.map_err(|_| silent())?
}

/// Reads the length of the next frame; `None` at a clean end.
pub(super) async fn read_length(
    stream: &mut (impl AsyncRead + Unpin),
    most: usize,
) -> io::Result<Option<usize>> {
    let mut bytes = [0; LENGTH_BYTES];
    let mut filled = 0;
    while filled < bytes.len() {
        match stream.read(&mut bytes[filled..]).await? {
            0 if filled == 0 => return Ok(None),
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            read => filled += read,
        }
    }
    codec::frame_length(bytes, most).map(Some).map_err(invalid)
}

/// Reads a frame's body. The buffer grows as bytes arrive, instead of trusting the announced length.
pub(super) async fn read_body(
    stream: &mut (impl AsyncRead + Unpin),
    length: usize,
) -> io::Result<Vec<u8>> {
    let mut frame = Vec::with_capacity(length.min(READ_AHEAD_BYTES));
    let limit = u64::try_from(length).unwrap_or(u64::MAX);
    if stream.take(limit).read_to_end(&mut frame).await? < length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(frame)
}

pub(super) fn invalid(error: DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

pub(super) fn silent() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "timed out reading from the peer")
}
