//! Adapts an HTTP/2-only app (`[app] http2 = true`).
//!
//! The proxies forward everything except gRPC as HTTP/1.1. This module wraps the app's connector and maps each such
//! connection to an HTTP/2 one: hyper reads a request, sends it on its own stream and writes the response. If the
//! app closes the connection, as with GOAWAY, a new one is opened and an unprocessed request is resent. If that
//! fails, the HTTP/1.1 side closes too, so that no proxy keeps a connection to a dead app. Other nodes' proxies go
//! through this agent.

mod replay;

use std::error::Error as _;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use basic_balancer::{Connect, Connecting, HttpVersion, Stream, Target, Way};
use h2::Reason;
use http::header::HOST;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{Request, Response, Uri, Version};
use hyper::body::Incoming;
use hyper::client::conn::http2::{self, SendRequest};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::duplex;
use tokio::sync::{Mutex, Notify};
use tokio::time::timeout;

use replay::Replay;

/// The buffer size between the proxy and the translator, in each direction.
const BUFFER_BYTES: usize = 16 * 1024;
/// Bounds what is buffered for a client that stops reading.
const STREAM_WINDOW: u32 = 256 * 1024;
/// The largest possible, because h2 derives from it how many small frames may be unread before it closes the connection.
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;
/// How long replacing a connection may take.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How often an unprocessed request is sent again.
const RESENDS_MAX: usize = 3;

/// Connects to an HTTP/2-only app.
struct Http2App(Target);

/// Wraps the target of an `app` that speaks only HTTP/2.
pub(crate) fn target(app: Target) -> Target {
    let (name, host) = (format!("{app} over HTTP/2"), app.host());
    Target::Via(Way::new(name, Arc::new(Http2App(app))).with_host(host))
}

impl Connect for Http2App {
    fn scheme(&self) -> Scheme {
        self.0.scheme()
    }

    fn connect(&self, version: HttpVersion) -> Connecting<'_> {
        Box::pin(async move {
            let stream = self.0.connect(HttpVersion::Http2).await?;
            match version {
                HttpVersion::Http1 => translate(self.0.clone(), stream).await,
                HttpVersion::Http2 => Ok(stream),
            }
        })
    }
}

/// HTTP/1.1 over a connection to an app that speaks HTTP/2.
async fn translate(app: Target, stream: Box<dyn Stream>) -> io::Result<Box<dyn Stream>> {
    let ended = Arc::new(Notify::new());
    let current = Mutex::new(Connection::open(stream, Arc::clone(&ended)).await?);
    let upstream = Arc::new(Upstream {
        app,
        current,
        ended,
    });
    let (near, far) = duplex(BUFFER_BYTES);
    tokio::spawn(async move {
        let service = service_fn(|request| Arc::clone(&upstream).forward(request));
        let serving = http1::Builder::new()
            .half_close(true)
            .auto_date_header(false)
            .serve_connection(TokioIo::new(far), service);
        let mut serving = pin!(serving);
        tokio::select! {
            _ = serving.as_mut() => return,
            () = upstream.keep_connected() => {}
        }
        // A response may still be on its way. The proxy sees any error as a broken connection.
        serving.as_mut().graceful_shutdown();
        let _ = serving.await;
    });
    Ok(Box::new(near))
}

/// One HTTP/2 connection.
struct Connection {
    sender: SendRequest<Replay>,
    used: bool,
}

impl Connection {
    async fn open(stream: Box<dyn Stream>, ended: Arc<Notify>) -> io::Result<Self> {
        let handshake = http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .handshake(TokioIo::new(stream));
        let (sender, connection) = handshake.await.map_err(io::Error::other)?;
        tokio::spawn(async move {
            // Its requests get the error.
            let _ = connection.await;
            ended.notify_one();
        });
        Ok(Self {
            sender,
            used: false,
        })
    }
}

/// The successive HTTP/2 connections behind one HTTP/1.1 connection.
struct Upstream {
    app: Target,
    current: Mutex<Connection>,
    ended: Arc<Notify>,
}

impl Upstream {
    async fn reconnect(&self, current: &mut Connection) -> io::Result<()> {
        let stream = timeout(RECONNECT_TIMEOUT, self.app.connect(HttpVersion::Http2)).await??;
        *current = Connection::open(stream, Arc::clone(&self.ended)).await?;
        Ok(())
    }

    /// Returns when the app is gone or has closed an unused connection.
    async fn keep_connected(&self) {
        loop {
            self.ended.notified().await;
            let mut current = self.current.lock().await;
            if current.sender.is_closed()
                && (!current.used || self.reconnect(&mut current).await.is_err())
            {
                return;
            }
        }
    }

    async fn forward(
        self: Arc<Self>,
        mut request: Request<Incoming>,
    ) -> io::Result<Response<Incoming>> {
        let host = request.headers_mut().remove(HOST);
        let host = host.and_then(|host| Authority::try_from(host.as_bytes()).ok());
        let mut uri = request.uri().clone().into_parts();
        uri.scheme = Some(self.app.scheme());
        uri.authority = uri.authority.or(host);
        uri.path_and_query
            .get_or_insert(PathAndQuery::from_static("/"));
        // Without a host the URI stays as it is, and the app decides how to respond.
        if let Ok(uri) = Uri::from_parts(uri) {
            *request.uri_mut() = uri;
        }
        *request.version_mut() = Version::HTTP_2;
        let (head, body) = request.into_parts();
        let mut body = Replay::new(body);
        let mut current = self.current.lock().await;
        let mut resends = 0;
        loop {
            current.used = true;
            let request = Request::from_parts(head.clone(), body.clone());
            let mut failure = match current.sender.try_send_request(request).await {
                Ok(mut response) => {
                    *response.version_mut() = Version::HTTP_11;
                    return Ok(response);
                }
                Err(failure) => failure,
            };
            let unsent = failure.take_message().is_some();
            let error = failure.into_error();
            if !((unsent || is_unprocessed(&error)) && resends < RESENDS_MAX && body.rewind()) {
                return Err(io::Error::other(error));
            }
            resends += 1;
            self.reconnect(&mut current).await?;
        }
    }
}

/// Whether the app guarantees that it did not process the request (RFC 9113, section 8.7).
fn is_unprocessed(error: &hyper::Error) -> bool {
    let cause = error
        .source()
        .and_then(|cause| cause.downcast_ref::<h2::Error>());
    cause.is_some_and(|cause| {
        let expected = if cause.is_go_away() {
            Reason::NO_ERROR
        } else {
            Reason::REFUSED_STREAM
        };
        cause.is_remote() && cause.reason() == Some(expected)
    })
}

#[cfg(test)]
mod tests;
