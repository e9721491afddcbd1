//! Shared configuration files.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// The largest file, in bytes. In base64 it still fits a record.
pub const FILE_MAX: usize = 512 * 1024;
/// What is shown instead of a secret file.
pub const MASK: &str = "********";
/// As the `to` of a diff, the release to which a rollback returns.
pub const PREVIOUS: &str = "previous";

/// The name of a file. Its text form is `[TENANT/]NAMESPACE/NAME`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema)]
#[serde(try_from = "String")]
pub struct FileId(String);

/// The text is not a [`FileId`].
#[derive(Debug, thiserror::Error)]
#[error("expected NAMESPACE/NAME, each 1 to 128 bytes of letters, digits, '-', '_', '.' and ':'")]
pub struct InvalidFileId;

impl FileId {
    /// Validates the parts.
    pub fn new(tenant: &str, namespace: &str, name: &str) -> Result<Self, InvalidFileId> {
        let parts = [tenant, namespace, name];
        let valid = parts.iter().all(|part| {
            (1..=128).contains(&part.len())
                && !matches!(*part, "." | "..")
                && part
                    .chars()
                    .all(|c| c.is_alphanumeric() || "-_.:".contains(c))
        });
        valid.then(|| Self(parts.join("/"))).ok_or(InvalidFileId)
    }

    /// The tenant, namespace and name.
    pub fn parts(&self) -> [&str; 3] {
        let mut parts = self.0.split('/');
        [(); 3].map(|()| parts.next().unwrap_or_default())
    }

    /// The record key of a version: `TENANT/NAMESPACE/NAME/VERSION`.
    pub fn key(&self, version: &str) -> String {
        format!("{}/{version}", self.0)
    }

    /// The file that a record key belongs to.
    pub fn of_key(key: &str) -> Option<Self> {
        key.rsplit_once('/')?.0.parse().ok()
    }
}

impl FromStr for FileId {
    type Err = InvalidFileId;

    fn from_str(text: &str) -> Result<Self, InvalidFileId> {
        match text.splitn(3, '/').collect::<Vec<_>>()[..] {
            [namespace, name] => Self::new("default", namespace, name),
            [tenant, namespace, name] => Self::new(tenant, namespace, name),
            _ => Err(InvalidFileId),
        }
    }
}

impl TryFrom<String> for FileId {
    type Error = InvalidFileId;

    fn try_from(text: String) -> Result<Self, InvalidFileId> {
        text.parse()
    }
}

impl fmt::Display for FileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.strip_prefix("default/").unwrap_or(&self.0))
    }
}

/// The syntax that a file must have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum FileFormat {
    /// JSON, optionally with comments.
    Json,
    /// One or more YAML documents.
    Yaml,
    /// TOML.
    Toml,
    /// Java properties.
    Properties,
    /// `NAME=value` lines.
    Env,
    /// Any bytes.
    #[default]
    Text,
}

impl FileFormat {
    /// The format that the end of a file name or media type indicates.
    pub fn guess(name: &str) -> Option<Self> {
        match name.rsplit(['.', '/', '+']).next()?.to_lowercase().as_str() {
            "json" | "jsonc" => Some(Self::Json),
            "yaml" | "yml" | "x-yaml" => Some(Self::Yaml),
            "toml" => Some(Self::Toml),
            "properties" | "x-java-properties" => Some(Self::Properties),
            "env" => Some(Self::Env),
            "txt" => Some(Self::Text),
            _ => name.starts_with(".env.").then_some(Self::Env),
        }
    }
}

/// Which nodes get a version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ReleaseState {
    /// All, until there is a newer one.
    #[default]
    Released,
    /// Those in `nodes`.
    Gray,
    /// None.
    Aborted,
}

/// One version of a file. This is also the stored form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct FileVersion {
    /// A sequence number and a random suffix, such as `3-9f2c41aa`.
    pub version: String,
    /// The versions that it follows; several if it resolves a conflict.
    pub parents: Vec<String>,
    /// Which nodes get it.
    pub state: ReleaseState,
    /// Its syntax.
    pub format: FileFormat,
    /// Its size in bytes.
    pub size: usize,
    /// Whether it is encrypted and masked.
    pub secret: bool,
    /// Whether it is a deletion.
    pub deleted: bool,
    /// The name of its JSON Schema, a file in the same namespace.
    pub schema: Option<String>,
    /// Who published it.
    pub author: String,
    /// When, in RFC 3339.
    pub time: String,
    /// The author's description.
    pub message: Option<String>,
    /// The nodes of its gray release.
    pub nodes: Vec<String>,
    /// Why it was aborted automatically.
    pub reason: Option<String>,
    /// Whether it is one of several concurrent edits that no later version has resolved.
    pub conflict: bool,
}

/// What is released of a file.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct FileStatus {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// The version for all nodes outside a gray release.
    pub current: Option<FileVersion>,
    /// The gray release in progress.
    pub gray: Option<FileVersion>,
    /// Whether it has unresolved concurrent edits.
    pub conflict: bool,
}

/// A page of files.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct FileList {
    /// By namespace and name.
    pub files: Vec<FileStatus>,
    /// The `after` parameter for the next page.
    pub next: Option<String>,
}

/// The retained versions of a file.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct FileHistory {
    /// Newest first.
    pub versions: Vec<FileVersion>,
}

/// The difference between two contents.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct FileDiff {
    /// The old version; null for a new file.
    pub from: Option<String>,
    /// The new version; null for unpublished content.
    pub to: Option<String>,
    /// Whether they differ.
    pub changed: bool,
    /// A unified diff, masked for a secret file.
    pub diff: String,
}

/// A version in a request.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum FileVersionName {
    /// The full version.
    Full(String),
    /// Only its sequence number.
    Number(u64),
}

/// Publishes an earlier version again.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FileRollback {
    /// By default the previous release.
    pub version: Option<FileVersionName>,
}

/// The nodes of a gray release. Each field that is set narrows the choice.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Audience {
    /// Node ids.
    pub nodes: Vec<String>,
    /// Labels that a node must have.
    pub labels: BTreeMap<String, String>,
    /// A percentage of the nodes, rounded up.
    pub percent: Option<u8>,
}

impl Audience {
    /// Reads comma-separated nodes and `NAME=VALUE` labels; `None` if a label has no value.
    pub fn parse(nodes: Option<&str>, labels: Option<&str>, percent: Option<u8>) -> Option<Self> {
        let [nodes, labels] = [nodes, labels].map(|list| {
            list.into_iter()
                .flat_map(|list| list.split(','))
                .map(str::trim)
        });
        let labels = labels.map(|label| {
            label
                .split_once('=')
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
        });
        Some(Self {
            nodes: nodes.map(str::to_owned).collect(),
            labels: labels.collect::<Option<_>>()?,
            percent,
        })
    }
}

/// A decision about a gray release.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(tag = "action", rename_all = "lowercase")]
pub enum ReleaseAction {
    /// Release it to all nodes.
    Promote,
    /// Return its nodes to the current version.
    Abort,
    /// Add nodes.
    Widen(Audience),
}

/// How a listener receives a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ListenerKind {
    /// The agent writes it to disk.
    File,
    /// The agent uses it itself.
    Agent,
    /// By long poll or event stream.
    Http,
}

/// A listener's progress with the version released to its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ListenerState {
    /// It runs that version.
    Applied,
    /// It has not finished.
    Pending,
    /// It could not apply that version.
    Failed,
}

/// A consumer of a file.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct FileListener {
    /// Its node.
    pub node: String,
    /// A path, or the name that it gave.
    pub name: String,
    /// How it receives the file.
    pub kind: ListenerKind,
    /// The version that it runs.
    pub version: Option<String>,
    /// Its progress.
    pub state: ListenerState,
    /// Why it failed, or why a part of an applied version is not in force.
    pub error: Option<String>,
}

/// The consumers of a file on all nodes.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct FileListeners {
    /// By node.
    pub listeners: Vec<FileListener>,
    /// Nodes that did not respond.
    pub unreachable: Vec<String>,
}

/// An event of a file's stream.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct FileEvent {
    /// The version released to this node; null if there is none.
    pub version: Option<String>,
    /// Its content; null if it is secret or not UTF-8.
    pub content: Option<String>,
}

/// A step of `restore --as-new`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum FileRestore {
    /// Adds encrypted data keys, by record key.
    Keys(BTreeMap<String, Value>),
    /// Adds a file's missing history, and publishes the version that was current.
    File {
        /// The file.
        id: FileId,
        /// Its history in the backup.
        versions: Vec<FileVersion>,
        /// Its content records, by record key.
        contents: BTreeMap<String, Value>,
    },
    /// Deletes all other files.
    DeleteExcept(Vec<FileId>),
}
