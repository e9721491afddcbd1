//! Moves bytes between a stream and a buffer, for the tasks that poll several streams.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use basic_database::relay::transport::BUFFER_BYTES;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::resp::{COMMAND_BYTES_MAX, Splitter};

/// A buffer of this size takes no further input, which is backpressure on its source.
pub(super) const BUFFERED_MAX: usize = 2 * COMMAND_BYTES_MAX;

/// Bytes that wait for a stream.
#[derive(Default)]
pub(super) struct Outbox {
    pub(super) bytes: Vec<u8>,
    needs_flush: bool,
}

impl Outbox {
    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty() && !self.needs_flush
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes.len() >= BUFFERED_MAX
    }

    /// Is ready once all bytes are written and flushed.
    pub(super) fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut (impl AsyncWrite + Unpin),
    ) -> Poll<io::Result<()>> {
        while !self.bytes.is_empty() {
            let length = ready!(Pin::new(&mut *stream).poll_write(context, &self.bytes))?;
            if length == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.bytes.drain(..length);
            self.needs_flush = true;
        }
        if self.needs_flush {
            ready!(Pin::new(stream).poll_flush(context))?;
            self.needs_flush = false;
            self.bytes.shrink_to(2 * BUFFER_BYTES);
        }
        Poll::Ready(Ok(()))
    }
}

/// Reads once. Returns false at the end of the stream, also if it has failed.
pub(super) fn poll_fill(
    context: &mut Context<'_>,
    stream: &mut (impl AsyncRead + Unpin),
    splitter: &mut Splitter,
) -> Poll<bool> {
    let mut memory = [MaybeUninit::uninit(); BUFFER_BYTES];
    let mut buffer = ReadBuf::uninit(&mut memory);
    let outcome = ready!(Pin::new(stream).poll_read(context, &mut buffer));
    splitter.push(buffer.filled());
    Poll::Ready(outcome.is_ok() && !buffer.filled().is_empty())
}
