//! Transport for frames that are too large for one datagram.
//!
//! A datagram above about 1,200 bytes is fragmented, and losing one fragment loses it all, so
//! larger frames use a reliable connection. The agent provides it by implementing [`LargeFrames`]
//! over its peer port and passing in received frames. Frames are encrypted like datagrams, so the
//! connection need not be trusted.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;
use tokio::sync::mpsc;

/// Maximum length of an encrypted frame, in bytes. A receiver may reject longer frames without reading them.
pub const FRAME_LEN_MAX: usize = 66 * 1024;

/// Sends frames over a connection to another agent's peer port.
pub trait LargeFrames: Send + Sync + 'static {
    /// Queues `frame` for the agent at `to`. Called on the gossip thread, so it must not block. A
    /// queued frame may still be lost; gossip retransmits.
    ///
    /// # Errors
    /// [`LargeFrameError`] if the frame is dropped locally.
    fn send(&self, to: SocketAddr, frame: Bytes) -> Result<(), LargeFrameError>;
}

/// Why a large frame was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum LargeFrameError {
    /// It is empty or longer than [`FRAME_LEN_MAX`].
    #[error("invalid frame length")]
    Length,
    /// The limit on connected peers is reached.
    #[error("limit of peers for large frames reached")]
    TooManyPeers,
    /// The queue for that agent is full.
    #[error("the queue of large frames to that agent is full")]
    QueueFull,
    /// The peer port has stopped.
    #[error("the peer port has stopped")]
    Stopped,
}

/// A received large frame.
#[derive(Debug, Clone)]
pub struct ReceivedFrame {
    /// The source reported by the connection, for diagnostics only. Responses go to the
    /// authenticated address inside the frame.
    pub from: SocketAddr,
    /// The frame, at most [`FRAME_LEN_MAX`] bytes.
    pub frame: Bytes,
}

/// Both directions of the connection path.
pub struct LargeFrameLink {
    /// Sends outgoing frames.
    pub outgoing: Arc<dyn LargeFrames>,
    /// Delivers incoming frames. The agent drops frames when the channel is full.
    pub incoming: mpsc::Receiver<ReceivedFrame>,
}

impl fmt::Debug for LargeFrameLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LargeFrameLink").finish_non_exhaustive()
    }
}
