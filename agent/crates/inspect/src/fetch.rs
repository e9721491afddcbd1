//! A single GET request for checks, with time and size limits and distinct errors.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use basic_agent_api_types::safety::Safety;
use basic_agent_api_types::status::Status;
use basic_agent_config::{Auth, Config, HttpUrl, STATUS_TOKEN_FILE_NAME};
use basic_balancer::{HttpVersion, Target};
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONNECTION, HOST, USER_AGENT};
use http::{HeaderMap, Request, StatusCode};
use http_body_util::{BodyExt as _, Empty, Limited};
use tokio::time::timeout;

/// The response timeout of an agent's API. It is short because the API is on this host.
pub const API_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum body size in bytes. The member list of the largest cluster is smaller.
const BODY_MAX: usize = 8 << 20;

/// A response with any status.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

/// Why there is no response.
#[derive(Debug, thiserror::Error)]
pub enum GetError {
    /// Nothing listens.
    #[error("nothing listens on {address}")]
    Refused {
        /// The address.
        address: Target,
    },
    /// Any other connection error.
    #[error("cannot connect to {address}: {source}")]
    Connect {
        /// The address.
        address: Target,
        /// The IO error.
        source: io::Error,
    },
    /// The request took too long.
    #[error("no response within {}", humantime::format_duration(*.0))]
    TimedOut(Duration),
    /// The response is not HTTP, or is truncated.
    #[error("the server does not speak HTTP: {0}")]
    NotHttp(#[from] hyper::Error),
    /// The body exceeds the size limit.
    #[error("the response is larger than {} MiB", BODY_MAX >> 20)]
    TooLarge,
    /// The failure that a snapshot has for the request.
    #[error("{0}")]
    Recorded(String),
    /// The request cannot be written.
    #[error("the request cannot be written: {0}")]
    Request(#[from] http::Error),
}

impl HttpResponse {
    /// A header's value, if it is text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

/// Requests `path` from `address`, with `host` as the `Host` header.
pub async fn get(
    address: &Target,
    host: &str,
    path: &str,
    limit: Duration,
) -> Result<HttpResponse, GetError> {
    get_with(address, host, path, HeaderMap::new(), limit).await
}

/// Like [`get`], with headers that replace the default ones.
pub async fn get_with(
    address: &Target,
    host: &str,
    path: &str,
    headers: HeaderMap,
    limit: Duration,
) -> Result<HttpResponse, GetError> {
    let outcome = timeout(limit, exchange(address, host, path, headers)).await;
    outcome.unwrap_or(Err(GetError::TimedOut(limit)))
}

/// The status of the agent whose API listens there, if one responds.
pub async fn status_at(listen: SocketAddr) -> Option<Status> {
    status_with(listen, HeaderMap::new()).await
}

/// The status of the agent that has these settings, also if its API needs a token.
pub async fn status_of(config: &Config) -> Option<Status> {
    status_with(config.api.listen, credentials(config)).await
}

/// Like [`status_at`], for the report on the data's safety.
pub async fn safety_at(listen: SocketAddr) -> Option<Safety> {
    safety_with(listen, HeaderMap::new()).await
}

/// Like [`status_of`], for the report on the data's safety.
pub async fn safety_of(config: &Config) -> Option<Safety> {
    safety_with(config.api.listen, credentials(config)).await
}

fn credentials(config: &Config) -> HeaderMap {
    let token = std::fs::read_to_string(config.node.data_dir.join(STATUS_TOKEN_FILE_NAME)).ok();
    let token = token.filter(|_| config.access.auth == Auth::Always);
    let value = token.and_then(|token| format!("Bearer {token}").parse().ok());
    let headers = value.map(|value| (AUTHORIZATION, value));
    HeaderMap::from_iter(headers)
}

async fn status_with(listen: SocketAddr, headers: HeaderMap) -> Option<Status> {
    understood(&ask_agent(listen, "/v1/status", headers).await?)
}

async fn safety_with(listen: SocketAddr, headers: HeaderMap) -> Option<Safety> {
    let response = ask_agent(listen, "/v1/safety", headers).await?;
    serde_json::from_slice(&response.body).ok()
}

async fn ask_agent(listen: SocketAddr, path: &str, headers: HeaderMap) -> Option<HttpResponse> {
    let url = HttpUrl::of_listener(listen);
    let address = Target::Tcp(url.host_port().socket_address()?);
    let host = url.host_port().to_string();
    get_with(&address, &host, path, headers, API_TIMEOUT)
        .await
        .ok()
}

/// Parses the response as an agent's status, if it is one.
pub fn understood(response: &HttpResponse) -> Option<Status> {
    let status: Status = serde_json::from_slice(&response.body).ok()?;
    let is_agent = response.status.is_success() && !status.own_id.is_empty();
    (is_agent && !status.cluster.is_empty()).then_some(status)
}

async fn exchange(
    address: &Target,
    host: &str,
    path: &str,
    headers: HeaderMap,
) -> Result<HttpResponse, GetError> {
    let mut request = Request::get(path)
        .header(HOST, host)
        .header(CONNECTION, "close")
        .header(USER_AGENT, "basic-agent-doctor")
        .body(Empty::<Bytes>::new())?;
    request.headers_mut().extend(headers);
    let connected = address.connect(HttpVersion::Http1).await;
    let stream = connected.map_err(|source| {
        let address = address.clone();
        match source.kind() {
            // A missing socket file also means that nothing is listening.
            io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound => {
                GetError::Refused { address }
            }
            _ => GetError::Connect { address, source },
        }
    })?;
    let (head, body) = basic_agent_http::exchange(stream, request)
        .await?
        .into_parts();
    let body = Limited::new(body, BODY_MAX).collect().await;
    let body = body.map_err(|error| match error.downcast::<hyper::Error>() {
        Ok(error) => GetError::NotHttp(*error),
        Err(_) => GetError::TooLarge,
    })?;
    Ok(HttpResponse {
        status: head.status,
        headers: head.headers,
        body: body.to_bytes(),
    })
}
