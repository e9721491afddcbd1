//! Parses a request head, rejects ambiguous ones and determines the body framing.
//!
//! The result is a [`Request`] or a rejection reason. httparse checks the syntax. Further rules
//! follow RFC 9112 (2.2, 3.2, 6.1-6.3) and are stricter where deployed servers disagree.

use super::field::Field;
use super::fields::{Fields, HeaderSlots};
use super::{Framing, HEAD_BYTES_MAX, TARGET_BYTES_MAX};

/// An unambiguous request head.
#[derive(Debug)]
pub(crate) struct Request<'r, 'b> {
    pub(crate) method: &'b str,
    /// The path and query, or `*`, without any scheme and authority.
    pub(crate) target: &'b str,
    pub(crate) is_http10: bool,
    pub(crate) host: &'b [u8],
    pub(crate) framing: Framing,
    pub(crate) fields: Fields<'r, 'b>,
}

/// Why a request head is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HeadRefusal {
    #[error("the request line or a header line is not HTTP/1.1 syntax")]
    Malformed,
    #[error("a line ends in a bare LF; lines must end in CR LF")]
    BareLf,
    #[error("the request head is larger than 64 KiB")]
    TooLarge,
    #[error("the request target is longer than 16 KiB")]
    TargetTooLong,
    #[error("the request has more than 100 header lines")]
    TooManyHeaders,
    #[error("only HTTP/1.0 and HTTP/1.1 are supported")]
    Version,
    #[error("CONNECT is not supported")]
    Connect,
    #[error("the request target is neither a path, nor a URL of this host, nor * with OPTIONS")]
    Target,
    #[error("the host in the request target does not match the Host header")]
    TargetHost,
    #[error("the Host header is missing")]
    HostMissing,
    #[error("there is more than one Host header")]
    HostRepeated,
    #[error("the Host header is not a host name or address with an optional port")]
    HostMalformed,
    #[error("Content-Length is not a single decimal number")]
    ContentLength,
    #[error("there is more than one Content-Length header")]
    ContentLengthRepeated,
    #[error("Content-Length and Transfer-Encoding are mutually exclusive")]
    LengthAndCoding,
    #[error("Transfer-Encoding must be chunked, once")]
    TransferEncoding,
    #[error("this transfer coding is not supported; only chunked is")]
    TransferCodingUnknown,
    #[error("HTTP/1.0 does not support Transfer-Encoding")]
    CodingInHttp10,
}

impl HeadRefusal {
    /// The status code for the error response.
    pub(crate) fn status(self) -> http::StatusCode {
        use http::StatusCode;
        match self {
            HeadRefusal::TooLarge | HeadRefusal::TooManyHeaders => {
                StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE
            }
            HeadRefusal::TargetTooLong => StatusCode::URI_TOO_LONG,
            HeadRefusal::Version => StatusCode::HTTP_VERSION_NOT_SUPPORTED,
            HeadRefusal::Connect | HeadRefusal::TransferCodingUnknown => {
                StatusCode::NOT_IMPLEMENTED
            }
            _ => StatusCode::BAD_REQUEST,
        }
    }
}

impl<'r, 'b> Request<'r, 'b> {
    /// Parses the head at the front of `bytes` and returns it with its length. `None` if it is incomplete.
    pub(crate) fn parse(
        bytes: &'b [u8],
        slots: &'r mut HeaderSlots<'b>,
    ) -> Result<Option<(Self, usize)>, HeadRefusal> {
        match bytes {
            [] => return Ok(None),
            [first, ..] if first.is_ascii_alphabetic() => {}
            _ => return Err(HeadRefusal::Malformed),
        }
        let (lines, known) = slots.parts();
        let mut request = httparse::Request::new(&mut []);
        let parsed = request.parse_with_uninit_headers(bytes, lines);
        // The target's length is known before the head is complete.
        let is_too_long = |target: &str| target.len() > TARGET_BYTES_MAX;
        if request.path.is_some_and(is_too_long) {
            return Err(HeadRefusal::TargetTooLong);
        }
        let length = match parsed {
            Ok(httparse::Status::Complete(length)) => length,
            Ok(httparse::Status::Partial) if bytes.len() > HEAD_BYTES_MAX => {
                let is_in_target = request.method.is_some() && request.path.is_none();
                return Err(if is_in_target {
                    HeadRefusal::TargetTooLong
                } else {
                    HeadRefusal::TooLarge
                });
            }
            Ok(httparse::Status::Partial) => return Ok(None),
            Err(httparse::Error::TooManyHeaders) => return Err(HeadRefusal::TooManyHeaders),
            Err(httparse::Error::Version) => {
                let before = [request.method, request.path].into_iter().flatten();
                let before: usize = before.map(|part| part.len() + 1).sum();
                return Err(not_a_version(bytes.get(before..).unwrap_or_default()));
            }
            Err(_) => return Err(HeadRefusal::Malformed),
        };
        if length > HEAD_BYTES_MAX {
            return Err(HeadRefusal::TooLarge);
        }
        let (Some(method), Some(target)) = (request.method, request.path) else {
            return Err(HeadRefusal::Malformed);
        };
        if method == "CONNECT" {
            return Err(HeadRefusal::Connect);
        }
        let is_http10 = request.version == Some(0);
        let fields = Fields::new(&bytes[..length], request.headers, known);
        if !fields.end_in_crlf() {
            return Err(HeadRefusal::BareLf);
        }
        let host = host(&fields, is_http10)?;
        let request = Self {
            method,
            target: origin_form(method, target, host)?,
            is_http10,
            host,
            framing: framing(&fields, is_http10)?,
            fields,
        };
        Ok(Some((request, length)))
    }
}

/// Percent-encodes the target of a request line that is not UTF-8 (GBK or Latin-1, say), which httparse refuses.
/// Returns how many bytes at the front of `head` to replace, and with what.
pub(crate) fn encode_target(head: &[u8]) -> Option<(usize, String)> {
    let line = head.split(|byte| *byte == b'\n').next()?;
    let mut parts = line.split(|byte| *byte == b' ');
    let (method, target, _version) = (parts.next()?, parts.next()?, parts.next()?);
    let end = method.len() + 1 + target.len();
    (method.is_ascii() && str::from_utf8(target).is_err())
        .then(|| (end, percent_encode(&line[..end])))
}

/// Percent-encodes the bytes that are not ASCII (RFC 3986, 2.1).
pub(crate) fn percent_encode(bytes: &[u8]) -> String {
    let mut encoded = String::with_capacity(3 * bytes.len());
    for &byte in bytes {
        if byte.is_ascii() {
            encoded.push(byte.into());
        } else {
            encoded.push_str(&format!("%{byte:02X}"));
        }
    }
    encoded
}

/// Classifies a version error: either the version is unsupported or the target contains a space.
fn not_a_version(found: &[u8]) -> HeadRefusal {
    let begins_like_one = found
        .iter()
        .zip(b"HTTP/")
        .all(|(found, expected)| found.eq_ignore_ascii_case(expected));
    if begins_like_one {
        HeadRefusal::Version
    } else {
        HeadRefusal::Malformed
    }
}

/// The default host for HTTP/1.0 requests without `Host`, which many health checks send.
const NO_HOST: &[u8] = b"localhost";

fn host<'b>(fields: &Fields<'_, 'b>, is_http10: bool) -> Result<&'b [u8], HeadRefusal> {
    if !fields.has(Field::Host) {
        return is_http10.then_some(NO_HOST).ok_or(HeadRefusal::HostMissing);
    }
    let host = fields.only(Field::Host).ok_or(HeadRefusal::HostRepeated)?;
    if is_host(host) {
        Ok(host)
    } else {
        Err(HeadRefusal::HostMalformed)
    }
}

/// `uri-host [ ":" port ]` (RFC 3986, 3.2.2) without the characters that are legal in a registered
/// name but occur in no host name, and that other parsers take for separators.
pub(crate) fn is_host(host: &[u8]) -> bool {
    let (name_is_sound, port) = match host.strip_prefix(b"[") {
        Some(rest) => match str::from_utf8(rest)
            .ok()
            .and_then(|rest| rest.split_once(']'))
        {
            Some((address, port)) => (
                address.parse::<std::net::Ipv6Addr>().is_ok(),
                port.as_bytes(),
            ),
            None => return false,
        },
        None => {
            let is_plain = |byte: &u8| IN_HOST_NAMES[usize::from(*byte)];
            let end = host.iter().position(|byte| !is_plain(byte));
            let (name, port) = host.split_at(end.unwrap_or(host.len()));
            (!name.is_empty(), port)
        }
    };
    name_is_sound && (port.is_empty() || port.strip_prefix(b":").is_some_and(is_port))
}

/// Whether a byte occurs in host names.
static IN_HOST_NAMES: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0u8;
    while byte < 128 {
        table[byte as usize] =
            byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~' | b'%');
        byte += 1;
    }
    table
};

fn is_port(port: &[u8]) -> bool {
    super::decimal(port).is_some_and(|port| u16::try_from(port).is_ok())
}

/// Converts the target to origin form. An absolute target must match `host` (RFC 9112, 3.2).
fn origin_form<'b>(method: &str, target: &'b str, host: &[u8]) -> Result<&'b str, HeadRefusal> {
    // Non-ASCII bytes are percent-encoded when the request is forwarded.
    let is_printable = |byte: u8| byte > b' ' && byte != 0x7f && byte != b'#';
    if !target.bytes().all(is_printable) {
        return Err(HeadRefusal::Target);
    }
    if target.starts_with('/') || (target == "*" && method == "OPTIONS") {
        return Ok(target);
    }
    let scheme = target.get(..7).ok_or(HeadRefusal::Target)?;
    if !scheme.eq_ignore_ascii_case("http://") {
        return Err(HeadRefusal::Target);
    }
    let rest = &target[7..];
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    if !authority.as_bytes().eq_ignore_ascii_case(host) {
        return Err(HeadRefusal::TargetHost);
    }
    match path {
        "" if method == "OPTIONS" => Ok("*"),
        "" => Ok("/"),
        path => Ok(path),
    }
}

fn framing(fields: &Fields<'_, '_>, is_http10: bool) -> Result<Framing, HeadRefusal> {
    if !fields.has_any(&[Field::ContentLength, Field::TransferEncoding]) {
        return Ok(Framing::Length(0));
    }
    let mut lengths = fields.values(Field::ContentLength);
    let mut codings = fields.values(Field::TransferEncoding);
    let (length, coding) = (lengths.next(), codings.next());
    if length.is_some() && coding.is_some() {
        return Err(HeadRefusal::LengthAndCoding);
    }
    if lengths.next().is_some() {
        return Err(HeadRefusal::ContentLengthRepeated);
    }
    if let Some(coding) = coding {
        if is_http10 {
            return Err(HeadRefusal::CodingInHttp10);
        }
        if codings.next().is_some() {
            return Err(HeadRefusal::TransferEncoding);
        }
        return check_coding(coding).map(|()| Framing::Chunked);
    }
    length.map_or(Ok(0), content_length).map(Framing::Length)
}

fn check_coding(coding: &[u8]) -> Result<(), HeadRefusal> {
    if coding.eq_ignore_ascii_case(b"chunked") {
        return Ok(());
    }
    // A well-formed list that ends in `chunked` is valid but unsupported. Anything else may be an
    // obfuscated `chunked` that another parser would accept.
    let Ok(coding) = str::from_utf8(coding) else {
        return Err(HeadRefusal::TransferEncoding);
    };
    let mut names = coding.split(',').map(str::trim).rev();
    let chunked_last = names
        .next()
        .is_some_and(|name| name.eq_ignore_ascii_case("chunked"));
    let is_other = |name: &str| {
        !name.eq_ignore_ascii_case("chunked")
            && !name.is_empty()
            && name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    if chunked_last && names.all(is_other) {
        Err(HeadRefusal::TransferCodingUnknown)
    } else {
        Err(HeadRefusal::TransferEncoding)
    }
}

fn content_length(value: &[u8]) -> Result<u64, HeadRefusal> {
    super::decimal(value).ok_or(HeadRefusal::ContentLength)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse_framing(bytes: &[u8]) -> Result<Option<Framing>, HeadRefusal> {
        let mut slots = HeaderSlots::new();
        let parsed = Request::parse(bytes, &mut slots)?;
        Ok(parsed.map(|(request, _)| request.framing))
    }

    fn parse_lines(lines: &[&str]) -> Result<Framing, HeadRefusal> {
        let head = format!("{}\r\n\r\n", lines.join("\r\n"));
        parse_framing(head.as_bytes()).map(|framing| framing.expect("a whole head"))
    }

    #[test]
    fn valid_requests_are_framed_by_their_headers() {
        use Framing::{Chunked, Length};
        let cases: &[(&[&str], Framing)] = &[
            (&["GET / HTTP/1.1", "Host: a"], Length(0)),
            (&["GET / HTTP/1.0", "Host: a"], Length(0)),
            (&["GET / HTTP/1.0"], Length(0)),
            (&["GET /职位?q=北京 HTTP/1.1", "Host: a"], Length(0)),
            (
                &["GET /a%20b?c=d HTTP/1.1", "host:a.example:8080"],
                Length(0),
            ),
            (&["GET / HTTP/1.1", "Host: [::1]:80"], Length(0)),
            (&["OPTIONS * HTTP/1.1", "Host: a"], Length(0)),
            (
                &["GET http://A.example/x HTTP/1.1", "Host: a.example"],
                Length(0),
            ),
            (&["GET http://a:80?x HTTP/1.1", "Host: a:80"], Length(0)),
            (
                &["POST / HTTP/1.1", "Host: a", "Content-Length: 007"],
                Length(7),
            ),
            (
                &["POST / HTTP/1.1", "Host: a", "Transfer-Encoding: Chunked"],
                Chunked,
            ),
        ];
        for (lines, framing) in cases {
            assert_eq!(parse_lines(lines), Ok(*framing), "{lines:?}");
        }
    }

    #[test]
    fn every_ambiguous_request_has_its_one_refusal() {
        use HeadRefusal as R;
        let cases: &[(&[&str], HeadRefusal)] = &[
            (&["GET / HTTP/1.1"], R::HostMissing),
            (&["GET / HTTP/1.1", "Host: a", "Host: a"], R::HostRepeated),
            (&["GET / HTTP/1.1", "Host: a, b"], R::HostMalformed),
            (&["GET / HTTP/1.1", "Host: u@a"], R::HostMalformed),
            (&["GET / HTTP/1.1", "Host: a/b"], R::HostMalformed),
            (&["GET / HTTP/1.1", "Host:"], R::HostMalformed),
            (&["GET / HTTP/1.1", "Host: a:"], R::HostMalformed),
            (&["GET / HTTP/1.1", "Host: a:99999"], R::HostMalformed),
            (&["GET / HTTP/1.1", "Host: a:+80"], R::HostMalformed),
            (&["GET / HTTP/1.1", "Host: [::1"], R::HostMalformed),
            (&["GET / HTTP/1.1", "Host: [::1]x"], R::HostMalformed),
            (&["GET / HTTP/1.1", "Host : a"], R::Malformed),
            (&["GET / HTTP/1.1", "Host: a", " folded"], R::Malformed),
            (&["GET / HTTP/1.1", "Host: a", "X: a\0b"], R::Malformed),
            (&["GET / HTTP/1.1", "Host: a", "X: a\rb"], R::Malformed),
            (&["GET / HTTP/1.1", "Host: a", "no colon"], R::Malformed),
            (&["GET / HTTP/1.1", "Host: a\nX: b"], R::BareLf),
            (&["GET / HTTP/1.1\nHost: a"], R::BareLf),
            (&["GET / HTTP/1.1", "Host: a", "X: b\n"], R::BareLf),
            (&["GET / HTTP/2.0", "Host: a"], R::Version),
            (&["GET /a b HTTP/1.1", "Host: a"], R::Malformed),
            (&["GET /", "Host: a"], R::Malformed),
            (&["CONNECT a:80 HTTP/1.1", "Host: a:80"], R::Connect),
            (&["GET * HTTP/1.1", "Host: a"], R::Target),
            (&["GET a HTTP/1.1", "Host: a"], R::Target),
            (&["GET /#f HTTP/1.1", "Host: a"], R::Target),
            (&["GET https://a/ HTTP/1.1", "Host: a"], R::Target),
            (&["GET http://b/ HTTP/1.1", "Host: a"], R::TargetHost),
            (&["GET http://u@a/ HTTP/1.1", "Host: a"], R::TargetHost),
            (&["GET http:///x HTTP/1.1", "Host: a"], R::TargetHost),
            (
                &[
                    "POST / HTTP/1.1",
                    "Host: a",
                    "Content-Length: 1",
                    "Transfer-Encoding: chunked",
                ],
                R::LengthAndCoding,
            ),
            (
                &[
                    "POST / HTTP/1.1",
                    "Host: a",
                    "Transfer-Encoding: chunked",
                    "Content-Length: 1",
                ],
                R::LengthAndCoding,
            ),
            (
                &[
                    "POST / HTTP/1.1",
                    "Host: a",
                    "Content-Length: 1",
                    "Content-Length: 1",
                ],
                R::ContentLengthRepeated,
            ),
            (
                &["POST / HTTP/1.1", "Host: a", "Content-Length: 1, 1"],
                R::ContentLength,
            ),
            (
                &["POST / HTTP/1.1", "Host: a", "Content-Length: +1"],
                R::ContentLength,
            ),
            (
                &["POST / HTTP/1.1", "Host: a", "Content-Length: -1"],
                R::ContentLength,
            ),
            (
                &["POST / HTTP/1.1", "Host: a", "Content-Length: 0x1"],
                R::ContentLength,
            ),
            (
                &["POST / HTTP/1.1", "Host: a", "Content-Length:"],
                R::ContentLength,
            ),
            (
                &[
                    "POST / HTTP/1.1",
                    "Host: a",
                    "Content-Length: 18446744073709551616",
                ],
                R::ContentLength,
            ),
            (
                &[
                    "POST / HTTP/1.1",
                    "Host: a",
                    "Content-Length: 18446744073709551615",
                ],
                R::ContentLength,
            ),
            (
                &["POST / HTTP/1.0", "Host: a", "Transfer-Encoding: chunked"],
                R::CodingInHttp10,
            ),
            (
                &[
                    "POST / HTTP/1.1",
                    "Host: a",
                    "Transfer-Encoding: gzip, chunked",
                ],
                R::TransferCodingUnknown,
            ),
            (
                &[
                    "POST / HTTP/1.1",
                    "Host: a",
                    "Transfer-Encoding: chunked, gzip",
                ],
                R::TransferEncoding,
            ),
            (
                &[
                    "POST / HTTP/1.1",
                    "Host: a",
                    "Transfer-Encoding: chunked, chunked",
                ],
                R::TransferEncoding,
            ),
            (
                &["POST / HTTP/1.1", "Host: a", "Transfer-Encoding: xchunked"],
                R::TransferEncoding,
            ),
            (
                &[
                    "POST / HTTP/1.1",
                    "Host: a",
                    "Transfer-Encoding: \u{b}chunked",
                ],
                R::Malformed,
            ),
            (
                &[
                    "POST / HTTP/1.1",
                    "Host: a",
                    "Transfer-Encoding: chunked",
                    "Transfer-Encoding: identity",
                ],
                R::TransferEncoding,
            ),
        ];
        for (lines, refusal) in cases {
            assert_eq!(parse_lines(lines), Err(*refusal), "{lines:?}");
        }
    }

    #[test]
    fn a_hundred_headers_pass_and_one_more_does_not() {
        let head = |count: usize| {
            let fillers = (1..count)
                .map(|i| format!("x-{i}: 1\r\n"))
                .collect::<String>();
            format!("GET / HTTP/1.1\r\nHost: a\r\n{fillers}\r\n")
        };
        assert_eq!(
            parse_framing(head(100).as_bytes()),
            Ok(Some(Framing::Length(0)))
        );
        assert_eq!(
            parse_framing(head(101).as_bytes()),
            Err(HeadRefusal::TooManyHeaders)
        );
    }

    #[test]
    fn a_long_target_is_distinguished_from_a_large_head() {
        let to = |length: usize| {
            let target = "/".repeat(length);
            parse_framing(format!("GET {target} HTTP/1.1\r\nHost: a\r\n\r\n").as_bytes())
        };
        assert_eq!(to(TARGET_BYTES_MAX), Ok(Some(Framing::Length(0))));
        assert_eq!(to(TARGET_BYTES_MAX + 1), Err(HeadRefusal::TargetTooLong));
        for (begin, refusal) in [
            ("GET /", HeadRefusal::TargetTooLong),
            ("GET", HeadRefusal::TooLarge),
            ("GET / HTTP/1.1\r\nX: ", HeadRefusal::TooLarge),
        ] {
            let endless = format!("{begin}{}", "a".repeat(HEAD_BYTES_MAX));
            assert_eq!(parse_framing(endless.as_bytes()), Err(refusal), "{begin}");
        }
    }

    proptest! {
        #[test]
        fn no_bytes_make_it_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = parse_framing(&bytes);
        }

        #[test]
        fn what_is_almost_a_request_does_not_make_it_panic(
            target in "[ -~]{0,20}",
            host in "[ -~]{0,20}",
            coding in "[ -~]{0,20}",
        ) {
            let head = format!(
                "POST {target} HTTP/1.1\r\nHost: {host}\r\nTransfer-Encoding: {coding}\r\n\r\n"
            );
            let _ = parse_framing(head.as_bytes());
        }
    }
}
