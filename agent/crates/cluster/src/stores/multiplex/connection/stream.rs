//! One stream of a connection. It behaves like a socket: it can be half-closed, and what was written before it is
//! dropped still arrives. A stream that is dropped without a shutdown ends with an error at the peer.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{Connection, Entry, WINDOW};
use crate::stores::multiplex::output::{FRAME_BYTES_MAX, Kind, Output};

/// The reader gives credit in steps of this size, so that small messages need no frames for it.
const CREDIT_BYTES_MIN: usize = WINDOW / 4;
/// What the input keeps allocated once it has been read. A pool has many idle streams.
const RETAINED_BYTES: usize = 16 << 10;

pub(in crate::stores::multiplex) struct Multiplexed {
    connection: Arc<Connection>,
    id: u64,
    is_shut: bool,
}

impl Multiplexed {
    /// The connection must have an entry for `id`.
    pub(super) fn new(connection: Arc<Connection>, id: u64) -> Self {
        Self {
            connection,
            id,
            is_shut: false,
        }
    }

    fn with<T>(&self, action: impl FnOnce(&mut Entry, &mut Output) -> T) -> T {
        let state = &mut *self.connection.state.lock();
        let entry = state.streams.get_mut(&self.id);
        let entry = entry.expect("only dropping a stream removes its entry");
        action(entry, &mut state.output)
    }
}

impl AsyncRead for Multiplexed {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.with(|entry, output| {
            if entry.input.is_empty() {
                entry.input.shrink_to(RETAINED_BYTES);
                if entry.has_input_ended {
                    return Poll::Ready(Ok(()));
                } else if entry.is_closed {
                    return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
                }
                entry.reader = Some(context.waker().clone());
                return Poll::Pending;
            }
            let length = buffer.remaining().min(entry.input.len());
            let (first, second) = entry.input.as_slices();
            let first = &first[..length.min(first.len())];
            buffer.put_slice(first);
            buffer.put_slice(&second[..length - first.len()]);
            entry.input.drain(..length);
            entry.taken += length;
            if entry.taken >= CREDIT_BYTES_MIN && !entry.is_closed {
                output.push(self.id, Kind::Credit, std::mem::take(&mut entry.taken), &[]);
            }
            Poll::Ready(Ok(()))
        })
    }
}

impl AsyncWrite for Multiplexed {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.with(|entry, output| {
            if self.is_shut || entry.is_closed {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            } else if entry.in_flight == WINDOW {
                entry.writer = Some(context.waker().clone());
                return Poll::Pending;
            }
            let length = bytes
                .len()
                .min(FRAME_BYTES_MAX)
                .min(WINDOW - entry.in_flight);
            entry.in_flight += length;
            output.push(self.id, Kind::Data, length, &bytes[..length]);
            Poll::Ready(Ok(length))
        })
    }

    /// The connection's task sends what was written, so there is nothing to flush.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let was_shut = std::mem::replace(&mut self.is_shut, true);
        self.with(|entry, output| {
            if !was_shut && !entry.is_closed {
                output.push(self.id, Kind::End, 0, &[]);
            }
        });
        Poll::Ready(Ok(()))
    }
}

impl Drop for Multiplexed {
    fn drop(&mut self) {
        let mut state = self.connection.state.lock();
        let entry = state.streams.remove(&self.id);
        if entry.is_some_and(|entry| !entry.is_closed) {
            state.output.push(self.id, Kind::Close, 0, &[]);
        }
    }
}
