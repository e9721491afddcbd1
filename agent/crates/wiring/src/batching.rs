//! Combines the small writes of an HTTP/2 connection into one TLS record and one system call.
//!
//! h2 writes and flushes each DATA frame separately. [`Batching`] buffers them instead, and wakes the
//! connection's task. h2 reads whenever it is polled, and that read sends the batch. There is no timer: a write is
//! delayed only by the tasks that are already runnable.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};

/// Larger writes bypass the buffer.
const BATCH_BYTES: usize = 32 * 1024;

pub(super) struct Batching<S> {
    stream: BufWriter<S>,
    needs_flush: bool,
}

impl<S: AsyncWrite> Batching<S> {
    pub(super) fn new(stream: S) -> Self {
        Self {
            stream: BufWriter::with_capacity(BATCH_BYTES, stream),
            needs_flush: false,
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Batching<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.needs_flush {
            // Reading goes on meanwhile, or two peers with full sockets would wait for each other.
            self.needs_flush = Pin::new(&mut self.stream).poll_flush(cx)?.is_pending();
        }
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Batching<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, slices));
        if !std::mem::replace(&mut self.needs_flush, true) {
            cx.waker().wake_by_ref();
        }
        Poll::Ready(written)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
