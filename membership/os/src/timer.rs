//! Reads the definition of a systemd timer, and evaluates its calendar expressions.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::time::timeout;

use crate::program::Program;
use crate::unit::Properties;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// When a timer is due. Of several delays of one kind, the shortest counts.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Timer {
    /// The unit that it starts.
    pub service: String,
    /// Each `OnCalendar=`.
    pub calendars: Vec<String>,
    /// `OnBootSec=`, `OnStartupSec=` or `OnActiveSec=`.
    pub after_boot: Option<Duration>,
    /// `OnUnitActiveSec=`.
    pub after_start: Option<Duration>,
    /// `OnUnitInactiveSec=`.
    pub after_end: Option<Duration>,
    /// `Persistent=`.
    pub is_persistent: bool,
}

impl Timer {
    /// Fails unless systemd can load it.
    pub async fn read(name: &str) -> io::Result<Self> {
        let names = "LoadState,Unit,TimersCalendar,TimersMonotonic,Persistent";
        let properties = Properties::of(name, names).await?;
        match properties.get("LoadState") {
            "loaded" => Ok(Self::of(&properties)),
            state => Err(io::Error::other(format!("{name} is {state}"))),
        }
    }

    fn of(properties: &Properties) -> Self {
        let delay = |kinds: &[&str]| {
            let triggers = properties.all("TimersMonotonic").filter_map(trigger);
            let chosen = triggers.filter(|(kind, _)| kinds.contains(kind));
            chosen
                .filter_map(|(_, delay)| humantime::parse_duration(delay).ok())
                .min()
        };
        let calendars = properties.all("TimersCalendar").filter_map(trigger);
        Self {
            service: properties.get("Unit").to_owned(),
            calendars: calendars.map(|(_, calendar)| calendar.to_owned()).collect(),
            after_boot: delay(&["OnBootUSec", "OnStartupUSec", "OnActiveUSec"]),
            after_start: delay(&["OnUnitActiveUSec"]),
            after_end: delay(&["OnUnitInactiveUSec"]),
            is_persistent: properties.get("Persistent") == "yes",
        }
    }
}

/// The first time after this Unix time at which a calendar expression is due, in RFC 3339 format.
pub async fn next_elapse(calendar: &str, after: i64) -> io::Result<Option<String>> {
    let mut analyze = Program::new("systemd-analyze");
    analyze.arg(format!("--base-time=@{after}"));
    analyze.args(["calendar", "--", calendar]);
    let running = analyze.spawn(Stdio::null(), Stdio::piped())?;
    elapse_in(&timeout(RESPONSE_TIMEOUT, running.finish()).await??)
}

/// The kind and the value in `{ OnBootUSec=1min ; next_elapse=0 }`.
fn trigger(text: &str) -> Option<(&str, &str)> {
    text.strip_prefix("{ ")?
        .split(" ; ")
        .next()?
        .split_once('=')
}

/// The line with UTC is left out if that is the host's zone.
fn elapse_in(output: &str) -> io::Result<Option<String>> {
    let after = |label: &str| {
        output
            .lines()
            .find_map(|line| line.trim().strip_prefix(label))
    };
    let time = after("(in UTC):").or_else(|| after("Next elapse:"));
    let words = Vec::from_iter(time.unwrap_or_default().split_whitespace());
    match words[..] {
        ["never"] => Ok(None),
        [_weekday, date, time, _zone] => Ok(Some(format!("{date}T{time}Z"))),
        _ => Err(io::Error::other(format!(
            "systemd-analyze printed {output:?}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_trigger_of_a_timer_is_read() {
        let shown = "Unit=mail.service\n\
            TimersMonotonic={ OnUnitActiveUSec=1h 30min ; next_elapse=0 }\n\
            TimersMonotonic={ OnActiveUSec=1.500000s ; next_elapse=0 }\n\
            TimersMonotonic={ OnBootUSec=15min ; next_elapse=0 }\n\
            TimersCalendar={ OnCalendar=Mon *-*-* 02:00:00 ; next_elapse=(null) }\n\
            Persistent=yes";
        let expected = Timer {
            service: "mail.service".into(),
            calendars: vec!["Mon *-*-* 02:00:00".into()],
            after_boot: Some(Duration::from_millis(1500)),
            after_start: Some(Duration::from_secs(5400)),
            after_end: None,
            is_persistent: true,
        };
        assert_eq!(Timer::of(&Properties(shown.into())), expected);
    }

    #[test]
    fn the_next_elapse_is_read_in_utc() {
        let local = "    Next elapse: Thu 2026-01-01 08:00:00 CST\n       (in UTC): Thu 2026-01-01 00:00:00 UTC\n";
        for output in [local, "    Next elapse: Thu 2026-01-01 00:00:00 UTC\n"] {
            assert_eq!(elapse_in(output).unwrap().unwrap(), "2026-01-01T00:00:00Z");
        }
        assert_eq!(elapse_in("    Next elapse: never\n").unwrap(), None);
        assert!(elapse_in("").is_err());
    }
}
