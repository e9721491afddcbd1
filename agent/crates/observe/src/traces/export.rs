//! Sends spans to the collector in batches.
//!
//! It replaces the SDK's batch processor, which needs a thread and does not expose how many spans it drops.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use basic_agent_cluster::outbound::retry::RetryPolicy;
use basic_agent_cluster::outbound::{Client, Url};
use basic_agent_config::PrivateUrl;
use basic_balancer::RequestSpan;
use opentelemetry::KeyValue;
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{Protocol, SpanExporter, WithExportConfig as _, WithHttpConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{SpanData, SpanExporter as _};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::span::Span;

const QUEUE_MAX: usize = 4096;
const BATCH_MAX: usize = 512;
const BATCH_DELAY: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 64 << 10;
const RETRY: RetryPolicy = RetryPolicy {
    retries: 2,
    interval: Duration::from_millis(500),
    longest: TIMEOUT,
};

pub(super) enum Queued {
    /// Converted later, away from the proxy's workers.
    Request(RequestSpan),
    Span(Span),
}

#[derive(Clone, Debug)]
pub(super) struct Queue {
    sender: mpsc::Sender<Queued>,
    pub(super) status: Arc<Status>,
}

#[derive(Debug, Default)]
pub(super) struct Status {
    pub(super) exported: AtomicU64,
    pub(super) dropped: AtomicU64,
    pub(super) contexts_dropped: AtomicU64,
    /// Why the last export failed.
    pub(super) error: Mutex<Option<String>>,
}

impl Queue {
    pub(super) fn push(&self, span: Queued) {
        if self.sender.try_send(span).is_err() {
            self.status.dropped.fetch_add(1, Relaxed);
        }
    }

    pub(super) fn end(&self, span: Span, error: Option<String>) {
        self.push(Queued::Span(Span {
            time: span.time.start..SystemTime::now(),
            error,
            ..span
        }));
    }
}

/// Returns the queue and the task that empties it.
pub(super) fn open(
    endpoint: &PrivateUrl,
    cluster: &str,
    node: &str,
) -> Result<(Queue, impl Future<Output = ()> + use<>), HttpError> {
    let mut url: Url = endpoint.expose().parse()?;
    if url.path() == "/" {
        url.set_path("/v1/traces");
    }
    let status = Arc::<Status>::default();
    let mut exporter = SpanExporter::builder()
        .with_http()
        .with_protocol(Protocol::HttpBinary)
        .with_endpoint(url.as_str())
        // The library's backoff would block the thread.
        .with_retry_policy(opentelemetry_otlp::RetryPolicy::disabled())
        .with_http_client(Transport {
            client: Client::new(&url, TIMEOUT)?,
            url,
            status: Arc::clone(&status),
        })
        .build()?;
    let service = [
        ("service.name", "basic-agent"),
        ("service.version", basic_os::version::current()),
        ("service.namespace", cluster),
        ("service.instance.id", node),
    ];
    exporter.set_resource(
        &Resource::builder()
            .with_attributes(service.map(|(key, value)| KeyValue::new(key, value.to_owned())))
            .build(),
    );
    let (sender, receiver) = mpsc::channel(QUEUE_MAX);
    Ok((
        Queue {
            sender,
            status: Arc::clone(&status),
        },
        run(exporter, receiver, status),
    ))
}

async fn run(exporter: SpanExporter, mut receiver: mpsc::Receiver<Queued>, status: Arc<Status>) {
    let mut queued = Vec::new();
    while receiver.recv_many(&mut queued, BATCH_MAX).await > 0 {
        let mut batch = Vec::new();
        for item in queued.drain(..) {
            match item {
                Queued::Request(request) => {
                    batch.extend(Span::of_request(request).map(SpanData::from));
                }
                Queued::Span(span) => batch.push(span.into()),
            }
        }
        let count = batch.len() as u64;
        let counter = if exporter.export(batch).await.is_ok() {
            &status.exported
        } else {
            &status.dropped
        };
        counter.fetch_add(count, Relaxed);
        if receiver.len() < BATCH_MAX {
            sleep(BATCH_DELAY).await;
        }
    }
}

/// The agent's HTTP client, for the exporter.
#[derive(Debug)]
struct Transport {
    client: Client,
    url: Url,
    status: Arc<Status>,
}

#[async_trait]
impl HttpClient for Transport {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let post = || async {
            let post = self
                .client
                .request(http::Method::POST, self.url.clone())
                .headers(request.headers().clone())
                .body(request.body().clone());
            let result = self.client.fetch(post, RESPONSE_BYTES_MAX).await;
            *self.status.error.lock() = result.as_ref().err().map(ToString::to_string);
            result
        };
        let body = RETRY.deliver(Duration::MAX, post, |_| {}).await?;
        Ok(Response::new(body))
    }
}
