//! Sampled traces from a request through replication to delivery, exported by OTLP.
//!
//! Producers only queue a `span`, which `export` converts and sends. The replication protocols carry no trace
//! context: it is announced beside them (`announce`), and each node remembers which request caused which change
//! (`causes`).

mod announce;
mod causes;
mod export;
mod span;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime};

use basic_agent_cluster::instrumentation::spans::{Change, DeliverySpan, DeliveryTracer};
use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_cluster::rpc::Rpc;
use basic_agent_config::{Config, PrivateUrl};
use basic_agent_types::finding::{Finding, Kind};
use basic_balancer::{RequestSpan, RequestTracer, TraceContext};
use basic_sync::net::{Handle, WriteError};
use basic_sync::protocol::WriteReceipt;
use futures_util::future::BoxFuture;
use opentelemetry::trace::SpanKind;
use opentelemetry_http::HttpError;
use tokio::sync::{mpsc, watch};

use crate::micros;
use causes::{Cause, Causes};
use export::{Queue, Queued};
use span::Span;

/// The longest time for which a request is considered the cause of database changes.
const REQUEST_MAX: Duration = Duration::from_secs(30);
const ANNOUNCEMENTS_MAX: usize = 1024;

/// Creates and exports this node's spans.
#[derive(Debug)]
pub struct Traces {
    node: String,
    ratio: f64,
    context_wait: Duration,
    has_database: bool,
    queue: Queue,
    announcements: mpsc::Sender<Cause>,
    causes: watch::Sender<Causes>,
}

impl Traces {
    /// Returns the handle and its background task.
    pub fn open(
        endpoint: &PrivateUrl,
        config: &Config,
        node: &str,
        rpc: Rpc,
        replica: Handle,
    ) -> Result<(Arc<Self>, BoxFuture<'static, ()>), HttpError> {
        let (queue, exporting) = export::open(endpoint, config.node.cluster.as_str(), node)?;
        let (announcements, outgoing) = mpsc::channel(ANNOUNCEMENTS_MAX);
        let traces = Arc::new(Self {
            node: node.to_owned(),
            ratio: config.traces.sample,
            context_wait: config.traces.context_wait,
            has_database: config.database.url.is_some(),
            queue,
            announcements,
            causes: watch::Sender::default(),
        });
        announce::serve(&rpc, Arc::clone(&traces), replica);
        let task = async {
            tokio::join!(exporting, announce::send(rpc, outgoing));
        };
        Ok((traces, Box::pin(task)))
    }

    /// Begins the span of a write to the data API, if it is sampled. The result ends it.
    pub fn write<'a>(
        &'a self,
        headers: &http::HeaderMap,
    ) -> Option<impl FnOnce(&Result<WriteReceipt, WriteError>) + use<'a>> {
        let traceparent = headers.get("traceparent").map(http::HeaderValue::as_bytes);
        let parent = TraceContext::sample(traceparent, self.ratio, rand::random())?;
        let span = Span::begin("write", SpanKind::Server, parent);
        Some(move |result: &Result<WriteReceipt, WriteError>| {
            let revisions = result.iter().flat_map(|receipt| &receipt.revisions);
            let versions: Vec<_> = revisions
                .map(|revision| revision.version.to_string())
                .collect();
            let span = span.with(
                "basic_agent.version",
                versions.last().cloned().unwrap_or_default(),
            );
            if !versions.is_empty() {
                self.announce(span.context, span.time.start, SystemTime::now(), versions);
            }
            self.queue
                .end(span, result.as_ref().err().map(ToString::to_string));
        })
    }

    fn announce(
        &self,
        context: TraceContext,
        start: SystemTime,
        end: SystemTime,
        versions: Vec<String>,
    ) {
        let cause = Cause {
            node: self.node.clone(),
            trace: context.trace,
            span: context.span,
            start: micros(start),
            end: micros(end),
            versions,
        };
        if self.announcements.try_send(cause).is_err() {
            self.queue.status.contexts_dropped.fetch_add(1, Relaxed);
        }
    }
}

impl RequestTracer for Traces {
    fn ratio(&self) -> f64 {
        self.ratio
    }

    // A row may be delivered before the response ends, so the request is announced at both ends.
    fn begin(&self, span: &RequestSpan) {
        if span.is_write && self.has_database {
            self.announce(
                span.context,
                span.time.start,
                span.time.start + REQUEST_MAX,
                Vec::new(),
            );
        }
    }

    fn end(&self, span: RequestSpan) {
        if span.is_write && self.has_database {
            let responded = span.held.as_ref().map_or(span.time.end, |held| held.start);
            self.announce(span.context, span.time.start, responded, Vec::new());
        }
        self.queue.push(Queued::Request(span));
    }
}

impl DeliveryTracer for Traces {
    fn begin<'a>(
        &'a self,
        sink: &'a str,
        changes: &'a [Change],
    ) -> BoxFuture<'a, Option<DeliverySpan>> {
        Box::pin(async move {
            let age = changes
                .iter()
                .map(causes::time)
                .max()?
                .elapsed()
                .unwrap_or_default();
            if let Some(left) = self.context_wait.checked_sub(age) {
                let mut causes = self.causes.subscribe();
                let _ = tokio::time::timeout(
                    left,
                    causes.wait_for(|causes| causes.of(changes).len() >= changes.len()),
                )
                .await;
            }
            let causes = self.causes.borrow().of(changes);
            let (parent, links) = match causes[..] {
                [] => return None,
                [only] => (only, Vec::new()),
                _ => (
                    TraceContext {
                        trace: rand::random(),
                        span: 0,
                    },
                    causes,
                ),
            };
            let matched_by = if matches!(changes[0], Change::Row(_)) {
                "time"
            } else {
                "version"
            };
            let span = Span {
                links,
                ..Span::begin(format!("deliver {sink}"), SpanKind::Client, parent)
            }
            .with("basic_agent.matched_by", matched_by)
            .with(
                "messaging.batch.message_count",
                i64::try_from(changes.len()).ok()?,
            );
            let queue = self.queue.clone();
            Some(DeliverySpan {
                traceparent: span.context.to_string(),
                end: Box::new(move |error| queue.end(span, error)),
            })
        })
    }
}

impl Monitored for Traces {
    fn findings(&self) -> Vec<Finding> {
        let status = &self.queue.status;
        let finding = |error: &String| {
            Finding::warning(Kind::TracesLost, "spans do not reach the trace collector")
                .cause(error)
                .evidence(format!(
                    "the last export failed; spans dropped: {}",
                    status.dropped.load(Relaxed)
                ))
                .next("check that [traces] endpoint accepts OTLP over HTTP, usually on port 4318")
        };
        status.error.lock().iter().map(finding).collect()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let status = &self.queue.status;
        encoder.counter(
            "trace_spans_exported",
            "Spans sent to the collector.",
            status.exported.load(Relaxed),
        )?;
        encoder.counter(
            "trace_spans_dropped",
            "Spans lost to a full queue or a failed export.",
            status.dropped.load(Relaxed),
        )?;
        encoder.counter(
            "trace_contexts_dropped",
            "Sampled writes not announced because the queue was full.",
            status.contexts_dropped.load(Relaxed),
        )
    }
}
