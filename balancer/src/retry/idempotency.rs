//! Which requests are idempotent and safe to retry.
//!
//! RFC 9110, 9.2.2 names the idempotent methods. A client that sends an `Idempotency-Key`
//! (draft-ietf-httpapi-idempotency-key-header) has arranged with the server that repeats of any
//! method are recognised. Methods not known here are taken not to be idempotent.

/// Whether a request with this method and optional `Idempotency-Key` is idempotent.
pub(crate) fn is_idempotent(method: &str, key: Option<&[u8]>) -> bool {
    let by_method = matches!(
        method,
        "GET" | "HEAD" | "OPTIONS" | "TRACE" | "PUT" | "DELETE"
    );
    by_method || key.is_some_and(|key| !key.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn methods_are_idempotent_as_the_standard_says() {
        for method in ["GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE"] {
            assert!(is_idempotent(method, None), "{method}");
        }
        for method in ["POST", "PATCH", "CONNECT", "LOCK", "get"] {
            assert!(!is_idempotent(method, None), "{method}");
        }
    }

    #[test]
    fn a_key_makes_any_method_repeatable_unless_it_is_empty() {
        assert!(is_idempotent("POST", Some(b"8e03978e")));
        assert!(!is_idempotent("POST", Some(b"")));
    }
}
