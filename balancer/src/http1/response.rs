//! Parses and validates a response head and determines the body framing.
//!
//! Given the bytes and whether the request was a HEAD, the parser returns a [`Response`] or an
//! error ([`InvalidResponse`]). It follows RFC 9112, 6.3. It is more lenient than the request parser about
//! parts that are re-serialized anyway, and equally strict about length.

use std::time::Duration;

use super::field::Field;
use super::fields::{Fields, HeaderSlots};
use super::{Framing, HEAD_BYTES_MAX, RESPONSE_HEADERS_MAX};

/// A response head that is safe to forward.
#[derive(Debug)]
pub(crate) struct Response<'r, 'b> {
    pub(crate) status: u16,
    pub(crate) reason: &'b str,
    pub(crate) is_http10: bool,
    /// The framing of the body. A response that cannot have one has length zero, regardless of its headers.
    pub(crate) framing: Framing,
    /// `Content-Length`, even if there is no body.
    pub(crate) length: Option<u64>,
    /// Whether `Content-Length` occurs once and in canonical form.
    pub(crate) is_length_plain: bool,
    pub(crate) fields: Fields<'r, 'b>,
}

/// Why a response cannot be forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidResponse {
    #[error("it is not HTTP/1")]
    Malformed,
    #[error("its head is larger than 64 KiB or has more than 1000 header lines")]
    TooLarge,
    #[error("its Content-Length is not a single number")]
    ContentLength,
    #[error("it used a transfer coding other than chunked")]
    TransferEncoding,
    #[error("it switched protocols without an upgrade request")]
    SwitchingProtocols,
}

impl<'r, 'b> Response<'r, 'b> {
    /// Parses the head at the front of `bytes` and returns it with its length. `None` if it is incomplete.
    pub(crate) fn parse(
        bytes: &'b [u8],
        slots: &'r mut HeaderSlots<'b, RESPONSE_HEADERS_MAX>,
        to_head_request: bool,
    ) -> Result<Option<(Self, usize)>, InvalidResponse> {
        let (lines, known) = slots.parts();
        let mut response = httparse::Response::new(&mut []);
        let parsed = httparse::ParserConfig::default().parse_response_with_uninit_headers(
            &mut response,
            bytes,
            lines,
        );
        let end = match parsed {
            Ok(httparse::Status::Complete(end)) if end <= HEAD_BYTES_MAX => end,
            Ok(httparse::Status::Partial) if bytes.len() <= HEAD_BYTES_MAX => return Ok(None),
            Ok(_) | Err(httparse::Error::TooManyHeaders) => return Err(InvalidResponse::TooLarge),
            Err(_) => return Err(InvalidResponse::Malformed),
        };
        let Some(status @ 100..) = response.code else {
            return Err(InvalidResponse::Malformed);
        };
        let is_http10 = response.version == Some(0);
        let fields = Fields::new(&bytes[..end], response.headers, known);
        let declared = fields.only(Field::ContentLength);
        let length = match declared {
            Some(declared) => Some(super::decimal(declared).ok_or(InvalidResponse::ContentLength)?),
            None => content_length(&fields)?,
        };
        let framing = if fields.has(Field::TransferEncoding) {
            let coding = fields.only(Field::TransferEncoding);
            if is_http10 || !coding.is_some_and(|coding| coding.eq_ignore_ascii_case(b"chunked")) {
                return Err(InvalidResponse::TransferEncoding);
            }
            Framing::Chunked
        } else {
            length.map_or(Framing::UntilEnd, Framing::Length)
        };
        let has_no_body = to_head_request || matches!(status, 100..=199 | 204 | 304);
        let response = Self {
            status,
            reason: response.reason.unwrap_or_default(),
            is_http10,
            framing: if has_no_body {
                Framing::Length(0)
            } else {
                framing
            },
            // `Transfer-Encoding` overrides `Content-Length` (RFC 9112, 6.3).
            length: length.filter(|_| !fields.has(Field::TransferEncoding)),
            // Some parsers read a leading zero as octal.
            is_length_plain: declared.is_some_and(|declared| !declared.starts_with(b"0")),
            fields,
        };
        Ok(Some((response, end)))
    }

    /// Whether the connection can serve another request once the body has been read.
    pub(crate) fn keeps_alive(&self) -> bool {
        if self.framing == Framing::UntilEnd {
            return false;
        }
        if self.is_http10 {
            self.fields.has_connection_option("keep-alive")
        } else {
            !self.fields.has_connection_option("close")
        }
    }

    /// The server's idle timeout, if announced as in `Keep-Alive: timeout=5` (RFC 2068, 19.7.1.1).
    pub(crate) fn idle_max(&self) -> Option<Duration> {
        let mut declared = self.fields.elements(Field::KeepAlive);
        let seconds = declared.find_map(|one| one.strip_prefix(b"timeout="))?;
        super::decimal(seconds).map(Duration::from_secs)
    }
}

/// Parses `Content-Length`, which may be repeated if all values are equal (RFC 9112, 6.3).
fn content_length(fields: &Fields<'_, '_>) -> Result<Option<u64>, InvalidResponse> {
    let mut lengths = fields.values(Field::ContentLength).map(super::decimal);
    let Some(first) = lengths.next() else {
        return Ok(None);
    };
    if first.is_some() && lengths.all(|length| length == first) {
        Ok(first)
    } else {
        Err(InvalidResponse::ContentLength)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(
        head: &str,
        to_head_request: bool,
    ) -> Result<Option<(u16, Framing, bool)>, InvalidResponse> {
        let mut slots = HeaderSlots::new();
        let parsed = Response::parse(head.as_bytes(), &mut slots, to_head_request)?;
        Ok(parsed.map(|(response, end)| {
            assert_eq!(end, head.len());
            (response.status, response.framing, response.keeps_alive())
        }))
    }

    #[test]
    fn a_response_is_framed_by_its_head_and_by_its_request() {
        use Framing::{Chunked, Length, UntilEnd};
        let cases = [
            (
                "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n",
                Length(5),
                true,
            ),
            (
                "HTTP/1.1 200 OK\r\nContent-Length: 5\r\ncontent-length: 5\r\n\r\n",
                Length(5),
                true,
            ),
            (
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: Chunked\r\nContent-Length: 5\r\n\r\n",
                Chunked,
                true,
            ),
            ("HTTP/1.1 200 OK\r\n\r\n", UntilEnd, false),
            (
                "HTTP/1.1 200 OK\r\nContent-Length: 5\r\nConnection: x, Close\r\n\r\n",
                Length(5),
                false,
            ),
            (
                "HTTP/1.0 200 OK\r\nContent-Length: 5\r\n\r\n",
                Length(5),
                false,
            ),
            (
                "HTTP/1.0 200 OK\r\nContent-Length: 5\r\nConnection: keep-alive\r\n\r\n",
                Length(5),
                true,
            ),
            ("HTTP/1.1 204 No Content\r\n\r\n", Length(0), true),
            (
                "HTTP/1.1 304 Not Modified\r\nContent-Length: 5\r\n\r\n",
                Length(0),
                true,
            ),
            (
                "HTTP/1.1 103 Early Hints\r\nLink: a\r\n\r\n",
                Length(0),
                true,
            ),
        ];
        for (head, framing, keeps_alive) in cases {
            let (_, found, keeps) = read(head, false).unwrap().unwrap();
            assert_eq!((found, keeps), (framing, keeps_alive), "{head:?}");
            let (_, found, _) = read(head, true).unwrap().unwrap();
            assert_eq!(found, Length(0), "to a HEAD: {head:?}");
        }
    }

    #[test]
    fn invalid_responses_are_classified() {
        let many = format!("HTTP/1.1 200 OK\r\n{}\r\n", "a: b\r\n".repeat(1001));
        let large = format!("HTTP/1.1 200 OK\r\na: {}", "b".repeat(HEAD_BYTES_MAX));
        let cases = [
            ("SSH-2.0-OpenSSH_9.2\r\n\r\n", InvalidResponse::Malformed),
            ("HTTP/1.1 099 Low\r\n\r\n", InvalidResponse::Malformed),
            (
                "HTTP/1.1 200 OK\r\na b: c\r\n\r\n",
                InvalidResponse::Malformed,
            ),
            (
                "HTTP/1.1 200 OK\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n",
                InvalidResponse::ContentLength,
            ),
            (
                "HTTP/1.1 200 OK\r\nContent-Length: +1\r\n\r\n",
                InvalidResponse::ContentLength,
            ),
            (
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\n",
                InvalidResponse::TransferEncoding,
            ),
            (
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n",
                InvalidResponse::TransferEncoding,
            ),
            (
                "HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n",
                InvalidResponse::TransferEncoding,
            ),
            (&many, InvalidResponse::TooLarge),
            (&large, InvalidResponse::TooLarge),
        ];
        for (head, unfit) in cases {
            assert_eq!(
                read(head, false),
                Err(unfit),
                "{:?}",
                &head[..head.len().min(80)]
            );
        }
    }

    #[test]
    fn a_head_is_read_when_all_of_it_is_there() {
        let head = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n";
        for end in 0..head.len() {
            assert_eq!(read(&head[..end], false), Ok(None), "{end}");
        }
    }

    proptest! {
        #[test]
        fn no_bytes_make_it_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let bytes = [b"HTTP/1.1 200 OK\r\n", &bytes[..]].concat();
            let mut slots = HeaderSlots::new();
            let _ = Response::parse(&bytes, &mut slots, false);
        }
    }
}
