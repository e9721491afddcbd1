//! Inbound peer connections: handshake, validation and reading.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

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

/// How long a peer may take to greet.
pub(super) const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// A live connection on which nothing comes for so long is dead: vectors come every
/// second.
const LIVE_SILENCE_MAX: Duration = Duration::from_secs(15);
/// A bulk connection on which nothing comes for so long is dead: its owner closes it
/// earlier.
const BULK_SILENCE_MAX: Duration = Duration::from_secs(60);
/// What a peer may have on its way here: a frame in each of two lanes, and as much in connections that were lost and
/// not yet given up.
const ARRIVING_BYTES_MAX: usize = 4 * FRAME_BYTES_MAX;
/// All may have on their way what is there for this many.
const PEERS_ARRIVING: usize = 2;
/// Memory that is taken at once for a frame: a chunk of a snapshot fits.
const READ_AHEAD_BYTES: usize = 192 * 1024;

/// How this node introduces itself.
#[derive(Clone, Debug)]
pub(super) struct Greeting {
    pub(super) cluster: String,
    pub(super) node: String,
}

/// A peer is not who or what it should be.
#[derive(Debug, Error)]
enum HelloRefused {
    #[error(
        "the peer belongs to the cluster \"{theirs}\" and this node to \"{ours}\"; set the same [node] cluster on both"
    )]
    Cluster { theirs: String, ours: String },
    #[error("the peer identifies as \"{said}\" but its certificate says \"{certified}\"")]
    Node { said: String, certified: PeerId },
    #[error("the peer has this node's own name, \"{0}\"; every node needs its own [node] id")]
    OwnName(String),
}

impl Greeting {
    /// Checks a peer's greeting against its certificate.
    pub(super) fn check(&self, hello: &Hello, certified: &PeerId) -> io::Result<()> {
        let refused = if hello.cluster != self.cluster {
            HelloRefused::Cluster {
                theirs: hello.cluster.clone(),
                ours: self.cluster.clone(),
            }
        } else if hello.node != certified.as_str() {
            HelloRefused::Node {
                said: hello.node.clone(),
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

/// What the readers share.
#[derive(Clone)]
pub(super) struct Incoming {
    pub(super) greeting: Greeting,
    pub(super) commands: mpsc::Sender<Command>,
    pub(super) links: Arc<Links>,
    /// Answers questions about what the store holds.
    pub(super) responder: Responder,
    /// A permit a byte that is not yet committed.
    pub(super) pending_bytes: Arc<Semaphore>,
    pub(super) arrivals: Arrivals,
}

/// How much each peer may have on its way here, over all of its connections: frames that it has announced and not
/// sent to the end. With more it could take all there is for messages, and hold up every other peer.
#[derive(Clone)]
pub(super) struct Arrivals {
    /// Bytes for each.
    most: usize,
    peers: Arc<Mutex<HashMap<PeerId, Weak<Semaphore>>>>,
}

impl Arrivals {
    /// The memory for messages has `pending_bytes_max` in all; a single frame has room in any case.
    pub(super) fn new(pending_bytes_max: usize) -> Self {
        let share = pending_bytes_max / PEERS_ARRIVING;
        Self {
            most: share.clamp(FRAME_BYTES_MAX, ARRIVING_BYTES_MAX),
            peers: Arc::default(),
        }
    }

    /// A permit a byte; what the connections of a peer share.
    fn of(&self, peer: &PeerId) -> Arc<Semaphore> {
        let mut all = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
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
                // The thread that stores those before it comes first: then the next are decoded
                // while it waits for the disk, also where both share a processor.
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

/// Reads a peer's greeting.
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

/// Reads the rest of a frame. Memory is taken as the bytes come, not as they are
/// announced.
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
