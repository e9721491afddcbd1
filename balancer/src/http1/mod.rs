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
pub(crate) use response::{Response, Unfit};

/// Most bytes of a head, its first line included.
pub(crate) const HEAD_BYTES_MAX: usize = 64 * 1024;

/// Most bytes of a request target. RFC 9112, 3 asks for room for lines of 8,000, which is what most servers have; a
/// longer target than twice that is a mistake, such as a redirect that adds to itself (RFC 9110, 15.5.15).
pub(crate) const TARGET_BYTES_MAX: usize = 16 * 1024;

/// Most header lines of a request.
pub(crate) const HEADERS_MAX: usize = 100;

/// Most header lines of a response, which needs one for each cookie.
const RESPONSE_HEADERS_MAX: usize = 1000;

/// How a body is framed. No body is a length of zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Framing {
    Length(u64),
    Chunked,
    /// It ends with the connection; for responses only.
    UntilEnd,
}

/// A decimal number as `Content-Length` has it: digits, and nothing else.
fn decimal(digits: &[u8]) -> Option<u64> {
    if digits.is_empty() {
        return None;
    }
    let number = digits.iter().try_fold(0u64, |number, byte| {
        let digit = byte.is_ascii_digit().then(|| u64::from(byte - b'0'))?;
        number.checked_mul(10)?.checked_add(digit)
    });
    // Room for the sums that parsers make: no real body comes near.
    number.filter(|length| *length <= i64::MAX as u64)
}
