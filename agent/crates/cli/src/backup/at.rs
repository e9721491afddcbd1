//! The value of `--at`: a time as people and their tools write it.

use jiff::Timestamp;

const EXPECTED: &str = "expected `latest`, a span such as `10m ago`, or a date and a time with its zone, such as 2026-03-01T14:30:00Z, `2026-03-01 14:30 UTC` or `2026-03-01 22:30:00 +0800`";

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum At {
    /// The newest moment in the storage.
    Latest,
    Time(Timestamp),
}

impl At {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        Self::parse_at(text.trim(), Timestamp::now()).ok_or(EXPECTED)
    }

    pub(super) fn time(self) -> Option<Timestamp> {
        match self {
            Self::Latest => None,
            Self::Time(time) => Some(time),
        }
    }

    fn parse_at(text: &str, now: Timestamp) -> Option<Self> {
        if text.eq_ignore_ascii_case("latest") {
            return Some(Self::Latest);
        }
        let time = match text.strip_suffix("ago") {
            Some(span) => now.checked_sub(humantime::parse_duration(span.trim()).ok()?),
            None => text.parse().or_else(|_| standard(text).parse()),
        };
        time.ok().map(Self::Time)
    }
}

/// Rewrites a date, a time and a zone in the form of RFC 3339. Names such as CST are ambiguous, and stay invalid.
fn standard(text: &str) -> String {
    let text = text.to_ascii_uppercase();
    let mut words = Vec::from_iter(text.split_whitespace());
    // Go prints the zone's name after its offset.
    if let [.., offset, name] = words[..]
        && offset.starts_with(['+', '-'])
        && name.chars().all(|c| c.is_ascii_alphabetic())
    {
        words.pop();
    }
    let mut text = match &words[..] {
        [date, rest @ ..] if !date.contains('T') => format!("{date}T{}", rest.concat()),
        _ => words.concat(),
    };
    for zone in ["UTC", "GMT"] {
        let replacement = if text.ends_with(zone) { "Z" } else { "" };
        text = text.replace(zone, replacement);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_usual_spelling_is_the_same_moment() {
        let moment: Timestamp = "2026-03-01T14:30:00Z".parse().unwrap();
        let now = "2026-03-01T16:00:00Z".parse().unwrap();
        for text in [
            "2026-03-01T14:30:00Z",
            "2026-03-01T22:30:00+08:00",
            "2026-03-01T22:30:00+0800",
            "2026-03-01 22:30:00 +0800",
            "2026-03-01 22:30:00+08",
            "2026-03-01 22:30:00 +0800 CST",
            "2026-03-01 09:30:00 -0500",
            "2026-03-01 22:30 UTC+08:00",
            "2026-03-01 14:30:00 UTC",
            "2026-03-01T14:30:00 UTC",
            "2026-03-01 14:30 utc",
            "90m ago",
            "1h 30m ago",
            "90 minutes ago",
        ] {
            assert_eq!(At::parse_at(text, now), Some(At::Time(moment)), "{text}");
        }
        assert_eq!(At::parse_at("latest", now), Some(At::Latest));
    }

    #[test]
    fn a_time_without_a_certain_zone_is_refused() {
        for text in [
            "",
            "ago",
            "10m",
            "2026-03-01",
            "2026-03-01 UTC",
            "2026-03-01T14:30:00",
            "2026-03-01 14:30:00 CST",
            "99999years ago",
        ] {
            assert!(At::parse(text).is_err(), "{text}");
        }
    }
}
