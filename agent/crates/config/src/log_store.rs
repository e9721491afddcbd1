//! The settings of the log store.

use std::path::{Path, PathBuf};

use bytesize::ByteSize;
use toml_edit::{Array, Value};

use super::hook::{strings, texts};
use super::value::{FlagShape, Setting, ValueError};

/// The searchable store of the agent's and the app's log lines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogStoreConfig {
    /// The app's log files; a file name may contain wildcards.
    pub files: Vec<PathBuf>,
    /// The disk space of the store.
    pub store_max: ByteSize,
    /// A valid regular expression for further text to hide.
    pub redact: Option<String>,
}

#[derive(Clone, PartialEq, PartialOrd)]
pub(super) struct LogFiles(pub(super) Vec<PathBuf>);

impl LogFiles {
    fn new(paths: Vec<&str>) -> Result<Self, ValueError> {
        let checked = paths.into_iter().map(|text| {
            let (directory, name) = text.rsplit_once('/').unwrap_or(("", text));
            if name.is_empty()
                || directory.contains(['*', '?'])
                || Path::new(text).file_name().is_none()
            {
                return Err(ValueError::Malformed {
                    value: text.to_owned(),
                    expected: "the path of a file, with wildcards only in its last part",
                });
            }
            PathBuf::from_text(text)
        });
        checked.collect::<Result<_, _>>().map(Self)
    }
}

impl Setting for LogFiles {
    const EXPECTED: &'static str = "an array of paths such as [\"/var/log/app/*.log\"]";
    const FLAG_SHAPE: FlagShape = FlagShape::Many;

    fn from_text(text: &str) -> Result<Self, ValueError> {
        Self::new(texts(text))
    }

    fn to_text(&self) -> String {
        self.0
            .iter()
            .map(Setting::to_text)
            .collect::<Vec<_>>()
            .join(",")
    }

    fn from_toml(value: &Value) -> Result<Self, ValueError> {
        Self::new(strings::<Self>(value)?)
    }

    fn to_toml(&self) -> Value {
        self.0
            .iter()
            .map(Setting::to_text)
            .collect::<Array>()
            .into()
    }
}

#[derive(Clone, PartialEq, PartialOrd)]
pub(super) struct RedactPattern(pub(super) String);

impl Setting for RedactPattern {
    const EXPECTED: &'static str = "a regular expression that does not match empty text";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        match regex::Regex::new(text) {
            Ok(pattern) if !pattern.is_match("") => Ok(Self(text.to_owned())),
            _ => Err(ValueError::malformed::<Self>(text)),
        }
    }

    fn to_text(&self) -> String {
        self.0.clone()
    }
}
