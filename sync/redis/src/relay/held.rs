//! A connection to this node's server as the writer, which yields a reply only once a failover cannot undo it.
//!
//! The server counts a write in its offset before it sends any reply that depends on it. So an observation that
//! begins after the start of a reply was read covers all that the reply reveals.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Poll, ready};

use basic_writer::Version;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::UnixStream;
use tokio::runtime::Handle;

use super::buffers::{BUFFERED_MAX, Outbox, poll_fill};
use super::ledger::Ledger;
use super::resp::Splitter;
use crate::Redis;

pub(super) struct Held {
    redis: Redis,
    term: Option<Version>,
    /// `None` once the server has closed the connection.
    server: Option<UnixStream>,
    ledger: Ledger,
    commands: Splitter,
    to_server: Outbox,
    replies: Splitter,
    /// The first `sendable` bytes may be sent, and `batches` covers the others.
    output: Vec<u8>,
    sendable: usize,
    batches: VecDeque<Batch>,
    /// The last confirmed observation that this connection knows of.
    released: u64,
    release: Option<BoxFuture<'static, ()>>,
}

/// Bytes that wait for the same observation.
struct Batch {
    length: usize,
    observation: u64,
}

impl Held {
    pub(super) fn new(redis: &Redis, term: Option<Version>, server: UnixStream) -> Self {
        Self {
            redis: redis.clone(),
            term,
            server: Some(server),
            ledger: Ledger::default(),
            commands: Splitter::of_commands(),
            to_server: Outbox::default(),
            replies: Splitter::default(),
            output: Vec::new(),
            sendable: 0,
            batches: VecDeque::new(),
            released: 0,
            release: None,
        }
    }

    /// Reads on while earlier replies wait, so that a pipeline waits only once.
    fn read_ahead(&mut self, context: &mut Context<'_>) {
        while self.output.len() < BUFFERED_MAX
            && let Some(server) = &mut self.server
            && let Poll::Ready(is_open) = poll_fill(context, server, &mut self.replies)
        {
            if !is_open {
                self.server = None;
            }
            self.sort_replies();
        }
    }

    fn sort_replies(&mut self) {
        let shared = &*self.redis.0;
        let next = shared.observations.load(SeqCst) + 1;
        let mut is_wanted = false;
        loop {
            if self.ledger.is_opaque() {
                self.replies.give_up();
            }
            let Some(piece) = self.replies.next_piece() else {
                break;
            };
            let length = piece.bytes.len();
            let observation =
                (self.ledger).receive(piece, next, &shared.unconfirmed, &shared.scripts);
            is_wanted |= observation == next;
            self.output.extend_from_slice(piece.bytes);
            match self.batches.back_mut() {
                Some(last) if last.observation >= observation => last.length += length,
                _ => self.batches.push_back(Batch {
                    length,
                    observation,
                }),
            }
        }
        if is_wanted {
            shared.observation_wanted.notify_one();
        }
    }

    fn release_batches(&mut self) -> io::Result<()> {
        let shared = &*self.redis.0;
        if (self.batches.back()).is_some_and(|batch| batch.observation > self.released) {
            self.released = self.released.max(*shared.released.borrow());
            // An observation of a later term confirms nothing about this one.
            if !(shared.access.borrow()).is_led_by(&shared.config.node, self.term) {
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
        }
        let released = self.released;
        while let Some(batch) = self
            .batches
            .pop_front_if(|batch| batch.observation <= released)
        {
            self.sendable += batch.length;
            self.release = None;
        }
        Ok(())
    }
}

impl AsyncRead for Held {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.read_ahead(context);
        loop {
            this.release_batches()?;
            if this.sendable > 0 {
                let length = this.sendable.min(buffer.remaining());
                buffer.put_slice(&this.output[..length]);
                this.output.drain(..length);
                this.sendable -= length;
                if this.output.is_empty() {
                    this.output.shrink_to(buffer.capacity());
                }
                return Poll::Ready(Ok(()));
            }
            let observation = match this.batches.front() {
                Some(batch) => batch.observation,
                None if this.server.is_none() => return Poll::Ready(Ok(())),
                None => return Poll::Pending,
            };
            let release = this.release.get_or_insert_with(|| {
                let mut released = this.redis.0.released.subscribe();
                Box::pin(async move {
                    let _ = released.wait_for(|released| *released >= observation).await;
                })
            });
            ready!(release.as_mut().poll(context));
            this.release = None;
        }
    }
}

impl AsyncWrite for Held {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.as_mut().poll_flush(context))?;
        let this = self.get_mut();
        let shared = &*this.redis.0;
        this.commands.push(bytes);
        while let Some(piece) = this.commands.next_piece() {
            (this.ledger).send(piece, &shared.unconfirmed, &shared.scripts);
            this.to_server.bytes.extend_from_slice(piece.bytes);
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let server = this.server.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        this.to_server.poll_send(context, server)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(context))?;
        let server = self.server.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        Pin::new(server).poll_shutdown(context)
    }
}

/// The server may run a command until it has noticed the end of the connection, so its keys stay marked until then.
impl Drop for Held {
    fn drop(&mut self) {
        let marks = self.ledger.marks();
        let Some(runtime) = Handle::try_current().ok().filter(|_| !marks.is_empty()) else {
            return;
        };
        let redis = self.redis.clone();
        let server = self.server.take();
        runtime.spawn(async move {
            if let Some(mut server) = server {
                let _ = server.shutdown().await;
                let _ = tokio::io::copy(&mut server, &mut tokio::io::sink()).await;
            }
            let next = redis.0.observations.load(SeqCst) + 1;
            redis.0.unconfirmed.end(&marks, next);
        });
    }
}
