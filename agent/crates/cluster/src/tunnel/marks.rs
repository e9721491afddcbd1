//! Marks the app's bytes with whether all that it did before them is replicated, so that the proxy need not ask.
//!
//! If both ends agree on it, the app's bytes travel in pieces. The relay does not parse them. A mark covers the time
//! since the previous one, and the proxy combines all marks up to the head or the end of a response.
//!
//! ```text
//! | 1 if replicated, else 0 | length: u16, big-endian | the app's bytes |
//! ```
//!
//! An empty piece marks the end of the stream.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use basic_balancer::ChangeFlag;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf, Take};
use tokio::time::timeout;

use crate::stores::hold::Changes;

const HEADER_BYTES: usize = 3;
/// After this long, a piece is sent as not replicated, and the proxy does the waiting.
const WAIT_MAX: Duration = Duration::from_millis(250);
/// How often further bytes may join a piece that waits, as a body joins its head. Each time the wait begins again.
const JOINS_MAX: usize = 2;

/// The relay's end.
pub(super) struct Marker {
    changes: Arc<dyn Changes>,
    /// The previous mark covers everything before this.
    since: Instant,
    /// How the app's stream has ended, if that was noticed while a piece waited.
    end: Option<io::Result<()>>,
}

/// The proxy's end. It returns only the app's bytes.
pub(super) struct Marked<S> {
    /// Limited to the rest of the current piece.
    stream: Take<S>,
    header: [u8; HEADER_BYTES],
    header_length: usize,
    flag: ChangeFlag,
}

impl Marker {
    pub(super) fn new(changes: Arc<dyn Changes>) -> Self {
        Self {
            changes,
            since: Instant::now(),
            end: None,
        }
    }

    /// Reads one piece into the empty `buffer`, whose capacity must be below 64 KiB. Returns the number of the app's
    /// bytes, which is zero at their end.
    pub(super) async fn read(
        &mut self,
        app: &mut (impl AsyncRead + Unpin),
        buffer: &mut Vec<u8>,
    ) -> io::Result<usize> {
        buffer.extend([0; HEADER_BYTES]);
        let length = match self.end.take() {
            Some(end) => end.map(|()| 0)?,
            None => app.read_buf(buffer).await?,
        };
        let since = std::mem::replace(&mut self.since, Instant::now());
        // A download must not wait for every commit, and a close must reach the proxy's pool at once.
        let may_wait = length > 0 && buffer.len() < buffer.capacity();
        let is_replicated = self.changes.are_replicated(since)
            || may_wait && timeout(WAIT_MAX, self.wait(since, app, buffer)).await == Ok(true);
        let length = u16::try_from(buffer.len() - HEADER_BYTES).map_err(io::Error::other)?;
        let [high, low] = length.to_be_bytes();
        buffer[..HEADER_BYTES].copy_from_slice(&[is_replicated.into(), high, low]);
        Ok(length.into())
    }

    async fn wait(
        &mut self,
        since: Instant,
        app: &mut (impl AsyncRead + Unpin),
        buffer: &mut Vec<u8>,
    ) -> bool {
        let (mut replicated, mut joins) = (self.changes.replicated(since), 0);
        loop {
            let may_join =
                joins < JOINS_MAX && self.end.is_none() && buffer.len() < buffer.capacity();
            tokio::select! {
                biased;
                read = app.read_buf(buffer), if may_join => match read {
                    Ok(1..) => (replicated, joins) = (self.changes.replicated(since), joins + 1),
                    end => self.end = Some(end.map(drop)),
                },
                is_replicated = &mut replicated => return is_replicated,
            }
        }
    }
}

impl<S: AsyncRead> Marked<S> {
    pub(super) fn new(stream: S, flag: ChangeFlag) -> Self {
        Self {
            stream: stream.take(0),
            header: [0; HEADER_BYTES],
            header_length: 0,
            flag,
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Marked<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        while this.stream.limit() == 0 {
            let mut rest = ReadBuf::new(&mut this.header[this.header_length..]);
            ready!(Pin::new(this.stream.get_mut()).poll_read(cx, &mut rest))?;
            if rest.filled().is_empty() {
                return Poll::Ready(match this.header_length {
                    0 => Ok(()),
                    _ => Err(io::ErrorKind::UnexpectedEof.into()),
                });
            }
            this.header_length = (this.header_length + rest.filled().len()) % HEADER_BYTES;
            if this.header_length == 0 {
                let [mark, high, low] = this.header;
                if mark != 1 {
                    this.flag.raise();
                }
                this.stream
                    .set_limit(u16::from_be_bytes([high, low]).into());
            }
        }
        Pin::new(&mut this.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Marked<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(self.stream.get_mut()).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.stream.get_mut()).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.stream.get_mut()).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use basic_balancer::GateFuture;
    use tokio::io::{AsyncWriteExt as _, duplex};
    use tokio::sync::watch;

    use super::*;

    impl Changes for watch::Sender<bool> {
        fn are_replicated(&self, _: Instant) -> bool {
            *self.borrow()
        }

        fn replicated(&self, _: Instant) -> GateFuture<'_, bool> {
            Box::pin(async {
                self.subscribe()
                    .wait_for(|is_replicated| *is_replicated)
                    .await
                    .is_ok()
            })
        }
    }

    #[tokio::test]
    async fn the_flag_is_raised_unless_the_changes_are_replicated_in_time() {
        let (state, flag) = (Arc::new(watch::Sender::new(true)), ChangeFlag::default());
        let mut marker = Marker::new(state.clone());
        // The tunnel delivers one byte at a time.
        let ((mut app, mut from_app), (mut to_proxy, tunnel)) = (duplex(64), duplex(1));
        let mut proxy = Marked::new(tunnel, flag.clone());
        let relaying = async move {
            for expected in [4, 8, 4, 0] {
                let mut piece = Vec::with_capacity(64);
                let length = marker.read(&mut from_app, &mut piece).await.unwrap();
                assert_eq!(length, expected);
                to_proxy.write_all(&piece).await.unwrap();
            }
        };
        let exchanging = async {
            let mut bytes = [0; 8];
            app.write_all(b"same").await.unwrap();
            proxy.read_exact(&mut bytes[..4]).await.unwrap();
            assert!(!flag.take());

            state.send_replace(false);
            app.write_all(b"head").await.unwrap();
            while state.receiver_count() == 0 {
                tokio::task::yield_now().await;
            }
            app.write_all(b"body").await.unwrap();
            state.send_replace(true);
            proxy.read_exact(&mut bytes).await.unwrap();
            assert_eq!((&bytes, flag.take()), (b"headbody", false));

            state.send_replace(false);
            app.write_all(b"late").await.unwrap();
            proxy.read_exact(&mut bytes[..4]).await.unwrap();
            assert!(flag.take());

            drop(app);
            assert_eq!(proxy.read(&mut bytes).await.unwrap(), 0);
            assert!(flag.take(), "the end has a mark too");
        };
        tokio::join!(relaying, exchanging);
    }
}
