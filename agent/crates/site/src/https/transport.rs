//! Connects `instant-acme` to the agent's HTTP client, with its root certificates and proxy rules.
//!
//! Responses are bounded in size and time. An outage or a rate limit becomes a [`Failure`] here, because the
//! library drops `Retry-After`, and expects JSON where a load balancer sends HTML.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use basic_agent_cluster::outbound::{Client, SetupError, Url};
use basic_agent_config::HttpsConfig;
use basic_os::causes::with_causes;
use basic_peer::{CertificateFileError, read_roots};
use bytes::Bytes;
use http::header::{RETRY_AFTER, USER_AGENT};
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use instant_acme::{
    Account, AccountBuilder, BodyWrapper, BytesResponse, Error, HttpClient, Problem,
};
use rustls::RootCertStore;

use crate::https::schedule::{Failure, RETRY_AFTER_MAX};

pub(crate) const ERROR_PREFIX: &str = "urn:ietf:params:acme:error:";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 256 << 10;

/// The way to a certificate authority.
#[derive(Clone, Debug)]
pub struct Authority {
    config: HttpsConfig,
    /// Created when it is first needed, because a host without domains needs no root certificates.
    client: Arc<OnceLock<Client>>,
}

/// Why the settings for the authority cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    /// The directory's URL is invalid.
    #[error("[proxy] acme_directory is not a valid URL")]
    Url,
    /// The file with the roots is missing, or has none.
    #[error(transparent)]
    Roots(#[from] CertificateFileError),
    /// The client cannot be created.
    #[error(transparent)]
    Client(#[from] SetupError),
}

impl Authority {
    /// Reads the root certificates, and contacts nobody. `None` without domains.
    pub fn open(config: &HttpsConfig) -> Result<Option<Self>, AuthorityError> {
        if config.domains.is_empty() {
            return Ok(None);
        }
        let authority = Self::unopened(config);
        authority.client()?;
        Ok(Some(authority))
    }

    /// Like [`Authority::open`], for a node that may get domains later. Errors show then.
    pub fn unopened(config: &HttpsConfig) -> Self {
        Self {
            config: config.clone(),
            client: Arc::default(),
        }
    }

    pub(crate) fn client(&self) -> Result<&Client, AuthorityError> {
        if let Some(client) = self.client.get() {
            return Ok(client);
        }
        let config = &self.config;
        let url = Url::parse(&config.directory).map_err(|_| AuthorityError::Url)?;
        let client = match Self::roots(config)? {
            Some(roots) => Client::with_roots(&url, REQUEST_TIMEOUT, roots)?,
            None => Client::new(&url, REQUEST_TIMEOUT)?,
        };
        Ok(self.client.get_or_init(|| client))
    }

    /// Reads `[proxy] acme_ca_file`, if it is set.
    pub fn roots(config: &HttpsConfig) -> Result<Option<RootCertStore>, CertificateFileError> {
        let read = |path| read_roots("[proxy] acme_ca_file", path);
        config.ca_file.as_deref().map(read).transpose()
    }

    pub(crate) fn account(&self) -> AccountBuilder {
        Account::builder_with_http(Box::new(self.clone()))
    }

    /// Fetches a resource that needs no account.
    pub(crate) async fn get_json(&self, url: &str) -> Result<Response<serde_json::Value>, Failure> {
        let request = Request::get(url).body(Bytes::new());
        let request = request.map_err(|error| Failure::refusal(error.to_string()))?;
        let (head, body) = self.send(request).await?.into_parts();
        let json =
            serde_json::from_slice(&body).map_err(|error| Failure::outage(error.to_string()))?;
        Ok(Response::from_parts(head, json))
    }

    async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, Failure> {
        let client = self
            .client()
            .map_err(|error| Failure::outage(with_causes(&error)))?;
        let target = client.target();
        let failed = |error: &dyn std::error::Error| {
            Failure::outage(format!(
                "the request to {target} failed: {}",
                with_causes(error)
            ))
        };
        let (mut head, body) = request.into_parts();
        let url = Url::parse(&head.uri.to_string()).map_err(|error| failed(&error))?;
        if url.scheme() != "https" {
            return Err(Failure::refusal(format!(
                "{target} referred to a URL without TLS"
            )));
        }
        // RFC 8555, section 6.1, asks for the names of both the program and the library.
        let library = head.headers.remove(USER_AGENT);
        let library = library.as_ref().and_then(|name| name.to_str().ok());
        let agent = [
            basic_agent_cluster::outbound::USER_AGENT,
            library.unwrap_or_default(),
        ]
        .join(" ");
        let request = client.request(head.method, url).headers(head.headers);
        let request = request.header(USER_AGENT, agent.trim_end()).body(body);
        let sent = request.send().await;
        let mut response = sent.map_err(|error| failed(&error.without_url()))?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(|error| failed(&error))? {
            body.extend_from_slice(&chunk);
            if body.len() > RESPONSE_BYTES_MAX {
                return Err(Failure::refusal(format!(
                    "the response of {target} is too large"
                )));
            }
        }
        let (status, mut headers) = (response.status(), response.headers().clone());
        let delay = retry_after(&headers, SystemTime::now());
        if let Some(mut failure) = failure(target, status, &body) {
            failure.retry_after = delay.unwrap_or_default();
            return Err(failure);
        }
        if let Some(delay) = delay {
            // The library panics if adding it to the time overflows.
            headers.insert(RETRY_AFTER, delay.min(RETRY_AFTER_MAX).as_secs().into());
        }
        let mut whole = Response::new(Bytes::from(body));
        (*whole.status_mut(), *whole.headers_mut()) = (status, headers);
        Ok(whole)
    }
}

impl HttpClient for Authority {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let authority = self.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let sent = authority
                .send(Request::from_parts(head, body.to_bytes()))
                .await;
            let sent = sent.map(|response| BytesResponse::from(response.map(Full::new)));
            sent.map_err(|failure| Error::Other(Box::new(failure)))
        })
    }
}

/// `None` for a response that the library handles: a success, or a problem other than a rate limit or an outage.
fn failure(target: &str, status: StatusCode, body: &[u8]) -> Option<Failure> {
    if status.is_success() {
        return None;
    }
    let problem = serde_json::from_slice::<Problem>(body).ok();
    let kind = problem
        .as_ref()
        .and_then(|problem| problem.r#type.as_deref());
    let is_limit = status == StatusCode::TOO_MANY_REQUESTS
        || kind.is_some_and(|kind| kind.ends_with(":rateLimited"));
    if !is_limit && !status.is_server_error() && kind.is_some() {
        return None;
    }
    let mut message = format!("{target} responded with {status}");
    if let Some(problem) = &problem {
        message = format!("{message}: {}", explain(problem));
    }
    Some(if is_limit {
        Failure::refusal(format!("a rate limit is reached: {message}"))
    } else {
        Failure::outage(message)
    })
}

/// Seconds or an HTTP date. Unlike for a webhook, a delay of days is normal here.
pub(crate) fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?;
    match text.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => httpdate::parse_http_date(text)
            .ok()?
            .duration_since(now)
            .ok(),
    }
}

/// The authority's own words, and the kind of the error.
pub(crate) fn explain(problem: &Problem) -> String {
    let subproblems = problem
        .subproblems
        .iter()
        .map(|subproblem| &subproblem.detail);
    let details = [&problem.detail].into_iter().chain(subproblems).flatten();
    let details = Vec::from_iter(details.map(String::as_str)).join("; ");
    let kind = problem.r#type.as_deref().unwrap_or("unknown");
    format!("{details} ({})", kind.trim_start_matches(ERROR_PREFIX))
}
