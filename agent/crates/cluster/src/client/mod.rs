//! A small HTTP client of an agent's API.
//!
//! Each request uses its own connection, usually over loopback, where a pool would gain nothing. A request has a
//! method, a path built by [`Target`] and an optional document. It returns a [`Response`] with a status below 400,
//! or an [`EventStream`]. Time and size are always limited, because the server may not be an agent. Errors
//! distinguish an unreachable agent, a rejected request and an invalid response.

mod connection;
mod error;
mod events;
pub mod local;
mod sse;
mod target;
mod transfer;

use std::future::Future;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE, ETAG, HOST, USER_AGENT};
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::{Body, Incoming};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use basic_agent_types::access::Tenant;
use connection::Stream;

pub use connection::Connection;
pub use error::{ClientError, Refusal};
pub use events::EventStream;
pub use sse::Event;
pub use sse::EventError;
pub use target::Target;
pub use transfer::Download;

/// The connect timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout from connecting to the end of the response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for the response head of a read, which a healthy agent sends immediately. It does
/// not apply to decisions and writes, which may wait for a disk.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum response size in bytes. Pages of documents are the largest responses, and are requested
/// in sizes well below this.
const RESPONSE_MAX: usize = 256 * 1024 * 1024;
/// Maximum size of an error response, in bytes.
const REFUSAL_MAX: usize = 64 * 1024;

/// A client of the agent at one address.
#[derive(Clone, Debug)]
pub struct Client {
    connection: Connection,
    response_timeout: Duration,
}

/// A response with a status below 400.
#[derive(Debug)]
pub struct Response {
    /// The version of the document that was read or written, if the response has one.
    pub version: Option<String>,
    /// The body as it came.
    pub body: Bytes,
    /// The request took effect, but not everything that it asked for is complete (202).
    pub is_partial: bool,
}

impl Client {
    /// A client of one agent. Nothing is connected before the first request.
    pub fn new(connection: impl Into<Connection>) -> Self {
        Self {
            connection: connection.into(),
            response_timeout: RESPONSE_TIMEOUT,
        }
    }

    /// A copy of the client with another response timeout.
    pub fn with_timeout(&self, response_timeout: Duration) -> Self {
        Self {
            connection: self.connection.clone(),
            response_timeout,
        }
    }

    /// A copy of the client for another tenant.
    pub fn with_tenant(&self, tenant: &Tenant) -> Self {
        let mut client = self.clone();
        client.connection.select(tenant);
        client
    }

    /// A copy of the client whose requests first wait for the writes that the other nodes have.
    pub fn reading_latest(&self) -> Self {
        let mut client = self.clone();
        let latest = http::HeaderValue::from_static("latest");
        client.connection.headers.insert("basic-read", latest);
        client
    }

    /// Sends a `GET` for `target`.
    pub async fn get(&self, target: Target) -> Result<Response, ClientError> {
        self.request(Method::GET, target, None).await
    }

    /// Puts a JSON document at `target`.
    pub async fn put(&self, target: Target, document: Bytes) -> Result<Response, ClientError> {
        self.request(Method::PUT, target, Some(document)).await
    }

    /// `PATCH` with a JSON document.
    pub async fn patch(&self, target: Target, document: Bytes) -> Result<Response, ClientError> {
        self.request(Method::PATCH, target, Some(document)).await
    }

    /// Posts a JSON document to `target`.
    pub async fn post(&self, target: Target, document: Bytes) -> Result<Response, ClientError> {
        self.request(Method::POST, target, Some(document)).await
    }

    /// Deletes `target`, with a JSON request body.
    pub async fn delete_with(
        &self,
        target: Target,
        document: Bytes,
    ) -> Result<Response, ClientError> {
        self.request(Method::DELETE, target, Some(document)).await
    }

    /// Deletes `target`.
    pub async fn delete(&self, target: Target) -> Result<Response, ClientError> {
        self.request(Method::DELETE, target, None).await
    }

    /// Opens an event stream, resuming after `last_id` if that is given.
    pub async fn events(
        &self,
        target: Target,
        last_id: Option<&str>,
    ) -> Result<EventStream, ClientError> {
        let mut request = self.build(Method::GET, &target, None)?;
        request
            .headers_mut()
            .insert(ACCEPT, http::HeaderValue::from_static("text/event-stream"));
        if let Some(id) = last_id {
            // An event's id may not be a valid header value. The target carries the id too.
            if let Ok(id) = http::HeaderValue::from_str(id) {
                request.headers_mut().insert("last-event-id", id);
            }
        }
        let stream = self.connect().await?;
        let response = self.in_time(false, self.send(stream, request)).await?;
        Ok(EventStream::new(
            self.connection.url.clone(),
            response.into_body(),
        ))
    }

    async fn request(
        &self,
        method: Method,
        target: Target,
        document: Option<Bytes>,
    ) -> Result<Response, ClientError> {
        let changes = method != Method::GET;
        let request = self.build(method, &target, document)?;
        let stream = self.connect().await?;
        let response = async {
            let (parts, body) = self.send(stream, request).await?.into_parts();
            let version = parts.headers.get(ETAG).and_then(|tag| tag.to_str().ok());
            let version =
                version.map(|tag| tag.trim_start_matches("W/").trim_matches('"').to_owned());
            let is_partial = parts.status == StatusCode::ACCEPTED;
            let body = self.read(body, RESPONSE_MAX).await?;
            Ok(Response {
                version,
                body,
                is_partial,
            })
        };
        self.in_time(changes, response).await
    }

    fn build(
        &self,
        method: Method,
        target: &Target,
        document: Option<Bytes>,
    ) -> Result<Request<Full<Bytes>>, ClientError> {
        let kind = document.is_some().then_some("application/json");
        let body = Full::new(document.unwrap_or_default());
        self.build_with(method, target, kind, body)
    }

    fn build_with<B>(
        &self,
        method: Method,
        target: &Target,
        kind: Option<&str>,
        body: B,
    ) -> Result<Request<B>, ClientError> {
        let mut request = Request::builder()
            .method(method)
            .uri(target.as_str())
            .header(HOST, self.connection.url.host_port().to_string())
            .header(ACCEPT, "application/json")
            .header(USER_AGENT, crate::outbound::USER_AGENT);
        for (name, value) in &self.connection.headers {
            request = request.header(name, value);
        }
        if let Some(kind) = kind {
            request = request.header(CONTENT_TYPE, kind);
        }
        request.body(body).map_err(ClientError::Request)
    }

    async fn connect(&self) -> Result<Box<dyn Stream>, ClientError> {
        timeout(CONNECT_TIMEOUT, self.connection.open())
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
            .map_err(|cause| {
                let url = self.connection.url.clone();
                match cause.downcast() {
                    Ok(source) => ClientError::Tls {
                        url,
                        source: Box::new(source),
                    },
                    Err(cause) => ClientError::Unreachable { url, cause },
                }
            })
    }

    /// Sends a request and waits for the response head. An error status becomes an error.
    async fn send<B>(
        &self,
        stream: Box<dyn Stream>,
        request: Request<B>,
    ) -> Result<http::Response<Incoming>, ClientError>
    where
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let broken = |source: hyper::Error| {
            let url = self.connection.url.clone();
            if source.is_parse() {
                ClientError::NoHttp { url, source }
            } else {
                ClientError::Broken { url, source }
            }
        };
        // A caller that has raised the timeout expects a slow response.
        let asks = request.method() == Method::GET && self.response_timeout <= RESPONSE_TIMEOUT;
        let responded = async {
            crate::outbound::exchange(stream, request)
                .await
                .map_err(broken)
        };
        let response = if asks {
            let waited = READ_TIMEOUT.min(self.response_timeout);
            let silent = |_| Err(self.silent(waited, false));
            timeout(waited, responded).await.unwrap_or_else(silent)?
        } else {
            responded.await?
        };
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let body = match self.read(response.into_body(), REFUSAL_MAX).await {
            Ok(body) => body,
            // The status says enough.
            Err(ClientError::AnswerTooLarge { .. }) => Bytes::new(),
            Err(error) => return Err(error),
        };
        let refusal = Refusal::new(status, &body);
        if refusal.is_silent() && status.is_client_error() {
            let url = self.connection.url.clone();
            return Err(ClientError::NoAgent { url, status });
        }
        Err(ClientError::Refused { refusal })
    }

    async fn read(&self, body: Incoming, max: usize) -> Result<Bytes, ClientError> {
        let collected = Limited::new(body, max)
            .collect()
            .await
            .map_err(|error| match error.downcast::<hyper::Error>() {
                Ok(source) => ClientError::Broken {
                    url: self.connection.url.clone(),
                    source: *source,
                },
                Err(error) => {
                    debug_assert!(error.is::<LengthLimitError>(), "{error}");
                    ClientError::AnswerTooLarge { max }
                }
            })?;
        Ok(collected.to_bytes())
    }

    async fn in_time<T>(
        &self,
        changes: bool,
        response: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        let waited = self.response_timeout;
        let silent = |_| Err(self.silent(waited, changes));
        timeout(waited, response).await.unwrap_or_else(silent)
    }

    fn silent(&self, waited: Duration, changes: bool) -> ClientError {
        ClientError::Silent {
            url: self.connection.url.clone(),
            waited,
            changes,
        }
    }
}

impl Response {
    /// Parses the body as an API response. Missing fields are not an error.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, ClientError> {
        serde_json::from_slice(&self.body).map_err(ClientError::Unintelligible)
    }
}
