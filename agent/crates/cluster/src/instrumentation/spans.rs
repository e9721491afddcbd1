//! How deliveries join the traces of the requests that caused them.

use std::fmt::Debug;
use std::time::SystemTime;

use basic_sync::model::Version;
use futures_util::future::BoxFuture;

/// What identifies the cause of a change.
#[derive(Clone, Copy, Debug)]
pub enum Change {
    /// A document's version.
    Document(Version),
    /// When a database row was last written.
    Row(SystemTime),
}

/// Creates the spans of deliveries.
pub trait DeliveryTracer: Debug + Send + Sync {
    /// Begins the span of one attempt, if a sampled request caused any of the changes.
    ///
    /// It may wait up to `[traces] context_wait` for the trace context of a recent change.
    fn begin<'a>(
        &'a self,
        sink: &'a str,
        changes: &'a [Change],
    ) -> BoxFuture<'a, Option<DeliverySpan>>;
}

/// The span of one delivery attempt.
pub struct DeliverySpan {
    /// The value of the request's `traceparent` header.
    pub traceparent: String,
    /// Ends the span, with the error if the attempt failed.
    pub end: Box<dyn FnOnce(Option<String>) + Send + Sync>,
}
