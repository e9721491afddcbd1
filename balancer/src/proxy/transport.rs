//! The byte stream under an upstream connection: a socket, or a stream from a [`Connect`](crate::Connect).
//!
//! Both are read and written by the task of the request. [`Adapter`] gives a stream the properties of a socket that
//! the proxy relies on: it can be checked for input without losing any, it sends without a flush, and it closes
//! gracefully when dropped.

use std::cell::RefCell;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::{TcpStream, tcp};
use tokio::runtime::Handle;

use crate::gate::ChangeFlag;
use crate::target::Stream;

/// How long a server may take to close its side of a stream that was dropped.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) enum Transport {
    Socket(TcpStream),
    Stream(Box<RefCell<Adapter>>),
}

/// One direction of a [`Transport`].
pub(super) enum Half<'a, S> {
    Socket(S),
    Stream(&'a RefCell<Adapter>),
}

pub(super) type ReadHalf<'a> = Half<'a, tcp::ReadHalf<'a>>;
pub(super) type WriteHalf<'a> = Half<'a, tcp::WriteHalf<'a>>;

impl Transport {
    pub(super) fn from_stream(stream: Box<dyn Stream>) -> Self {
        Self::Stream(Box::new(RefCell::new(Adapter {
            stream,
            peeked: None,
            needs_flush: false,
            write_failed: false,
            changes: None,
        })))
    }

    pub(super) fn with_flag(self, changes: Option<ChangeFlag>) -> Self {
        if let Self::Stream(adapter) = &self {
            adapter.borrow_mut().changes = changes;
        }
        self
    }

    /// The stream of a transport that has not been used.
    pub(super) fn into_stream(self) -> Box<dyn Stream> {
        match self {
            Self::Socket(socket) => Box::new(socket),
            Self::Stream(adapter) => adapter.borrow_mut().take_stream(),
        }
    }

    #[inline]
    pub(super) fn split(&mut self) -> (ReadHalf<'_>, WriteHalf<'_>) {
        match self {
            Self::Socket(socket) => {
                let (read, write) = socket.split();
                (Half::Socket(read), Half::Socket(write))
            }
            Self::Stream(adapter) => (Half::Stream(adapter), Half::Stream(adapter)),
        }
    }

    /// Whether the event loop has seen neither input nor a close. It rarely needs a system call.
    pub(super) fn seems_open(&self) -> bool {
        let mut cx = Context::from_waker(Waker::noop());
        // The last read may have left the socket marked as ready.
        matches!(self, Self::Socket(socket) if socket.poll_read_ready(&mut cx).is_pending())
            || self.is_quiet()
    }

    /// Whether the endpoint has neither closed it nor sent anything. For a socket this asks the kernel, because
    /// the event loop may not know yet.
    pub(super) fn is_quiet(&self) -> bool {
        match self {
            Self::Socket(socket) => SockRef::from(socket)
                .peek(&mut [MaybeUninit::uninit()])
                .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock),
            Self::Stream(adapter) => {
                let mut adapter = adapter.borrow_mut();
                let mut cx = Context::from_waker(Waker::noop());
                !adapter.write_failed && adapter.poll_peek(&mut cx).is_pending()
            }
        }
    }
}

impl ReadHalf<'_> {
    /// Whether the bytes since the last call may follow a change that is not replicated.
    pub(super) fn take_changes(&self) -> bool {
        match self {
            Self::Socket(_) => true,
            Self::Stream(adapter) => {
                (adapter.borrow().changes.as_ref()).is_none_or(ChangeFlag::take)
            }
        }
    }

    /// Whether unread bytes may wait in this process, and not in the kernel.
    pub(super) fn buffers_input(&self) -> bool {
        matches!(self, Self::Stream(_))
    }

    /// Waits until a read would not block.
    pub(super) fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Socket(socket) => socket.as_ref().poll_read_ready(cx),
            Self::Stream(adapter) => adapter.borrow_mut().poll_peek(cx).map(Ok),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Half<'_, S> {
    #[inline]
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Socket(socket) => Pin::new(socket).poll_read(cx, buffer),
            Self::Stream(adapter) => adapter.borrow_mut().poll_read(cx, buffer),
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Half<'_, S> {
    #[inline]
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Socket(socket) => Pin::new(socket).poll_write(cx, bytes),
            Self::Stream(adapter) => adapter.borrow_mut().poll_write(cx, bytes).map(Ok),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Socket(_) => Poll::Ready(Ok(())),
            Self::Stream(adapter) => adapter.borrow_mut().poll_flush(cx).map(Ok),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Socket(socket) => Pin::new(socket).poll_shutdown(cx),
            // A server that has closed already may still have sent something to read.
            Self::Stream(adapter) => Pin::new(&mut adapter.borrow_mut().stream)
                .poll_shutdown(cx)
                .map(|_| Ok(())),
        }
    }
}

pub(super) struct Adapter {
    stream: Box<dyn Stream>,
    /// The result of reading ahead: one byte, the end (`None`), or an error.
    peeked: Option<io::Result<Option<u8>>>,
    needs_flush: bool,
    write_failed: bool,
    changes: Option<ChangeFlag>,
}

impl Adapter {
    fn poll_peek(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.peeked.is_none() {
            let mut byte = [0];
            let mut buffer = ReadBuf::new(&mut byte);
            let read = ready!(self.poll_read(cx, &mut buffer));
            self.peeked = Some(read.map(|()| buffer.filled().first().copied()));
        }
        Poll::Ready(())
    }

    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(peeked) = self.peeked.take() {
            return Poll::Ready(peeked.map(|byte| buffer.put_slice(byte.as_slice())));
        }
        // The response is read while the request is written, so this completes every flush.
        let _ = self.poll_flush(cx);
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }

    /// A failed write counts as sent, because a part of it may have been. The rest of the request is discarded,
    /// and reading returns the server's early response or the error.
    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<usize> {
        if !self.write_failed {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, bytes)) {
                Ok(written @ 1..) => {
                    self.needs_flush = true;
                    let _ = self.poll_flush(cx);
                    return Poll::Ready(written);
                }
                Ok(0) | Err(_) => self.write_failed = true,
            }
        }
        Poll::Ready(bytes.len())
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.needs_flush {
            self.write_failed |= ready!(Pin::new(&mut self.stream).poll_flush(cx)).is_err();
            self.needs_flush = false;
        }
        Poll::Ready(())
    }

    fn take_stream(&mut self) -> Box<dyn Stream> {
        std::mem::replace(&mut self.stream, Box::new(tokio::io::empty()))
    }
}

impl Drop for Adapter {
    fn drop(&mut self) {
        let mut stream = self.take_stream();
        let closing = async move {
            stream.shutdown().await?;
            stream.read_u8().await
        };
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async { tokio::time::timeout(CLOSE_TIMEOUT, closing).await });
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{BufWriter, duplex};

    use super::*;

    #[tokio::test]
    async fn checking_a_stream_for_input_loses_none() {
        let (near, mut far) = duplex(64);
        let mut transport = Transport::from_stream(Box::new(near));
        assert!(transport.seems_open());
        far.write_all(b"early").await.unwrap();
        drop(far);
        assert!(!transport.is_quiet() && !transport.seems_open());
        let mut received = Vec::new();
        let (mut read, _) = transport.split();
        read.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, b"early");
    }

    #[tokio::test]
    async fn a_buffered_request_is_flushed_while_its_response_is_awaited() {
        let (near, mut far) = duplex(4);
        let mut transport = Transport::from_stream(Box::new(BufWriter::new(near)));
        let (mut read, mut write) = transport.split();
        write.write_all(&[1; 100]).await.unwrap();
        let server = async {
            far.read_exact(&mut [0; 100]).await.unwrap();
            far.write_u8(7).await.unwrap();
        };
        assert_eq!(tokio::join!(read.read_u8(), server).0.unwrap(), 7);
    }

    #[tokio::test]
    async fn a_failed_write_leaves_the_early_response_readable() {
        let (near, mut far) = duplex(64);
        let mut transport = Transport::from_stream(Box::new(near));
        far.write_u8(7).await.unwrap();
        drop(far);
        let (mut read, mut write) = transport.split();
        write.write_all(b"request").await.unwrap();
        assert_eq!(read.read_u8().await.unwrap(), 7);
        assert!(!transport.seems_open());
    }

    #[tokio::test(start_paused = true)]
    async fn a_dropped_stream_is_half_closed_and_then_closed() {
        let (near, mut far) = duplex(64);
        drop(Transport::from_stream(Box::new(near)));
        assert_eq!(far.read(&mut [0]).await.unwrap(), 0);
        tokio::time::sleep(CLOSE_TIMEOUT * 2).await;
        assert!(far.write_u8(1).await.is_err());
    }
}
