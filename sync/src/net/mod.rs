//! The replica's IO layer: threads, connections and queues.
//!
//! - [`driver`](self): one thread owns the replica and the store's only writer. It commits pending
//!   inputs and dispatches replies and messages. Links run on the same thread, so a message wakes
//!   only the receiving node.
//! - [`Handle`]: the caller's API. Writes go through the driver; reads and watches access committed
//!   data directly.
//! - `links`: one task per peer that connects and sends. The live lane sends from the ring and a
//!   queue. The bulk lane (pull chunks) has its own connection, so catching up never blocks live
//!   traffic.
//! - `arrival`: waits for remote writes.
//! - `lag`: computes replication lag from replica and link state.
//! - `incoming`: one reader task per inbound connection.
//! - `handshake`: the first frames of a connection, and version negotiation.
//! - `hub`: dispatches changes to watchers that have caught up.
//! - `ring`: pushes, encoded once, with a cursor per peer instead of a growing queue. A peer that
//!   falls behind the ring pulls from disk.
//! - [`verify`](self): compares and repairs the data of all nodes.
//! - `disk`: disk health, as seen by callers waiting for the driver.
//!
//! Each connection carries messages one way, from the side that opened it, so each direction fails
//! and recovers independently.
//!
//! These are bounded: the driver's command queue ([`Options::commands_max`]); uncommitted bytes of
//! messages and writes ([`Options::pending_bytes_max`], with backpressure on readers and callers);
//! the ring; each watcher's mailbox; each peer's queue (excess messages are dropped and recovered
//! by anti-entropy); and one in-memory frame per connection. If the disk hangs, a write fails
//! within [`Options::disk_patience`] of the start of the hang, with an error that says whether it
//! may have been applied. Reads and peers keep working, and peers hold their outgoing data
//! meanwhile.

mod arrival;
mod background;
mod changes;
mod disk;
mod driver;
mod handle;
mod handshake;
mod hub;
mod incoming;
mod lag;
mod linking;
mod links;
mod readers;
mod ring;
mod verify;
mod watch;

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::time::{SystemTime, UNIX_EPOCH};

use tokio::io::{AsyncRead, AsyncWrite};

pub use arrival::{Lacking, WaitError};
pub use changes::Changes;
pub use disk::{DiskFailure, DiskStatus};
pub use handle::{Handle, Options, ReadError, StartError, WriteError, start};
pub use hub::Seen;
pub use lag::{OriginLag, PeerLag};
pub use links::{LinkStatus, Peer, Queued};
pub use verify::{
    Corruption, FINDINGS_MAX, Finding, NodeReport, Outcome, Remedy, Repair, Report, VerifyError,
    VerifyOptions, VerifyProgress,
};
pub use watch::{Cursor, ParseCursorError, Snapshot, Watch, WatchError};

/// Milliseconds since 1970.
fn wall_ms() -> u64 {
    let wall = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(wall.as_millis()).unwrap_or(u64::MAX)
}

/// A connection to a peer, already encrypted and authenticated.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for T {}

/// The future of a connection attempt.
pub type Connecting<'c> = Pin<Box<dyn Future<Output = io::Result<Box<dyn Stream>>> + Send + 'c>>;

/// Opens connections to peers. The agent implements it over its peer port.
pub trait Connector: Send + Sync + 'static {
    /// Connects to a peer and verifies its identity. The future must time out on its own within a
    /// few seconds.
    fn connect<'c>(&'c self, peer: &'c Peer) -> Connecting<'c>;
}

#[cfg(test)]
mod tests;
