//! Write timeout for API connections.
//!
//! A client that stops reading could hold its connection, the response and the kernel's buffers indefinitely. A
//! write that makes no progress for [`WRITE_TIMEOUT`] therefore fails and closes the connection. The timer runs only
//! while a write is pending, so an idle watch stays open.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// How long a write may make no progress.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// A stream whose writes fail after `timeout` without progress.
pub(super) struct WriteTimeout<S> {
    stream: S,
    timeout: Duration,
    /// The timer for the pending write; `None` while writes make progress.
    limit: Option<Pin<Box<Sleep>>>,
}

impl<S> WriteTimeout<S> {
    pub(super) fn new(stream: S, timeout: Duration) -> Self {
        Self {
            stream,
            timeout,
            limit: None,
        }
    }

    /// Passes a write's result through, or fails a pending write once the timer expires.
    fn check<T>(
        &mut self,
        written: Poll<io::Result<T>>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.limit = None;
            return written;
        }
        let timeout = self.timeout;
        let limit = self.limit.get_or_insert_with(|| Box::pin(sleep(timeout)));
        limit.as_mut().poll(context).map(|()| {
            let error = "the client is not reading the response";
            Err(io::Error::new(io::ErrorKind::TimedOut, error))
        })
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteTimeout<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteTimeout<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.check(written, context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.check(written, context)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        self.check(flushed, context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_write_times_out_when_the_client_stops_reading() {
        let (near, mut far) = tokio::io::duplex(8);
        let mut near = WriteTimeout::new(near, WRITE_TIMEOUT);
        let began = Instant::now();
        let writing = tokio::spawn(async move {
            let written = near.write_all(&[7; 32]).await;
            (written, began.elapsed())
        });
        // Read just before each timeout would expire.
        for _ in 0..2 {
            sleep(WRITE_TIMEOUT - Duration::from_secs(1)).await;
            far.read_exact(&mut [0; 8]).await.unwrap();
        }
        let (written, waited) = writing.await.unwrap();
        assert_eq!(written.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(waited >= 2 * (WRITE_TIMEOUT - Duration::from_secs(1)) + WRITE_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_connection_has_no_write_timeout() {
        let (near, mut far) = tokio::io::duplex(8);
        let mut near = WriteTimeout::new(near, WRITE_TIMEOUT);
        for _ in 0..3 {
            sleep(10 * WRITE_TIMEOUT).await;
            near.write_all(&[7; 8]).await.unwrap();
            far.read_exact(&mut [0; 8]).await.unwrap();
        }
    }
}
