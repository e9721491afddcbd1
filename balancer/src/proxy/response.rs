//! Relays an endpoint's response to the client.
//!
//! The head is rewritten by `headers.rs`. The body is streamed without buffering, so a slow client
//! applies backpressure to the server and event streams work. If the endpoint fails before the
//! client has received anything, another may be tried. A later failure aborts the response so that
//! the client cannot mistake it for a complete one ([`RelayError`]).

use std::cell::Cell;
use std::time::{Duration, Instant, SystemTime};

use super::Lifecycle;
use super::access_log::Account;
use super::buffer::Buffer;
use super::headers::{self, Reply};
use super::problem::Failure;
use super::recipient::Recipient;
use super::request::RequestProperties;
use super::timeouts::{Lane, Timers};
use super::trace::RequestId;
use super::transfer::{self, Backlog, CONNECTOR_BYTES, Failover, TransferError};
use super::transport::ReadHalf;
use super::worker::Worker;
use super::writes::Write;
use crate::balancer::{FailureKind, Outcome, Picked};
use crate::gate::GateFuture;
use crate::http1::{Body, Framing, HeaderSlots, InvalidResponse, Keep, Response};

/// How long the head of a write's response waits for a short body, so that one hold covers both.
const BODY_WAIT: Duration = Duration::from_millis(2);
const SHORT_BODY_MAX: u64 = 32 << 10;

/// The progress of an exchange, shared by its upload and its response.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The endpoint has accepted the whole request.
    pub(super) is_sent: Cell<bool>,
    /// The client has been sent a part of the response.
    pub(super) has_responded: Cell<bool>,
    /// When the response head arrived.
    pub(super) responded: Cell<Option<Instant>>,
}

/// A response that has reached the client.
#[derive(Debug)]
pub(super) enum Relayed {
    Whole {
        /// Whether the endpoint's connection can be reused.
        is_reusable: bool,
        /// The idle timeout that the endpoint announced, if any.
        idle_max: Option<Duration>,
        /// Whether the client was told that its connection closes.
        client_closes: bool,
    },
    /// The connection was upgraded. Holds the endpoint's first bytes of the new protocol.
    Switched(Buffer),
}

/// Why the client did not receive a complete response.
pub(super) enum RelayError {
    /// The endpoint failed with this error, before any of its response reached the client.
    Endpoint(FailureKind, String),
    /// The endpoint is presumed lost, and the request is retried elsewhere.
    Abandoned(String),
    /// The client disconnected or timed out, or the proxy stopped.
    Client(Failure),
    /// The response was truncated.
    Cut,
}

/// The context for relaying one response.
pub(super) struct ResponseRelay<'a> {
    pub(super) worker: &'a Worker,
    pub(super) timers: &'a Timers,
    pub(super) properties: &'a RequestProperties,
    pub(super) id: &'a RequestId,
    pub(super) account: &'a Account,
    pub(super) progress: &'a Progress,
    pub(super) picked: &'a Picked,
    /// When the endpoint was picked.
    pub(super) started: Instant,
    /// Whether the request may abandon this endpoint for another.
    pub(super) may_abandon: bool,
    /// The timeout for the response head.
    pub(super) limit: Duration,
    /// The time left until the client's deadline, if it set one.
    pub(super) time_left: Option<Duration>,
    /// Set if the response must be held until it is replicated.
    pub(super) write: Option<&'a Write<'a>>,
    pub(super) backlog: Backlog<'a>,
}

/// How a body is forwarded to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Delivery {
    keep: Keep,
    /// A close-delimited body is converted to chunks, so that the client can detect its end.
    in_chunks: bool,
}

/// The forwarding state derived from a final response head.
struct Head {
    body: Body,
    delivery: Delivery,
    is_reusable: bool,
    idle_max: Option<Duration>,
    client_closes: bool,
}

impl Head {
    /// Appends the trailers after the last chunk, if the client receives chunks.
    fn push_trailers(&mut self, buffer: &mut Buffer) {
        if self.delivery.keep == Keep::Chunks
            && let Some(trailers) = self.body.trailers()
        {
            buffer.push(&trailers);
        }
    }
}

/// The result of parsing a response head.
enum Step {
    /// A final response. The buffer holds its head and the body received so far.
    Final(Head),
    /// An interim response of this length, rewritten at the front of the buffer.
    Interim(usize),
    Switched(usize),
    Partial,
    /// A final response whose short body is incomplete. The buffer is unchanged.
    Short,
}

impl ResponseRelay<'_> {
    /// Relays the response from the endpoint to the client.
    pub(super) async fn relay(
        &self,
        endpoint: &mut ReadHalf<'_>,
        client: &mut impl Recipient,
    ) -> Result<Relayed, RelayError> {
        let mut buffer = self.worker.buffers.large();
        let mut begun = None;
        let mut awaits_body = self.write.is_some() && self.worker.response_gate.is_some();
        let mut head = loop {
            match self.read_head(&mut buffer, awaits_body)? {
                Step::Final(head) => break head,
                Step::Short => {
                    awaits_body = false;
                    let reading = self.read(endpoint, client, &mut buffer, None);
                    let read = Box::pin(tokio::time::timeout(BODY_WAIT, reading)).await;
                    read.unwrap_or(Ok(()))?;
                }
                Step::Partial => {
                    // The timeout covers the whole head, even if it arrives byte by byte.
                    begun = (!buffer.is_empty()).then(|| begun.unwrap_or(self.timers.now()));
                    self.read(endpoint, client, &mut buffer, begun).await?;
                }
                Step::Interim(length) => {
                    self.write(client, &buffer.bytes()[..length]).await?;
                    buffer.consume(length);
                }
                Step::Switched(mut length) => {
                    if self.may_hold() {
                        length += self.hold(endpoint, &mut buffer).await?;
                    }
                    self.write(client, &buffer.bytes()[..length]).await?;
                    buffer.consume(length);
                    return Ok(Relayed::Switched(buffer));
                }
            }
        };
        if !head.body.is_done() && endpoint.buffers_input() {
            let left = usize::try_from(head.body.left()).ok();
            let left = left
                .filter(|_| head.body.has_length())
                .unwrap_or(usize::MAX);
            self.backlog.set_behind(left.min(CONNECTOR_BYTES));
        }
        if self.may_hold() {
            if !head.body.is_done() {
                self.backlog.claim_anyway();
            }
            self.hold(endpoint, &mut buffer).await?;
            self.backlog.record_read(0);
        }
        self.progress.has_responded.set(true);
        self.write(client, buffer.bytes()).await?;
        if !head.body.is_done() {
            self.relay_body(endpoint, client, &mut head, buffer).await?;
        }
        Ok(Relayed::Whole {
            is_reusable: head.is_reusable,
            idle_max: head.idle_max,
            client_closes: head.client_closes,
        })
    }

    fn may_hold(&self) -> bool {
        self.write.is_some() || self.worker.response_gate.is_some()
    }

    /// The gate's wait for the bytes that have been read so far.
    fn ask_gate(&self, endpoint: &ReadHalf<'_>) -> Option<GateFuture<'_, Result<bool, String>>> {
        let gate = self.worker.response_gate.as_deref();
        let is_write = self.properties.options.is_write();
        (gate.filter(|_| endpoint.take_changes())?).hold(self.picked.id(), self.started, is_write)
    }

    /// Holds the head at the front of `buffer` until its changes are replicated. Returns the number of bytes added to it.
    async fn hold(
        &self,
        endpoint: &ReadHalf<'_>,
        buffer: &mut Buffer,
    ) -> Result<usize, RelayError> {
        const PENDING: &[u8] = b"Basic-Replication: pending\r\n";
        let (id, held) = (self.picked.id(), self.ask_gate(endpoint));
        if held.is_none() && self.write.is_none() {
            return Ok(0);
        }
        let started = SystemTime::now();
        let replicated = super::writes::replicated(self.timers, held, self.write, id).await;
        self.account.held.replace(Some(started..SystemTime::now()));
        if replicated.map_err(RelayError::Client)? {
            return Ok(0);
        }
        let status_line = buffer.bytes().iter().take_while(|byte| **byte != b'\n');
        buffer.insert(status_line.count() + 1, PENDING);
        Ok(PENDING.len())
    }

    /// Holds the end of a streamed body, because an app may change data after its head, as PHP saves its session.
    async fn hold_end(&self, endpoint: &ReadHalf<'_>) -> Result<(), RelayError> {
        let (id, held) = (self.picked.id(), self.ask_gate(endpoint));
        match super::writes::replicated(self.timers, held, None, id).await {
            Ok(_) => Ok(()),
            Err(_) => {
                self.worker.metrics.responses_cut.add_one();
                Err(RelayError::Cut)
            }
        }
    }

    /// Reads more of the response head. `begun` is when its first bytes arrived, if any have.
    async fn read(
        &self,
        endpoint: &mut ReadHalf<'_>,
        client: &mut impl Recipient,
        buffer: &mut Buffer,
        begun: Option<Instant>,
    ) -> Result<(), RelayError> {
        let since = |time| self.timers.now().saturating_duration_since(time);
        let own = self
            .limit
            .saturating_sub(begun.map_or(Duration::ZERO, since));
        let left = self.time_left;
        let left = left.map(|left| left.saturating_sub(since(self.started)));
        let limit = left.map_or(own, |left| left.min(own));
        let failed = |kind, error: String| Err(RelayError::Endpoint(kind, error));
        let route = self.properties.options.route();
        let failover = self.may_abandon.then_some(Failover {
            picked: self.picked,
            retry_stalled: route.is_some_and(|route| route.config.retry_stalled),
            budget: &self.worker.budget,
        });
        match self
            .read_upstream(limit, endpoint, client, failover, buffer)
            .await
        {
            Ok(1..) => Ok(()),
            Ok(0) => failed(FailureKind::Reset, "it closed the connection".to_owned()),
            Err(TransferError::Io(error)) => failed(FailureKind::Reset, error.to_string()),
            // The client's deadline expired, which is not the endpoint's fault.
            Err(TransferError::Overdue) if limit < own => {
                Err(RelayError::Client(Failure::Deadline))
            }
            Err(TransferError::Overdue) => {
                let limit = self.limit;
                failed(FailureKind::Timeout, format!("no response in {limit:?}"))
            }
            Err(error @ TransferError::Abandoned) => Err(RelayError::Abandoned(error.to_string())),
            Err(TransferError::ClientLeft) => Err(RelayError::Client(Failure::ClientLeft)),
            Err(TransferError::Exhausted) => Err(RelayError::Client(Failure::Exhausted)),
            Err(TransferError::Stopped) => Err(RelayError::Client(Failure::Stopped)),
        }
    }

    /// Reads once from the endpoint and returns the byte count, zero at EOF.
    fn read_upstream(
        &self,
        limit: Duration,
        endpoint: &mut ReadHalf<'_>,
        client: &mut impl Recipient,
        failover: Option<Failover<'_>>,
        buffer: &mut Buffer,
    ) -> impl Future<Output = Result<usize, TransferError>> {
        // While the client is still sending, the upload detects a disconnect.
        let client = self.progress.is_sent.get().then_some(client);
        transfer::read_upstream(self.timers, limit, endpoint, client, failover, buffer)
    }

    /// Writes to the client. A disconnect does not count as an endpoint failure.
    async fn write(&self, client: &mut impl Recipient, mut bytes: &[u8]) -> Result<(), RelayError> {
        let limit = self.worker.timeouts().body_idle;
        let all = bytes.len();
        let written = transfer::write_body(
            self.timers,
            Lane::Response,
            limit,
            client,
            &mut bytes,
            &self.backlog,
        )
        .await;
        let sent = self.account.bytes.get() + (all - bytes.len()) as u64;
        self.account.bytes.set(sent);
        written.map_err(|trouble| match trouble {
            TransferError::Stopped => RelayError::Client(Failure::Stopped),
            TransferError::Exhausted => {
                self.worker.metrics.responses_cut.add_one();
                RelayError::Cut
            }
            TransferError::Overdue
            | TransferError::ClientLeft
            | TransferError::Abandoned
            | TransferError::Io(_) => RelayError::Client(Failure::ClientLeft),
        })
    }

    /// Parses the head at the front of `buffer`, if complete, and replaces it with the rewritten one.
    fn read_head(&self, buffer: &mut Buffer, awaits_body: bool) -> Result<Step, RelayError> {
        let malformed = |error: String| RelayError::Endpoint(FailureKind::Malformed, error);
        if buffer.is_empty() {
            return Ok(Step::Partial);
        }
        let mut scratch = self.worker.scratch.borrow_mut();
        scratch.clear();
        let mut slots = HeaderSlots::new();
        let parsed = Response::parse(buffer.bytes(), &mut slots, self.properties.is_head)
            .map_err(|unfit| malformed(unfit.to_string()))?;
        let Some((response, end)) = parsed else {
            return Ok(Step::Partial);
        };
        match response.status {
            101 if !self.properties.asks_upgrade => {
                return Err(malformed(InvalidResponse::SwitchingProtocols.to_string()));
            }
            101 => {
                self.account.status.set(101);
                self.record_response(101);
                headers::write_interim(&mut scratch, &response);
                buffer.replace_front(end, &scratch);
                return Ok(Step::Switched(scratch.len()));
            }
            100..=199 => {
                // The proxy already sent its own `100 Continue` when it needed the body.
                if response.status != 100 && !self.properties.is_http10 {
                    headers::write_interim(&mut scratch, &response);
                }
                buffer.replace_front(end, &scratch);
                return Ok(Step::Interim(scratch.len()));
            }
            _ => {}
        }
        if awaits_body
            && let Framing::Length(length @ ..=SHORT_BODY_MAX) = response.framing
            && ((buffer.len() - end) as u64) < length
        {
            return Ok(Step::Short);
        }
        let mut head = self.write_head(&response, &mut scratch);
        let framing = response.framing;
        let status = response.status;
        self.account.status.set(status);
        // Validate the body received so far before committing to this response.
        let bytes = &mut buffer.bytes_mut()[end..];
        let behind = bytes.len();
        let taken = head
            .body
            .take(bytes, head.delivery.keep)
            .map_err(|refusal| malformed(refusal.to_string()))?;
        self.record_response(status);
        // Extra bytes after the response make the connection unusable.
        head.is_reusable &= taken.consumed == behind;
        buffer.truncate(end + taken.kept);
        head.push_trailers(buffer);
        if framing == Framing::UntilEnd && head.delivery.in_chunks && taken.kept > 0 {
            headers::write_chunk_size(&mut scratch, taken.kept);
            buffer.push(b"\r\n");
        }
        buffer.replace_front(end, &scratch);
        Ok(Step::Final(head))
    }

    /// Records a response, including a protocol switch.
    fn record_response(&self, status: u16) {
        let (now, options) = (Instant::now(), &self.properties.options);
        self.progress.responded.set(Some(now));
        self.worker
            .record_response(now, self.picked, self.started, options, status);
    }

    /// Writes the rewritten head and returns how to forward the body.
    fn write_head(&self, response: &Response<'_, '_>, out: &mut Vec<u8>) -> Head {
        let is_http10 = self.properties.is_http10;
        let ends_visibly = !is_http10 || matches!(response.framing, Framing::Length(_));
        let client_closes = self.properties.closes
            || !ends_visibly
            || !self.progress.is_sent.get()
            || self.worker.sweep.lifecycle() != Lifecycle::Serving;
        let reply = Reply {
            is_http10,
            closes: client_closes,
            node: self.picked.id().as_str(),
            affinity: self
                .worker
                .guide
                .move_to(self.picked.id(), &self.properties.options),
            request_id: self.id,
            date: &self.worker.date.borrow(),
        };
        headers::write_response(out, response, &reply);
        Head {
            body: Body::behind(&response.fields, response.framing),
            delivery: Delivery {
                keep: if is_http10 { Keep::Data } else { Keep::Chunks },
                in_chunks: response.framing == Framing::UntilEnd && !is_http10,
            },
            is_reusable: response.keeps_alive(),
            idle_max: response.idle_max(),
            client_closes,
        }
    }

    /// Streams the rest of the body. The contents of `buffer` have already been written.
    async fn relay_body(
        &self,
        endpoint: &mut ReadHalf<'_>,
        client: &mut impl Recipient,
        head: &mut Head,
        mut buffer: Buffer,
    ) -> Result<(), RelayError> {
        let limit = self.worker.timeouts().body_idle;
        while !head.body.is_done() {
            buffer.consume(buffer.len());
            match self
                .read_upstream(limit, endpoint, client, None, &mut buffer)
                .await
            {
                Ok(0) if head.body.may_end() => {
                    self.hold_end(endpoint).await?;
                    if head.delivery.in_chunks {
                        self.write(client, b"0\r\n\r\n").await?;
                    }
                    return Ok(());
                }
                Ok(0) => return Err(self.cut("it closed the connection")),
                Ok(read @ 1..) => {
                    self.backlog.record_read(read);
                    self.picked.record_transfer(self.started);
                }
                Err(TransferError::Stopped) => return Err(RelayError::Client(Failure::Stopped)),
                Err(TransferError::ClientLeft) => {
                    return Err(RelayError::Client(Failure::ClientLeft));
                }
                Err(TransferError::Overdue) => return Err(self.cut("read timed out")),
                Err(error) => return Err(self.cut(&error.to_string())),
            }
            let behind = buffer.len();
            let taken = match head.body.take(buffer.bytes_mut(), head.delivery.keep) {
                Ok(taken) => taken,
                Err(refusal) => return Err(self.cut(&refusal.to_string())),
            };
            head.is_reusable &= taken.consumed == behind;
            buffer.truncate(taken.kept);
            head.push_trailers(&mut buffer);
            if head.delivery.in_chunks {
                buffer.push(b"\r\n");
                let mut scratch = self.worker.scratch.borrow_mut();
                scratch.clear();
                headers::write_chunk_size(&mut scratch, taken.kept);
                buffer.replace_front(0, &scratch);
            }
            if head.body.is_done() {
                self.hold_end(endpoint).await?;
            }
            self.write(client, buffer.bytes()).await?;
        }
        Ok(())
    }

    fn cut(&self, error: &str) -> RelayError {
        let outcome = Outcome::Failed(FailureKind::CutShort, error);
        self.worker
            .balancer
            .record(Instant::now(), self.picked, outcome);
        self.worker.metrics.responses_cut.add_one();
        RelayError::Cut
    }
}
