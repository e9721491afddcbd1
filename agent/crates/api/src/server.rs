//! Serves API connections with a connection limit (`limits.rs`), a request header timeout, a write timeout
//! (`write_timeout.rs`) and a shutdown timeout. Requests that `guard.rs` rejects never reach the routes.

use std::convert::Infallible;
use std::future::ready;
use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use axum::response::IntoResponse;
use futures_util::future::Either;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::guard;
use super::limits::{ConnectionPermit, Connections, Watches};
use super::write_timeout::{WRITE_TIMEOUT, WriteTimeout};

/// How long a request's head may take, and how long a connection may be idle.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// How large a request's head may be, and how much of an answer, besides the piece that is
/// under way, may wait for a client that is slow to take it: what ten thousand of them cost
/// is this many times that.
const BUFFER_MAX: usize = 64 * 1024;
/// How long answers under way may take when the agent stops; watches are cut off then.
const CLOSE_MAX: Duration = Duration::from_millis(500);
/// Pause after accepting has failed, mostly for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Where a request came from; an extension of every request.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClientAddress(pub(super) SocketAddr);

/// Serves `routes` until `closed` says so; `local_only` where `listener` is on loopback.
pub(super) async fn serve(
    listener: TcpListener,
    routes: Router,
    watches: Watches,
    local_only: bool,
    mut closed: watch::Receiver<bool>,
) {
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
                    let client = ClientAddress(client);
                    let (routes, closed) = (routes.clone(), closed.clone());
                    let serving = serve_one(stream, client, permit, routes, watches.clone(), local_only, closed);
                    connections.spawn(serving);
                }
                Err(error) => {
                    warn!(%error, "the API could not accept a connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            },
            Some(_) = connections.join_next() => {}
            () = told_to_close(&mut closed) => break,
        }
    }
    drop(listener);
    let all = async { while connections.join_next().await.is_some() {} };
    if timeout(CLOSE_MAX, all).await.is_err() {
        connections.shutdown().await;
    }
}

async fn serve_one(
    stream: TcpStream,
    client: ClientAddress,
    permit: ConnectionPermit,
    routes: Router,
    watches: Watches,
    local_only: bool,
    mut closed: watch::Receiver<bool>,
) {
    // Answers are small and waited for.
    let _ = stream.set_nodelay(true);
    let routes = TowerToHyperService::new(routes);
    let service = service_fn(move |mut request: Request<Incoming>| {
        // Not in a layer of the routes: that would take several boxes more for each request.
        if let Some(problem) = guard::refusal(&request, local_only) {
            return Either::Left(ready(Ok::<_, Infallible>(problem.into_response())));
        }
        request.extensions_mut().insert(client);
        request.extensions_mut().insert(watches.clone());
        request.extensions_mut().insert(permit.clone());
        Either::Right(routes.call(request))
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
        () = told_to_close(&mut closed) => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = served {
        debug!(%error, "a connection to the API ended early");
    }
}

async fn told_to_close(closed: &mut watch::Receiver<bool>) {
    // Whoever could say so being gone means the same.
    let _ = closed.wait_for(|closed| *closed).await;
}
