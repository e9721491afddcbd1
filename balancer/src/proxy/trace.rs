//! Request correlation ids: `X-Request-Id` and W3C `traceparent`.
//!
//! A valid request id from the client is kept. Otherwise the id is the client's trace id, or random.
//! The proxy writes `traceparent` only for a request that it samples (`spans.rs`). Its format is in
//! W3C Trace Context, 3.2: version, trace id, parent id, flags, in lower-case hexadecimal.

/// Maximum length of a client's request id, which appears in logs.
const REQUEST_ID_CHARS_MAX: usize = 128;

/// Length of a `traceparent` of version 00.
const TRACEPARENT_CHARS: usize = 55;

/// Digits of a trace id.
const TRACE_DIGITS: usize = 32;

/// The random numbers that one request needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Randoms {
    pub(super) trace: u128,
}

/// A request id. Each connection reuses one, which avoids allocations and moves.
pub(super) struct RequestId {
    text: [u8; REQUEST_ID_CHARS_MAX],
    length: usize,
}

impl Default for RequestId {
    /// An empty id.
    fn default() -> Self {
        Self {
            text: [0; REQUEST_ID_CHARS_MAX],
            length: 0,
        }
    }
}

impl RequestId {
    /// Sets the id to the client's if that is valid, or else to the trace id.
    pub(super) fn set(&mut self, sent: Option<&[u8]>, trace: &Trace) {
        let id = match sent {
            Some(id) if is_request_id(id) => id,
            _ => &trace.id,
        };
        self.text[..id.len()].copy_from_slice(id);
        self.length = id.len();
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.text[..self.length]
    }
}

/// The trace that a request belongs to.
pub(super) struct Trace {
    /// In hexadecimal.
    id: [u8; TRACE_DIGITS],
}

impl Trace {
    /// The client's trace if it sent a valid one, else a random id.
    pub(super) fn new(sent: Option<&[u8]>, randoms: Randoms) -> Self {
        let id = sent.and_then(parse_traceparent);
        Self {
            id: id.unwrap_or_else(|| hexadecimal(randoms.trace)),
        }
    }
}

fn is_request_id(id: &[u8]) -> bool {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.:/+=@~".contains(byte);
    (1..=REQUEST_ID_CHARS_MAX).contains(&id.len()) && id.iter().all(is_plain)
}

/// Returns the trace id. For versions after 00, only the version 00 fields are parsed (W3C Trace
/// Context, 4.2).
pub(crate) fn parse_traceparent(sent: &[u8]) -> Option<[u8; TRACE_DIGITS]> {
    let mut parts = sent.splitn(5, |byte| *byte == b'-');
    let (version, trace) = (parts.next()?, parts.next()?);
    let (parent, flags) = (parts.next()?, parts.next()?);
    let is_sound = is_hexadecimal(version, 2)
        && version != b"ff"
        && (version != b"00" || sent.len() == TRACEPARENT_CHARS)
        && is_hexadecimal(trace, TRACE_DIGITS)
        && trace.iter().any(|digit| *digit != b'0')
        && is_hexadecimal(parent, 16)
        && parent.iter().any(|digit| *digit != b'0')
        && is_hexadecimal(flags, 2);
    trace.try_into().ok().filter(|_| is_sound)
}

fn is_hexadecimal(text: &[u8], length: usize) -> bool {
    text.len() == length
        && text
            .iter()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// The last `DIGITS` hexadecimal digits of a number. `DIGITS` must be a multiple of eight.
fn hexadecimal<const DIGITS: usize>(number: u128) -> [u8; DIGITS] {
    let mut text = [b'0'; DIGITS];
    let bytes = number.to_le_bytes();
    for (part, bytes) in text.rchunks_exact_mut(8).zip(bytes.as_chunks().0) {
        part.copy_from_slice(&eight_digits(u32::from_le_bytes(*bytes)));
    }
    text
}

/// Converts all digits at once: spreads each nibble into its own byte, then shifts values above
/// nine into the letters.
fn eight_digits(number: u32) -> [u8; 8] {
    const ONES: u64 = 0x0101_0101_0101_0101;
    let mut digits = u64::from(number);
    digits = (digits | digits << 16) & 0x0000_ffff_0000_ffff;
    digits = (digits | digits << 8) & 0x00ff_00ff_00ff_00ff;
    digits = (digits | digits << 4) & 0x0f0f_0f0f_0f0f_0f0f;
    let letters = ((digits + 6 * ONES) >> 4) & ONES;
    let to_letters = u64::from(b'a' - b'0' - 10);
    (digits + u64::from(b'0') * ONES + letters * to_letters).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    const RANDOMS: Randoms = Randoms { trace: 0xabc };

    fn trace_id(sent: &str) -> String {
        String::from_utf8(Trace::new(Some(sent.as_bytes()), RANDOMS).id.to_vec()).unwrap()
    }

    const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";

    #[test]
    fn the_trace_id_is_read_from_this_and_later_versions() {
        assert_eq!(trace_id(&format!("00-{TRACE}-b7ad6b7169203331-01")), TRACE);
        assert_eq!(
            trace_id(&format!("cc-{TRACE}-b7ad6b7169203331-01-x")),
            TRACE
        );
    }

    #[test]
    fn an_invalid_trace_gives_a_random_id() {
        let zeros = "0".repeat(32);
        let invalid = [
            String::new(),
            "00".to_owned(),
            format!("00-{TRACE}-b7ad6b7169203331"),
            format!("00-{TRACE}-0000000000000000-01"),
            format!("00-{zeros}-b7ad6b7169203331-01"),
            format!("00-{}-b7ad6b7169203331-01", TRACE.to_uppercase()),
            format!("00-{TRACE}-b7ad6b7169203331-01-what"),
            format!("ff-{TRACE}-b7ad6b7169203331-01"),
        ];
        let new = format!("{:032x}", 0xabc);
        for sent in invalid {
            assert_eq!(trace_id(&sent), new, "{sent}");
        }
    }

    #[test]
    fn numbers_are_formatted_like_the_standard_library_does() {
        for number in [
            0,
            0x0123_4567_89ab_cdef_0f1e_2d3c_4b5a_6978,
            u128::MAX,
            0x99aa,
        ] {
            assert_eq!(
                hexadecimal::<32>(number),
                *format!("{number:032x}").as_bytes()
            );
        }
    }

    #[test]
    fn a_plain_request_id_is_kept_and_any_other_replaced() {
        let id = |sent: Option<&str>| {
            let trace = Trace::new(None, RANDOMS);
            let mut id = RequestId::default();
            id.set(sent.map(str::as_bytes), &trace);
            String::from_utf8(id.as_bytes().to_vec()).unwrap()
        };
        assert_eq!(id(Some("Req-1:a/b")), "Req-1:a/b");
        let longest = "x".repeat(128);
        assert_eq!(id(Some(&longest)), longest);
        let new = format!("{:032x}", 0xabc);
        for sent in ["", "a b", "a\"b", "a,b", &"x".repeat(129)] {
            assert_eq!(id(Some(sent)), new, "{sent}");
        }
        assert_eq!(id(None), new);
    }
}
