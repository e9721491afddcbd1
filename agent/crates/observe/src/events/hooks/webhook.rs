//! A webhook: a POST of each event's JSON.
//!
//! A 2xx response within [`TIME_LIMIT`] means delivered. No response, 5xx, 408, 425 and 429 are transient: they are
//! retried with the backoff in [`PAUSES`], or after a longer `Retry-After`, for about a day. Any other status is a
//! permanent failure. Redirects are not followed. `https` uses the system's root certificates.
//!
//! The URL may contain a token, so errors and logs show only its host and port.

mod proxy;

use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_TYPE, HOST, RETRY_AFTER, USER_AGENT};
use http::{HeaderName, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::pki_types::{InvalidDnsNameError, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

use super::payload::Payload;
use basic_agent_config::WebhookUrl;
use basic_agent_http::system_roots::{NoRoots, system_roots};
use proxy::Proxy;

/// How long one try may take.
const TIME_LIMIT: Duration = Duration::from_secs(10);
/// The pauses for one event add up to this before it is given up.
const RETRY_FOR: Duration = Duration::from_secs(24 * 3600);
/// The longest `Retry-After` that is honoured.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// Pauses between tries; the last one repeats.
const PAUSES: [Duration; 4] = [
    Duration::from_secs(1),
    Duration::from_secs(4),
    Duration::from_secs(15),
    Duration::from_secs(40),
];
/// Names the delivery, the same for every try.
const EVENT_ID: HeaderName = HeaderName::from_static("basic-event-id");

/// The webhook.
pub(super) struct Webhook {
    url: WebhookUrl,
    tls: Option<(TlsConnector, ServerName<'static>)>,
    pauses: [Duration; PAUSES.len()],
    time_limit: Duration,
    retry_for: Duration,
    proxy: Option<Proxy>,
}

/// Why a webhook cannot be called by https.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The system has no certificates.
    #[error(
        "[events] webhook is an https URL, but no trusted root certificates could be loaded; use http if necessary"
    )]
    NoRoots(#[from] NoRoots),
    /// The host is no name that a certificate could have.
    #[error("[events] webhook: its host is not a valid TLS server name")]
    Name(#[from] InvalidDnsNameError),
    /// The TLS library.
    #[error("[events] webhook: TLS cannot be set up")]
    Setup(#[from] rustls::Error),
}

/// Why a webhook has not been told of an event, as far as is known.
#[derive(Debug, thiserror::Error)]
pub(super) enum WebhookError {
    #[error("cannot connect to {target}")]
    Connect { target: String, source: io::Error },
    #[error("TLS with {target} failed")]
    Tls { target: String, source: io::Error },
    #[error("the request cannot be sent; correct [events] webhook")]
    Request(#[from] http::Error),
    #[error("the request to {target} was interrupted")]
    Broken {
        target: String,
        source: hyper::Error,
    },
    #[error("{target} did not respond within {}", humantime::format_duration(*.limit))]
    TimedOut { target: String, limit: Duration },
    #[error("{target} answered {status}")]
    Refused {
        target: String,
        status: StatusCode,
        retry_after: Option<Duration>,
    },
}

impl WebhookError {
    /// Whether another try may go better.
    fn is_passing(&self) -> bool {
        match self {
            Self::Connect { .. }
            | Self::Tls { .. }
            | Self::Broken { .. }
            | Self::TimedOut { .. } => true,
            Self::Request(_) => false,
            // 408 Request Timeout, 425 Too Early, 429 Too Many Requests (RFC 9110, RFC 8470, RFC 6585).
            Self::Refused { status, .. } => {
                status.is_server_error() || matches!(status.as_u16(), 408 | 425 | 429)
            }
        }
    }
}

impl Webhook {
    /// A webhook at this URL. Nothing is connected yet.
    ///
    /// # Errors
    /// [`TlsError`], for an https URL.
    pub(super) fn new(url: &WebhookUrl) -> Result<Webhook, TlsError> {
        let roots = match url.is_https() {
            true => Some(system_roots()?),
            false => None,
        };
        Self::with_roots(url, roots)
    }

    /// A webhook at this URL; by https if there are certificates to trust.
    fn with_roots(url: &WebhookUrl, roots: Option<RootCertStore>) -> Result<Webhook, TlsError> {
        let tls = match roots {
            None => None,
            Some(roots) => {
                let provider = Arc::new(rustls::crypto::ring::default_provider());
                let config = ClientConfig::builder_with_provider(provider)
                    .with_safe_default_protocol_versions()?
                    .with_root_certificates(roots)
                    .with_no_client_auth();
                let host = url.host_port().host().to_owned();
                let name = ServerName::try_from(host)?;
                Some((TlsConnector::from(Arc::new(config)), name))
            }
        };
        Ok(Webhook {
            url: url.clone(),
            tls,
            pauses: PAUSES,
            time_limit: TIME_LIMIT,
            retry_for: RETRY_FOR,
            proxy: Proxy::of(url, |name| std::env::var(name).ok()),
        })
    }

    /// Host and port.
    pub(super) fn target(&self) -> String {
        self.url.host_port().to_string()
    }

    /// Tells it of an event. Before each further try, `retrying` is told why the one before failed.
    ///
    /// # Errors
    /// [`WebhookError`] of the last try.
    pub(super) async fn deliver(
        &self,
        payload: &Payload,
        retrying: impl Fn(&WebhookError),
    ) -> Result<(), WebhookError> {
        let [.., longest] = self.pauses;
        let mut pauses = self.pauses.into_iter();
        let mut waited = Duration::ZERO;
        loop {
            let error = match self.attempt(payload).await {
                Err(error) if error.is_passing() && waited < self.retry_for => error,
                done => return done,
            };
            retrying(&error);
            let mut pause = pauses.next().unwrap_or(longest);
            if let WebhookError::Refused {
                retry_after: Some(asked),
                ..
            } = error
            {
                pause = pause.max(asked);
            }
            sleep(pause).await;
            waited += pause;
        }
    }

    async fn attempt(&self, payload: &Payload) -> Result<(), WebhookError> {
        let limit = self.time_limit;
        let answered = timeout(limit, self.exchange(payload)).await;
        let target = self.target();
        let response = answered.map_err(|_| WebhookError::TimedOut { target, limit })??;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let target = self.target();
        let retry_after = response
            .headers()
            .get(RETRY_AFTER)
            .and_then(|value| retry_after(value.to_str().ok()?, SystemTime::now()));
        Err(WebhookError::Refused {
            target,
            status,
            retry_after,
        })
    }

    async fn exchange(&self, payload: &Payload) -> Result<Response<()>, WebhookError> {
        let request = Request::post(self.url.path_and_query())
            .header(HOST, self.url.authority())
            .header(CONTENT_TYPE, "application/json")
            .header(
                USER_AGENT,
                concat!("basic-agent/", env!("CARGO_PKG_VERSION")),
            )
            .header(EVENT_ID, &payload.event_id)
            .header(CONNECTION, "close")
            .body(Full::new(Bytes::from(payload.body.clone())))?;
        let address = self.url.host_port();
        let stream = match &self.proxy {
            Some(proxy) => proxy.connect(address).await,
            None => TcpStream::connect((address.host(), address.port())).await,
        };
        let stream = stream.map_err(|source| WebhookError::Connect {
            target: self.target(),
            source,
        })?;
        match &self.tls {
            None => self.post(stream, request).await,
            Some((connector, name)) => {
                let stream = connector.connect(name.clone(), stream).await;
                let stream = stream.map_err(|source| WebhookError::Tls {
                    target: self.target(),
                    source,
                })?;
                self.post(stream, request).await
            }
        }
    }

    async fn post(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<()>, WebhookError> {
        let broken = |source| WebhookError::Broken {
            target: self.target(),
            source,
        };
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream))
            .await
            .map_err(broken)?;
        let mut answer = std::pin::pin!(sender.send_request(request));
        tokio::select! {
            answer = &mut answer => Ok(answer.map_err(broken)?.map(drop)),
            // The connection does the reading and writing, and may end first; what it was told is in the answer.
            _ = connection => Ok(answer.await.map_err(broken)?.map(drop)),
        }
    }
}

/// Seconds, or a date such as `Sun, 06 Nov 1994 08:49:37 GMT` (RFC 9110, section 10.2.3).
fn retry_after(text: &str, now: SystemTime) -> Option<Duration> {
    let wait = match text.split(' ').collect::<Vec<_>>()[..] {
        [seconds] => Duration::from_secs(seconds.parse().ok()?),
        [_, day, month, year, time, "GMT"] => {
            let month = "JanFebMarAprMayJunJulAugSepOctNovDec".find(month)? / 3 + 1;
            let date = humantime::parse_rfc3339(&format!("{year}-{month:02}-{day}T{time}Z"));
            date.ok()?.duration_since(now).ok()?
        }
        _ => return None,
    };
    Some(wait.min(RETRY_AFTER_MAX))
}

#[cfg(test)]
mod tests;
