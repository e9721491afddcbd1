//! A table or a collection, read as the latest state of each changed key.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use basic_agent_cluster::instrumentation::spans;
use basic_agent_config::sink::{SinkSettings, SinkSource};
use basic_rows::{Database, RowChange, RowChanges, TableCursor, TableReader};
use basic_sync::model::{self, Collection, Key, VersionVector};
use basic_sync::net::{Changes, Handle};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Fields, Result, SinkError, digest, now, text};

/// The second part of a deletion's version. A deletion wins over every update of the row that it removes.
pub(super) const DELETED: u64 = u64::MAX;

/// The latest state of a key.
pub(super) struct Change {
    pub(super) key: String,
    /// Names the key in [`Source::get`].
    pub(super) locator: String,
    pub(super) key_fields: Fields,
    pub(super) revision: String,
    pub(super) version: [u64; 2],
    pub(super) time: u64,
    pub(super) cause: Option<spans::Change>,
    pub(super) row: Result<Option<Fields>, String>,
}

pub(super) struct Source {
    settings: Arc<SinkSettings>,
    reader: Reader,
}

enum Reader {
    Collection(Box<Handle>, Collection),
    Table(Box<TableReader>),
    None,
}

/// One pass over the changes after a cursor.
pub(super) struct Pass {
    /// Where the next pass begins.
    pub(super) cursor: Value,
    /// Keys may have vanished without a tombstone, and versions start again.
    pub(super) rebuilt: bool,
    pages: Pages,
}

enum Pages {
    Documents(Changes),
    Rows(Box<RowChanges>),
    None,
}

impl Source {
    pub(super) fn new(
        replica: &Handle,
        database: Option<&Database>,
        settings: Arc<SinkSettings>,
    ) -> Result<Self> {
        let reader = match (&settings.source, database) {
            (SinkSource::Collection(name), _) => {
                Reader::Collection(replica.clone().into(), name.clone())
            }
            (SinkSource::Table(name), Some(database)) => Reader::Table(database.table(name).into()),
            (SinkSource::Table(_), None) => {
                return Err(unreadable("the agent was started without a database"));
            }
            (SinkSource::None, _) => Reader::None,
        };
        Ok(Self { settings, reader })
    }

    /// Calls `notify` whenever there may be changes, and never returns. An expiry is not a write and appears in no
    /// pass, so it comes with the document's locator.
    pub(super) async fn follow(&self, notify: impl Fn(Option<&str>)) {
        match &self.reader {
            Reader::Collection(replica, collection) => loop {
                let mut watch = replica.watch(Some(collection.clone()), "", None);
                notify(None);
                while let Ok(watch) = &mut watch
                    && let Ok(changes) = watch.next_ready().await
                {
                    for seen in changes.iter().filter(|seen| seen.item.expired) {
                        notify(Some(seen.item.change.key.name()));
                    }
                    notify(None);
                    tokio::task::yield_now().await;
                }
                tokio::time::sleep(Duration::from_secs(1)).await;
            },
            Reader::Table(table) => table.follow(|| notify(None)).await,
            Reader::None => std::future::pending().await,
        }
    }

    /// A null cursor lists every key.
    pub(super) async fn pass(&self, cursor: &Value) -> Result<Pass> {
        let (cursor, rebuilt, pages) = match &self.reader {
            Reader::Collection(replica, collection) => {
                let mut vector = VersionVector::deserialize(cursor).unwrap_or_default();
                let changes = replica.changes(collection, &vector).map_err(unreadable)?;
                let changes =
                    changes.ok_or_else(|| unreadable("this node is installing a snapshot"))?;
                vector.merge(changes.vector());
                (json!(vector), false, Pages::Documents(changes))
            }
            Reader::Table(table) => {
                let cursor = TableCursor::deserialize(cursor).unwrap_or_default();
                let rows = table.changes(&cursor).await.map_err(unreadable)?;
                (json!(rows.cursor), rows.rebuilt, Pages::Rows(rows.into()))
            }
            Reader::None => (json!([]), false, Pages::None),
        };
        Ok(Pass {
            cursor,
            rebuilt,
            pages,
        })
    }

    /// The cursor from which to repeat a first pass, so that a rebuild in between is noticed.
    pub(super) fn rewound(&self, pass: &Pass) -> Value {
        match (&self.reader, TableCursor::deserialize(&pass.cursor)) {
            (Reader::Table(_), Ok(cursor)) => json!(cursor.rewound()),
            _ => Value::Null,
        }
    }

    pub(super) async fn page(&self, pass: &mut Pass) -> Result<Option<Vec<Change>>> {
        tokio::task::yield_now().await;
        Ok(match &mut pass.pages {
            Pages::Documents(changes) => changes
                .page()
                .map_err(unreadable)?
                .map(|page| page.into_iter().map(document).collect()),
            Pages::Rows(rows) => rows
                .page()
                .map_err(unreadable)?
                .map(|page| page.into_iter().map(|row| self.row(row)).collect()),
            Pages::None => None,
        })
    }

    /// `None` if not even a tombstone is left.
    pub(super) async fn get(&self, locator: &str) -> Result<Option<Change>> {
        Ok(match &self.reader {
            Reader::Collection(replica, collection) => {
                let key = Key::new(collection.clone(), locator).map_err(unreadable)?;
                replica
                    .entry(&key)
                    .map_err(unreadable)?
                    .map(|entry| document(model::Change { key, entry }))
            }
            Reader::Table(table) => table
                .row(locator)
                .await
                .map_err(unreadable)?
                .map(|row| self.row(row)),
            Reader::None => None,
        })
    }

    fn row(&self, change: RowChange) -> Change {
        let key = match change.key.values().collect::<Vec<_>>()[..] {
            _ if change
                .key
                .keys()
                .any(|name| self.settings.mapping.is_secret(name)) =>
            {
                digest(&[&change.id])
            }
            [value] => text(value),
            _ => json!(change.key).to_string(),
        };
        let (updated, time) = if change.row.is_some() {
            (change.updated, change.updated)
        } else {
            (DELETED, now())
        };
        Change {
            key,
            locator: change.id,
            key_fields: change.key,
            revision: change.revision,
            version: [change.inserted, updated],
            time,
            cause: change
                .row
                .as_ref()
                .map(|_| spans::Change::Row(UNIX_EPOCH + Duration::from_micros(time))),
            row: Ok(change.row),
        }
    }
}

fn document(model::Change { key, entry }: model::Change) -> Change {
    let clock = entry.revision.version.clock;
    let row = entry.value.map(|json| match serde_json::from_slice(&json) {
        Ok(Value::Object(fields)) => Ok(fields),
        Ok(other) => Ok(Fields::from_iter([("value".to_owned(), other)])),
        Err(error) => Err(format!("the document cannot be parsed: {error}")),
    });
    Change {
        key: key.name().to_owned(),
        locator: key.name().to_owned(),
        key_fields: Fields::new(),
        revision: entry.revision.to_string(),
        version: [clock.0, if row.is_some() { 0 } else { DELETED }],
        time: clock.millis() * 1000,
        cause: Some(spans::Change::Document(entry.revision.version)),
        row: row.transpose(),
    }
}

fn unreadable(cause: impl ToString) -> SinkError {
    SinkError::Source(cause.to_string())
}
