//! One gRPC health check, for apps that may support only gRPC.
//!
//! Given a connection, it returns whether the app reports that it is serving, or why the check
//! failed.

use bytes::Bytes;
use http::header::{CONTENT_TYPE, TE, USER_AGENT};
use http::uri::Scheme;
use http::{HeaderMap, Request};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};

use crate::get::drive;
use crate::target::Stream;

/// The gRPC health method. Using it as the health path selects a gRPC check.
pub(super) const METHOD: &str = "/grpc.health.v1.Health/Check";

/// An empty, uncompressed message, which requests the overall health of the server.
const REQUEST: &[u8] = &[0; 5];

/// A message of two bytes: its first field, the status, is `SERVING`.
const SERVING: &[u8] = &[0, 0, 0, 0, 2, 8, 1];

/// Larger than any valid response.
const RESPONSE_BYTES_MAX: usize = 4096;

/// Why the check failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    #[error("gRPC request failed: {0}")]
    Http(#[from] hyper::Error),
    #[error("the response is truncated or too long")]
    Answer,
    #[error("the gRPC health check ended with status {0}")]
    Status(String),
    #[error("the app reports that it is not serving")]
    NotServing,
}

/// Performs one check.
pub(super) async fn check(stream: Box<dyn Stream>, scheme: Scheme) -> Result<(), CallError> {
    let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (mut sender, connection) = handshake.await?;
    let target = format!("{scheme}://localhost{METHOD}");
    let request = Request::post(target)
        .header(CONTENT_TYPE, "application/grpc")
        .header(TE, "trailers")
        .header(USER_AGENT, "basic-agent-probe")
        .body(Full::new(Bytes::from_static(REQUEST)));
    let Ok(request) = request else {
        return Err(CallError::Answer);
    };
    let responded = async {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
        let body = body.map_err(|_| CallError::Answer)?;
        // A trailers-only response has the status in its headers.
        let status = |fields: &HeaderMap| fields.get("grpc-status").cloned();
        let status = body
            .trailers()
            .and_then(status)
            .or_else(|| status(&head.headers));
        match status {
            Some(status) if status == "0" && body.to_bytes() == SERVING => Ok(()),
            Some(status) if status == "0" => Err(CallError::NotServing),
            Some(status) => Err(CallError::Status(
                String::from_utf8_lossy(status.as_bytes()).into_owned(),
            )),
            None => Err(CallError::Status(format!("{} (HTTP)", head.status))),
        }
    };
    tokio::select! {
        responded = responded => responded,
        ended = drive(connection) => match ended {},
    }
}
