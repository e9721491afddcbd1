//! The keys of `[backup]` for S3-compatible storage.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use crate::address::HttpUrl;
use crate::value::{Setting, ValueError};

/// Where off-site backups go, and how the storage is reached.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct OffsiteConfig {
    /// Without it, the other settings serve only commands that name a location.
    pub url: Option<StorageUrl>,
    /// The storage's address. Without it, Amazon S3 is meant.
    pub endpoint: Option<String>,
    /// The region for which requests are signed.
    pub region: String,
    /// The file with the access key.
    pub credentials_file: Option<PathBuf>,
    /// The file with the encryption key.
    pub key_file: Option<PathBuf>,
    /// How long a backup is retained.
    pub retention: Duration,
    /// Whether the writer also ships its log, to `url` or to `[backup] dir`.
    pub continuous: bool,
    /// The time between scheduled drills, if there are any.
    pub drill_interval: Option<Duration>,
}

/// `s3://BUCKET/PREFIX`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd)]
pub struct StorageUrl {
    /// The bucket's name.
    pub bucket: String,
    /// Without slashes at its ends. It may be empty.
    pub prefix: String,
}

#[derive(Debug, Clone, PartialEq, PartialOrd)]
pub(crate) struct Endpoint(pub(crate) String);

#[derive(Debug, Clone, PartialEq, PartialOrd)]
pub(crate) struct Region(pub(crate) String);

impl StorageUrl {
    /// What [`StorageUrl::parse`] accepts, in words.
    pub const FORM: &str = "a URL such as \"s3://bucket/prefix\", with only letters, digits, dots, hyphens and underscores between its slashes";

    /// `None` unless it has the [form](StorageUrl::FORM).
    pub fn parse(text: &str) -> Option<Self> {
        let path = text.strip_prefix("s3://")?;
        let path = path.strip_suffix('/').unwrap_or(path);
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        path.split('/').all(is_name).then(|| Self {
            bucket: bucket.to_owned(),
            prefix: prefix.to_owned(),
        })
    }
}

impl fmt::Display for StorageUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.prefix.is_empty() { "" } else { "/" };
        write!(f, "s3://{}{slash}{}", self.bucket, self.prefix)
    }
}

impl Setting for StorageUrl {
    const EXPECTED: &'static str = Self::FORM;

    fn from_text(text: &str) -> Result<Self, ValueError> {
        Self::parse(text).ok_or_else(|| malformed::<Self>(text))
    }

    fn to_text(&self) -> String {
        self.to_string()
    }
}

impl Setting for Endpoint {
    const EXPECTED: &'static str =
        "an http or https URL without a path or user name, such as \"https://s3.example.org\"";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        HttpUrl::parse_api(text).map_err(|_| malformed::<Self>(text))?;
        Ok(Self(text.trim_end_matches('/').to_owned()))
    }

    fn to_text(&self) -> String {
        self.0.clone()
    }
}

impl Setting for Region {
    const EXPECTED: &'static str = "a region such as \"eu-central-1\"";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        let region = is_name(text).then(|| Self(text.to_owned()));
        region.ok_or_else(|| malformed::<Self>(text))
    }

    fn to_text(&self) -> String {
        self.0.clone()
    }
}

fn is_name(text: &str) -> bool {
    let is_safe = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    text.chars().all(is_safe) && text.chars().any(|c| c != '.')
}

/// Other tools accept a secret in such a URL.
fn malformed<T: Setting>(text: &str) -> ValueError {
    ValueError::malformed::<T>(if text.contains(['@', '?']) {
        "***"
    } else {
        text
    })
}
