//! Which requests are idempotent and safe to retry.
//!
//! RFC 9110, 9.2.2 names the idempotent methods. Methods not known here are taken not to be idempotent.
//! An `Idempotency-Key` header changes nothing: the client sets it, and the server may ignore it.

/// Whether a request with this method is idempotent.
pub(crate) fn is_idempotent(method: &str) -> bool {
    matches!(
        method,
        "GET" | "HEAD" | "OPTIONS" | "TRACE" | "PUT" | "DELETE"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn methods_are_idempotent_as_the_standard_says() {
        for method in ["GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE"] {
            assert!(is_idempotent(method), "{method}");
        }
        for method in ["POST", "PATCH", "CONNECT", "LOCK", "get"] {
            assert!(!is_idempotent(method), "{method}");
        }
    }
}
