//! The retry loop of one request.
//!
//! Given a request and a way to make one attempt, the loop returns the successful result and its
//! endpoint, or the reason for failure. Each iteration selects an endpoint, waiting if necessary
//! ([`Search`]), records any failure and consults the retry policy. Every failed attempt must
//! report whether any byte of the request may have reached the endpoint.

use std::future::poll_fn;
use std::task::Poll;
use std::time::{Duration, Instant};

use super::problem::{Failure, Unanswered};
use super::recipient::Recipient;
use super::request_options::RequestOptions;
use super::timeouts::{Interrupt, Lane, Timers};
use super::worker::Worker;
use super::writes::Write;
use crate::balancer::{Ask, EndpointWatch, Outcome, Picked};
use crate::endpoint::EndpointId;
use crate::metrics::ProxyMetrics;
use crate::queue::{Needs, Queue};
use crate::retry::{self, Attempts, Decision, Failed};

/// How long a request waits for the restart of the only endpoint, before it tries that anyway.
const HOLD_MAX: Duration = Duration::from_secs(60);

/// Which connection an attempt may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Via {
    PooledOrNew,
    New,
}

/// The parameters of one attempt.
#[derive(Clone, Copy)]
pub(super) struct Attempt<'a> {
    pub(super) picked: &'a Picked,
    /// When the endpoint was picked.
    pub(super) started: Instant,
    pub(super) via: Via,
    /// Whether the request may abandon the endpoint for another while it waits for the response.
    pub(super) may_abandon: bool,
    /// The timeout for the response head.
    pub(super) limit: Duration,
    /// The client's remaining time, if it set a timeout.
    pub(super) time_left: Option<Duration>,
    /// Set if the response must be held until it is replicated.
    pub(super) write: Option<&'a Write<'a>>,
}

/// Why an attempt got no response.
pub(super) enum AttemptError {
    /// The endpoint failed, with this error message.
    Endpoint(Failed, String),
    /// A failure that no retry can fix.
    Client(Failure),
}

/// Sends one request to endpoints, one attempt at a time.
pub(super) trait Requester {
    /// The result of a successful attempt.
    type Response;

    /// Sends the request to one endpoint.
    async fn attempt(&mut self, attempt: Attempt<'_>) -> Result<Self::Response, AttemptError>;

    /// The client, if its disconnect can be detected between two attempts.
    fn client(&mut self) -> Option<&mut impl Recipient>;
}

/// The endpoint for an attempt, and when it was picked.
struct Next {
    picked: Picked,
    at: Instant,
}

/// A search for an endpoint other than those `tried`.
#[derive(Clone, Copy)]
struct Search<'a> {
    worker: &'a Worker,
    timers: &'a Timers,
    options: &'a RequestOptions,
    request: retry::Request,
    tried: &'a [EndpointId],
    /// The only eligible endpoint, for a pinned write.
    writer: Option<&'a EndpointId>,
}

impl Search<'_> {
    fn pick(&self, now: Instant, stay: Option<&EndpointId>) -> Option<Picked> {
        let (worker, options) = (self.worker, self.options);
        if let Some(writer) = self.writer {
            return worker.balancer.pick_pinned(writer);
        }
        let stays_local = options.is_large && options.spread.is_none();
        let local = stays_local
            .then(|| worker.balancer.local_for_upload())
            .flatten();
        worker.balancer.next_attempt(Ask {
            now,
            tried: self.tried,
            key: Some(options.key),
            random: worker.draw(),
            stay: stay.or(local.as_ref()),
            is_repeatable: self.request.idempotent && self.request.body_buffered,
            spread: options.spread.as_deref(),
        })
    }

    /// Whether any endpoint is eligible, even if it is at capacity now.
    fn has_candidates(&self) -> bool {
        match self.writer {
            Some(writer) => self.worker.balancer.knows(writer),
            None => self.worker.balancer.has_others(self.tried),
        }
    }

    /// Picks an endpoint at `now`, if one has capacity.
    fn find(&self, now: Instant) -> Option<Next> {
        // Only a request that has already waited once may bypass the queue.
        let queue = self.worker.balancer.queue();
        let may_pass = !self.tried.is_empty() || queue.is_none_or(Queue::is_empty);
        let picked = may_pass.then(|| self.pick(now, self.options.stay.as_ref()))??;
        Some(Next { picked, at: now })
    }

    /// Queues for an endpoint while all are at capacity. The wait also ends when `client`
    /// disconnects, or when the time `left` of its own timeout has passed.
    async fn wait(
        &self,
        now: Instant,
        left: Option<Duration>,
        mut client: Option<&mut impl Recipient>,
    ) -> Result<Next, Failure> {
        let worker = self.worker;
        let Some(queue) = worker.balancer.queue().filter(|_| self.has_candidates()) else {
            return Err(Failure::NoEndpoint);
        };
        let config = &worker.config;
        if worker.timeouts().queue.is_zero() || worker.metrics.waiting.value() >= config.queue_max {
            // Writes that fill the queue must not shed reads for which other endpoints have capacity.
            let may_pass = worker.gate.is_some() && self.writer.is_none();
            let picked = may_pass.then(|| self.pick(now, self.options.stay.as_ref()));
            let picked = picked.flatten().ok_or(Failure::Overload)?;
            return Ok(Next { picked, at: now });
        }
        let _waiting = Waiting::new(&worker.metrics);
        let needs = if self.tried.is_empty() && self.writer.is_none() {
            Needs::Any
        } else {
            Needs::Some
        };
        let turn = queue.join(now, needs);
        let limit = turn.timeout_for(worker.timeouts().queue);
        let found = poll_fn(|cx| {
            if turn.poll_first(cx).is_ready() {
                let at = Instant::now();
                // While all endpoints are at capacity, a sticky request may be a trial like any
                // other.
                let stay = self.options.stay.as_ref();
                let picked = self.pick(at, stay).or_else(|| self.pick(at, None));
                if let Some(picked) = picked {
                    return Poll::Ready(Ok(Next { picked, at }));
                }
            }
            if !self.has_candidates() {
                return Poll::Ready(Err(Failure::NoEndpoint));
            }
            match client.as_mut().map(|client| client.poll_peek(cx)) {
                // The client has pipelined its next request, so it is still connected.
                Some(Poll::Ready(Ok(1..))) => client = None,
                Some(Poll::Ready(Ok(0))) => return Poll::Ready(Err(Failure::HalfClosed)),
                Some(Poll::Ready(Err(_))) => return Poll::Ready(Err(Failure::ClientLeft)),
                Some(Poll::Pending) | None => {}
            }
            Poll::Pending
        });
        let left = left.unwrap_or(Duration::MAX);
        let found = self.timers.within(Lane::Response, limit.min(left), found);
        match found.await {
            Ok(found) => found,
            Err(Interrupt::Overdue) if left < limit => Err(Failure::Deadline),
            Err(Interrupt::Overdue) => Err(Failure::Overload),
            Err(Interrupt::Lifecycle) => Err(Failure::Stopped),
        }
    }
}

/// Counts a request as queued, until dropped.
struct Waiting<'a>(&'a ProxyMetrics);

impl<'a> Waiting<'a> {
    fn new(metrics: &'a ProxyMetrics) -> Self {
        metrics.queued.add_one();
        metrics.waiting.add_one();
        Self(metrics)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.subtract_one();
    }
}

/// Tries one endpoint after another until one responds, or the retry policy or the endpoints are
/// exhausted. The request arrived at `begin`.
pub(super) async fn send_with_retries<A: Requester>(
    worker: &Worker,
    timers: &Timers,
    options: &RequestOptions,
    begin: Instant,
    request: retry::Request,
    requester: &mut A,
) -> Result<(A::Response, Picked), Failure> {
    if worker.metrics.in_flight.value() > worker.config.in_flight_max {
        return Err(Failure::Overload);
    }
    let limit = options.route();
    let limit = limit.and_then(|route| route.config.response_head);
    let limit = limit.unwrap_or(worker.timeouts().response_head);
    let time_left = |now: Instant| {
        let limit = options.timeout?;
        Some(limit.saturating_sub(now.saturating_duration_since(begin)))
    };
    let mut attempts = Attempts::default();
    let mut via = Via::PooledOrNew;
    let mut tried = Vec::new();
    let gate = worker
        .gate
        .as_deref()
        .filter(|gate| options.is_write() || gate.covers_reads());
    let write = gate.map(|gate| Box::new(Write::new(gate, timers)));
    let write = write.as_deref();
    let conclude = |failure| match write {
        Some(write) => write.conclude(failure),
        None => failure,
    };
    let mut now = begin;
    while worker.balancer.is_holding() && now < begin + HOLD_MAX {
        if time_left(now) == Some(Duration::ZERO) {
            return Err(Failure::Deadline);
        }
        Box::pin(super::writes::back_off(timers, requester.client())).await?;
        now = Instant::now();
    }
    // The endpoint to try again, after a stale connection.
    let mut same = None;
    let mut last_failure: Option<Box<(Unanswered, EndpointWatch)>> = None;
    loop {
        let mut writer = None;
        if let Some(write) = write {
            writer = write.admit(time_left(Instant::now())).await?;
            now = Instant::now();
        }
        let pinned = write.zip(writer.as_ref());
        if let Some((write, writer)) = pinned
            && let Some(detail) = gate.and_then(|gate| gate.delay(writer))
        {
            if time_left(now) == Some(Duration::ZERO) {
                return Err(Failure::Deadline);
            }
            if !write.awaits_failover(now) {
                return Err(conclude(Failure::NoWriter(detail)));
            }
            write.back_off(requester.client()).await?;
            continue;
        }
        let next = {
            let search = Search {
                worker,
                timers,
                options,
                request,
                tried: &tried,
                writer: writer.as_ref(),
            };
            match same.take().or_else(|| search.find(now)) {
                Some(next) => Ok(next),
                None => Box::pin(search.wait(now, time_left(now), requester.client())).await,
            }
        };
        let Next { picked, at } = match (next, pinned) {
            (Ok(next), _) => next,
            (Err(Failure::NoEndpoint), Some((write, writer))) => {
                if time_left(now) == Some(Duration::ZERO) {
                    return Err(Failure::Deadline);
                }
                if !write.awaits_failover(now) {
                    let detail =
                        format!("the writer {writer} is not a known server; try again shortly");
                    return Err(conclude(Failure::NoWriter(detail)));
                }
                write.back_off(requester.client()).await?;
                continue;
            }
            // The previous attempt's error is more useful to the client.
            (Err(failure @ (Failure::NoEndpoint | Failure::Overload | Failure::HalfClosed)), _) => {
                return Err(conclude(
                    last_failure.map_or(failure, |last| Failure::Unanswered(last.0)),
                ));
            }
            (Err(failure), _) => return Err(failure),
        };
        if let Some(last) = last_failure.take() {
            last.1.add_retry();
            count_retry(worker, options);
        }
        let left = time_left(at);
        if left == Some(Duration::ZERO) {
            return Err(Failure::Deadline);
        }
        // With no other endpoint to try, the request keeps waiting.
        let may_abandon = pinned.is_none()
            && attempts.may_retry(request, &worker.config.retry)
            && (tried.is_empty() || has_others(worker, &tried, &picked));
        let this = Attempt {
            picked: &picked,
            started: at,
            via,
            may_abandon,
            limit,
            time_left: left,
            write,
        };
        let (failed, error) = match requester.attempt(this).await {
            Ok(brought) => return Ok((brought, picked)),
            Err(AttemptError::Client(failure)) => return Err(failure),
            Err(AttemptError::Endpoint(failed, error)) => (failed, error),
        };
        now = Instant::now();
        if let Some(write) = write.filter(|_| failed.sent) {
            write.record_sent();
        }
        let decision = match pinned {
            // A failover is limited by time, not by the number of attempts.
            Some((write, _)) if !failed.sent && !failed.reused => write
                .awaits_failover(now)
                .then_some(Decision::Elsewhere)
                .ok_or(retry::Refused::AttemptsExhausted),
            _ => after_failure(worker, now, failed, request, &mut attempts),
        };
        if decision == Ok(Decision::SameEndpointNewConnection) {
            via = Via::New;
            picked.endpoint_watch().add_retry();
            count_retry(worker, options);
            // A write's next permit may name another endpoint.
            same = write.is_none().then_some(Next { picked, at: now });
            continue;
        }
        let outcome = Outcome::Failed(failed.kind, &error);
        worker.balancer.record(now, &picked, outcome);
        let unanswered = Unanswered {
            endpoint: picked.id().clone(),
            kind: failed.kind,
            error,
            refused: decision.err(),
        };
        if decision.is_err() {
            return Err(conclude(Failure::Unanswered(unanswered)));
        }
        last_failure = Some(Box::new((unanswered, picked.endpoint_watch())));
        via = Via::PooledOrNew;
        if let Some((write, _)) = pinned {
            drop(picked);
            write.back_off(requester.client()).await?;
        } else {
            tried.push(picked.id().clone());
        }
    }
}

/// Whether there is an endpoint other than those `tried` and the one just `picked`.
fn has_others(worker: &Worker, tried: &[EndpointId], picked: &Picked) -> bool {
    let all = [tried, std::slice::from_ref(picked.id())].concat();
    worker.balancer.has_others(&all)
}

fn count_retry(worker: &Worker, options: &RequestOptions) {
    worker.metrics.retries.add_one();
    if let Some(route) = options.route() {
        route.counters.of(&worker.metrics).retries.add_one();
    }
}

fn after_failure(
    worker: &Worker,
    now: Instant,
    failed: Failed,
    request: retry::Request,
    attempts: &mut Attempts,
) -> Result<Decision, retry::Refused> {
    let mut budget = worker.budget.borrow_mut();
    let decision = attempts.after_failure(now, failed, request, &worker.config.retry, &mut budget);
    if decision == Err(retry::Refused::OverBudget) {
        worker.metrics.retries_over_budget.add_one();
    }
    decision
}
