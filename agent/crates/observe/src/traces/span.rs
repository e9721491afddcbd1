//! A span, and its conversion to OpenTelemetry's form.

use std::ops::Range;
use std::time::SystemTime;

use basic_balancer::{RequestSpan, TraceContext};
use opentelemetry::trace::{Link, SpanContext, SpanKind, Status, TraceFlags, TraceState};
use opentelemetry::{InstrumentationScope, KeyValue, Value};
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};

/// OpenTelemetry's default limit.
const LINKS_MAX: usize = 128;

pub(super) struct Span {
    pub(super) name: String,
    pub(super) kind: SpanKind,
    pub(super) context: TraceContext,
    pub(super) parent: u64,
    pub(super) time: Range<SystemTime>,
    pub(super) attributes: Vec<KeyValue>,
    pub(super) links: Vec<TraceContext>,
    pub(super) error: Option<String>,
}

impl Span {
    pub(super) fn begin(name: impl Into<String>, kind: SpanKind, parent: TraceContext) -> Self {
        let now = SystemTime::now();
        Self {
            name: name.into(),
            kind,
            context: parent.child(),
            parent: parent.span,
            time: now..now,
            attributes: Vec::new(),
            links: Vec::new(),
            error: None,
        }
    }

    pub(super) fn with(mut self, key: &'static str, value: impl Into<Value>) -> Self {
        self.attributes.push(KeyValue::new(key, value));
        self
    }

    /// The span of a proxied request, and that of its wait for replication.
    pub(super) fn of_request(request: RequestSpan) -> impl Iterator<Item = Self> {
        let RequestSpan {
            context,
            parent,
            time,
            status,
            ..
        } = request;
        let error = (request.is_cut || status >= 500).then(String::new);
        let mut span = Self {
            context,
            parent,
            time,
            error,
            ..Self::begin(&request.method, SpanKind::Server, context)
        }
        .with("http.request.method", request.method)
        .with("url.path", request.path)
        .with("basic_agent.attempts", i64::from(request.attempts));
        if status != 0 {
            span = span.with("http.response.status_code", i64::from(status));
        }
        if let Some(endpoint) = request.endpoint {
            span = span.with("basic_agent.served_by", endpoint.as_str().to_owned());
        }
        let held = request.held.map(|time| Self {
            time,
            ..Self::begin("replicate", SpanKind::Internal, context)
        });
        std::iter::once(span).chain(held)
    }
}

impl From<Span> for SpanData {
    fn from(span: Span) -> Self {
        let convert = |context: &TraceContext| {
            SpanContext::new(
                context.trace.into(),
                context.span.into(),
                TraceFlags::SAMPLED,
                false,
                TraceState::NONE,
            )
        };
        let mut links = SpanLinks::default();
        links.links.extend(
            span.links
                .iter()
                .take(LINKS_MAX)
                .map(convert)
                .map(Link::with_context),
        );
        links.dropped_count = (span.links.len() - links.len())
            .try_into()
            .unwrap_or(u32::MAX);
        Self {
            span_context: convert(&span.context),
            parent_span_id: span.parent.into(),
            parent_span_is_remote: span.parent != 0 && span.kind != SpanKind::Internal,
            span_kind: span.kind,
            name: span.name.into(),
            // The start may come from another node's clock.
            start_time: span.time.start.min(span.time.end),
            end_time: span.time.end,
            attributes: span.attributes,
            dropped_attributes_count: 0,
            events: SpanEvents::default(),
            links,
            status: span.error.map_or(Status::Unset, Status::error),
            instrumentation_scope: InstrumentationScope::builder("basic-agent").build(),
        }
    }
}
