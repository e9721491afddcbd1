//! Parses a JobFirst-compatible task request.
//!
//! Anything that the Go type marshals to is accepted: `null` lists and maps and the zero time mean unset. Unknown
//! fields are rejected, so that typos are not silently ignored. A task always puts a whole document and cannot
//! delete one.
//!
//! **The collection** follows from the data type: `user` is `users`, as everywhere else; any other type is the
//! collection of that name (`config`, `state`, `business`, …). **The key** is the first of `id`, `TYPE_id` and
//! `uuid` that `data` has, a string or an integer. Data without one is refused: clients could not find it under a
//! generated key. (Per-node auto-increment ids collide; such data should use its `uuid` as `id`.) If that key is a
//! Go zero value, a `uuid` or else a `TYPE_id` that is set takes its place.

use basic_agent_types::tasks::ClusterSyncTask;
use basic_sync::model::document::canonical_json;
use basic_sync::model::{Collection, InvalidName, Key};
use bytes::Bytes;
use serde_json::Value;

use super::timestamp;

/// Maximum length of a task id in bytes. The id is the key of the task's record.
const ID_BYTES_MAX: usize = 256;
/// Maximum length of a source name in bytes.
const SOURCE_BYTES_MAX: usize = 256;
/// Maximum number of targets per task.
const TARGETS_MAX: usize = 256;

/// A validated task.
#[derive(Debug, Clone, PartialEq)]
pub struct Task {
    /// The id, if the client supplied one.
    pub id: Option<String>,
    /// The sender, as claimed by the client.
    pub source: Option<String>,
    /// The target nodes. Empty means all nodes.
    pub targets: Vec<String>,
    /// The type of data, as it was sent.
    pub data_type: String,
    /// Tasks with a higher priority run first.
    pub priority: i64,
    /// The creation time, as claimed by the client.
    pub timestamp: Option<String>,
    /// The key of the document to write.
    pub document: Key,
    /// The data, as it was sent.
    pub data: Bytes,
    /// A hash of the task's contents, excluding its id.
    pub fingerprint: String,
}

/// Why a task request is invalid.
#[derive(Debug, thiserror::Error)]
pub enum TaskError {
    /// The body does not parse as a task.
    #[error("the body is not a ClusterSyncTask: {0}")]
    Malformed(#[source] serde_json::Error),
    /// A required field is missing.
    #[error("the task has no \"{0}\"")]
    Missing(&'static str),
    /// The id is not a valid record key.
    #[error("task_id must have 1 to {ID_BYTES_MAX} bytes without control characters")]
    Id,
    /// The source is too long.
    #[error("source_node has {0} bytes; at most {SOURCE_BYTES_MAX} are allowed")]
    Source(usize),
    /// There are too many targets.
    #[error(
        "the task names {0} targets; at most {TARGETS_MAX} are allowed, and an empty list means all nodes"
    )]
    Targets(usize),
    /// The timestamp is invalid.
    #[error("timestamp must be in RFC 3339 format, such as 2025-09-19T08:15:47Z")]
    Timestamp,
    /// The data cannot be read.
    #[error("\"data\" cannot be read: {0}")]
    Unreadable(#[source] serde_json::Error),
    /// The data is not a JSON object.
    #[error("\"data\" must be an object")]
    NotAnObject,
    /// The data has no key.
    #[error("\"data\" has no key: give it \"id\", \"{0}_id\" or \"uuid\", a string or an integer")]
    NoKey(String),
    /// The key field's value is not a valid key.
    #[error("\"{0}\" of \"data\" is the key of the document, and must be a string or an integer")]
    OddKey(String),
    /// The collection name or the key is invalid.
    #[error(transparent)]
    Name(#[from] InvalidName),
}

impl Task {
    /// Parses and validates a request.
    ///
    /// # Errors
    /// [`TaskError`].
    pub fn from_json(body: &[u8]) -> Result<Self, TaskError> {
        let sent: ClusterSyncTask = serde_json::from_slice(body).map_err(TaskError::Malformed)?;
        let text = |text: Option<String>| text.filter(|text| !text.is_empty());
        let id = text(sent.task_id);
        if id.as_deref().is_some_and(|id| !is_id(id)) {
            return Err(TaskError::Id);
        }
        let source = text(sent.source_node);
        if let Some(long) = source
            .as_ref()
            .filter(|source| source.len() > SOURCE_BYTES_MAX)
        {
            return Err(TaskError::Source(long.len()));
        }
        let targets = sent.target_nodes.unwrap_or_default();
        if targets.len() > TARGETS_MAX {
            return Err(TaskError::Targets(targets.len()));
        }
        let timestamp = text(sent.timestamp).filter(|moment| moment != timestamp::ZERO);
        if timestamp
            .as_deref()
            .is_some_and(|moment| !timestamp::is_rfc3339(moment))
        {
            return Err(TaskError::Timestamp);
        }
        let data_type = text(sent.data_type).ok_or(TaskError::Missing("data_type"))?;
        let priority = sent.priority.unwrap_or_default();
        let data: Box<str> = sent.data.ok_or(TaskError::Missing("data"))?.into();
        let value: Value = serde_json::from_str(&data).map_err(TaskError::Unreadable)?;
        let collection = Collection::new(collection_of(&data_type))?;
        let document = Key::new(collection, &key_in(&value, &data_type)?)?;
        let envelope = serde_json::json!([source, targets, data_type, priority, timestamp]);
        let fingerprint = fingerprint(&envelope, &data).map_err(TaskError::Unreadable)?;
        Ok(Self {
            id,
            source,
            targets,
            data_type,
            priority,
            timestamp,
            document,
            data: String::from(data).into(),
            fingerprint,
        })
    }
}

/// Whether `text` is a valid task id.
pub fn is_id(text: &str) -> bool {
    (1..=ID_BYTES_MAX).contains(&text.len()) && !text.chars().any(char::is_control)
}

/// Builds a version 7 UUID (RFC 9562), so that ids sort by creation time.
pub fn new_id(now_ms: u64, random: [u8; 10]) -> String {
    let [a, b, rest @ ..] = random;
    let variant = u16::from_be_bytes([rest[0], rest[1]]) & 0x3fff | 0x8000;
    let version = u16::from_be_bytes([a, b]) & 0x0fff | 0x7000;
    let tail = rest[2..]
        .iter()
        .fold(0_u64, |tail, byte| tail << 8 | u64::from(*byte));
    let time = now_ms & 0xffff_ffff_ffff;
    format!(
        "{:08x}-{:04x}-{version:04x}-{variant:04x}-{tail:012x}",
        time >> 16,
        time & 0xffff
    )
}

/// The collection that stores a data type.
pub fn collection_of(data_type: &str) -> &str {
    match data_type {
        "user" => "users",
        other => other,
    }
}

pub(crate) fn key_in(data: &Value, data_type: &str) -> Result<String, TaskError> {
    let members = data.as_object().ok_or(TaskError::NotAnObject)?;
    let of_type = format!("{data_type}_id");
    let member = |name: &str| {
        members
            .get_key_value(name)
            .filter(|(_, value)| !value.is_null())
    };
    let first = ["id", &of_type, "uuid"].into_iter().find_map(member);
    let mut candidates = [first, member("uuid"), member(&of_type)]
        .into_iter()
        .flatten();
    match candidates.find(|(_, value)| !is_go_zero(value)).or(first) {
        None => Err(TaskError::NoKey(data_type.to_owned())),
        Some((_, Value::String(key))) => Ok(key.clone()),
        Some((_, Value::Number(number))) if number.is_i64() || number.is_u64() => {
            Ok(number.to_string())
        }
        Some((name, _)) => Err(TaskError::OddKey(name.to_owned())),
    }
}

/// Whether Go marshals an unset id to this: an integer (also one tagged `,string`), a string or a UUID.
fn is_go_zero(id: &Value) -> bool {
    id.as_u64() == Some(0)
        || matches!(
            id.as_str(),
            Some("" | "0" | "00000000-0000-0000-0000-000000000000")
        )
}

/// The hash of the list `envelope` with `data` as its last item.
fn fingerprint(envelope: &Value, data: &str) -> serde_json::Result<String> {
    let mut list = envelope.to_string();
    list.pop();
    let list = format!("{list},{}]", canonical_json(data)?);
    Ok(blake3::hash(list.as_bytes()).to_hex().to_string())
}

#[cfg(test)]
mod tests;
