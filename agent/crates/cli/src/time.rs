//! Durations and ages as text.

use std::time::{Duration, SystemTime};

/// A duration in its two largest units, such as `3m 12s` or `2days 4h`.
pub(super) fn age(duration: Duration) -> String {
    let whole = Duration::from_secs(duration.as_secs());
    let text = humantime::format_duration(whole).to_string();
    text.split(' ').take(2).collect::<Vec<_>>().join(" ")
}

/// The age of an RFC 3339 time; `None` if it is not one. A time in the future counts as now.
pub(super) fn age_of(time: &str, now: SystemTime) -> Option<String> {
    let time = humantime::parse_rfc3339_weak(time).ok()?;
    Some(age(now.duration_since(time).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_has_two_units_at_most_and_is_never_negative() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(90_061);
        assert_eq!(age_of("1970-01-01T00:00:00Z", now).unwrap(), "1day 1h");
        assert_eq!(age_of("1970-01-02T01:00:51.250Z", now).unwrap(), "9s");
        assert_eq!(age_of("1971-01-01T00:00:00Z", now).unwrap(), "0s");
        assert_eq!(age_of("", now), None);
    }
}
