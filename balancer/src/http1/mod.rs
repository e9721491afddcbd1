//! HTTP/1 as bytes: which of them are one message with one meaning. Sans-IO, strict.
//!
//! Two parsers that read the same bytes differently are what request smuggling lives on. So there
//! is one: what passes here is written anew from what was understood (`proxy/headers.rs`), and its
//! body is followed to its exact end, so that the next head is known to be one.
//!
//! - `request.rs`, `response.rs`: a head is read whole, or refused with the reason.
//! - `fields.rs`, `field.rs`: its header lines, each told apart once.
//! - `body.rs`: where a body ends, with what nobody needs taken out of its chunks.
//! - `trailers.rs`: what may stand behind it.
//!
//! Nothing here waits; and but for trailers, which are rare, nothing allocates, or copies but within the buffer
//! that it is given.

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
