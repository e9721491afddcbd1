//! One connection, and the frames of its streams.
//!
//! ```text
//! | stream: u64 | kind: u8 | length: u24 | that many bytes, if the kind is data |
//! ```
//!
//! Numbers are big-endian. Only the side that has connected opens streams. A stream may have [`WINDOW`] bytes that
//! its reader has not taken, so the connection is always read, and a stalled stream delays no other.

mod stream;

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::Waker;

use parking_lot::Mutex;
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
};

use self::stream::Multiplexed;
use super::output::{Kind, Output, wake};

/// Both sides assume this value. It allows 100 MB/s at a round-trip time of 2.5 ms.
pub(super) const WINDOW: usize = 256 << 10;
/// More than a relay has clients. Further streams are closed at once.
pub(super) const STREAMS_MAX: usize = 8192;
const HEADER_BYTES: usize = 12;
const READ_BYTES: usize = 64 << 10;
/// What the buffer of frames keeps allocated after a burst.
const RETAINED_BYTES: usize = 2 * WINDOW;

pub(super) struct Connection {
    pub(super) state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) streams: BTreeMap<u64, Entry>,
    pub(super) output: Output,
    last_id: u64,
    has_ended: bool,
}

/// The state of one stream, for as long as this side holds it.
#[derive(Default)]
pub(super) struct Entry {
    pub(super) input: VecDeque<u8>,
    /// Bytes that were read, and that the peer has no credit for yet.
    pub(super) taken: usize,
    /// Bytes that were sent, and that the peer has given no credit for yet.
    pub(super) in_flight: usize,
    pub(super) has_input_ended: bool,
    /// The peer has dropped the stream, or the connection has ended.
    pub(super) is_closed: bool,
    pub(super) reader: Option<Waker>,
    pub(super) writer: Option<Waker>,
}

/// Closes the streams however the connection's task ends.
struct Running(Arc<Connection>);

impl Connection {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::default(),
        })
    }

    pub(super) fn has_ended(&self) -> bool {
        self.state.lock().has_ended
    }

    /// The stream can be written at once.
    pub(super) fn open(self: &Arc<Self>) -> io::Result<Multiplexed> {
        let mut state = self.state.lock();
        if state.has_ended {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        state.last_id += 1;
        let id = state.last_id;
        state.streams.insert(id, Entry::default());
        state.output.push(id, Kind::Open, 0, &[]);
        Ok(Multiplexed::new(Arc::clone(self), id))
    }

    /// Sends and receives until the connection fails. `accept` gets each stream that the peer opens.
    pub(super) fn run(
        self: Arc<Self>,
        socket: impl AsyncRead + AsyncWrite,
        accept: impl FnMut(Multiplexed),
    ) -> impl Future<Output = io::Result<()>> {
        let running = Running(self);
        async move {
            let (input, output) = tokio::io::split(socket);
            tokio::select! {
                biased;
                outcome = running.0.send(output) => outcome,
                outcome = running.0.receive(input, accept) => outcome,
            }
        }
    }

    /// There is no timer: a frame waits only for the tasks that are already runnable, and leaves with theirs.
    async fn send(&self, mut socket: impl AsyncWrite + Unpin) -> io::Result<()> {
        let mut batch = Vec::new();
        loop {
            poll_fn(|context| self.state.lock().output.poll_batch(context, &mut batch)).await;
            socket.write_all(&batch).await?;
            socket.flush().await?;
            batch.clear();
            batch.shrink_to(RETAINED_BYTES);
        }
    }

    async fn receive(
        self: &Arc<Self>,
        socket: impl AsyncRead + Unpin,
        mut accept: impl FnMut(Multiplexed),
    ) -> io::Result<()> {
        let mut socket = BufReader::with_capacity(READ_BYTES, socket);
        loop {
            let mut header = [0; HEADER_BYTES];
            socket.read_exact(&mut header).await?;
            let [id @ .., kind, high, middle, low] = header;
            let id = u64::from_be_bytes(id);
            let mut length = u32::from_be_bytes([0, high, middle, low]) as usize;
            match Kind::of(kind)? {
                Kind::Open => self.admit(id)?.into_iter().for_each(&mut accept),
                Kind::Data => {
                    while length > 0 {
                        let arrived = socket.fill_buf().await?;
                        let part = &arrived[..length.min(arrived.len())];
                        if part.is_empty() {
                            return Err(io::ErrorKind::UnexpectedEof.into());
                        }
                        self.change(id, |entry| entry.add_input(part))?;
                        let consumed = part.len();
                        socket.consume(consumed);
                        length -= consumed;
                    }
                }
                Kind::Credit => self.change(id, |entry| entry.add_credit(length))?,
                Kind::End => self.change(id, |entry| {
                    entry.has_input_ended = true;
                    wake(&mut entry.reader);
                    Ok(())
                })?,
                Kind::Close => self.change(id, |entry| {
                    entry.close();
                    Ok(())
                })?,
            }
        }
    }

    /// The stream that the peer has opened, or `None` if there are too many.
    fn admit(self: &Arc<Self>, id: u64) -> io::Result<Option<Multiplexed>> {
        let mut state = self.state.lock();
        if id <= state.last_id {
            return Err(invalid("a stream is opened twice"));
        }
        state.last_id = id;
        if state.streams.len() >= STREAMS_MAX {
            state.output.push(id, Kind::Close, 0, &[]);
            return Ok(None);
        }
        state.streams.insert(id, Entry::default());
        Ok(Some(Multiplexed::new(Arc::clone(self), id)))
    }

    /// Ignores a frame for a stream that this side has dropped.
    fn change(&self, id: u64, change: impl FnOnce(&mut Entry) -> io::Result<()>) -> io::Result<()> {
        let mut state = self.state.lock();
        state.streams.get_mut(&id).map_or(Ok(()), change)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.has_ended = true;
        state.output = Output::default();
        state.streams.values_mut().for_each(Entry::close);
    }
}

impl Kind {
    fn of(byte: u8) -> io::Result<Self> {
        let kinds = [Self::Open, Self::Data, Self::Credit, Self::End, Self::Close];
        let found = kinds.into_iter().find(|kind| *kind as u8 == byte);
        found.ok_or_else(|| invalid("a frame is of an unknown kind"))
    }
}

impl Entry {
    fn add_input(&mut self, data: &[u8]) -> io::Result<()> {
        if self.taken + self.input.len() + data.len() > WINDOW {
            return Err(invalid("a stream exceeds its window"));
        }
        self.input.extend(data);
        wake(&mut self.reader);
        Ok(())
    }

    fn add_credit(&mut self, length: usize) -> io::Result<()> {
        let rest = self.in_flight.checked_sub(length);
        self.in_flight = rest.ok_or_else(|| invalid("a credit exceeds what was sent"))?;
        wake(&mut self.writer);
        Ok(())
    }

    fn close(&mut self) {
        self.is_closed = true;
        wake(&mut self.reader);
        wake(&mut self.writer);
    }
}

fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}
