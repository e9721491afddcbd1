//! One request of a client, from its head to the end of its response.
//!
//! Sends a `ClientRequest` over a pooled or new connection to the endpoint that `attempts.rs`
//! selects. The result says what to do with the client's connection ([`After`]). By then the client
//! has received the endpoint's response or a proxy error, unless it disconnected.

use std::future::{Future, poll_fn};
use std::iter;
use std::ops::Deref;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use tokio::io::AsyncRead;

use super::Lifecycle;
use super::access_log::{Account, End, LogContext};
use super::attempts::{Attempt, AttemptError, Requester, Via, send_with_retries};
use super::buffer::Buffer;
use super::problem::{Failure, Problem, RequestInfo, write_document};
use super::recipient::Recipient;
use super::request::{Payload, RequestProperties};
use super::response::{Progress, RelayError, Relayed, ResponseRelay};
use super::spool::Spooled;
use super::timeouts::{Lane, Timers};
use super::transfer::{self, Backlog, TransferError};
use super::tunnel::tunnel;
use super::upload::{self, UploadError};
use super::upstream::{ConnectError, Upstream};
use super::worker::Worker;
use crate::balancer::{FailureKind, Picked};
use crate::metrics::{Gauge, ProxyMetrics};
use crate::resources::{Claim, ResourceBudget, Share};
use crate::retry::{self, Failed};
use crate::routes::{Route, RouteSlot};
use crate::target::HttpVersion;

/// The memory of a request besides its buffer, mostly the state of its connection to the endpoint.
const REQUEST_BYTES: usize = 4 * 1024;

/// What to do with the client's connection after a request.
#[derive(Debug)]
pub(super) enum After {
    /// Keep it open. The buffer may already hold part of the next request.
    Next,
    /// Close it. With `lingers`, the client may still be sending, so a lingering close is needed.
    Close { lingers: bool },
    /// Reset it, so that a partial response is not mistaken for a complete one.
    Reset,
    /// Reset it because the proxy stopped.
    Cut,
}

/// One request of a client.
pub(super) struct Exchange<'a, R, W> {
    pub(super) worker: &'a Worker,
    pub(super) timers: &'a Timers,
    pub(super) from_client: R,
    pub(super) to_client: W,
    pub(super) notes: &'a LogContext,
    pub(super) properties: &'a RequestProperties,
    pub(super) payload: &'a mut Payload,
    pub(super) buffer: &'a mut Buffer,
}

impl<R: AsyncRead + Unpin, W: Recipient> Exchange<'_, R, W> {
    /// Serves the request.
    pub(super) async fn run(&mut self) -> After {
        let route = self.properties.options.route();
        let _in_flight = InFlight::new(&*self.worker.metrics, route);
        let account = Account::default();
        let started = self.is_recorded().then(Instant::now);
        let after = match self.forward(&account).await {
            Ok(after) => after,
            Err(failure) => self.refuse(failure, &account).await,
        };
        if let Some(started) = started {
            let end = End {
                account: &account,
                duration: started.elapsed(),
                is_cut: matches!(after, After::Reset | After::Cut),
            };
            self.worker.write_down(self.notes, &end);
        }
        after
    }

    /// Whether the access log or a span needs the outcome.
    fn is_recorded(&self) -> bool {
        self.worker.journal.is_some() || self.notes.span.is_some()
    }

    /// Makes attempts until an endpoint responds, or the retries or endpoints are exhausted.
    async fn forward(&mut self, account: &Account) -> Result<After, Failure> {
        if self.properties.is_loop {
            return Err(Failure::Loop);
        }
        self.payload.take(self.buffer)?;
        let properties = self.properties;
        if let Some(response) = &properties.site_response {
            let write = |out: &mut Vec<u8>, to: &RequestInfo<'_>| response.write(out, to);
            return Ok(self
                .respond(response.status().as_u16(), account, write)
                .await);
        }
        if self.worker.error_page.is_in_maintenance() {
            return Err(Failure::Maintenance);
        }
        if let Some(route) = self.properties.options.route()
            && self.properties.options.is_safe
            && let Some(json) = self.worker.own_responses.document(&route.config.path)
        {
            let write = |out: &mut Vec<u8>, to: &RequestInfo<'_>| write_document(out, &json, to);
            return Ok(self.respond(200, account, write).await);
        }
        let worker = self.worker;
        let memory = Claim::memory(&*worker.resources);
        if !memory.resize(REQUEST_BYTES + self.buffer.capacity(), Share::NewRequest) {
            return Err(Failure::Exhausted);
        }
        let mut now = Instant::now();
        worker.budget.borrow_mut().deposit(now);
        let mut spooled = None;
        if !self.payload.is_whole() && (properties.is_idempotent || worker.spool.is_some()) {
            spooled = Box::pin(self.receive_body(&memory)).await?;
            now = Instant::now();
        }
        let request = retry::Request {
            idempotent: self.properties.is_idempotent,
            body_buffered: self.payload.is_whole(),
        };
        let options = &self.properties.options;
        let timers = self.timers;
        let mut requester = ExchangeRequester {
            exchange: self,
            request,
            account,
            spooled,
        };
        let responded = send_with_retries(worker, timers, options, now, request, &mut requester);
        responded.await.map(|(after, _)| after)
    }

    /// Receives as much of the body as is wanted before the first attempt.
    async fn receive_body(
        &mut self,
        memory: &Claim<&ResourceBudget>,
    ) -> Result<Option<Box<Spooled>>, Failure> {
        if self.properties.is_idempotent {
            self.keep_body(memory).await?;
        }
        let worker = self.worker;
        let Some(spool) = worker.spool.as_ref().filter(|_| !self.payload.is_whole()) else {
            return Ok(None);
        };
        self.send_continue().await?;
        let client = &mut self.from_client;
        let receiving = Spooled::receive(worker, spool, self.timers, client, self.payload);
        receiving.await.map(Some)
    }

    /// Buffers the whole body if it is small enough for retries, and the budget allows it.
    async fn keep_body(&mut self, memory: &Claim<&ResourceBudget>) -> Result<(), Failure> {
        let bytes_max = self.worker.config.retry.body_bytes_max;
        if self.payload.is_longer_than(bytes_max) {
            return Ok(());
        }
        self.send_continue().await?;
        while !self.payload.is_whole() && !self.payload.is_longer_than(bytes_max) {
            upload::read_body(
                self.timers,
                &self.worker.timeouts(),
                &mut self.from_client,
                self.payload,
                self.buffer,
            )
            .await?;
            let bytes = REQUEST_BYTES + self.buffer.capacity();
            if !memory.resize(bytes, Share::NewRequest) {
                memory.set(bytes);
                break;
            }
        }
        Ok(())
    }

    /// Sends `100 Continue` if the client expects it (RFC 9110, 10.1.1).
    async fn send_continue(&mut self) -> Result<(), Failure> {
        if !std::mem::take(&mut self.payload.awaits_continue) {
            return Ok(());
        }
        let limit = self.worker.timeouts().body_idle;
        let mut line: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";
        let client = &mut self.to_client;
        transfer::write(self.timers, Lane::Response, limit, client, &mut line)
            .await
            .map_err(|trouble| match trouble {
                TransferError::Stopped => Failure::Stopped,
                _ => Failure::ClientLeft,
            })
    }

    /// Sends the request to one endpoint and relays its response to the client.
    async fn attempt(
        &mut self,
        attempt: Attempt<'_>,
        request: retry::Request,
        account: &Account,
        spooled: &mut Option<Box<Spooled>>,
    ) -> Result<After, AttemptError> {
        let Attempt {
            picked,
            started,
            via,
            may_abandon,
            limit,
            time_left,
            write,
        } = attempt;
        let worker = self.worker;
        if self.is_recorded() {
            account.attempts.set(account.attempts.get() + 1);
            account.node.replace(Some(picked.id().clone()));
        }
        if let Some(left) = self.properties.options.time_to_forward(time_left) {
            self.payload.set_time_left(self.buffer, left);
        }
        let pooled = self.pooled(picked, started, via, request);
        let reused = pooled.is_some();
        let is_repeatable = request.idempotent && request.body_buffered && write.is_none();
        let (mut upstream, is_sent) = match pooled {
            Some(upstream) => (upstream, false),
            None => self.connect(picked, time_left, is_repeatable).await?,
        };
        if !request.body_buffered {
            upstream.extend_user_timeout(worker.timeouts().body_idle);
        }
        let progress = Progress::default();
        progress
            .is_sent
            .set(is_sent || self.send(&mut upstream, reused).await?);
        if !request.body_buffered {
            self.send_continue().await.map_err(AttemptError::Client)?;
            self.payload.sent(self.buffer);
        }
        let (mut from_endpoint, mut to_endpoint) = upstream.transport.split();
        let response = ResponseRelay {
            worker,
            timers: self.timers,
            properties: self.properties,
            id: &self.notes.id,
            account,
            progress: &progress,
            picked,
            started,
            may_abandon,
            limit,
            time_left,
            write,
            backlog: Backlog::to_client(&worker.resources),
        };
        let relayed = if request.body_buffered {
            response
                .relay(&mut from_endpoint, &mut self.to_client)
                .await
        } else {
            let responded = pin!(response.relay(&mut from_endpoint, &mut self.to_client));
            let upload = pin!(upload::upload(
                worker,
                self.timers,
                spooled.take(),
                &mut self.from_client,
                &mut to_endpoint,
                self.payload,
                self.buffer,
            ));
            let on_move = || picked.record_transfer(started);
            with_upload(upload, responded, self.timers, &progress, on_move).await
        };
        match relayed {
            Ok(Relayed::Whole {
                is_reusable,
                idle_max,
                client_closes,
            }) => {
                if is_reusable && progress.is_sent.get() {
                    upstream.restore_user_timeout(&worker.timeouts());
                    let responded = progress.responded.get().unwrap_or(started);
                    worker
                        .pool
                        .release(picked, upstream, worker.sweep.now(), responded, idle_max);
                }
                self.payload.sent(self.buffer);
                if client_closes {
                    let lingers = !progress.is_sent.get() || !self.buffer.is_empty();
                    return Ok(After::Close { lingers });
                }
                Ok(After::Next)
            }
            Ok(Relayed::Switched(first)) => {
                self.payload.sent(self.buffer);
                upstream.extend_user_timeout(worker.timeouts().body_idle);
                let behind = std::mem::replace(self.buffer, worker.buffers.small());
                let client = (&mut self.from_client, &mut self.to_client);
                // Boxed, so that this rarely used future does not enlarge every connection.
                let after = tunnel(worker, self.timers, client, behind, upstream, first);
                Ok(Box::pin(after).await)
            }
            Err(RelayError::Cut) => Ok(After::Reset),
            Err(RelayError::Endpoint(kind, error)) => {
                let failed = Failed::after_sending(kind, reused);
                Err(AttemptError::Endpoint(failed, error))
            }
            Err(RelayError::Abandoned(error)) => {
                let failed = Failed {
                    paid: true,
                    ..Failed::after_sending(FailureKind::Timeout, reused)
                };
                Err(AttemptError::Endpoint(failed, error))
            }
            Err(RelayError::Client(Failure::Stopped)) => Ok(After::Cut),
            Err(RelayError::Client(_)) if progress.has_responded.get() => Ok(After::Reset),
            Err(RelayError::Client(failure)) => Err(AttemptError::Client(failure)),
        }
    }

    /// Takes a pooled connection to the endpoint, if the attempt may use one.
    fn pooled(
        &self,
        picked: &Picked,
        now: Instant,
        via: Via,
        request: retry::Request,
    ) -> Option<Upstream> {
        if via != Via::PooledOrNew {
            return None;
        }
        // A request that cannot be retried must not race with the server closing the connection.
        let must_be_quiet = !(request.idempotent && request.body_buffered);
        let upstream = self.worker.pool.take(picked, now, must_be_quiet)?;
        self.worker.metrics.upstream_reuses.add_one();
        Some(upstream)
    }

    /// Also returns whether the request was sent meanwhile.
    async fn connect(
        &self,
        picked: &Picked,
        time_left: Option<Duration>,
        is_repeatable: bool,
    ) -> Result<(Upstream, bool), AttemptError> {
        let worker = self.worker;
        let descriptor = Claim::descriptor(Arc::clone(&worker.resources));
        let descriptor = descriptor.ok_or(AttemptError::Client(Failure::Exhausted))?;
        let timeouts = &worker.timeouts();
        let limit = time_left.map_or(timeouts.connect, |left| left.min(timeouts.connect));
        let target = picked.target();
        let request = self.payload.ready(self.buffer);
        let sending = is_repeatable
            .then(|| target.connect_sending(request))
            .flatten();
        let is_sent = sending.is_some();
        let connected = match sending {
            Some(sending) => Upstream::await_connector(sending, limit).await,
            None => Upstream::connect(target, HttpVersion::Http1, limit, timeouts).await,
        };
        match connected {
            Ok(mut upstream) => {
                upstream.descriptor = Some(descriptor);
                worker.metrics.upstream_connects.add_one();
                Ok((upstream, is_sent))
            }
            // The client's deadline expired, which is not the endpoint's fault.
            Err(ConnectError::TimedOut(_)) if limit < timeouts.connect => {
                Err(AttemptError::Client(Failure::Deadline))
            }
            Err(error) => {
                let failed = Failed {
                    kind: error.kind(),
                    sent: false,
                    reused: false,
                    paid: false,
                };
                Err(AttemptError::Endpoint(failed, error.to_string()))
            }
        }
    }

    /// Sends the buffered part of the request and returns whether the whole request was sent. An
    /// endpoint that stops reading early may already have responded.
    async fn send(&self, upstream: &mut Upstream, reused: bool) -> Result<bool, AttemptError> {
        let limit = self.worker.timeouts().response_head;
        let ready = self.payload.ready(self.buffer);
        let mut rest = ready;
        let (_, mut endpoint) = upstream.transport.split();
        let write = transfer::write(self.timers, Lane::Response, limit, &mut endpoint, &mut rest);
        let kind = match write.await {
            Ok(()) => return Ok(self.payload.is_whole()),
            Err(TransferError::Stopped) => return Err(AttemptError::Client(Failure::Stopped)),
            Err(TransferError::Overdue) => FailureKind::Timeout,
            Err(_) if rest.len() < ready.len() => return Ok(false),
            // Nothing was sent.
            Err(_) if reused => FailureKind::Reset,
            Err(_) => FailureKind::Connect,
        };
        let sent = rest.len() < ready.len();
        let error = "timed out sending the request".to_owned();
        let failed = Failed {
            sent,
            ..Failed::after_sending(kind, reused)
        };
        Err(AttemptError::Endpoint(failed, error))
    }

    /// Sends a proxy error response, if the client is still connected.
    async fn refuse(&mut self, failure: Failure, account: &Account) -> After {
        match &failure {
            Failure::Stopped => return After::Cut,
            Failure::ClientLeft => return After::Close { lingers: false },
            failure => self.worker.count_failure(failure, &self.properties.options),
        }
        let problem = Problem::from(failure);
        let write = |out: &mut Vec<u8>, to: &RequestInfo<'_>| problem.write(out, to);
        self.respond(problem.status(), account, write).await
    }

    /// Sends a response of the proxy's own, which `write` produces.
    async fn respond(
        &mut self,
        status: u16,
        account: &Account,
        write: impl FnOnce(&mut Vec<u8>, &RequestInfo<'_>),
    ) -> After {
        let is_whole = self.payload.is_whole();
        let is_serving = self.worker.sweep.lifecycle() == Lifecycle::Serving;
        let closes = self.properties.closes || !is_whole || !is_serving;
        let mut response = Vec::new();
        let info = RequestInfo {
            is_http10: self.properties.is_http10,
            is_head: self.properties.is_head,
            is_call: false,
            closes,
            request_id: Some(&self.notes.id),
            page: self
                .properties
                .prefers_html
                .then_some(&self.worker.error_page),
        };
        write(&mut response, &info);
        account.status.set(status);
        account.bytes.set(response.len() as u64);
        let limit = self.worker.timeouts().body_idle;
        let mut rest = &response[..];
        let client = &mut self.to_client;
        let backlog = Backlog::to_client(&self.worker.resources);
        match transfer::write_body(
            self.timers,
            Lane::Response,
            limit,
            client,
            &mut rest,
            &backlog,
        )
        .await
        {
            Err(TransferError::Stopped) => After::Cut,
            Err(_) => After::Reset,
            Ok(()) if closes => After::Close { lingers: !is_whole },
            Ok(()) => {
                self.payload.sent(self.buffer);
                After::Next
            }
        }
    }
}

/// Adapts an exchange to the retry loop.
struct ExchangeRequester<'e, 'a, R, W> {
    exchange: &'e mut Exchange<'a, R, W>,
    request: retry::Request,
    account: &'e Account,
    /// Taken by the attempt that sends the body.
    spooled: Option<Box<Spooled>>,
}

impl<R: AsyncRead + Unpin, W: Recipient> Requester for ExchangeRequester<'_, '_, R, W> {
    type Response = After;

    fn attempt(
        &mut self,
        attempt: Attempt<'_>,
    ) -> impl Future<Output = Result<After, AttemptError>> {
        let exchange = &mut self.exchange;
        exchange.attempt(attempt, self.request, self.account, &mut self.spooled)
    }

    fn client(&mut self) -> Option<&mut impl Recipient> {
        Some(&mut self.exchange.to_client)
    }
}

/// Runs the upload concurrently with the response, which may arrive first. The response timeout is
/// restarted as long as the upload continues.
async fn with_upload(
    mut upload: Pin<&mut impl Future<Output = Result<(), UploadError>>>,
    mut responded: Pin<&mut impl Future<Output = Result<Relayed, RelayError>>>,
    timers: &Timers,
    progress: &Progress,
    on_move: impl Fn(),
) -> Result<Relayed, RelayError> {
    let mut is_uploading = true;
    poll_fn(|cx| {
        if is_uploading {
            match upload.as_mut().poll(cx) {
                Poll::Pending => {
                    on_move();
                    timers.restart(Lane::Response);
                }
                Poll::Ready(Ok(())) => {
                    progress.is_sent.set(true);
                    timers.restart(Lane::Response);
                    is_uploading = false;
                }
                Poll::Ready(Err(UploadError::Endpoint)) => is_uploading = false,
                Poll::Ready(Err(UploadError::Client(failure))) => {
                    return Poll::Ready(Err(RelayError::Client(failure)));
                }
            }
        }
        responded.as_mut().poll(cx)
    })
    .await
}

/// Counts a request as in flight until dropped.
pub(super) struct InFlight<M: Deref<Target = ProxyMetrics>> {
    metrics: M,
    route: Option<RouteSlot>,
}

impl<M: Deref<Target = ProxyMetrics>> InFlight<M> {
    pub(super) fn new(metrics: M, route: Option<&Route>) -> Self {
        metrics.requests.add_one();
        let route = route.map(|route| route.counters.clone());
        let in_flight = Self { metrics, route };
        in_flight.gauges().for_each(Gauge::add_one);
        in_flight
    }

    fn gauges(&self) -> impl Iterator<Item = &Gauge> {
        let metrics: &ProxyMetrics = &self.metrics;
        let of_route = self
            .route
            .as_ref()
            .map(|route| &route.of(metrics).in_flight);
        iter::once(&metrics.in_flight).chain(of_route)
    }
}

impl<M: Deref<Target = ProxyMetrics>> Drop for InFlight<M> {
    fn drop(&mut self) {
        self.gauges().for_each(Gauge::subtract_one);
    }
}
