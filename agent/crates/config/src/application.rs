//! What belongs to the app besides its requests: its directories, where it runs, and its jobs.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use croner::parser::{CronParser, FixedTimeRule};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use toml_edit::{InlineTable, Value};

use crate::hook::{CommandLine, strings, texts};
use crate::service::ProcessOverrides;
use crate::value::{Choice, FlagShape, Setting, ValueError};

/// Which nodes serve requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd)]
pub enum RunOn {
    /// Every node.
    #[default]
    All,
    /// Only the writer.
    Writer,
}

impl Choice for RunOn {
    const EXPECTED: &'static str = "\"all\" or \"writer\"";
    const CHOICES: &'static [(&'static str, Self)] =
        &[("all", Self::All), ("writer", Self::Writer)];
}

/// What happens when a directory is emptied by neither a request nor a job.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
pub(crate) enum Wipes {
    Refill,
    Replicate,
}

impl Choice for Wipes {
    const EXPECTED: &'static str = "\"refill\" or \"replicate\"";
    const CHOICES: &'static [(&'static str, Self)] =
        &[("refill", Self::Refill), ("replicate", Self::Replicate)];
}

/// The name of a systemd service.
#[derive(Clone, PartialEq, PartialOrd)]
pub(crate) struct Unit(pub(crate) String);

impl Setting for Unit {
    const EXPECTED: &'static str = "the name of a systemd service, such as \"shop.service\"";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        let name = text.strip_suffix(".service").unwrap_or(text);
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || ":-_.@\\".contains(c);
        if !name.starts_with(|c: char| c.is_ascii_alphanumeric()) || !name.chars().all(is_allowed) {
            return Err(ValueError::malformed::<Self>(text));
        }
        Ok(Self(format!("{name}.service")))
    }

    fn to_text(&self) -> String {
        self.0.clone()
    }
}

/// One `[jobs.NAME]`.
#[derive(Debug, Clone, PartialEq)]
pub struct JobSettings {
    /// Not empty.
    pub command: CommandLine,
    /// Without one, it is a worker that runs all the time.
    pub schedule: Option<Schedule>,
    /// The zone in which the schedule is read.
    pub time_zone: Zone,
    /// How long a scheduled run may take.
    pub timeout: Duration,
    /// Whether it runs once after due times have passed without a writer.
    pub catch_up: bool,
    /// Where it differs from the app.
    pub process: ProcessOverrides,
}

impl JobSettings {
    /// The first due time after `time`, if there is one.
    pub fn due_after(&self, time: Timestamp) -> Option<Timestamp> {
        let zone = TimeZone::get(&self.time_zone.0).unwrap_or(TimeZone::UTC);
        // As in cron, a list or range of hours names fixed times, which a clock change neither repeats nor skips.
        let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard);
        let cron = parser.build().parse(&self.schedule.as_ref()?.0).ok()?;
        let whole = Timestamp::from_second(time.as_second()).ok()?;
        Some(
            cron.find_next_occurrence(&ZonedDateTime::new(whole, zone), false)
                .ok()?
                .timestamp(),
        )
    }
}

/// A cron expression.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd)]
pub struct Schedule(String);

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::str::FromStr for Schedule {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        Self::from_text(text)
    }
}

impl Setting for Schedule {
    const EXPECTED: &'static str =
        "a cron expression that is ever due, such as \"*/5 * * * *\" or \"@daily\"";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        let now = ZonedDateTime::new(Timestamp::now(), TimeZone::UTC);
        let next = text
            .parse()
            .and_then(|cron: croner::Cron| cron.find_next_occurrence(&now, false));
        next.map(|_| Self(text.to_owned()))
            .map_err(|_| ValueError::malformed::<Self>(text))
    }

    fn to_text(&self) -> String {
        self.0.clone()
    }
}

/// The name of a time zone that this host knows.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd)]
pub struct Zone(String);

impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Setting for Zone {
    const EXPECTED: &'static str = "a time zone of this host's tzdata, such as \"Asia/Shanghai\"";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        match text == "UTC" || TimeZone::get(text).is_ok() {
            true => Ok(Self(text.to_owned())),
            false => Err(ValueError::malformed::<Self>(text)),
        }
    }

    fn to_text(&self) -> String {
        self.0.clone()
    }
}

/// The name of a directory in a list: its last component, or its whole path with hyphens if another has that name.
pub fn directory_name(path: &str, is_taken: impl Fn(&str) -> bool) -> Option<String> {
    let last = Path::new(path).file_name()?.to_str()?;
    Some(if is_taken(last) {
        path.trim_matches('/').replace('/', "-")
    } else {
        last.to_owned()
    })
}

/// Paths by name. In a list, each has its [`directory_name`].
#[derive(Clone, PartialEq, PartialOrd)]
pub(crate) struct Directories(pub(crate) BTreeMap<String, PathBuf>);

impl Directories {
    fn new<'a>(
        entries: impl IntoIterator<Item = (Option<&'a str>, &'a str)>,
    ) -> Result<Self, ValueError> {
        let mut directories = BTreeMap::<String, PathBuf>::new();
        for (name, text) in entries {
            let refuse = |expected| ValueError::Malformed {
                value: text.to_owned(),
                expected,
            };
            let path = PathBuf::from_text(text)?;
            let is_taken = |name: &str| directories.contains_key(name);
            let name = name
                .map(str::to_owned)
                .or_else(|| directory_name(text, is_taken));
            let name = name
                .filter(|name| !matches!(&**name, "" | "." | "..") && !name.contains(['/', '\0']));
            let name =
                name.ok_or_else(|| refuse("a directory with a name; write { NAME = \"PATH\" }"))?;
            let absolute = |path: &Path| std::path::absolute(path).unwrap_or_default();
            let overlaps = |other: &PathBuf| {
                absolute(other).starts_with(absolute(&path))
                    || absolute(&path).starts_with(absolute(other))
            };
            if directories.values().any(overlaps) {
                return Err(refuse("outside the other directories"));
            } else if directories.insert(name, path).is_some() {
                return Err(refuse(
                    "the only directory with its name; write { NAME = \"PATH\" }",
                ));
            }
        }
        Ok(Self(directories))
    }
}

impl Setting for Directories {
    const EXPECTED: &'static str =
        "an array of paths, or a table such as { uploads = \"/srv/app/uploads\" }";
    const FLAG_SHAPE: FlagShape = FlagShape::Many;

    fn from_text(text: &str) -> Result<Self, ValueError> {
        Self::new(
            texts(text)
                .into_iter()
                .map(|entry| match entry.split_once('=') {
                    Some((name, path)) if !name.contains('/') => (Some(name), path),
                    _ => (None, entry),
                }),
        )
    }

    fn to_text(&self) -> String {
        let entries = self
            .0
            .iter()
            .map(|(name, path)| format!("{name}={}", path.display()));
        Vec::from_iter(entries).join(",")
    }

    fn from_toml(value: &Value) -> Result<Self, ValueError> {
        let Some(table) = value.as_inline_table() else {
            return Self::new(strings::<Self>(value)?.into_iter().map(|path| (None, path)));
        };
        let entries = table.iter().map(|(name, path)| {
            Ok((
                Some(name),
                path.as_str()
                    .ok_or_else(|| ValueError::wrong_type::<Self>(path))?,
            ))
        });
        Self::new(entries.collect::<Result<Vec<_>, ValueError>>()?)
    }

    fn to_toml(&self) -> Value {
        if self
            .0
            .iter()
            .all(|(name, path)| path.file_name().is_some_and(|last| last == name.as_str()))
        {
            return self.0.values().map(Setting::to_text).collect();
        }
        Value::from(InlineTable::from_iter(
            self.0.iter().map(|(name, path)| (name, path.to_text())),
        ))
    }
}
