//! One GET request on a connection of its own, for everything that examines a server: probes, `doctor`, the set-up
//! and the comparison of pages between nodes.
//!
//! [`get`] connects to a [`Target`] and reads the whole response. [`Get::head`] is for a caller that has opened the
//! connection itself, and needs no body. Neither follows a redirect, and the path is sent as it is.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, CONNECTION, HOST, USER_AGENT};
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::time::timeout;

use crate::target::{HttpVersion, Stream, Target};

/// Maximum body size in bytes. The member list of the largest cluster is smaller.
const BODY_MAX: usize = 8 << 20;
/// How long a body that nobody needs is read. Many apps log an error if the client leaves early.
const DISCARD_TIME_MAX: Duration = Duration::from_millis(20);

/// A request that has not been sent yet.
#[derive(Debug)]
pub struct Get(Request<Empty<Bytes>>);

/// A response with any status.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    /// The status code.
    pub status: StatusCode,
    /// The header fields.
    pub headers: HeaderMap,
    /// The whole body.
    pub body: Bytes,
}

/// Why [`get`] has no response.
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
    /// The host or the path is not valid in a request.
    #[error("the request cannot be written: {0}")]
    Request(#[from] http::Error),
}

/// Requests `path` from `target`, with `host` as the `Host` header. `headers` replace the default ones of the same
/// name. `limit` covers the connection and the whole response.
pub async fn get(
    target: &Target,
    host: &str,
    path: &str,
    headers: HeaderMap,
    limit: Duration,
) -> Result<HttpResponse, GetError> {
    let request = Get::new(host, path, "basic-agent-doctor")?.with_headers(headers);
    let requesting = async { request.send(connect(target).await?, read_body).await? };
    let outcome = timeout(limit, requesting).await;
    outcome.unwrap_or(Err(GetError::TimedOut(limit)))
}

impl Get {
    /// Fails if the host or the path is not valid in a request.
    pub fn new(host: &str, path: &str, user_agent: &str) -> Result<Self, http::Error> {
        let request = Request::get(path)
            .header(HOST, host)
            .header(ACCEPT, "*/*")
            .header(CONNECTION, "close")
            .header(USER_AGENT, user_agent);
        request.body(Empty::new()).map(Self)
    }

    /// Adds headers. They replace the default ones of the same name, including `Host`.
    #[must_use]
    pub fn with_headers(mut self, headers: HeaderMap) -> Self {
        self.0.headers_mut().extend(headers);
        self
    }

    /// Sends the request on `stream`, and returns the head of the response. The caller sets the timeout.
    pub async fn head(self, stream: Box<dyn Stream>) -> hyper::Result<Response<()>> {
        self.send(stream, discard_body).await
    }

    /// Sends the request, and passes the response to `read`.
    async fn send<F: Future>(
        self,
        stream: Box<dyn Stream>,
        read: fn(Response<Incoming>) -> F,
    ) -> hyper::Result<F::Output> {
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let responding = async {
            let response = sender.send_request(self.0).await?;
            Ok(read(response).await)
        };
        tokio::select! {
            response = responding => response,
            // The connection is driven here, so that it closes when the caller abandons the request.
            ended = drive(connection) => match ended {},
        }
    }
}

impl HttpResponse {
    /// A header's value, if it is text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

/// Drives a connection and never returns. The pending request reports the outcome.
pub(crate) async fn drive(connection: impl Future<Output = hyper::Result<()>>) -> ! {
    // An error here has been handed to the waiting request.
    let _ = connection.await;
    std::future::pending().await
}

async fn connect(target: &Target) -> Result<Box<dyn Stream>, GetError> {
    let connected = target.connect(HttpVersion::Http1).await;
    connected.map_err(|source| {
        let address = target.clone();
        match source.kind() {
            // A missing socket file also means that nothing is listening.
            io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound => {
                GetError::Refused { address }
            }
            _ => GetError::Connect { address, source },
        }
    })
}

async fn read_body(response: Response<Incoming>) -> Result<HttpResponse, GetError> {
    let (head, body) = response.into_parts();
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

async fn discard_body(response: Response<Incoming>) -> Response<()> {
    let (head, mut body) = response.into_parts();
    let discarding = async { while let Some(Ok(_)) = body.frame().await {} };
    let _ = timeout(DISCARD_TIME_MAX, discarding).await;
    Response::from_parts(head, ())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio::task::JoinHandle;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(30);

    /// Serves one connection, and keeps it open until the client closes it. The task returns the request.
    async fn server(response: &'static str) -> (Target, JoinHandle<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = Target::Tcp(listener.local_addr().unwrap());
        let serving = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = String::new();
            while !request.ends_with("\r\n\r\n") {
                request.push(stream.read_u8().await.unwrap().into());
            }
            stream.write_all(response.as_bytes()).await.unwrap();
            let _ = stream.read_u8().await;
            request
        });
        (target, serving)
    }

    #[tokio::test]
    async fn the_callers_headers_replace_the_default_ones() {
        let (target, serving) = server("HTTP/1.1 404 No\r\ncontent-length: 4\r\n\r\ngone").await;
        let headers = HeaderMap::from_iter([(HOST, "shop.test".parse().unwrap())]);
        let response = get(&target, "default.test", "/a/../b", headers, LIMIT).await;
        let response = response.unwrap();
        assert_eq!(response.status, StatusCode::NOT_FOUND);
        assert_eq!(response.body, "gone");
        let request = serving.await.unwrap();
        assert!(request.starts_with("GET /a/../b HTTP/1.1\r\n"), "{request}");
        assert!(request.contains("host: shop.test\r\n"), "{request}");
        assert!(!request.contains("default.test"), "{request}");
    }

    #[tokio::test]
    async fn a_request_for_the_head_closes_the_connection_of_an_endless_body() {
        let (target, serving) = server("HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n").await;
        let stream = connect(&target).await.unwrap();
        let request = Get::new("shop.test", "/", "test").unwrap();
        assert_eq!(request.head(stream).await.unwrap().status(), StatusCode::OK);
        timeout(LIMIT, serving).await.unwrap().unwrap();
    }
}
