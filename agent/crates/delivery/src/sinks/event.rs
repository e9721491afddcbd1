//! Turns a change and its key's ledger entry into an event: filter, secrets, field and role maps. No IO.

use std::time::Duration;

use basic_agent_cluster::instrumentation::spans;
use basic_agent_config::sink::SinkMapping;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::source::{Change, DELETED};
use super::{Fields, Sink, digest, micros, now, rfc3339, text};
use crate::sync_tasks::timestamp;

/// Bounds on a ledger entry: the size of a retained value, and the number of field hashes.
const RETAINED_BYTES_MAX: usize = 1024;
const HASHES_MAX: usize = 1000;
/// A row that has not reached this node after this long counts as lost.
const LAG_MAX: Duration = Duration::from_secs(86_400);

/// The event sent to a receiver. The serialized fields are the template variables.
#[derive(Default, Serialize)]
pub(super) struct Event {
    pub(super) task_id: String,
    pub(super) entity: String,
    #[serde(rename = "event")]
    pub(super) kind: Kind,
    pub(super) key: String,
    /// Sorts as text. Submitted tasks have none.
    pub(super) version: Option<String>,
    pub(super) timestamp: String,
    pub(super) data: Fields,
    pub(super) changes: Fields,
    pub(super) old_status: Value,
    /// The service that submitted it.
    #[serde(skip)]
    pub(super) sender: Option<String>,
    #[serde(skip)]
    pub(super) cause: Option<spans::Change>,
    /// Why it cannot be sent.
    #[serde(skip)]
    pub(super) error: Option<String>,
}

#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Created,
    #[default]
    Updated,
    StatusChanged,
    Deleted,
}

/// What the ledger remembers of the state last delivered for a key.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Entry {
    pub(super) key: String,
    pub(super) locator: String,
    /// The revision of the last state that was delivered or dead-lettered.
    pub(super) revision: String,
    pub(super) version: [u64; 2],
    pub(super) time: u64,
    /// The receiver has the row.
    pub(super) live: bool,
    pub(super) retained: Fields,
    /// A creation that was sent and not confirmed. It has a record of its own.
    #[serde(skip)]
    pub(super) unconfirmed: Option<Box<Entry>>,
    /// A hash of each field, sorted.
    hashes: Vec<u32>,
}

/// An event, and the ledger entries before and after its delivery.
pub(super) struct Transition {
    pub(super) event: Event,
    pub(super) before: Entry,
    pub(super) after: Entry,
}

impl Event {
    pub(super) fn event_type(&self) -> String {
        format!(
            "{}.{}",
            self.entity,
            std::fmt::from_fn(|f| self.kind.serialize(f))
        )
    }
}

impl Entry {
    /// Enough to delete the row.
    pub(super) fn without_hashes(&self) -> Self {
        Self {
            hashes: Vec::new(),
            ..self.clone()
        }
    }

    /// The deletion of a key whose tombstone is gone.
    pub(super) fn deletion(&self) -> Change {
        Change {
            key: self.key.clone(),
            locator: self.locator.clone(),
            key_fields: Fields::new(),
            revision: self.version[0].to_string(),
            version: [self.version[0], DELETED],
            time: now(),
            cause: None,
            row: Ok(None),
        }
    }
}

impl Transition {
    /// Whether this state has already been delivered or dead-lettered.
    pub(super) fn is_handled(&self) -> bool {
        self.before.revision == self.after.revision
    }

    /// Whether a newer state has been delivered, which this node has yet to receive.
    pub(super) fn is_stale(&self) -> bool {
        (self.before.live && self.before.version > self.after.version) || self.is_premature()
    }

    /// Whether this would delete an unconfirmed creation that is newer than what this node has.
    pub(super) fn is_premature(&self) -> bool {
        let sent = self.before.unconfirmed.as_ref();
        let awaited = sent.filter(|sent| now().saturating_sub(sent.time) < micros(LAG_MAX));
        !self.after.live && awaited.is_some_and(|sent| sent.version > self.after.version)
    }

    /// Whether the receiver may have the row.
    pub(super) fn may_be_known(&self) -> bool {
        self.before.live || self.before.unconfirmed.is_some()
    }

    /// A ledger entry for a receiver that may have either state. It matches no revision, so the key is sent again
    /// under any mapping, with every field that differs from either state.
    pub(super) fn in_doubt(&self) -> Entry {
        let Self { before, after, .. } = self;
        let mut entry = after.clone();
        entry.revision.clear();
        entry
            .hashes
            .retain(|hash| before.hashes.binary_search(hash).is_ok());
        if before.live {
            entry.live = true;
            entry.retained.clone_from(&before.retained);
        }
        entry
    }

    /// Gives the event a new task id, so that a receiver does not discard it as a repeat.
    pub(super) fn renew(&mut self, nonce: u64) {
        self.event.task_id.push_str(&format!("_{nonce}"));
    }

    /// Makes the event replace whatever the receiver has.
    pub(super) fn resend(&mut self, nonce: u64, missing: bool) {
        self.renew(nonce);
        if self.after.live && missing {
            self.event.kind = Kind::Created;
        }
        self.event.changes.clone_from(&self.event.data);
    }
}

impl Sink {
    /// Whether the filter hides this key from the receiver.
    pub(super) fn excludes(&self, change: &Transition) -> bool {
        self.settings.mapping.filter.is_some() && !change.may_be_known() && !change.after.live
    }

    pub(super) fn transition(&self, change: Change, before: Entry) -> Transition {
        let (mapping, entity) = (&self.settings.mapping, &self.settings.entity);
        let (visible, error) = match change.row.and_then(|row| self.visible(row)) {
            Ok(visible) => (visible, None),
            Err(error) => (Some((true, Fields::new())), Some(error)),
        };
        let key_fields = project(mapping, change.key_fields);
        let (live, data) = visible.unwrap_or_else(|| {
            let last_sent = before.unconfirmed.as_deref().unwrap_or(&before);
            let mut data = last_sent.retained.clone();
            data.extend(key_fields.clone());
            (false, data)
        });

        let (mut hashes, mut changes, mut retained) = (Vec::new(), Fields::new(), Fields::new());
        for (name, value) in &data {
            let origin = mapping.fields.get(name).unwrap_or(name);
            let is_retained = origin == "status"
                || key_fields.contains_key(name)
                || mapping.retain.contains(origin);
            if is_retained && value.to_string().len() <= RETAINED_BYTES_MAX {
                retained.insert(name.clone(), value.clone());
            }
            if live {
                let [a, b, c, d, ..] =
                    basic_agent_cluster::owner::score(&[&change.key, name, &value.to_string()]);
                let hash = u32::from_be_bytes([a, b, c, d]);
                hashes.push(hash);
                if before.live && before.hashes.binary_search(&hash).is_err() {
                    changes.insert(name.clone(), value.clone());
                }
            }
        }
        hashes.sort_unstable();
        let old_status = before.retained.get(status_field(mapping)).cloned();
        let kind = match (before.live, live) {
            (_, false) => Kind::Deleted,
            (false, true) => Kind::Created,
            _ if old_status.is_some() && changes.contains_key(status_field(mapping)) => {
                Kind::StatusChanged
            }
            _ => Kind::Updated,
        };
        let revision = digest(&[
            &self.settings.source.to_string(),
            &change.key,
            &change.revision,
            &format!("{live}{hashes:?}"),
        ]);
        // A field whose hash is dropped always counts as changed.
        hashes.truncate(HASHES_MAX);
        let event = Event {
            task_id: format!("{entity}_sync_{revision}"),
            entity: entity.clone(),
            kind,
            key: change.key.clone(),
            version: Some(format!(
                "{:016x}{:016x}",
                change.version[0], change.version[1]
            )),
            timestamp: rfc3339(change.time),
            data,
            changes,
            old_status: old_status.unwrap_or_default(),
            sender: None,
            cause: change.cause,
            error,
        };
        let after = Entry {
            key: change.key,
            locator: change.locator,
            revision,
            version: change.version,
            time: change.time,
            live,
            retained,
            unconfirmed: None,
            hashes,
        };
        Transition {
            event,
            before,
            after,
        }
    }

    /// For a row that passes the filter: whether it is live, and the fields to send.
    fn visible(&self, row: Option<Fields>) -> Result<Option<(bool, Fields)>, String> {
        let mapping = &self.settings.mapping;
        let row = match row {
            Some(row) if self.renderer.matches(&row)? => row,
            _ => return Ok(None),
        };
        let live = !is_soft_deleted(mapping, &row);
        let data = project(mapping, row);
        match mapping
            .fields
            .iter()
            .find(|(name, _)| live && !data.contains_key(*name))
        {
            Some((_, missing)) => Err(format!("`fields` names {missing}, which the row lacks")),
            None => Ok(Some((live, data))),
        }
    }
}

/// Removes the secrets, then applies the role and field maps.
pub(super) fn project(mapping: &SinkMapping, mut row: Fields) -> Fields {
    redact(mapping, &mut row);
    if let Some(role) = row.get_mut("role")
        && let Some(mapped) = mapping.roles.get(&text(role)).or(mapping.roles.get("*"))
    {
        *role = mapped.as_str().into();
    }
    if mapping.fields.is_empty() {
        return row;
    }
    let row = Value::Object(row);
    let find = |path: &str| {
        row.get(path).or_else(|| {
            path.split('.')
                .try_fold(&row, |value, name| value.get(name))
        })
    };
    mapping
        .fields
        .iter()
        .filter_map(|(name, path)| Some((name.clone(), find(path)?.clone())))
        .collect()
}

pub(super) fn redact(mapping: &SinkMapping, fields: &mut Fields) {
    fields.retain(|name, _| !mapping.is_secret(name));
    fields
        .values_mut()
        .for_each(|value| redact_value(mapping, value));
}

fn redact_value(mapping: &SinkMapping, value: &mut Value) {
    match value {
        Value::Object(fields) => redact(mapping, fields),
        Value::Array(items) => items
            .iter_mut()
            .for_each(|item| redact_value(mapping, item)),
        // MariaDB and SQLite keep JSON in text columns. Text without a secret stays as it is.
        Value::String(text) if text.starts_with(['{', '[']) => {
            if let Ok(original) = serde_json::from_str::<Value>(text) {
                let mut redacted = original.clone();
                redact_value(mapping, &mut redacted);
                if redacted != original {
                    *text = redacted.to_string();
                }
            }
        }
        _ => {}
    }
}

pub(super) fn is_soft_deleted(mapping: &SinkMapping, row: &Fields) -> bool {
    mapping
        .soft_delete
        .iter()
        .filter_map(|name| row.get(name))
        .any(|value| {
            // Go marshals sql.NullTime as an object.
            let value = text(value.get("Valid").unwrap_or(value));
            !["null", "false", "0", "", timestamp::ZERO].contains(&value.as_str())
                && !value.starts_with("0000-00-00")
        })
}

/// The receiver's name for `status`.
pub(super) fn status_field(mapping: &SinkMapping) -> &str {
    mapping
        .fields
        .iter()
        .find(|(_, origin)| *origin == "status")
        .map_or("status", |(name, _)| name)
}
