//! The outbound HTTP client, with backoff.

pub mod system_roots;
