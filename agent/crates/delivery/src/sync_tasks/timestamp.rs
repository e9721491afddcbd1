//! Go-style timestamps: RFC 3339 with up to nine fractional digits and any offset.
//!
//! They are validated and stored as text. Nothing depends on them, because client clocks are not trusted.

use std::sync::LazyLock;

use regex::Regex;

/// Go's `time.Time{}`, which means unset.
pub const ZERO: &str = "0001-01-01T00:00:00Z";

/// Whether `text` is an RFC 3339 timestamp, such as `2025-09-19T08:15:47.123456789+08:00`.
pub fn is_rfc3339(text: &str) -> bool {
    // jiff checks the calendar, but also accepts ISO 8601 forms that Go cannot read back.
    static SHAPE: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"(?i-u)^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]([01]\d|2[0-3]):\d\d)$")
            .expect("the pattern is valid")
    });
    SHAPE.is_match(text) && jiff::fmt::temporal::Pieces::parse(text).is_ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn timestamps_written_by_go_are_accepted() {
        for good in [
            ZERO,
            "2025-09-19T08:15:47Z",
            "2025-09-19T08:15:47.1Z",
            "2025-09-19T08:15:47.123456789+08:00",
            "2024-02-29t23:59:60z",
            "9999-12-31T23:59:59-11:30",
        ] {
            assert!(is_rfc3339(good), "{good}");
        }
    }

    #[test]
    fn invalid_timestamps_are_rejected() {
        for bad in [
            "",
            "2025-09-19",
            "2025-09-19 08:15:47Z",
            "2025-09-19T08:15:47",
            "2025-13-19T08:15:47Z",
            "2025-02-29T08:15:47Z",
            "2025-00-19T08:15:47Z",
            "2025-09-00T08:15:47Z",
            "2025-09-19T24:15:47Z",
            "2025-09-19T08:60:47Z",
            "2025-09-19T08:15:61Z",
            "2025/09/19T08:15:47Z",
            "2025-09-19T08:15:47.Z",
            "2025-09-19T08:15:47.1234567890Z",
            "2025-09-19T08:15:47+0800",
            "2025-09-19T08:15:47+24:00",
            "2025-09-19T08:15:47Zx",
            "梁5-09-19T08:15:47Z",
            "1758298547",
        ] {
            assert!(!is_rfc3339(bad), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn no_text_causes_a_panic(text in ".{0,40}") {
            let _ = is_rfc3339(&text);
        }

        #[test]
        fn every_formatted_time_is_accepted(seconds in 0u64..253_402_300_799, nanos in 0u32..1_000_000_000) {
            let moment = std::time::UNIX_EPOCH + std::time::Duration::new(seconds, nanos);
            prop_assert!(is_rfc3339(&humantime::format_rfc3339_nanos(moment).to_string()));
        }
    }
}
