//! Holds back what a client sends until the files that it may refer to are on the other nodes.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use basic_database_types::{Barrier, Stream};
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A client's connection. Responses pass at once.
pub(super) struct Ordered {
    client: Box<dyn Stream>,
    barrier: Barrier,
    /// The bytes of one read that the relay has not yet taken.
    held: Vec<u8>,
    wait: Option<BoxFuture<'static, ()>>,
}

impl Ordered {
    pub(super) fn new(client: Box<dyn Stream>, barrier: Barrier) -> Self {
        Self {
            client,
            barrier,
            held: Vec::new(),
            wait: None,
        }
    }
}

impl AsyncRead for Ordered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.held.is_empty() {
            let start = buffer.filled().len();
            ready!(Pin::new(&mut self.client).poll_read(context, buffer))?;
            // The barrier is asked after the read, because the client has closed its file before it sent these bytes.
            let has_read = buffer.filled().len() > start;
            self.wait = if has_read { (self.barrier)() } else { None };
            if self.wait.is_none() {
                return Poll::Ready(Ok(()));
            }
            self.held = buffer.filled()[start..].to_vec();
            buffer.set_filled(start);
        }
        if let Some(wait) = &mut self.wait {
            ready!(wait.as_mut().poll(context));
            self.wait = None;
        }
        let length = self.held.len().min(buffer.remaining());
        buffer.put_slice(&self.held[..length]);
        self.held.drain(..length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Ordered {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.client).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.client).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.client).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
    use tokio::sync::watch;

    use super::*;

    #[tokio::test]
    async fn a_query_waits_for_earlier_files_and_arrives_whole() {
        let (copied, is_copied) = watch::channel(true);
        let barrier: Barrier = Arc::new(move || {
            let mut is_copied = is_copied.clone();
            let must_wait = !*is_copied.borrow();
            must_wait.then(|| async move { drop(is_copied.wait_for(|it| *it).await) }.boxed())
        });
        let (mut client, relay) = duplex(64);
        let mut relay = Ordered::new(Box::new(relay), barrier);
        let mut buffer = [0; 6];
        client.write_all(b"select").await.unwrap();
        assert_eq!(relay.read(&mut buffer).now_or_never().unwrap().unwrap(), 6);

        copied.send_replace(false);
        client.write_all(b"commit").await.unwrap();
        drop(client);
        assert!(relay.read(&mut buffer).now_or_never().is_none());
        copied.send_replace(true);
        assert_eq!(relay.read(&mut buffer[..2]).await.unwrap(), 2);
        relay.read_exact(&mut buffer[2..]).await.unwrap();
        assert_eq!(&buffer, b"commit");
        assert_eq!(relay.read(&mut buffer).await.unwrap(), 0);
    }
}
