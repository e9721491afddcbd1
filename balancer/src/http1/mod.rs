//! A strict, sans-IO HTTP/1 parser.
//!
//! Request smuggling exploits two parsers that read the same bytes differently. The proxy therefore
//! has one parser, re-serializes every head from its parsed form (`proxy/headers.rs`), and tracks
//! each body to its exact end so that it knows where the next head starts.
//!
//! - `request.rs`, `response.rs`: parse a complete head, or reject it with a reason.
//! - `fields.rs`, `field.rs`: classify header lines once.
//! - `body.rs`: finds the end of a body and strips unneeded chunk data.
//! - `trailers.rs`: filters trailers.
//!
//! Nothing here blocks. Except for trailers, which are rare, nothing allocates or copies outside
//! the given buffer.

mod body;
mod field;
mod fields;
mod request;
mod response;
mod trailers;

pub(crate) use body::{Body, BodyRefusal, Keep};
pub(crate) use field::Field;
pub(crate) use fields::{Fields, HeaderSlots};
pub(crate) use request::{HeadRefusal, Request, encode_target, is_host, percent_encode};
pub(crate) use response::{InvalidResponse, Response};

/// Maximum size of a head in bytes, including the start line.
pub(crate) const HEAD_BYTES_MAX: usize = 64 * 1024;

/// Maximum length of a request target, in bytes. RFC 9112, 3 recommends supporting request lines of
/// 8,000 bytes, which is most servers' limit. More than twice that indicates a mistake, such as a
/// redirect loop that grows the URL (RFC 9110, 15.5.15).
pub(crate) const TARGET_BYTES_MAX: usize = 16 * 1024;

/// Maximum number of header lines in a request.
pub(crate) const HEADERS_MAX: usize = 100;

/// Maximum number of header lines in a response, which needs one for each cookie.
const RESPONSE_HEADERS_MAX: usize = 1000;

/// How a body is framed. An absent body has length zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Framing {
    Length(u64),
    Chunked,
    /// It ends with the connection; for responses only.
    UntilEnd,
}

/// Parses a `Content-Length` value, which may contain only digits.
fn decimal(digits: &[u8]) -> Option<u64> {
    if digits.is_empty() {
        return None;
    }
    let number = digits.iter().try_fold(0u64, |number, byte| {
        let digit = byte.is_ascii_digit().then(|| u64::from(byte - b'0'))?;
        number.checked_mul(10)?.checked_add(digit)
    });
    // Leaves headroom for parsers' arithmetic. No real body comes close.
    number.filter(|length| *length <= i64::MAX as u64)
}
