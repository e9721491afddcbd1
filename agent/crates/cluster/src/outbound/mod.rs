//! The outbound HTTP client, with backoff.
//!
//! [`Client`] is for services named by a URL: webhooks, sinks, alert receivers and collectors. [`exchange`] is for a
//! connection that the caller has opened, and sends the path as it is: a URL parser would remove a document key
//! such as `..` even when it is escaped.

mod client;
pub mod retry;
pub mod system_roots;

use bytes::Bytes;
use hyper::body::{Body, Incoming};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::io::{AsyncRead, AsyncWrite};

pub use client::{Client, Error, SetupError, tls};
pub use reqwest::{RequestBuilder, Url};

/// The `User-Agent` of every request.
pub const USER_AGENT: &str = concat!("basic-agent/", env!("CARGO_PKG_VERSION"));

/// Sends one HTTP/1.1 request on `stream` and returns the response head. The caller sets the timeout.
pub async fn exchange<B>(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: http::Request<B>,
) -> hyper::Result<http::Response<Incoming>>
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // The task ends with the response, which also reports the connection's errors.
    tokio::spawn(connection);
    sender.send_request(request).await
}

/// Escapes text as one path segment or query value (RFC 3986, section 2.3).
pub fn escape(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    let set = if matches!(text, "." | "..") {
        NON_ALPHANUMERIC
    } else {
        RESERVED
    };
    utf8_percent_encode(text, set).to_string()
}
