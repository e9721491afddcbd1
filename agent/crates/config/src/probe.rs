//! Settings for the app's health probe.

use http::uri::Authority;
use http::{HeaderName, HeaderValue};
use toml_edit::Value;

use super::address::Listed;
use super::value::{Choice, Setting, ValueError};

/// How the app is probed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub enum ProbeMode {
    /// Request the health path.
    Http,
    /// Only connect.
    Tcp,
}

impl Choice for ProbeMode {
    const EXPECTED: &'static str = "\"http\" or \"tcp\"";
    const CHOICES: &'static [(&'static str, Self)] = &[("http", Self::Http), ("tcp", Self::Tcp)];
}

/// The `Host` header of a probe.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd)]
pub struct ProbeHost(pub(super) String);

impl Setting for ProbeHost {
    const EXPECTED: &'static str = "a host such as \"example.org\"";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        let host = text
            .parse::<Authority>()
            .map_err(|_| ValueError::malformed::<Self>(text))?;
        Ok(Self(host.to_string()))
    }

    fn to_text(&self) -> String {
        self.0.clone()
    }
}

/// An extra header of a probe. Its value may be a credential and is never displayed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd)]
pub struct ProbeHeader(pub(super) String, pub(super) HeaderValue);

impl Setting for ProbeHeader {
    const EXPECTED: &'static str = "a header such as \"X-Forwarded-Proto: https\"";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        let malformed = || ValueError::WrongType {
            expected: <Self as Setting>::EXPECTED,
            found: "other text",
        };
        let (name, value) = text.split_once(':').ok_or_else(malformed)?;
        let name: HeaderName = name.parse().map_err(|_| malformed())?;
        let mut value: HeaderValue = value.trim().parse().map_err(|_| malformed())?;
        value.set_sensitive(true);
        Ok(Self(name.to_string(), value))
    }

    fn to_text(&self) -> String {
        format!("{}: {}", self.0, String::from_utf8_lossy(self.1.as_bytes()))
    }

    fn to_redacted_toml(&self) -> Value {
        format!("{}: ***", self.0).into()
    }
}

impl Listed for ProbeHeader {
    const EXPECTED: &'static str = "an array of headers such as [\"X-Forwarded-Proto: https\"]";
    const MAX: usize = 32;
}

/// An inclusive range of HTTP statuses.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd)]
pub struct StatusRange(pub(super) u16, pub(super) u16);

impl Setting for StatusRange {
    const EXPECTED: &'static str = "a status such as 401, or a range such as \"200-299\"";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        match (
            first.replace("xx", "00").parse(),
            last.replace("xx", "99").parse(),
        ) {
            (Ok(first @ 200..), Ok(last @ ..600)) if first <= last => Ok(Self(first, last)),
            _ => Err(ValueError::malformed::<Self>(text)),
        }
    }

    fn to_text(&self) -> String {
        if self.0 == self.1 {
            self.0.to_string()
        } else {
            format!("{}-{}", self.0, self.1)
        }
    }

    fn from_toml(value: &Value) -> Result<Self, ValueError> {
        match value {
            Value::Integer(status) => Self::from_text(&status.value().to_string()),
            Value::String(text) => Self::from_text(text.value()),
            other => Err(ValueError::wrong_type::<Self>(other)),
        }
    }
}

impl Listed for StatusRange {
    const EXPECTED: &'static str = "an array of statuses such as [\"200-299\", 401]";
    const MAX: usize = 32;
}
