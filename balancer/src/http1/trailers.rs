//! Filters the trailers of a chunked body, once all have arrived.
//!
//! Some servers merge trailers into the headers. Fields that the proxy reads, overwrites or removes
//! in a head are therefore dropped: those about framing, routing and origin (RFC 9110, 6.5.1). A
//! malformed line causes all trailers to be dropped. Nothing here can fail.

use super::HEADERS_MAX;
use super::field::Field;

/// Returns the trailer lines to forward, in canonical form.
pub(super) fn passed_on(lines: &[u8]) -> Vec<u8> {
    let section = [lines, b"\r\n"].concat();
    let mut slots = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let fields = match httparse::parse_headers(&section, &mut slots) {
        Ok(httparse::Status::Complete((_, fields))) => fields,
        _ => &[],
    };
    let mut passed = Vec::new();
    for field in fields {
        if Field::of(field.name) == Field::Other {
            for part in [field.name.as_bytes(), b": ", field.value, b"\r\n"] {
                passed.extend_from_slice(part);
            }
        }
    }
    passed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_forbidden_in_a_head_are_forbidden_in_trailers() {
        let cases = [
            (
                "X-Sum:  7 \r\nServer-Timing: db;dur=53\r\n",
                "X-Sum: 7\r\nServer-Timing: db;dur=53\r\n",
            ),
            ("X-Empty:\r\n", "X-Empty: \r\n"),
            (
                "Content-Length: 3\r\nX-Sum: 7\r\nHost: evil\r\n",
                "X-Sum: 7\r\n",
            ),
            (
                "X-Forwarded-For: 10.0.0.1\r\nAuthorization: x\r\nSet-Cookie: a=b\r\n",
                "",
            ),
            (
                "Transfer-Encoding: chunked\r\nConnection: close\r\nTE: x\r\n",
                "",
            ),
            // Ambiguous trailers are dropped entirely.
            ("X-Sum: 7\r\nno header line\r\n", ""),
            ("X-Sum : 7\r\n", ""),
            ("X-Sum: 7\r\n folded\r\n", ""),
        ];
        for (lines, expected) in cases {
            let passed = passed_on(lines.as_bytes());
            assert_eq!(String::from_utf8(passed).unwrap(), expected, "{lines:?}");
        }
        let many = "a: b\r\n".repeat(HEADERS_MAX + 1);
        assert!(passed_on(many.as_bytes()).is_empty());
    }
}
