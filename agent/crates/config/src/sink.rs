//! The `[sinks.NAME]` settings and their value types.

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use basic_agent_types::RESERVED_PREFIX;
use basic_agent_types::sinks::{SinkFormat, SinkMode};
use basic_sync::model::Collection;
use toml_edit::{InlineTable, Value};

use crate::address::Listed;
use crate::hook::WebhookUrl;
use crate::problem::Fault;
use crate::value::{Choice, Setting, ValueError};

/// The variables of a template.
const VARIABLES: [&str; 10] = [
    "task_id",
    "event",
    "event_type",
    "entity",
    "key",
    "version",
    "timestamp",
    "data",
    "changes",
    "old_status",
];

/// One sink, with its preset applied.
#[derive(Debug, Clone, PartialEq)]
pub struct SinkSettings {
    /// The receiver's base URL.
    pub url: WebhookUrl,
    /// Where changes come from.
    pub source: SinkSource,
    /// What a row represents, such as `user`.
    pub entity: String,
    /// Whether a new sink sends the existing rows.
    pub backfill: bool,
    /// Which rows and fields are sent.
    pub mapping: SinkMapping,
    /// The form of the requests.
    pub format: SinkFormat,
    /// Templates by name: `method`, `path`, and optionally `body` and `read_back`.
    pub templates: BTreeMap<&'static str, String>,
    /// Templates of extra headers.
    pub headers: BTreeMap<String, String>,
    /// A file with a bearer token.
    pub token_file: Option<PathBuf>,
    /// A file with a Standard Webhooks secret.
    pub secret_file: Option<PathBuf>,
    /// When changes are sent.
    pub mode: SinkMode,
    /// The period of the near-realtime and batch modes.
    pub interval: Duration,
    /// Changes per batch.
    pub batch_size: u16,
    /// Requests in flight.
    pub concurrency: u16,
    /// Requests per second.
    pub rate_limit: Option<f64>,
    /// The limit for one request.
    pub timeout: Duration,
    /// Retries before a change is dead-lettered.
    pub retries: u16,
    /// The first backoff.
    pub retry_interval: Duration,
    /// The path of the health check.
    pub health: Option<String>,
    /// The time between health checks.
    pub health_interval: Duration,
    /// The fields that verification compares; all if empty.
    pub verify_fields: Vec<String>,
    /// The time between verifications; none if zero.
    pub verify_interval: Duration,
}

/// The read-back of the preset `unified-auth`.
pub(crate) const AUTH_READ_BACK: &str = "/api/v1/auth/user?user_id={{ data.id | default(key) }}";

impl SinkSettings {
    /// Whether the read-back reports a row as absent unless its `status` is `active`.
    pub fn hides_inactive(&self) -> bool {
        (self.templates.get("read_back")).is_some_and(|path| path.ends_with(AUTH_READ_BACK))
    }
}

/// How a row becomes what a receiver sees.
#[derive(Debug, Clone, PartialEq)]
pub struct SinkMapping {
    /// A template that renders to nothing for a row that is excluded.
    pub filter: Option<String>,
    /// Source fields by the receiver's names; all fields if empty.
    pub fields: BTreeMap<String, String>,
    /// The receiver's roles by the source's.
    pub roles: BTreeMap<String, String>,
    /// Fields that are never sent.
    pub secret_fields: Vec<String>,
    /// Fields that mark a row as deleted.
    pub soft_delete: Vec<String>,
    /// Fields that are remembered for the deletion event.
    pub retain: Vec<String>,
}

/// Where a sink's changes come from.
#[derive(Debug, Clone, PartialEq, PartialOrd)]
pub enum SinkSource {
    /// A table of the app's database.
    Table(String),
    /// A collection of documents.
    Collection(Collection),
    /// The sink takes submitted tasks only.
    None,
}

/// Text that is checked together with the sink's other keys.
#[derive(Clone, PartialEq, PartialOrd)]
pub(crate) struct Text(pub(crate) String);

/// A table of strings. With `SECRET`, `config show` hides the values.
#[derive(Clone, PartialEq, PartialOrd)]
pub(crate) struct TextMap<const SECRET: bool>(pub(crate) BTreeMap<String, String>);

pub(crate) fn check_name(name: &str) -> Result<(), Fault> {
    if basic_agent_types::sinks::is_name(name) {
        return Ok(());
    }
    let expected = "a name of 1 to 64 ASCII letters, digits, \"-\" or \"_\"";
    Err(ValueError::Malformed {
        value: name.to_owned(),
        expected,
    }
    .into())
}

/// Compiles a template and returns the variables that it uses, such as `data.email`.
pub(crate) fn variables(template: &str) -> Result<HashSet<String>, String> {
    let environment = minijinja::Environment::new();
    let mut names = environment
        .template_from_str(template)
        .map_err(|error| error.to_string())?
        .undeclared_variables(true);
    names.retain(|name| environment.globals().all(|(global, _)| global != name));
    Ok(names)
}

impl SinkMapping {
    /// Whether a field of this name must not leave the cluster.
    pub fn is_secret(&self, name: &str) -> bool {
        const ENDINGS: [&str; 16] = [
            "pwd",
            "pwdhash",
            "pwhash",
            "passhash",
            "salt",
            "secret",
            "secrethash",
            "secretkey",
            "token",
            "tokenhash",
            "accesskey",
            "apikey",
            "privatekey",
            "activationkey",
            "authkey",
            "sessionkey",
        ];
        let mut plain = name.to_ascii_lowercase();
        plain.retain(char::is_alphanumeric);
        // WordPress and Drupal keep their hashes in these. As an ending, `pass` would match `bypass`.
        matches!(plain.as_str(), "pass" | "userpass")
            || plain.contains("passw")
            || ENDINGS.iter().any(|ending| plain.ends_with(ending))
            || self
                .secret_fields
                .iter()
                .any(|secret| secret.eq_ignore_ascii_case(name))
    }

    pub(crate) fn check_template(&self, template: &str) -> Result<(), String> {
        for name in variables(template)? {
            let is_sent = |field| {
                if self.fields.is_empty() {
                    !self.is_secret(field)
                } else {
                    self.fields.contains_key(field)
                }
            };
            match name.split('.').collect::<Vec<_>>()[..] {
                ["data", field, ..] if !is_sent(field) => {
                    return Err(format!("{name} is secret or not among `fields`"));
                }
                [root, ..] if VARIABLES.contains(&root) => {}
                _ => {
                    return Err(format!(
                        "unknown variable {name}; the variables are {}",
                        VARIABLES.join(", ")
                    ));
                }
            }
        }
        Ok(())
    }
}

impl fmt::Display for SinkSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Table(name) => write!(f, "table:{name}"),
            Self::Collection(name) => write!(f, "collection:{}", name.as_str()),
            Self::None => f.write_str("none"),
        }
    }
}

impl Setting for SinkSource {
    const EXPECTED: &'static str = "\"table:NAME\", \"collection:NAME\" or \"none\"";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        let source = match text.split_once(':') {
            Some(("table", name)) if !name.is_empty() => Some(Self::Table(name.to_owned())),
            Some(("collection", name)) if !name.starts_with(RESERVED_PREFIX) => {
                Collection::new(name).ok().map(Self::Collection)
            }
            _ => (text == "none").then_some(Self::None),
        };
        source.ok_or_else(|| ValueError::malformed::<Self>(text))
    }

    fn to_text(&self) -> String {
        self.to_string()
    }
}

impl Choice for SinkFormat {
    const EXPECTED: &'static str = "\"jobfirst\", \"cloudevents\" or \"template\"";
    const CHOICES: &'static [(&'static str, Self)] = &[
        ("jobfirst", Self::Jobfirst),
        ("cloudevents", Self::Cloudevents),
        ("template", Self::Template),
    ];
}

impl Choice for SinkMode {
    const EXPECTED: &'static str = "\"realtime\", \"near-realtime\" or \"batch\"";
    const CHOICES: &'static [(&'static str, Self)] = &[
        ("realtime", Self::Realtime),
        ("near-realtime", Self::NearRealtime),
        ("batch", Self::Batch),
    ];
}

impl Setting for Text {
    const EXPECTED: &'static str = "a string";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        Ok(Self(text.to_owned()))
    }

    fn to_text(&self) -> String {
        self.0.clone()
    }
}

impl Listed for Text {
    const EXPECTED: &'static str = "an array of field names";
    const MAX: usize = 100;
}

impl<const SECRET: bool> Setting for TextMap<SECRET> {
    const EXPECTED: &'static str = "a table of strings";

    fn from_text(text: &str) -> Result<Self, ValueError> {
        Self::from_toml(
            &text
                .parse()
                .map_err(|_| ValueError::malformed::<Self>(text))?,
        )
    }

    fn to_text(&self) -> String {
        self.to_toml().to_string()
    }

    fn from_toml(value: &Value) -> Result<Self, ValueError> {
        let wrong = ValueError::wrong_type::<Self>;
        let pairs = value.as_inline_table().ok_or_else(|| wrong(value))?.iter();
        let pairs = pairs.map(|(name, text)| {
            Ok((
                name.to_owned(),
                text.as_str().ok_or_else(|| wrong(text))?.to_owned(),
            ))
        });
        pairs.collect::<Result<_, _>>().map(Self)
    }

    fn to_toml(&self) -> Value {
        self.0.iter().collect::<InlineTable>().into()
    }

    fn to_redacted_toml(&self) -> Value {
        let pairs = self
            .0
            .iter()
            .map(|(name, text)| (name, if SECRET { "***" } else { text }));
        pairs.collect::<InlineTable>().into()
    }
}
