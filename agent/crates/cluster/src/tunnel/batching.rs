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
    /// A failed flush, reported once the input that has already arrived is read.
    error: Option<io::ErrorKind>,
}

impl<S: AsyncWrite> Batching<S> {
    pub(super) fn new(stream: S) -> Self {
        Self {
            stream: BufWriter::with_capacity(BATCH_BYTES, stream),
            needs_flush: false,
            error: None,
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
            // Keep reading during the flush, or two peers with full socket buffers would deadlock.
            if let Poll::Ready(flushed) = Pin::new(&mut self.stream).poll_flush(cx) {
                self.needs_flush = false;
                self.error = flushed.err().map(|error| error.kind());
            }
        }
        match (Pin::new(&mut self.stream).poll_read(cx, buffer), self.error) {
            (Poll::Pending, Some(error)) => Poll::Ready(Err(error.into())),
            (read, _) => read,
        }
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

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex, join};

    use super::*;

    #[tokio::test]
    async fn small_writes_are_sent_together_by_the_next_read() {
        let (near, mut far) = duplex(64);
        let mut near = Batching::new(near);
        for part in [b"one", b"two"] {
            near.write_all(part).await.unwrap();
            near.flush().await.unwrap();
        }
        let mut received = [0; 6];
        assert!(far.read(&mut received).now_or_never().is_none());
        assert!(near.read_u8().now_or_never().is_none());
        far.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"onetwo");
    }

    #[tokio::test]
    async fn a_failed_flush_is_reported_after_the_input_that_has_arrived() {
        let ((input, mut far), (output, _)) = (duplex(64), duplex(64));
        let mut near = Batching::new(join(input, output));
        far.write_u8(7).await.unwrap();
        near.write_u8(1).await.unwrap();
        assert_eq!(near.read_u8().await.unwrap(), 7);
        let error = near.read_u8().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::BrokenPipe);
    }
}
