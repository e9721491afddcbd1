//! A listener that answers ACME challenges, and redirects everything else to HTTPS. It is for programs that embed
//! this crate: the agent's own port for HTTP is part of its proxy, so that requests can also reach the app.
//!
//! The listener is public. It shares the API's server, with its limits and timeouts, but none of its routes.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::header::{CONTENT_TYPE, HOST, LOCATION};
use axum::http::uri::Authority;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use basic_agent_https::Acme;
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};

use crate::limits::Watches;
use crate::server::{self, Server};

const CHALLENGES: &str = "/.well-known/acme-challenge/";

/// The ports that this node listens on.
#[derive(Clone, Copy)]
struct Ports {
    http: u16,
    https: u16,
}

/// Serves until `closed` becomes true. `https_port` is the port that the proxy listens on.
pub async fn serve(
    listener: TcpListener,
    acme: Option<Arc<Acme>>,
    https_port: u16,
    closed: watch::Receiver<bool>,
) {
    let ports = Ports {
        http: listener.local_addr().map_or(80, |address| address.port()),
        https: https_port,
    };
    let routes = Router::new().fallback(respond).with_state((acme, ports));
    let server = Server {
        routes: TowerToHyperService::new(routes),
        checks: None,
        tls: None,
        watches: Watches::new(Arc::new(Semaphore::new(0))),
    };
    server::serve(listener, server, closed).await;
}

async fn respond(
    State((acme, ports)): State<(Option<Arc<Acme>>, Ports)>,
    request: Request,
) -> Response {
    if let Some((acme, token)) = acme.zip(request.uri().path().strip_prefix(CHALLENGES)) {
        return match acme.challenge(token) {
            Some(response) => {
                ([(CONTENT_TYPE, "application/octet-stream")], response).into_response()
            }
            None => (StatusCode::NOT_FOUND, "no such challenge\n").into_response(),
        };
    }
    let Some(location) = location(&request, ports) else {
        return (
            StatusCode::BAD_REQUEST,
            "the request needs a valid host and path\n",
        )
            .into_response();
    };
    // After a 301 a client may change the method to GET.
    let status = match *request.method() {
        Method::GET | Method::HEAD => StatusCode::MOVED_PERMANENTLY,
        _ => StatusCode::PERMANENT_REDIRECT,
    };
    (status, [(LOCATION, location)]).into_response()
}

fn location(request: &Request, ports: Ports) -> Option<String> {
    let authority = match request.uri().authority() {
        Some(authority) => authority.clone(),
        None => Authority::try_from(request.headers().get(HOST)?.as_bytes()).ok()?,
    };
    let (host, path) = (authority.host(), request.uri().path_and_query()?.as_str());
    // A client that named another port has come through a port mapping, and cannot reach the proxy's own port.
    let is_mapped = authority.port_u16().unwrap_or(80) != ports.http;
    let port = if is_mapped || ports.https == 443 {
        String::new()
    } else {
        format!(":{}", ports.https)
    };
    (!host.is_empty() && path.starts_with('/')).then(|| format!("https://{host}{port}{path}"))
}
