//! Durations and ages as text, and time limits of requests.

use std::time::{Duration, SystemTime};

/// Extra time for the response. The agent stops at the time limit, but may first have to wait for a
/// node.
pub(super) const SLACK: Duration = Duration::from_secs(60);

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

/// Such as `350ms`, `4.2s` or `3m 12s`.
pub(super) fn span(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms}ms"),
        1_000..60_000 => format!("{}.{}s", ms / 1_000, ms % 1_000 / 100),
        _ => age(Duration::from_millis(ms)),
    }
}

/// A duration as the value of a query parameter.
pub(super) fn as_parameter(duration: Duration) -> String {
    format!("{}ms", duration.as_millis())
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
