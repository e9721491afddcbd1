//! Properties of forwarded messages, for any input. See `crate::fuzzing`.

mod leading;

use std::rc::Rc;

use super::buffer::{Buffer, Buffers};
use super::headers::{self, Hop, Protocols, Reply};
use super::request::{ClientRequest, HeadDetector};
use super::request_options::RequestPolicy;
use super::trace::{Randoms, RequestId};
use crate::http1::{Body, Field, Framing, HeaderSlots, Keep, Request, Response};
use crate::http1::{HEAD_BYTES_MAX, HEADERS_MAX, TARGET_BYTES_MAX, encode_target, percent_encode};

pub use leading::leading;

/// The parts of a message that forwarding must preserve.
#[derive(Debug, PartialEq, Eq)]
struct Message {
    first: String,
    data: Vec<u8>,
}

/// Checks client input; the first byte sets the piece length. Every forwarded request must parse as
/// exactly one request with the same meaning, however the input is split.
///
/// # Panics
/// If the property is violated.
pub fn request(input: &[u8]) {
    let Some((&piece, bytes)) = input.split_first() else {
        return;
    };
    let passed = pass_on(bytes, bytes.len());
    assert_eq!(pass_on(bytes, piece.into()), passed, "in pieces of {piece}");
    let mut rest = bytes;
    for passed in passed {
        let (sent, behind) = read_request(rest).expect("what was passed on had been sent");
        rest = behind;
        if exceeds_limits(&passed) {
            continue;
        }
        let (again, end) = read_request(&passed).expect("what was passed on is a request");
        assert!(end.is_empty(), "and nothing besides");
        assert_eq!(again, sent);
    }
}

/// Whether added headers or percent-encoding may have pushed a head over the parser's limits.
fn exceeds_limits(message: &[u8]) -> bool {
    let lines = message.iter().filter(|byte| **byte == b'\n').count();
    let first = message.iter().position(|byte| *byte == b'\n');
    lines > HEADERS_MAX
        || message.len() > HEAD_BYTES_MAX
        || first.is_some_and(|length| length > TARGET_BYTES_MAX)
}

/// The requests in `bytes`, as forwarded to endpoints.
fn pass_on(bytes: &[u8], piece: usize) -> Vec<Vec<u8>> {
    let (hop, guide) = (Hop::new("n1", Vec::new()), RequestPolicy::default());
    let client = hop.client([192, 0, 2, 7].into(), Protocols::default());
    let randoms = Randoms { trace: 1 };
    let (mut id, mut scratch) = (RequestId::default(), Vec::new());
    let mut buffer: Buffer = Rc::new(Buffers::default()).small();
    let mut detector = HeadDetector::default();
    let (mut client_request, mut is_taken) = (ClientRequest::default(), false);
    let mut passed = Vec::new();
    for part in bytes.chunks(piece.max(1)) {
        buffer.push(part);
        loop {
            if !is_taken && detector.may_be_complete(&mut buffer) {
                let taken = client_request.take(
                    (&mut buffer, &mut scratch),
                    (&hop, &guide),
                    &client,
                    randoms,
                    &mut id,
                    |_| {},
                );
                match taken {
                    Ok(taken) => is_taken = taken,
                    Err(_) => return passed,
                }
            }
            if !is_taken {
                break;
            }
            let payload = &mut client_request.payload;
            if payload.take(&mut buffer).is_err() {
                return passed;
            }
            if !payload.is_whole() {
                break;
            }
            passed.push(payload.ready(&buffer).to_vec());
            payload.sent(&mut buffer);
            (is_taken, detector) = (false, HeadDetector::default());
        }
    }
    passed
}

/// Parses the request at the front of `bytes` and returns it with the rest. `None` if it is
/// incomplete or invalid.
fn read_request(mut bytes: &[u8]) -> Option<(Message, &[u8])> {
    while let Some(rest) = bytes.strip_prefix(b"\r\n") {
        bytes = rest;
    }
    if let Some((end, encoded)) = encode_target(bytes) {
        let encoded = [encoded.as_bytes(), &bytes[end..]].concat();
        let (message, behind) = read_request(&encoded)?;
        return Some((message, &bytes[bytes.len() - behind.len()..]));
    }
    let mut slots = HeaderSlots::new();
    let (request, end) = Request::parse(bytes, &mut slots).ok()??;
    let slash = if request.target.starts_with('?') {
        "/"
    } else {
        ""
    };
    let host = String::from_utf8_lossy(request.host);
    let first = format!(
        "{} {slash}{} at {host}",
        request.method,
        percent_encode(request.target.as_bytes())
    );
    let (data, behind) = read_body(request.framing, &bytes[end..])?;
    Some((Message { first, data }, behind))
}

/// Returns the data of the body at the front of `bytes`, and the rest.
fn read_body(framing: Framing, bytes: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    read_body_in(bytes.len(), framing, bytes)
}

/// Like `read_body`, with the input split into pieces.
fn read_body_in(piece: usize, framing: Framing, bytes: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut body = Body::new(framing);
    let (mut data, mut consumed) = (Vec::new(), 0);
    for part in bytes.chunks(piece.max(1)) {
        let mut part = part.to_vec();
        let taken = body.take(&mut part, Keep::Data).ok()?;
        data.extend_from_slice(&part[..taken.kept]);
        consumed += taken.consumed;
    }
    body.may_end().then(|| (data, &bytes[consumed..]))
}

/// The status, framing and data of a valid response that arrives in pieces of `piece` bytes.
fn read_response(piece: usize, bytes: &[u8], is_to_head: bool) -> Option<(u16, Framing, Vec<u8>)> {
    let mut has_come = 0;
    while has_come < bytes.len() {
        has_come = bytes.len().min(has_come + piece.max(1));
        let mut slots = HeaderSlots::new();
        let parsed = Response::parse(&bytes[..has_come], &mut slots, is_to_head);
        if let Some((response, end)) = parsed.ok()? {
            let (data, _) = read_body_in(piece, response.framing, &bytes[end..])?;
            return Some((response.status, response.framing, data));
        }
    }
    None
}

/// Checks endpoint output; the first byte sets the kind of request and the piece length. A
/// forwarded response must parse with the same meaning for the client, however the input is split.
///
/// # Panics
/// If the property is violated.
pub fn response(input: &[u8]) {
    let Some((&asked, bytes)) = input.split_first() else {
        return;
    };
    let (is_head, is_http10) = (asked & 1 != 0, asked & 2 != 0);
    let piece = usize::from(asked >> 3) + 1;
    let whole = read_response(bytes.len(), bytes, is_head);
    let in_pieces = read_response(piece, bytes, is_head);
    assert_eq!(in_pieces, whole, "in pieces of {piece}");
    let mut slots = HeaderSlots::new();
    let Ok(Some((response, end))) = Response::parse(bytes, &mut slots, is_head) else {
        return;
    };
    if response.status < 200 {
        return;
    }
    let Some((data, _)) = read_body(response.framing, &bytes[end..]) else {
        return;
    };
    let mut passed = Vec::new();
    let reply = Reply {
        is_http10,
        closes: asked & 4 != 0,
        node: "n1",
        affinity: None,
        request_id: &RequestId::default(),
        date: b"Thu, 01 Jan 1970 00:00:00 GMT",
    };
    headers::write_response(&mut passed, &response, &reply);
    if exceeds_limits(&passed) {
        return;
    }
    let mut slots = HeaderSlots::new();
    let again = Response::parse(&passed, &mut slots, is_head);
    let (again, end) = again.expect("it is a response").expect("a whole one");
    assert_eq!(end, passed.len(), "and nothing besides");
    assert_eq!(
        (again.status, again.reason),
        (response.status, response.reason)
    );
    assert_eq!(
        again.length,
        response.length.filter(|_| response.status != 204)
    );
    assert_eq!(again.is_http10, is_http10);
    for field in [Field::HopByHop, Field::KeepAlive, Field::Te, Field::Upgrade] {
        assert!(!again.fields.has(field), "{field:?} is of one hop");
    }
    match (response.framing, again.framing) {
        (Framing::Length(length), same) => assert_eq!(same, Framing::Length(length)),
        (_, Framing::Chunked) => assert!(!is_http10),
        (_, Framing::UntilEnd) => assert!(is_http10),
        (_, Framing::Length(length)) => panic!("{length} bytes of {}", data.len()),
    }
}
