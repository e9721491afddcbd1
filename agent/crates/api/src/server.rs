//! Serves API connections with a connection limit (`limits.rs`), a request header timeout, a write timeout
//! (`write_timeout.rs`) and a shutdown timeout. Requests that `guard.rs` or `access` reject never reach the routes.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::response::{IntoResponse, Response};
use basic_balancer::ServerTls;
use futures_util::FutureExt as _;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::access::{Access, Client, socket};
use super::guard::Guard;
use super::limits::{ConnectionPermit, Connections, Watches};
use super::listeners::{self, Accepted};
use super::problem::Problem;
use super::write_timeout::{WRITE_TIMEOUT, WriteTimeout};

/// The timeout for a request's headers, which is also the idle timeout.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Limits the size of a request's headers, and how much of a response is buffered for a slow client
/// besides the chunk being written. Memory use grows by this much per slow client.
const BUFFER_MAX: usize = 64 * 1024;
/// How long responses in progress may take during shutdown. Watches are closed after that.
const CLOSE_MAX: Duration = Duration::from_millis(500);
/// Backoff after `accept` fails, usually for lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// What one listener serves.
pub(super) struct Server {
    pub(super) routes: TowerToHyperService<Router>,
    /// `None` on the probe listener, whose routes are open to everyone.
    pub(super) checks: Option<(Guard, Arc<Access>)>,
    pub(super) tls: Option<ServerTls>,
    pub(super) watches: Watches,
}

struct Connection {
    server: Arc<Server>,
    client: Client,
    permit: ConnectionPermit,
    /// The API has TLS, and a client on another host did not use it.
    lacks_tls: bool,
}

/// Serves until `closed` becomes true.
pub(super) async fn serve(
    listener: TcpListener,
    server: Server,
    mut closed: watch::Receiver<bool>,
) {
    let server = Arc::new(server);
    let permits = Connections::new();
    let mut connections = JoinSet::new();
    loop {
        let accepting = async {
            let permit = permits.next().await;
            (listener.accept().await, permit)
        };
        tokio::select! {
            (accepted, permit) = accepting => match accepted {
                Ok((stream, client)) => {
                    let own = stream.local_addr().ok().filter(|_| server.checks.is_some());
                    let client = Client {
                        address: client.ip().to_canonical(),
                        user: own.and_then(|own| socket::owner_of_client(client, own)),
                    };
                    let server = Arc::clone(&server);
                    let connection = Connection { server, client, permit, lacks_tls: false };
                    connections.spawn(connection.accept(stream, closed.clone()));
                }
                Err(error) => {
                    warn!(%error, "the API could not accept a connection");
                    sleep(ACCEPT_BACKOFF).await;
                }
            },
            Some(_) = connections.join_next() => {}
            () = close_requested(&mut closed) => break,
        }
    }
    drop(listener);
    let all = async { while connections.join_next().await.is_some() {} };
    if timeout(CLOSE_MAX, all).await.is_err() {
        connections.shutdown().await;
    }
}

impl Connection {
    async fn accept(mut self, stream: TcpStream, closed: watch::Receiver<bool>) {
        // Responses are small, and clients wait for them.
        let _ = stream.set_nodelay(true);
        let tls = self.server.tls.as_ref();
        // The TLS futures are boxed so that plain connections do not pay for their size.
        match timeout(HEAD_TIMEOUT, Box::pin(listeners::accept(stream, tls))).await {
            Ok(Ok(Accepted::Tls(stream))) => Box::pin(self.serve(stream, closed)).await,
            Ok(Ok(Accepted::Plain(stream))) => {
                let is_own = || {
                    stream
                        .local_addr()
                        .is_ok_and(|own| own.ip().to_canonical() == self.client.address)
                };
                self.lacks_tls = tls.is_some() && !self.client.address.is_loopback() && !is_own();
                self.serve(stream, closed).await;
            }
            Ok(Err(error)) => debug!(%error, "a TLS handshake with the API failed"),
            Err(_) => debug!("a TLS handshake with the API timed out"),
        }
    }

    /// The checks are not router layers, which would cost several allocations per request.
    async fn respond(&self, mut request: Request<Incoming>) -> Result<Response, Problem> {
        let Server {
            routes,
            checks,
            watches,
            ..
        } = &*self.server;
        let route =
            |request: Request<Incoming>| routes.call(request).map(IntoResponse::into_response);
        let Some((guard, access)) = checks else {
            return Ok(route(request).await);
        };
        if self.lacks_tls {
            return Err(Problem::bad_request("this API requires https").with_code("tls-required"));
        }
        if let Some(problem) = guard.refusal(&request) {
            return Err(problem);
        }
        request.extensions_mut().insert(watches.clone());
        request.extensions_mut().insert(self.permit.clone());
        access.serve(self.client, request, route).await
    }

    async fn serve(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + 'static,
        mut closed: watch::Receiver<bool>,
    ) {
        let service = service_fn(|request| {
            self.respond(request)
                .map(|result| Ok::<_, !>(result.into_response()))
        });
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIMEOUT)
            .max_buf_size(BUFFER_MAX)
            .serve_connection(
                TokioIo::new(WriteTimeout::new(stream, WRITE_TIMEOUT)),
                service,
            );
        let mut connection = std::pin::pin!(connection);
        let served = tokio::select! {
            served = connection.as_mut() => served,
            () = close_requested(&mut closed) => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = served {
            debug!(%error, "a connection to the API ended early");
        }
    }
}

async fn close_requested(closed: &mut watch::Receiver<bool>) {
    // A dropped sender also means shutdown.
    let _ = closed.wait_for(|closed| *closed).await;
}
