//! Sends requests to one receiver: credentials, rate limit, retries, circuit breaker and health checks.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use basic_agent_cluster::instrumentation::spans::DeliveryTracer;
use basic_agent_cluster::outbound::retry::{Failure, RetryPolicy};
use basic_agent_cluster::outbound::{Client, Error, RequestBuilder, Url};
use basic_agent_config::sink::SinkSettings;
use bytes::Bytes;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use ring::hmac;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::now;
use super::request::Request;
use super::store::{Progress, Store};

/// Consecutive failures that open the circuit.
pub(super) const FAILURE_THRESHOLD: u32 = 3;
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// A delivery's response body is read only so that the connection can be reused.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(50);
const READ_BACK_BYTES_MAX: usize = 4 << 20;

pub(super) struct Target {
    name: String,
    tracer: Option<Arc<dyn DeliveryTracer>>,
    settings: Arc<SinkSettings>,
    client: Client,
    base: Url,
    policy: RetryPolicy,
    progress: watch::Sender<Progress>,
    /// Set by the rate limit and by `Retry-After`.
    not_before: Mutex<Instant>,
    /// Held by the single trial request that an open circuit allows. Stores the time of the last
    /// trial.
    trial: tokio::sync::Mutex<Instant>,
    recovered: Notify,
}

/// How a delivery ended.
#[derive(Clone)]
pub(super) struct Outcome {
    pub(super) attempts: u32,
    pub(super) error: Option<Error>,
}

impl Target {
    pub(super) fn new(
        settings: Arc<SinkSettings>,
        base: Url,
        store: &Store,
        tracer: Option<Arc<dyn DeliveryTracer>>,
    ) -> Result<Self, String> {
        settings.token_file.as_deref().map(read).transpose()?;
        settings
            .secret_file
            .as_deref()
            .map(|file| sign(file, b""))
            .transpose()?;
        Ok(Self {
            client: Client::new(&base, settings.timeout).map_err(|error| error.to_string())?,
            policy: RetryPolicy::unlimited(settings.retry_interval, BACKOFF_MAX),
            not_before: Instant::now().into(),
            trial: Instant::now().into(),
            recovered: Notify::new(),
            settings,
            base,
            progress: store.progress.clone(),
            name: store.name.clone(),
            tracer,
        })
    }

    /// Retries until the request is accepted or is itself at fault. An outage is waited out, however long it lasts.
    pub(super) async fn deliver(&self, request: &Request) -> Outcome {
        let (mut attempts, mut strikes) = (0, 0);
        loop {
            attempts += 1;
            let error = match self.through_breaker(request).await {
                Err(error) if is_transient(&error) => error,
                result => {
                    return Outcome {
                        attempts,
                        error: result.err(),
                    };
                }
            };
            let is_down = is_outage(&error) || self.progress.borrow().health_error.is_some();
            strikes = if is_down { 0 } else { strikes + 1 };
            if strikes > u32::from(self.settings.retries) && self.probe().await.is_none() {
                return Outcome {
                    attempts,
                    error: Some(error),
                };
            }
            self.progress
                .send_modify(|progress| progress.counts.retries += 1);
            if self.progress.borrow().failures < FAILURE_THRESHOLD {
                sleep(self.policy.backoff(attempts)).await;
            }
        }
    }

    /// One attempt whose failure does not count against the circuit, for a request that has failed before.
    pub(super) async fn deliver_once(&self, request: &Request) -> Outcome {
        let error = self.send(request).await.err();
        if error.is_none() {
            self.record(None);
        }
        Outcome { attempts: 1, error }
    }

    /// The response body, or `None` if the resource does not exist.
    pub(super) async fn fetch(&self, request: &Request) -> Result<Option<Bytes>, Error> {
        match self
            .client
            .fetch(self.admit(request).await?, READ_BACK_BYTES_MAX)
            .await
        {
            Err(error) if is_absent(&error) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Checks the receiver's health, and returns the problem.
    pub(super) async fn probe(&self) -> Option<String> {
        let path = self.settings.health.as_ref();
        let request = match path.and_then(|path| {
            format!("{}{path}", self.base.origin().ascii_serialization())
                .parse()
                .ok()
        }) {
            Some(url) => self.client.request(Method::GET, url),
            None => self.client.request(Method::HEAD, self.base.clone()),
        };
        let is_unhealthy = |status: StatusCode| {
            path.is_some() && status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED
        };
        let error = self
            .client
            .send(request)
            .await
            .err()
            .filter(|error| error.status.is_none_or(is_unhealthy));
        let error = error.map(|error| format!("health check: {error}"));
        self.progress.send_modify(|progress| {
            if progress.health_error.is_some() && error.is_none() {
                self.recovered.notify_waiters();
            }
            (progress.probed, progress.health_error) = (true, error.clone());
        });
        error
    }

    async fn through_breaker(&self, request: &Request) -> Result<(), Error> {
        let mut trial = Some(self.trial.lock().await);
        let failures = self.progress.borrow().failures;
        if let Some(last) = &mut trial {
            if failures >= FAILURE_THRESHOLD {
                let backoff = self.policy.backoff(failures + 1 - FAILURE_THRESHOLD);
                let _ = timeout_at(**last + backoff, self.recovered.notified()).await;
            }
            **last = Instant::now();
        }
        trial.take_if(|_| failures < FAILURE_THRESHOLD);
        let result = self.send(request).await;
        self.record(result.as_ref().err().filter(|error| is_transient(error)));
        result
    }

    fn record(&self, error: Option<&Error>) {
        self.progress.send_modify(|progress| {
            progress.failures = error.map_or(0, |_| progress.failures.saturating_add(1));
            progress.error = error.map(Error::to_string);
        });
    }

    async fn send(&self, request: &Request) -> Result<(), Error> {
        let (mut builder, mut end_span) = (self.admit(request).await?, None);
        if let Some(tracer) = &self.tracer
            && let Some(span) = tracer.begin(&self.name, &request.causes).await
        {
            (builder, end_span) = (
                builder.header("traceparent", span.traceparent),
                Some(span.end),
            );
        }
        let result = self.client.send(builder).await;
        if let Some(end) = end_span {
            end(result.as_ref().err().map(Error::to_string));
        }
        match result {
            Ok(mut response) => {
                let _ = timeout(DRAIN_TIMEOUT, async {
                    while let Ok(Some(_)) = response.chunk().await {}
                })
                .await;
                Ok(())
            }
            Err(error) if request.method == Method::DELETE && is_absent(&error) => Ok(()),
            Err(error) => {
                let mut not_before = self.not_before.lock();
                *not_before = (*not_before).max(Instant::now() + error.retry_after);
                Err(error)
            }
        }
    }

    /// Waits for the request's turn, then adds the credentials.
    async fn admit(&self, request: &Request) -> Result<RequestBuilder, Error> {
        let spacing = Duration::from_secs_f64(self.settings.rate_limit.map_or(0.0, f64::recip));
        loop {
            let turn = {
                let mut not_before = self.not_before.lock();
                if *not_before <= Instant::now() {
                    *not_before = Instant::now() + spacing;
                    break;
                }
                *not_before
            };
            sleep_until(turn).await;
        }
        let unreadable = |cause| Error::new(Failure::Passing, cause);
        let mut builder = self
            .client
            .request(request.method.clone(), request.url.clone())
            .body(request.body.clone());
        for (name, value) in &request.headers {
            builder = builder.header(name, value);
        }
        if let Some(file) = &self.settings.token_file {
            builder = builder.bearer_auth(read(file).map_err(unreadable)?);
        }
        if let Some(file) = &self.settings.secret_file {
            let (id, seconds) = (&request.id, now() / 1_000_000);
            let signature = sign(
                file,
                &[format!("{id}.{seconds}.").as_bytes(), &request.body].concat(),
            )
            .map_err(unreadable)?;
            builder = builder
                .header("webhook-id", id)
                .header("webhook-timestamp", seconds)
                .header("webhook-signature", signature);
        }
        Ok(builder)
    }
}

pub(super) fn is_transient(error: &Error) -> bool {
    error.failure == Failure::Passing || is_outage(error)
}

/// Whether the status would be the same for any request.
fn is_outage(error: &Error) -> bool {
    error
        .status
        .is_some_and(|status| matches!(status.as_u16(), 401 | 429 | 502 | 503))
}

fn is_absent(error: &Error) -> bool {
    matches!(error.status, Some(StatusCode::NOT_FOUND | StatusCode::GONE))
}

fn read(file: &Path) -> Result<String, String> {
    let text = basic_os::text::read(file)
        .map_err(|error| format!("cannot read {}: {error}", file.display()))?;
    match text.trim() {
        "" => Err(format!("{} is empty", file.display())),
        text => Ok(text.to_owned()),
    }
}

/// A Standard Webhooks signature for each secret in the file.
fn sign(file: &Path, content: &[u8]) -> Result<String, String> {
    let signature = |secret: &str| {
        let key = BASE64_STANDARD
            .decode(secret.trim_start_matches("whsec_"))
            .ok()
            .filter(|key| !key.is_empty())?;
        Some(format!(
            "v1,{}",
            BASE64_STANDARD.encode(hmac::sign(
                &hmac::Key::new(hmac::HMAC_SHA256, &key),
                content
            ))
        ))
    };
    let signatures: Option<Vec<_>> = read(file)?.split_whitespace().map(signature).collect();
    signatures
        .map(|all| all.join(" "))
        .ok_or_else(|| format!("{} must contain whsec_ followed by base64", file.display()))
}
