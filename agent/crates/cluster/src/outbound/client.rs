//! A pooled client for one service, with a timeout and a bounded response.
//!
//! Redirects are not followed. `https` uses the system's root certificates, and `HTTPS_PROXY` and `NO_PROXY` unless
//! the host is loopback. A URL may contain a token, so errors name only its host and port.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use basic_os::causes::root_cause;
use bytes::Bytes;
use http::header::RETRY_AFTER;
use http::{Method, StatusCode};
use reqwest::{RequestBuilder, Response, Url, redirect};
use rustls::{ClientConfig, RootCertStore};

use crate::outbound::retry::Failure;
use crate::outbound::system_roots::{NoRoots, system_roots};

/// The longest `Retry-After` that is honoured.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// Shorter than the keep-alive timeouts of common servers, which start at 2 s.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// A client for one service. Clones share the connections.
#[derive(Clone, Debug)]
pub struct Client {
    inner: reqwest::Client,
    target: String,
    timeout: Duration,
}

/// Why a client cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// The URL is https, and the system has no root certificates.
    #[error(transparent)]
    NoRoots(#[from] NoRoots),
    /// The library rejected the settings.
    #[error("the HTTP client cannot be set up")]
    Library(#[from] reqwest::Error),
}

/// A failed request.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    message: String,
    /// Whether a retry may succeed.
    pub failure: Failure,
    /// The status, if it is the cause.
    pub status: Option<StatusCode>,
    /// The delay that the service asked for; zero if none.
    pub retry_after: Duration,
}

/// Client TLS settings that trust `roots`.
pub fn tls(roots: RootCertStore) -> ClientConfig {
    ClientConfig::builder_with_provider(basic_peer::provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default TLS versions")
        .with_root_certificates(roots)
        .with_no_client_auth()
}

impl Client {
    /// A client for the service at `url`. `timeout` covers a whole request, including the response body.
    pub fn new(url: &Url, timeout: Duration) -> Result<Self, SetupError> {
        let roots = if url.scheme() == "https" {
            system_roots()?
        } else {
            RootCertStore::empty()
        };
        Self::with_roots(url, timeout, roots)
    }

    /// Creates a client that trusts only `roots`.
    pub fn with_roots(
        url: &Url,
        timeout: Duration,
        roots: RootCertStore,
    ) -> Result<Self, SetupError> {
        let host = url.host_str().unwrap_or_default();
        let loopback = host == "localhost"
            || host
                .trim_matches(['[', ']'])
                .parse()
                .is_ok_and(|ip: IpAddr| ip.is_loopback());
        let mut builder = reqwest::Client::builder()
            .tls_backend_preconfigured(tls(roots))
            .redirect(redirect::Policy::none())
            .user_agent(crate::outbound::USER_AGENT)
            .pool_idle_timeout(IDLE_MAX)
            .timeout(timeout);
        if loopback || url.scheme() != "https" {
            builder = builder.no_proxy();
        }
        let target = format!("{host}:{}", url.port_or_known_default().unwrap_or_default());
        Ok(Self {
            inner: builder.build()?,
            target,
            timeout,
        })
    }

    /// The host and port.
    pub fn target(&self) -> &str {
        &self.target
    }

    /// Begins a request, to be passed to [`Client::send`] or [`Client::fetch`].
    pub fn request(&self, method: Method, url: Url) -> RequestBuilder {
        self.inner.request(method, url)
    }

    /// Sends a request and waits for the response head. A status other than 2xx is an error.
    pub async fn send(&self, request: RequestBuilder) -> Result<Response, Error> {
        let response = request.send().await.map_err(|error| self.failed(error))?;
        let status = response.status();
        let Err(failure) = Failure::of_http_status(status.as_u16()) else {
            return Ok(response);
        };
        let asked = response
            .headers()
            .get(RETRY_AFTER)
            .and_then(|value| retry_after(value.to_str().ok()?, SystemTime::now()));
        Err(Error {
            message: format!("{} answered {status}", self.target),
            failure,
            status: Some(status),
            retry_after: asked.unwrap_or_default(),
        })
    }

    /// Like [`Client::send`], and reads a body of at most `limit` bytes.
    pub async fn fetch(&self, request: RequestBuilder, limit: usize) -> Result<Bytes, Error> {
        let mut response = self.send(request).await?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(|error| self.failed(error))? {
            if body.len() + chunk.len() > limit {
                return Err(Error::new(
                    Failure::Lasting,
                    format!("the response of {} exceeds {limit} bytes", self.target),
                ));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body.into())
    }

    fn failed(&self, error: reqwest::Error) -> Error {
        let (error, target) = (error.without_url(), &self.target);
        let cause = root_cause(&error);
        let message = if error.is_timeout() {
            format!(
                "{target} did not respond within {}",
                humantime::format_duration(self.timeout)
            )
        } else if error.is_connect() {
            format!("cannot connect to {target}: {cause}")
        } else {
            format!("the request to {target} failed: {cause}")
        };
        Error::new(
            if error.is_builder() {
                Failure::Lasting
            } else {
                Failure::Passing
            },
            message,
        )
    }
}

impl Error {
    /// A failure that no status describes, such as an error reported in a response body.
    pub fn new(failure: Failure, message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            failure,
            status: None,
            retry_after: Duration::ZERO,
        }
    }
}

/// Seconds or an HTTP date (RFC 9110, section 10.2.3).
fn retry_after(text: &str, now: SystemTime) -> Option<Duration> {
    let wait = match text.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => httpdate::parse_http_date(text)
            .ok()?
            .duration_since(now)
            .ok()?,
    };
    Some(wait.min(RETRY_AFTER_MAX))
}

#[cfg(test)]
mod tests {
    use std::process::Stdio;

    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date_and_bounded() {
        let now = humantime::parse_rfc3339("1994-11-06T08:49:00Z").unwrap();
        assert_eq!(
            retry_after("Sun, 06 Nov 1994 08:49:37 GMT", now),
            Some(Duration::from_secs(37))
        );
        assert_eq!(retry_after("999999", now), Some(RETRY_AFTER_MAX));
    }

    /// The variable is set for a child process, which runs this test again.
    #[tokio::test]
    async fn https_proxy_is_used() {
        const NAME: &str = "https_proxy_is_used";
        if std::env::var_os(NAME).is_some() {
            let url = "https://hooks.invalid/x".parse().unwrap();
            let client =
                Client::with_roots(&url, Duration::from_secs(30), RootCertStore::empty()).unwrap();
            client
                .send(client.request(Method::GET, url))
                .await
                .unwrap_err();
            return;
        }
        let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _child = basic_os::program::Program::new(std::env::current_exe().unwrap())
            .arg(NAME)
            .inherit(|_| false)
            .env(NAME, "child")
            .env(
                "HTTPS_PROXY",
                format!("http://u:p%40@{}", proxy.local_addr().unwrap()),
            )
            .spawn(Stdio::null(), Stdio::null())
            .unwrap();
        let (mut stream, _) = proxy.accept().await.unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap().into());
        }
        assert!(
            head.starts_with("CONNECT hooks.invalid:443 ") && head.contains("Basic dTpwQA=="),
            "{head}"
        );
    }
}
