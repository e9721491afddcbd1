//! A streamed request body that can start over while little of it has been read.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming};
use parking_lot::Mutex;

/// Bytes kept for another attempt.
const KEPT_MAX: usize = 128 * 1024;

#[derive(Clone)]
pub(super) struct Replay {
    source: Arc<Mutex<Source>>,
    attempt: usize,
}

struct Source {
    body: Incoming,
    /// Everything read so far, unless that was too much or included trailers.
    kept: Option<Vec<u8>>,
    /// What the current attempt sends before it reads on.
    pending: Option<Bytes>,
    attempt: usize,
}

impl Replay {
    pub(super) fn new(body: Incoming) -> Self {
        let source = Source {
            body,
            kept: Some(Vec::new()),
            pending: None,
            attempt: 0,
        };
        Self {
            source: Arc::new(Mutex::new(source)),
            attempt: 0,
        }
    }

    /// Starts over and invalidates earlier clones. Returns whether that was possible.
    pub(super) fn rewind(&mut self) -> bool {
        self.attempt += 1;
        let mut source = self.source.lock();
        source.attempt = self.attempt;
        source.pending = source
            .kept
            .clone()
            .filter(|kept| !kept.is_empty())
            .map(Bytes::from);
        source.kept.is_some()
    }
}

impl Body for Replay {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let mut source = self.source.lock();
        if source.attempt != self.attempt {
            return Poll::Ready(Some(Err(io::ErrorKind::ConnectionAborted.into())));
        }
        if let Some(data) = source.pending.take() {
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        let Some(frame) = ready!(Pin::new(&mut source.body).poll_frame(context)) else {
            return Poll::Ready(None);
        };
        match (
            &mut source.kept,
            frame.as_ref().ok().and_then(Frame::data_ref),
        ) {
            (Some(kept), Some(data)) if kept.len() + data.len() <= KEPT_MAX => {
                kept.extend_from_slice(data);
            }
            (kept, _) => *kept = None,
        }
        Poll::Ready(Some(frame.map_err(io::Error::other)))
    }

    fn is_end_stream(&self) -> bool {
        let source = self.source.lock();
        source.attempt == self.attempt && source.pending.is_none() && source.body.is_end_stream()
    }
}
