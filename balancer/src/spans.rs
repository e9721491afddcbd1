//! The interface through which the proxy reports sampled requests.

use std::fmt;
use std::ops::Range;
use std::time::SystemTime;

use crate::endpoint::EndpointId;

/// Receives the sampled requests. It is called on the proxy's workers, and must not block.
pub trait RequestTracer: fmt::Debug + Send + Sync {
    /// The share of requests without a `traceparent` that begin a trace.
    fn ratio(&self) -> f64;

    /// Reports a request before it is forwarded.
    fn begin(&self, span: &RequestSpan);

    /// Reports the same request with its outcome.
    fn end(&self, span: RequestSpan);
}

/// A span of a sampled trace. It is displayed as a W3C `traceparent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TraceContext {
    /// The trace id.
    pub trace: u128,
    /// The span id; 0 stands for the parent of a root span.
    pub span: u64,
}

/// A sampled request.
#[derive(Clone, Debug)]
pub struct RequestSpan {
    /// Its own span, which the app receives as parent.
    pub context: TraceContext,
    /// The client's span id, or 0.
    pub parent: u64,
    /// The method.
    pub method: String,
    /// The start of the path, without the query.
    pub path: String,
    /// Whether it may change the database.
    pub is_write: bool,
    /// From its head to the end of its response.
    pub time: Range<SystemTime>,
    /// The response status, or 0 without a response.
    pub status: u16,
    /// Whether the response was aborted.
    pub is_cut: bool,
    /// The number of attempts.
    pub attempts: u32,
    /// The endpoint of the last attempt.
    pub endpoint: Option<EndpointId>,
    /// When the response was held for replication.
    pub held: Option<Range<SystemTime>>,
}

impl TraceContext {
    /// The parent of a request's span, if the request is sampled.
    ///
    /// A valid `traceparent` decides by its flag. Otherwise `ratio` of all requests begin the trace `random`.
    pub fn sample(traceparent: Option<&[u8]>, ratio: f64, random: u128) -> Option<Self> {
        let Some(sent) = traceparent.filter(|sent| crate::proxy::parse_traceparent(sent).is_some())
        else {
            let draw = f64::from((random >> 96) as u32) / (f64::from(u32::MAX) + 1.0);
            return (draw < ratio).then_some(Self {
                trace: random,
                span: 0,
            });
        };
        let number = |digits: Range<usize>| {
            u128::from_str_radix(str::from_utf8(&sent[digits]).ok()?, 16).ok()
        };
        number(53..55).filter(|flags| flags & 1 == 1)?;
        Some(Self {
            trace: number(3..35)?,
            span: number(36..52)?.try_into().ok()?,
        })
    }

    /// A new span in the same trace.
    #[must_use]
    pub fn child(self) -> Self {
        Self {
            span: rand::random::<u64>().max(1),
            ..self
        }
    }
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{:032x}-{:016x}-01", self.trace, self.span)
    }
}

impl RequestSpan {
    #[cold]
    pub(crate) fn begin(parent: TraceContext, method: &str, target: &str) -> Box<Self> {
        let shortened = |text: &str| text[..text.floor_char_boundary(256)].to_owned();
        let now = SystemTime::now();
        Box::new(Self {
            context: parent.child(),
            parent: parent.span,
            method: shortened(method),
            path: shortened(target.split('?').next().unwrap_or_default()),
            is_write: false,
            time: now..now,
            status: 0,
            is_cut: false,
            attempts: 0,
            endpoint: None,
            held: None,
        })
    }
}
