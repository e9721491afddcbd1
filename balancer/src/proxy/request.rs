//! A client request, prepared for forwarding.
//!
//! Parsing the client's buffer produces a [`ClientRequest`]. It leaves the rewritten head at the
//! front of the same buffer, followed by the body received so far. Nothing here waits. A malformed
//! or ambiguous head or body is an error.
//!
//! Each connection reuses one value for all its requests, to avoid moves.

use std::time::{Duration, Instant};

use super::buffer::Buffer;
use super::headers::{Client, Hop};
use super::request_options::{RequestOptions, RequestPolicy};
use super::site::SiteResponse;
use super::trace::{Randoms, RequestId};
use crate::error_page::is_page_load;
use crate::http1::{
    Body, BodyRefusal, Field, Framing, HEAD_BYTES_MAX, HeadRefusal, HeaderSlots, Keep, Request,
    encode_target,
};
use crate::spans::RequestSpan;

/// Bytes that a body of known length must deliver within each idle timeout.
const PACE: u64 = 500;

/// A request whose rewritten head is at the front of its buffer. The default is an empty placeholder.
#[derive(Default)]
pub(super) struct ClientRequest {
    pub(super) properties: RequestProperties,
    pub(super) payload: Payload,
}

/// The properties of a request that affect forwarding.
#[derive(Default)]
pub(super) struct RequestProperties {
    pub(super) is_http10: bool,
    /// It is a HEAD: the response has no body.
    pub(super) is_head: bool,
    /// It is idempotent, and therefore safe to retry.
    pub(super) is_idempotent: bool,
    /// It has passed this proxy before.
    pub(super) is_loop: bool,
    /// It comes from a browser, which gets errors as HTML.
    pub(super) prefers_html: bool,
    pub(super) options: RequestOptions,
    /// It asks the endpoint for a protocol upgrade.
    pub(super) asks_upgrade: bool,
    /// The client wants the connection closed after this request.
    pub(super) closes: bool,
    /// Set if the request is not forwarded.
    pub(super) site_response: Option<Box<SiteResponse>>,
}

/// The position of a request's bytes in its buffer, and the state of its body.
#[derive(Default)]
pub(super) struct Payload {
    /// The client waits for `100 Continue` before sending its body.
    pub(super) awaits_continue: bool,
    body: Body,
    /// The length of the head.
    head: usize,
    /// Bytes at the front of the buffer that go to the endpoint.
    ready: usize,
    /// The offset of the first unparsed byte in the buffer.
    seen: usize,
    /// When the current [`PACE`] period began, and how much of the body remained then.
    paced: Option<(Instant, u64)>,
}

impl ClientRequest {
    /// Parses the request at the front of `buffer` into `self`. Returns false if its head is
    /// incomplete. Sets `id` to the request's id, and calls `note` with the original request.
    pub(super) fn take(
        &mut self,
        (buffer, scratch): (&mut Buffer, &mut Vec<u8>),
        (hop, guide): (&Hop, &RequestPolicy),
        client: &Client,
        randoms: Randoms,
        id: &mut RequestId,
        note: impl FnOnce(&Request<'_, '_>),
    ) -> Result<bool, HeadRefusal> {
        let mut slots = HeaderSlots::new();
        let (request, end) = match Request::parse(buffer.bytes(), &mut slots) {
            Ok(Some(parsed)) => parsed,
            Ok(None) => return Ok(false),
            Err(refusal) => {
                let (end, encoded) = encode_target(buffer.bytes()).ok_or(refusal)?;
                buffer.replace_front(end, encoded.as_bytes());
                return self.take((buffer, scratch), (hop, guide), client, randoms, id, note);
            }
        };
        note(&request);
        let fields = &request.fields;
        let upgrade = upgrade(&request);
        scratch.clear();
        hop.write_request(scratch, &request, client, upgrade, randoms, id);
        let options = guide.options(&request, hop.key(client, fields));
        self.properties = RequestProperties {
            is_http10: request.is_http10,
            is_head: request.method == "HEAD",
            is_idempotent: guide.is_idempotent(&request, &options),
            is_loop: fields.has(Field::Via) && hop.has_seen(fields),
            prefers_html: is_page_load(&request),
            options,
            asks_upgrade: upgrade.is_some(),
            closes: if request.is_http10 {
                !fields.has_connection_option("keep-alive")
            } else {
                fields.has(Field::Connection) && fields.has_connection_option("close")
            },
            site_response: None,
        };
        self.payload = Payload {
            awaits_continue: !request.is_http10
                && fields.has(Field::Expect)
                && fields
                    .values(Field::Expect)
                    .any(|value| value.eq_ignore_ascii_case(b"100-continue")),
            body: Body::behind(fields, request.framing),
            head: scratch.len(),
            ready: scratch.len(),
            seen: scratch.len(),
            paced: None,
        };
        buffer.replace_front(end, scratch);
        Ok(true)
    }
}

impl Payload {
    /// Parses newly received bytes and appends the body's to the ready part.
    pub(super) fn take(&mut self, buffer: &mut Buffer) -> Result<(), BodyRefusal> {
        let bytes = buffer.bytes_mut();
        let taken = self.body.take(&mut bytes[self.seen..], Keep::Chunks)?;
        if self.ready != self.seen {
            bytes.copy_within(self.seen..self.seen + taken.kept, self.ready);
        }
        self.ready += taken.kept;
        self.seen += taken.consumed;
        if let Some(trailers) = self.body.trailers() {
            buffer.insert(self.ready, &trailers);
            self.ready += trailers.len();
            self.seen += trailers.len();
        }
        Ok(())
    }

    /// The state for receiving the rest of an incomplete body into another buffer.
    pub(super) fn rest(&self) -> Self {
        Self {
            body: self.body.clone(),
            ..Self::default()
        }
    }

    /// Whether the whole body has arrived.
    pub(super) fn is_whole(&self) -> bool {
        self.body.is_done()
    }

    /// Whether buffering the whole body takes more than `bytes_max`, including framing such as
    /// chunk extensions.
    pub(super) fn is_longer_than(&self, bytes_max: usize) -> bool {
        let here = self.seen.saturating_sub(self.head) as u64;
        here.saturating_add(self.body.left()) > bytes_max as u64
    }

    /// Updates `Basic-Timeout` to the remaining time, if the client sent that header.
    pub(super) fn set_time_left(&mut self, buffer: &mut Buffer, left: Duration) {
        const NAME: &[u8] = b"Basic-Timeout:";
        let mut place = 0;
        for line in buffer.bytes()[..self.head].split_inclusive(|byte| *byte == b'\n') {
            let name = line.get(..NAME.len()).unwrap_or_default();
            if name.eq_ignore_ascii_case(NAME) {
                let length = line.len();
                let header_line = format!("Basic-Timeout: {:.3}\r\n", left.as_secs_f64());
                let front = [&buffer.bytes()[..place], header_line.as_bytes()].concat();
                buffer.replace_front(place + length, &front);
                for end in [&mut self.head, &mut self.ready, &mut self.seen] {
                    *end = *end + header_line.len() - length;
                }
                return;
            }
            place += line.len();
        }
    }

    /// Makes `span` the parent in a head that has just been taken. A new trace drops the client's `tracestate`.
    #[cold]
    pub(super) fn set_traceparent(&mut self, buffer: &mut Buffer, span: &RequestSpan) {
        let mut head = Vec::with_capacity(self.head);
        for line in
            buffer.bytes()[..self.head - b"\r\n".len()].split_inclusive(|byte| *byte == b'\n')
        {
            let is = |name: &[u8]| {
                line.get(..name.len())
                    .is_some_and(|start| start.eq_ignore_ascii_case(name))
            };
            if !(is(b"traceparent:") || (span.parent == 0 && is(b"tracestate:"))) {
                head.extend_from_slice(line);
            }
        }
        head.extend_from_slice(format!("traceparent: {}\r\n\r\n", span.context).as_bytes());
        buffer.replace_front(self.head, &head);
        [self.head, self.ready, self.seen] = [head.len(); 3];
    }

    /// The time left at `now` for the next part of the body, given the idle timeout `limit`.
    pub(super) fn timers(&mut self, now: Instant, limit: Duration) -> Duration {
        let left = self.body.left();
        // A body without a length may be an interactive stream, so it has no minimum rate.
        let drips = |(_, before): &(_, u64)| self.body.has_length() && before - left < PACE;
        let (since, before) = self.paced.filter(drips).unwrap_or((now, left));
        self.paced = Some((since, before));
        limit.saturating_sub(now.saturating_duration_since(since))
    }

    /// The part of `buffer` that goes to the endpoint.
    pub(super) fn ready<'b>(&self, buffer: &'b Buffer) -> &'b [u8] {
        &buffer.bytes()[..self.ready]
    }

    /// Discards the ready bytes after they have been sent.
    pub(super) fn sent(&mut self, buffer: &mut Buffer) {
        buffer.consume(self.seen);
        (self.ready, self.seen) = (0, 0);
    }
}

/// Decides when to try parsing a head, so that one that arrives byte by byte is not reparsed for each byte.
#[derive(Debug, Default)]
pub(super) struct HeadDetector {
    /// The number of buffered bytes already scanned.
    seen: usize,
}

impl HeadDetector {
    /// Whether the head at the front of `buffer` may now be complete.
    pub(super) fn may_be_complete(&mut self, buffer: &mut Buffer) -> bool {
        // RFC 9112, 2.2: empty lines before a request line are to be ignored.
        while buffer.bytes().starts_with(b"\r\n") {
            buffer.consume(2);
            self.seen = 0;
        }
        let seen = std::mem::replace(&mut self.seen, buffer.len());
        let has_line_end = || {
            buffer
                .bytes()
                .get(seen..)
                .is_some_and(|new| new.contains(&b'\n'))
        };
        // Without a new line ending the head cannot be complete, but it can become too long.
        let is_worth_it = seen == 0 || has_line_end() || buffer.len() > HEAD_BYTES_MAX;
        // A CR alone may be half of an empty line.
        is_worth_it && buffer.bytes() != b"\r"
    }
}

/// The protocol that the client asks to upgrade to, if the upgrade may be forwarded.
///
/// HTTP/2 is excluded, because its requests would then bypass this proxy. Upgrades with a body or
/// with several protocols are also excluded, since they are not needed in practice.
fn upgrade<'b>(request: &Request<'_, 'b>) -> Option<&'b [u8]> {
    let fields = &request.fields;
    if !fields.has(Field::Upgrade) || request.is_http10 || request.framing != Framing::Length(0) {
        return None;
    }
    let protocol = fields.only(Field::Upgrade)?;
    let is_one = !protocol.is_empty() && !protocol.contains(&b',');
    let is_http = protocol.to_ascii_lowercase().starts_with(b"h2")
        || protocol.to_ascii_lowercase().starts_with(b"http");
    let is_allowed = is_one && !is_http && matches!(request.method, "GET" | "POST");
    (is_allowed && fields.has_connection_option("upgrade")).then_some(protocol)
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;
    use crate::proxy::buffer::Buffers;
    use crate::proxy::headers::Protocols;

    const RANDOMS: Randoms = Randoms { trace: 1 };

    fn take(client_request: &mut ClientRequest, buffer: &mut Buffer) -> Result<bool, HeadRefusal> {
        let (hop, guide) = (Hop::new("n1", Vec::new()), RequestPolicy::default());
        let client = hop.client("127.0.0.1".parse().unwrap(), Protocols::default());
        let id = &mut RequestId::default();
        let scratch = &mut Vec::new();
        client_request.take(
            (buffer, scratch),
            (&hop, &guide),
            &client,
            RANDOMS,
            id,
            |_| {},
        )
    }

    fn properties(head: &str) -> RequestProperties {
        let mut buffer = Rc::new(Buffers::default()).small();
        buffer.push(head.as_bytes());
        let mut client_request = ClientRequest::default();
        assert!(take(&mut client_request, &mut buffer).unwrap());
        client_request.properties
    }

    #[test]
    fn a_request_that_comes_in_pieces_is_ready_whole_and_the_next_one_stays() {
        let sent = "POST /a HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n\
                    3;x=y\r\nabc\r\n0\r\nX: y\r\n\r\nGET / HTTP/1.1\r\n";
        for piece in 1..sent.len() {
            let mut buffer = Rc::new(Buffers::default()).small();
            let (mut client_request, mut is_taken) = (ClientRequest::default(), false);
            for part in sent.as_bytes().chunks(piece) {
                buffer.push(part);
                is_taken = is_taken || take(&mut client_request, &mut buffer).unwrap();
                if is_taken {
                    client_request.payload.take(&mut buffer).unwrap();
                }
            }
            let mut payload = client_request.payload;
            assert!(payload.is_whole());
            let ready = str::from_utf8(payload.ready(&buffer)).unwrap();
            assert!(
                ready.starts_with("POST /a HTTP/1.1\r\nHost: a\r\n"),
                "{ready}"
            );
            assert!(
                ready.ends_with("\r\n\r\n3\r\nabc\r\n0\r\nX: y\r\n\r\n"),
                "{ready}"
            );
            payload.sent(&mut buffer);
            assert_eq!(buffer.bytes(), b"GET / HTTP/1.1\r\n", "pieces of {piece}");
        }
    }

    #[test]
    fn chunk_framing_counts_towards_the_buffered_size() {
        let mut buffer = Rc::new(Buffers::default()).small();
        buffer.push(b"PUT / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n");
        let mut client_request = ClientRequest::default();
        assert!(take(&mut client_request, &mut buffer).unwrap());
        let chunk = format!("1;{}\r\na\r\n", "x".repeat(500));
        for held in 1..10 {
            buffer.push(chunk.as_bytes());
            client_request.payload.take(&mut buffer).unwrap();
            assert!(client_request.payload.is_longer_than(500 * held), "{held}");
            assert!(!client_request.payload.is_longer_than(600 * held), "{held}");
        }
    }

    #[test]
    fn a_slow_body_of_known_length_times_out() {
        let (begin, limit) = (Instant::now(), Duration::from_secs(60));
        for (framing, piece, left) in [
            ("Content-Length: 9000", "x".repeat(499), limit / 2),
            ("Content-Length: 9000", "x".repeat(500), limit),
            ("Transfer-Encoding: chunked", "1\r\nx\r\n".into(), limit),
        ] {
            let mut buffer = Rc::new(Buffers::default()).small();
            buffer.push(format!("PUT / HTTP/1.1\r\nHost: a\r\n{framing}\r\n\r\n").as_bytes());
            let mut client_request = ClientRequest::default();
            assert!(take(&mut client_request, &mut buffer).unwrap());
            assert_eq!(client_request.payload.timers(begin, limit), limit);
            buffer.push(piece.as_bytes());
            client_request.payload.take(&mut buffer).unwrap();
            let later = client_request.payload.timers(begin + limit / 2, limit);
            assert_eq!(later, left, "{framing}, {} bytes", piece.len());
        }
    }

    #[test]
    fn keep_alive_depends_on_the_version() {
        let closes = |head: &str| properties(&format!("GET / {head}\r\nHost: a\r\n\r\n")).closes;
        assert!(!closes("HTTP/1.1"));
        assert!(closes("HTTP/1.1\r\nConnection: x, Close"));
        assert!(closes("HTTP/1.0"));
        assert!(!closes("HTTP/1.0\r\nConnection: Keep-Alive"));
    }

    #[test]
    fn an_upgrade_is_passed_on_where_it_cannot_do_harm() {
        let asks = |method: &str, lines: &str| {
            properties(&format!("{method} / HTTP/1.1\r\nHost: a\r\n{lines}\r\n")).asks_upgrade
        };
        let websocket = "Connection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n";
        assert!(asks("GET", websocket));
        assert!(asks("POST", websocket));
        assert!(!asks("HEAD", websocket));
        assert!(!asks("GET", "Upgrade: websocket\r\n"));
        assert!(!asks("GET", &format!("{websocket}Content-Length: 1\r\n")));
        for protocol in ["h2c", "H2C", "HTTP/2.0", "websocket, h2c", ""] {
            let lines = format!("Connection: upgrade\r\nUpgrade: {protocol}\r\n");
            assert!(!asks("GET", &lines), "{protocol}");
        }
    }
}
