//! Converts message heads between HTTP/2 and HTTP/1.
//!
//! Validation and rewriting exist only for HTTP/1 (`http1/`, `headers.rs`). Incoming HTTP/2 heads
//! are therefore first serialized as HTTP/1, and outgoing ones are parsed from the rewritten form.
//! Conversion does not validate; the parser rejects ambiguous heads.

use http::header::{COOKIE, HOST};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, request, response};

use crate::http1::{self, Field, Fields, Framing, HeaderSlots, InvalidResponse, Request, Response};

/// Maximum size of a head in bytes, for requests and responses.
#[expect(clippy::cast_possible_truncation, reason = "it is 64 KiB")]
pub(super) const HEAD_BYTES_MAX: u32 = http1::HEAD_BYTES_MAX as u32;

/// Serializes a request head as HTTP/1. `in_chunks` declares a chunked body.
pub(super) fn of_request(parts: &request::Parts, in_chunks: bool) -> Vec<u8> {
    let mut head = Vec::new();
    let out = &mut head;
    let authority = parts
        .uri
        .authority()
        .map_or("", |authority| authority.as_str());
    let target = match parts.uri.path_and_query() {
        Some(target) if parts.method != Method::CONNECT => target.as_str(),
        _ => authority,
    };
    write(out, &[parts.method.as_str(), " ", target, " HTTP/1.1\r\n"]);
    let is_present = |name: &HeaderName, value: &HeaderValue| {
        // If `Host` differs from the authority, both are written and the parser rejects the request.
        *name == HOST && value.as_bytes().eq_ignore_ascii_case(authority.as_bytes())
    };
    if !authority.is_empty() {
        write(out, &["host: ", authority, "\r\n"]);
    }
    let fields = parts
        .headers
        .iter()
        .filter(|(name, value)| *name != COOKIE && !is_present(name, value));
    write_fields(out, fields);
    // HTTP/2 may split cookies into several fields; HTTP/1 needs one (RFC 9113, 8.2.3).
    let cookies = parts
        .headers
        .get_all(COOKIE)
        .iter()
        .map(HeaderValue::as_bytes);
    let cookies = cookies.collect::<Vec<_>>().join(&b"; "[..]);
    if !cookies.is_empty() {
        out.extend_from_slice(b"cookie: ");
        out.extend_from_slice(&cookies);
        out.extend_from_slice(b"\r\n");
    }
    if in_chunks {
        out.extend_from_slice(b"transfer-encoding: chunked\r\n");
    }
    out.extend_from_slice(b"\r\n");
    head
}

/// Serializes a response head as HTTP/1.
pub(super) fn of_response(parts: &response::Parts) -> Vec<u8> {
    let mut head = Vec::new();
    write(&mut head, &["HTTP/1.1 ", parts.status.as_str(), " \r\n"]);
    write_fields(&mut head, parts.headers.iter());
    head.extend_from_slice(b"\r\n");
    head
}

/// Writes fields, each on its line.
pub(super) fn write_fields<'a>(
    out: &mut Vec<u8>,
    fields: impl Iterator<Item = (&'a HeaderName, &'a HeaderValue)>,
) {
    for (name, value) in fields {
        out.extend_from_slice(name.as_str().as_bytes());
        out.extend_from_slice(b": ");
        out.extend_from_slice(value.as_bytes());
        out.extend_from_slice(b"\r\n");
    }
}

fn write(out: &mut Vec<u8>, parts: &[&str]) {
    for part in parts {
        out.extend_from_slice(part.as_bytes());
    }
}

/// A response head for a client.
pub(super) struct ResponseHead {
    pub(super) response: http::Response<()>,
    /// The framing of its body.
    pub(super) framing: Framing,
    /// Its length in bytes.
    pub(super) end: usize,
}

/// Parses the response head at the front of `bytes`. `None` if it is incomplete.
pub(super) fn read_response(
    bytes: &[u8],
    is_to_head: bool,
) -> Result<Option<ResponseHead>, InvalidResponse> {
    let mut slots = HeaderSlots::new();
    let Some((head, end)) = Response::parse(bytes, &mut slots, is_to_head)? else {
        return Ok(None);
    };
    let mut response = http::Response::new(());
    *response.status_mut() =
        StatusCode::from_u16(head.status).map_err(|_| InvalidResponse::Malformed)?;
    *response.headers_mut() = header_map(&head.fields);
    let framing = head.framing;
    Ok(Some(ResponseHead {
        response,
        framing,
        end,
    }))
}

/// Parses the request head at the front of `bytes` for an HTTP/2 endpoint. `None` if it is
/// incomplete or invalid.
pub(super) fn read_request(bytes: &[u8]) -> Option<request::Parts> {
    let mut slots = HeaderSlots::new();
    let (head, _) = Request::parse(bytes, &mut slots).ok()??;
    let uri = Uri::builder()
        .scheme("http")
        .authority(head.host)
        .path_and_query(head.target);
    let request = http::Request::builder()
        .method(head.method)
        .uri(uri.build().ok()?);
    let (mut parts, ()) = request.body(()).ok()?.into_parts();
    parts.headers = header_map(&head.fields);
    Some(parts)
}

/// Parses the trailer lines returned by [`http1::Body::trailers`].
pub(super) fn read_trailers(lines: &[u8]) -> HeaderMap {
    let lines = lines.split(|byte| *byte == b'\n');
    let fields = lines.filter_map(|line| {
        let colon = line.iter().position(|byte| *byte == b':')?;
        let (name, value) = (&line[..colon], line[colon + 1..].trim_ascii());
        Some((
            HeaderName::from_bytes(name).ok()?,
            HeaderValue::from_bytes(value).ok()?,
        ))
    });
    fields.collect()
}

/// The fields of a head, except those that HTTP/2 forbids or expresses differently (RFC 9113, 8.2.2).
fn header_map(fields: &Fields<'_, '_>) -> HeaderMap {
    let mut map = HeaderMap::new();
    for (field, line) in fields.iter() {
        let is_framing = matches!(
            field,
            Field::Connection
                | Field::HopByHop
                | Field::KeepAlive
                | Field::Host
                | Field::Te
                | Field::TransferEncoding
                | Field::Upgrade
        );
        // These accept the same characters as the HTTP/1 parser.
        let name = HeaderName::from_bytes(line.name.as_bytes());
        let value = HeaderValue::from_bytes(line.value);
        if let (false, Ok(name), Ok(value)) = (is_framing, name, value) {
            map.append(name, value);
        }
    }
    map
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// No HTTP/2 head converts to several HTTP/1 heads or to a different one.
        #[test]
        fn a_head_is_one_head_with_the_same_fields(
            target in "/[!-~]{0,20}",
            authority in "[a-z0-9.:@_-]{1,10}",
            fields in prop::collection::vec(("[a-z0-9!#$%&'*+.^_`|~-]{1,12}", "[ -~\u{e9}\t]{0,12}"), 0..20),
        ) {
            let uri = Uri::builder().scheme("http").authority(&*authority).path_and_query(&*target);
            let (Ok(uri), fields) = (uri.build(), fields) else {
                return Ok(());
            };
            let mut request = http::Request::get(uri.clone());
            for (name, value) in &fields {
                request = request.header(name, value.as_bytes());
            }
            let (parts, ()) = request.body(()).unwrap().into_parts();
            let head = of_request(&parts, false);
            let mut slots = HeaderSlots::new();
            let Ok(parsed) = Request::parse(&head, &mut slots) else {
                return Ok(());
            };
            let (request, end) = parsed.expect("a whole head");
            prop_assert_eq!(end, head.len());
            prop_assert_eq!(Some(request.target), uri.path_and_query().map(|target| target.as_str()));
            prop_assert_eq!(request.host, uri.authority().unwrap().as_str().as_bytes());
            let sent = parts.headers.iter().filter(|(name, _)| **name != HOST && **name != COOKIE);
            let sent: Vec<_> = sent.map(|(name, value)| (name.as_str(), value.as_bytes().trim_ascii())).collect();
            let seen = request.fields.iter().filter(|(field, _)| *field != Field::Host);
            let seen: Vec<_> = seen.map(|(_, line)| (line.name, line.value.trim_ascii())).collect();
            prop_assert_eq!(seen, sent);
        }
    }
}
