//! Streams bodies of any length in both directions, with only an idle timeout.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http::Method;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::{Client, ClientError, RESPONSE_MAX, Response, Target};
use basic_agent_config::HttpUrl;

/// How long the agent may be silent within a response.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A long response, read piece by piece.
#[derive(Debug)]
pub struct Download {
    url: HttpUrl,
    body: Incoming,
}

impl Download {
    /// The next bytes; none after the end.
    ///
    /// # Errors
    /// If the connection broke, or nothing came for a minute.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        loop {
            let Ok(frame) = timeout(IDLE_TIMEOUT, self.body.frame()).await else {
                return Err(ClientError::Silent {
                    url: self.url.clone(),
                    waited: IDLE_TIMEOUT,
                    changes: false,
                });
            };
            match frame {
                None => return Ok(None),
                Some(Ok(frame)) => {
                    if let Ok(bytes) = frame.into_data() {
                        return Ok(Some(bytes));
                    }
                }
                Some(Err(source)) => {
                    let url = self.url.clone();
                    return Err(ClientError::Broken { url, source });
                }
            }
        }
    }
}

impl Client {
    /// Starts a streaming download.
    pub async fn download(&self, target: Target) -> Result<Download, ClientError> {
        let request = self.build(Method::GET, &target, None)?;
        let stream = self.connect().await?;
        let response = self.in_time(false, self.send(stream, request)).await?;
        Ok(Download {
            url: self.connection.url.clone(),
            body: response.into_body(),
        })
    }

    /// Posts a streaming body read from `pieces`. The caller applies the timeout.
    pub async fn upload(
        &self,
        target: Target,
        kind: &str,
        pieces: mpsc::Receiver<Bytes>,
    ) -> Result<Response, ClientError> {
        let pieces = stream::unfold(pieces, |mut pieces| async {
            let bytes = pieces.recv().await?;
            Some((Ok::<_, !>(Frame::data(bytes)), pieces))
        });
        let body = StreamBody::new(pieces);
        let request = self.build_with(Method::POST, &target, Some(kind), Box::pin(body))?;
        let stream = self.connect().await?;
        let response = self.send(stream, request).await?;
        let body = self.read(response.into_body(), RESPONSE_MAX).await?;
        Ok(Response {
            version: None,
            body,
            is_partial: false,
        })
    }

    /// The error for a request that timed out after `waited`.
    pub fn gave_up(&self, waited: Duration) -> ClientError {
        self.silent(waited, true)
    }
}
