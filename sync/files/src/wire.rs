//! The messages between nodes, and a blocking view of a connection for the threads that move files.
//!
//! A connection starts with [`Hello`]. For a feed, the source responds with the feed's id, or `None` if it lacks the
//! directory, and the follower with its position. Then they repeat: [`Offer`], an optional [`Open`] for each of its
//! entries, a list of [`Want`], the offset from which each is wanted, the content of each wanted file, [`Applied`].
//! A push is one such exchange, on a connection that the source has opened.

use std::io::{self, Read, Write};
use std::time::Duration;

use bincode::{Decode, Encode};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use crate::Stream;
use crate::entry::{Entry, Key};
use crate::transfer::ChunkId;

const BUFFER_BYTES: usize = 256 << 10;

/// Ends the directory's name in [`Hello::Feed`]. No directory's own name has a slash.
///
/// Upgrade from 0.2.0: that release lacks a directory of such a name, and its followers ask for the plain one. Those
/// sessions have neither the [`Open`]s nor the offsets.
pub(crate) const FEED_SUFFIX: &str = "/2";

#[derive(Encode, Decode)]
pub(crate) enum Hello {
    /// Follows the directory of this name.
    Feed(String),
    /// Makes calls. The response lists the names of the directories.
    Calls,
    /// Makes one offer in the directory of this name, outside its feed.
    Push(String),
}

#[derive(Encode, Decode)]
pub(crate) struct Offer {
    pub(crate) entries: Vec<(Key, Entry)>,
    /// The position up to which the feed has now been offered.
    pub(crate) end: u64,
}

/// Marks a version that was read from a file that was still open.
#[derive(Clone, Copy, Encode, Decode)]
pub(crate) struct Open {
    /// The content begins with that of the version before it.
    pub(crate) is_appended: bool,
}

#[derive(Encode, Decode)]
pub(crate) struct Want {
    /// The entry's place in the offer.
    pub(crate) number: usize,
    pub(crate) basis: Vec<ChunkId>,
}

#[derive(Default, Encode, Decode)]
pub(crate) struct Applied {
    /// The entries whose content did not match them.
    pub(crate) stale: Vec<usize>,
    /// Whether the follower could not store some entry.
    pub(crate) has_failed: bool,
}

pub(crate) struct Blocking {
    stream: Box<dyn Stream>,
    runtime: Handle,
    cancel: CancellationToken,
    /// How long one read or write may take.
    pub(crate) timeout: Duration,
    /// Upgrade from 0.2.0: the peer runs that release. See [`FEED_SUFFIX`].
    pub(crate) is_outdated: bool,
    incoming: io::Cursor<Vec<u8>>,
    outgoing: Vec<u8>,
}

impl Offer {
    pub(crate) fn bytes(&self) -> u64 {
        let sizes = self.entries.iter().map(|(_, entry)| entry.content.size());
        sizes.fold(0, u64::saturating_add)
    }
}

impl Blocking {
    /// Runs `session` on a thread of its own. Dropping the future cancels its IO.
    pub(crate) async fn run(
        stream: Box<dyn Stream>,
        cancel: CancellationToken,
        session: impl FnOnce(&mut Self) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let _guard = cancel.clone().drop_guard();
        let mut this = Self {
            stream,
            runtime: Handle::current(),
            cancel,
            timeout: Duration::MAX,
            is_outdated: false,
            incoming: io::Cursor::default(),
            outgoing: Vec::new(),
        };
        let (done, ended) = tokio::sync::oneshot::channel();
        std::thread::Builder::new()
            .name("directory-feed".to_owned())
            .spawn(move || drop(done.send(session(&mut this))))?;
        ended.await.map_err(io::Error::other)?
    }

    /// Waits for `future`, or returns `None` after `limit`.
    pub(crate) fn wait<T>(
        &self,
        limit: Duration,
        future: impl Future<Output = T>,
    ) -> io::Result<Option<T>> {
        match block_on(&self.runtime, &self.cancel, limit, async {
            Ok(future.await)
        }) {
            Err(error) if error.kind() == io::ErrorKind::TimedOut => Ok(None),
            done => done.map(Some),
        }
    }

    pub(crate) fn check(&self) -> io::Result<()> {
        match self.cancel.is_cancelled() {
            true => Err(io::ErrorKind::ConnectionAborted.into()),
            false => Ok(()),
        }
    }
}

impl Read for Blocking {
    /// Sends what has been written before it waits.
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.incoming.position() == self.incoming.get_ref().len() as u64 {
            self.flush()?;
            self.incoming.set_position(0);
            let buffer = self.incoming.get_mut();
            buffer.clear();
            buffer.reserve(BUFFER_BYTES);
            let reading = self.stream.read_buf(buffer);
            block_on(&self.runtime, &self.cancel, self.timeout, reading)?;
        }
        Read::read(&mut self.incoming, bytes)
    }
}

impl Write for Blocking {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.outgoing.extend_from_slice(bytes);
        if self.outgoing.len() >= BUFFER_BYTES {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if !self.outgoing.is_empty() {
            block_on(&self.runtime, &self.cancel, self.timeout, async {
                self.stream.write_all(&self.outgoing).await?;
                self.stream.flush().await
            })?;
            self.outgoing.clear();
        }
        Ok(())
    }
}

fn block_on<T>(
    runtime: &Handle,
    cancel: &CancellationToken,
    limit: Duration,
    future: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    runtime.block_on(async {
        tokio::select! {
            // First, because timers must not be polled once the runtime has stopped.
            biased;
            () = cancel.cancelled() => Err(io::ErrorKind::ConnectionAborted.into()),
            done = tokio::time::timeout(limit, future) => done?,
        }
    })
}
