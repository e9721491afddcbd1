//! Sends the trace context of sampled writes to every node, separately from replication and on a
//! best-effort basis.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, UNIX_EPOCH};

use basic_agent_cluster::rpc::Rpc;
use basic_sync::model::Frontier;
use basic_sync::net::Handle;
use opentelemetry::trace::SpanKind;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

use super::causes::Cause;
use super::export::Queue;
use super::span::Span;
use super::{ANNOUNCEMENTS_MAX, Traces};

const METHOD: &str = "traces.announce";
const TIMEOUT: Duration = Duration::from_secs(2);
/// Each call opens a connection, so announcements are batched for this long.
const BATCH_DELAY: Duration = Duration::from_millis(10);
const BATCH_MAX: usize = 128;
const BATCHES_IN_FLIGHT_MAX: usize = 4;
/// How long a `replicate` span waits for its write.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn send(rpc: Rpc, mut outgoing: mpsc::Receiver<Cause>) {
    let (mut causes, mut calls) = (Vec::new(), JoinSet::new());
    while outgoing.recv_many(&mut causes, BATCH_MAX).await > 0 {
        let (rpc, batch) = (rpc.clone(), std::mem::take(&mut causes));
        calls.spawn(async move { rpc.call_all::<()>(METHOD, &batch, TIMEOUT).await });
        tokio::time::sleep(BATCH_DELAY).await;
        if calls.len() >= BATCHES_IN_FLIGHT_MAX {
            calls.join_next().await;
        }
    }
}

pub(super) fn serve(rpc: &Rpc, traces: Arc<Traces>, replica: Handle) {
    let waiting = Arc::new(Semaphore::new(ANNOUNCEMENTS_MAX));
    rpc.handle(METHOD, move |batch: Vec<Cause>| {
        traces
            .causes
            .send_modify(|causes| batch.iter().for_each(|cause| causes.insert(cause)));
        for cause in batch
            .into_iter()
            .filter(|cause| cause.node != traces.node && !cause.versions.is_empty())
        {
            let Ok(permit) = Arc::clone(&waiting).try_acquire_owned() else {
                traces.queue.status.dropped.fetch_add(1, Relaxed);
                continue;
            };
            let arrival = trace_arrival(cause, replica.clone(), traces.queue.clone());
            tokio::spawn(async move {
                arrival.await;
                drop(permit);
            });
        }
        std::future::ready(Ok(()))
    });
}

/// Records the span from another node's write until it is readable here.
async fn trace_arrival(cause: Cause, replica: Handle, queue: Queue) {
    let mut wanted = Frontier::default();
    for version in cause.versions() {
        wanted.note(version.dot);
    }
    let mut span = Span::begin("replicate", SpanKind::Consumer, cause.context());
    span.time.start = UNIX_EPOCH + Duration::from_micros(cause.start);
    let arrived = replica.wait_for(&wanted, ARRIVAL_TIMEOUT).await;
    queue.end(span, arrived.err().map(|error| error.to_string()));
}
