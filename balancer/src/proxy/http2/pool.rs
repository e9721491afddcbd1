//! Multiplexed HTTP/2 connections to endpoints.
//!
//! A request gets a [`StreamSlot`] on a connection to its endpoint. A new connection is opened if none
//! has capacity. Concurrent requests wait for a pending connection, so a burst opens no more than
//! it needs. A connect error fails all of them.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, Shared, WeakShared};
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::TrySendError;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::TokioIo;

use super::heads::HEAD_BYTES_MAX;
use super::relay::CallUpload;
use crate::balancer::{IdleCount, Picked};
use crate::config::{PoolConfig, Timeouts};
use crate::metrics::ProxyMetrics;
use crate::proxy::upstream::{ConnectError, Upstream};
use crate::target::{HttpVersion, Stream, Target};

/// Maximum concurrent requests per connection. Servers should allow this many (RFC 9113, 6.5.2).
const STREAMS_MAX: u32 = 100;

/// The flow-control window per response, which bounds what is buffered for a client that stops reading.
pub(super) const STREAM_WINDOW: u32 = 64 * 1024;
/// The largest possible. h2 closes a connection that has too many small frames unread, and derives that limit from
/// this window: with a smaller one, a few stalled streams of small messages would end all other calls.
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;

/// The connections of one worker.
pub(in crate::proxy) struct Http2Pool {
    metrics: Arc<ProxyMetrics>,
    idle_timeout: Duration,
    open: RefCell<Vec<Rc<UpstreamConnection>>>,
    opening: RefCell<Vec<(Target, WeakShared<Opening>)>>,
}

type Opening = LocalBoxFuture<'static, Result<Rc<UpstreamConnection>, Rc<str>>>;

struct UpstreamConnection {
    /// One while the connection has no requests, otherwise zero.
    idle: IdleCount,
    sender: SendRequest<CallUpload>,
    taken: Cell<u32>,
    /// When it was last used.
    needed: Cell<Instant>,
}

impl Http2Pool {
    pub(in crate::proxy) fn new(config: &PoolConfig, metrics: &Arc<ProxyMetrics>) -> Self {
        Self {
            metrics: Arc::clone(metrics),
            idle_timeout: config.idle_timeout,
            open: RefCell::default(),
            opening: RefCell::default(),
        }
    }

    /// Acquires a stream slot on a connection to the picked endpoint.
    pub(super) async fn slot(
        &self,
        picked: &Picked,
        timeouts: &Timeouts,
    ) -> Result<StreamSlot, Rc<str>> {
        loop {
            let free = |connection: &&Rc<UpstreamConnection>| {
                connection.idle.is_of(picked) && connection.has_capacity()
            };
            if let Some(connection) = self.open.borrow().iter().find(free) {
                self.metrics.upstream_reuses.add_one();
                return Ok(StreamSlot::new(connection, true));
            }
            let connection = self.opening(picked, timeouts).await?;
            let mut open = self.open.borrow_mut();
            if !open.iter().any(|known| Rc::ptr_eq(known, &connection)) {
                open.push(Rc::clone(&connection));
                self.metrics.upstream_connects.add_one();
            }
            // Other waiters may have filled it already.
            if connection.taken.get() < STREAMS_MAX {
                return Ok(StreamSlot::new(&connection, false));
            }
        }
    }

    /// Returns the pending connection to the endpoint, starting one if there is none.
    fn opening(&self, picked: &Picked, timeouts: &Timeouts) -> Shared<Opening> {
        let target = picked.target();
        let mut opening = self.opening.borrow_mut();
        opening.retain(|(_, begun)| begun.upgrade().is_some_and(|begun| begun.peek().is_none()));
        let begun = opening.iter().find(|(known, _)| known == target);
        if let Some(begun) = begun.and_then(|(_, begun)| begun.upgrade()) {
            return begun;
        }
        let begun = open(target.clone(), picked.idle_count(), *timeouts)
            .boxed_local()
            .shared();
        opening.extend(begun.downgrade().map(|begun| (target.clone(), begun)));
        begun
    }

    /// Closes connections that exceeded the idle timeout, and updates the idle counts.
    pub(in crate::proxy) fn evict_idle(&self, now: Instant) {
        self.open.borrow_mut().retain(|connection| {
            let is_idle = connection.taken.get() == 0;
            let is_needed = !is_idle || now < connection.needed.get() + self.idle_timeout;
            let stays = is_needed && !connection.sender.is_closed();
            connection.idle.set(usize::from(stays && is_idle));
            stays
        });
    }
}

async fn open(
    target: Target,
    idle: IdleCount,
    timeouts: Timeouts,
) -> Result<Rc<UpstreamConnection>, Rc<str>> {
    let stream = connect(&target, &timeouts)
        .await
        .map_err(|error| error.to_string())?;
    let handshake = http2::Builder::new(Local)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_header_list_size(HEAD_BYTES_MAX)
        .handshake(TokioIo::new(stream));
    let (sender, connection) = handshake.await.map_err(|error| error.to_string())?;
    tokio::task::spawn_local(async move {
        if let Err(error) = connection.await {
            tracing::debug!(%target, %error, "connection to an endpoint broke");
        }
    });
    Ok(Rc::new(UpstreamConnection {
        idle,
        sender,
        taken: Cell::new(0),
        needed: Cell::new(Instant::now()),
    }))
}

async fn connect(target: &Target, timeouts: &Timeouts) -> Result<Box<dyn Stream>, ConnectError> {
    let upstream =
        Upstream::connect(target, HttpVersion::Http2, timeouts.connect, timeouts).await?;
    Ok(upstream.transport.into_stream())
}

/// An executor that runs hyper's background tasks on the same worker.
#[derive(Clone, Copy)]
struct Local;

impl<F: Future + 'static> hyper::rt::Executor<F> for Local {
    fn execute(&self, task: F) {
        tokio::task::spawn_local(async { drop(task.await) });
    }
}

impl UpstreamConnection {
    fn has_capacity(&self) -> bool {
        self.taken.get() < STREAMS_MAX && !self.sender.is_closed()
    }
}

/// A stream slot on a connection, released on drop.
pub(super) struct StreamSlot {
    connection: Rc<UpstreamConnection>,
    /// Whether the connection was already open.
    pub(super) is_reused: bool,
}

impl StreamSlot {
    fn new(connection: &Rc<UpstreamConnection>, is_reused: bool) -> Self {
        connection.taken.set(connection.taken.get() + 1);
        Self {
            connection: Rc::clone(connection),
            is_reused,
        }
    }

    /// Sends a request. The error returns the request if none of it was sent.
    #[expect(
        clippy::result_large_err,
        reason = "the error is hyper's, and holds the request"
    )]
    pub(super) fn send(
        &self,
        request: Request<CallUpload>,
    ) -> impl Future<Output = Result<Response<Incoming>, TrySendError<Request<CallUpload>>>> + use<>
    {
        self.connection.sender.clone().try_send_request(request)
    }
}

impl Drop for StreamSlot {
    fn drop(&mut self) {
        self.connection.taken.set(self.connection.taken.get() - 1);
        self.connection.needed.set(Instant::now());
    }
}
