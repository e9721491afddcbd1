//! One stream of the tunnel, as a byte stream.
//!
//! Half-close is supported. Dropping a stream before both directions have closed resets it, which the peer sees as an
//! error.
//!
//! Flow control counts only payload, but each frame that waits in h2 takes about 256 bytes and keeps a read buffer
//! alive. An event stream with a stalled client fills its window with thousands of tiny frames. Each stream therefore
//! has a task that takes frames from h2 as they arrive, and copies the small ones into one buffer. The window reopens
//! only when the bytes are read, so backpressure still reaches the sender.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, Bytes, BytesMut};
use h2::{Reason, RecvStream, SendStream};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::AbortHandle;

/// Frames of at least this size are queued without a copy.
const LARGE_FRAME_BYTES: usize = 8 * 1024;

/// One stream.
pub(super) struct Tunnel {
    send: SendStream<Bytes>,
    inbox: Arc<Mutex<Inbox>>,
    /// The task that fills the inbox.
    receiving: AbortHandle,
    has_ended: bool,
    /// Its slot in the connection's stream limit.
    _permit: OwnedSemaphorePermit,
}

/// Bytes received but not yet read: first `chunks`, then `small_frames`.
struct Inbox {
    receive: RecvStream,
    chunks: VecDeque<Bytes>,
    small_frames: BytesMut,
    /// The peer has closed or reset the stream.
    is_complete: bool,
    reader: Option<Waker>,
}

impl Tunnel {
    pub(super) fn new(
        send: SendStream<Bytes>,
        receive: RecvStream,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        let inbox = Arc::new(Mutex::new(Inbox {
            receive,
            chunks: VecDeque::new(),
            small_frames: BytesMut::new(),
            is_complete: false,
            reader: None,
        }));
        // Weak, so that the stream is reset before its permit is released.
        let weak = Arc::downgrade(&inbox);
        let receiving = tokio::spawn(poll_fn(move |cx| match weak.upgrade() {
            Some(inbox) => inbox.lock().poll_fill(cx),
            None => Poll::Ready(()),
        }));
        Self {
            send,
            inbox,
            receiving: receiving.abort_handle(),
            has_ended: false,
            _permit: permit,
        }
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.receiving.abort();
    }
}

impl Inbox {
    /// Takes all frames that h2 has received. Ready once no more can follow.
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while !self.is_complete {
            match ready!(self.receive.poll_data(cx)) {
                Some(Ok(frame)) if frame.len() < LARGE_FRAME_BYTES => {
                    self.small_frames.extend_from_slice(&frame);
                }
                Some(Ok(frame)) => {
                    self.queue_small_frames();
                    self.chunks.push_back(frame);
                }
                Some(Err(_)) | None => self.is_complete = true,
            }
            if let Some(reader) = self.reader.take() {
                reader.wake();
            }
        }
        Poll::Ready(())
    }

    fn queue_small_frames(&mut self) {
        if !self.small_frames.is_empty() {
            self.chunks.push_back(self.small_frames.split().freeze());
        }
    }
}

impl AsyncRead for Tunnel {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let inbox = &mut *self.inbox.lock();
        if inbox.chunks.is_empty() {
            inbox.queue_small_frames();
        }
        let Some(chunk) = inbox.chunks.front_mut() else {
            if inbox.is_complete {
                // h2 reports the end or the error each time it is polled.
                let end = ready!(inbox.receive.poll_data(cx));
                return Poll::Ready(end.transpose().map(drop).map_err(io_error));
            }
            inbox.reader = Some(cx.waker().clone());
            return Poll::Pending;
        };
        let length = buffer.remaining().min(chunk.len());
        buffer.put_slice(&chunk[..length]);
        chunk.advance(length);
        if chunk.is_empty() {
            inbox.chunks.pop_front();
        }
        let flow = inbox.receive.flow_control();
        Poll::Ready(flow.release_capacity(length).map_err(io_error))
    }
}

impl AsyncWrite for Tunnel {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if bytes.is_empty() {
            return Poll::Ready(Ok(0));
        }
        self.send.reserve_capacity(bytes.len());
        // Loop, because capacity for other streams also wakes this one.
        while self.send.capacity() == 0 {
            match ready!(self.send.poll_capacity(cx)) {
                Some(Ok(_)) => {}
                Some(Err(error)) => return Poll::Ready(Err(io_error(error))),
                None => return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
            }
        }
        let length = bytes.len().min(self.send.capacity());
        let data = Bytes::copy_from_slice(&bytes[..length]);
        let sent = self.send.send_data(data, false);
        Poll::Ready(sent.map(|()| length).map_err(io_error))
    }

    /// The connection's task sends written data, so there is nothing to flush.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::replace(&mut self.has_ended, true) {
            return Poll::Ready(Ok(()));
        }
        let ended = self.send.send_data(Bytes::new(), true);
        Poll::Ready(ended.map_err(io_error))
    }
}

fn io_error(error: h2::Error) -> io::Error {
    match error.reason() {
        Some(Reason::CANCEL | Reason::NO_ERROR) => io::ErrorKind::ConnectionReset.into(),
        _ => io::Error::other(error),
    }
}

/// Reads what has arrived, up to `N` bytes. The result is empty at the end. An idle connection that waits in this holds
/// no buffer.
pub async fn read_chunk<const N: usize>(
    reader: &mut (impl AsyncRead + Unpin),
) -> io::Result<Vec<u8>> {
    poll_fn(|cx| {
        let mut space = [MaybeUninit::uninit(); N];
        let mut buffer = ReadBuf::uninit(&mut space);
        Pin::new(&mut *reader)
            .poll_read(cx, &mut buffer)
            .map_ok(|()| buffer.filled().to_vec())
    })
    .await
}

#[cfg(test)]
mod tests;
