//! The changed rows of one table as JSON, for consumers outside the cluster.

use basic_database_types::{Code, Error};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value as Json};

use super::shadow::record_id;
use super::{Delta, read_state};
use crate::codec;
use crate::engine::{Dialect, Engine, Select};
use crate::error::Result;
use crate::record::Record;
use crate::schema::{Column, Epoch, Schema, Table};
use crate::value::{Value, hash};
use crate::vector::Vector;

/// How far a table has been read. It is valid on every node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TableCursor {
    pub(crate) lineage: Option<(u64, u64)>,
    pub(crate) epoch: Epoch,
    pub(crate) vector: Vector,
}

impl TableCursor {
    /// A cursor before every row. Unlike the default cursor, it notices a later rebuild of the table.
    #[must_use]
    pub fn rewound(&self) -> Self {
        Self {
            vector: Vector::default(),
            ..self.clone()
        }
    }
}

/// The latest state of one key.
#[derive(Debug)]
pub struct RowChange {
    /// Names the key in [`TableReader::row`](crate::TableReader::row).
    pub id: String,
    /// The key's columns.
    pub key: Map<String, Json>,
    /// The row, unless it is deleted or withheld.
    pub row: Option<Map<String, Json>>,
    /// A hash of the state, the same on every node.
    pub revision: String,
    /// When the key was last inserted, in microseconds since 1970.
    pub inserted: u64,
    /// When it was last inserted or updated. A deletion has no time of its own.
    pub updated: u64,
}

/// The rows that changed after a cursor, from one snapshot.
pub struct RowChanges {
    /// Where to continue after the last page.
    pub cursor: TableCursor,
    /// The table was rebuilt. These are all its rows, and keys may have vanished without a tombstone.
    pub rebuilt: bool,
    pub(crate) table: Table,
    pub(crate) delta: Delta,
}

impl RowChanges {
    /// The next rows, or `None` at the end. A page may be empty.
    pub fn page(&mut self) -> Result<Option<Vec<RowChange>>> {
        let id = self.table.id();
        Ok(self.delta.page()?.map(|page| {
            let own = page.iter().filter(|(table, _)| *table == id);
            own.map(|(_, (_, record))| RowChange::new(&self.table, record))
                .collect()
        }))
    }
}

impl RowChange {
    pub(crate) fn read(
        db: &mut dyn Engine,
        dialect: Dialect,
        table: &Table,
        id: &str,
    ) -> Result<Option<Self>> {
        let mut sql = dialect.sql(format!(
            "SELECT record FROM {} WHERE id = ",
            dialect.own("shadow")
        ));
        sql.bind(Value::blob(&hex::decode(id).unwrap_or_default()));
        let rows = db.select(&sql.text, &sql.params)?;
        rows.first()
            .map(|[record]| Ok(Self::new(table, &codec::decode(record.bytes())?)))
            .transpose()
    }

    fn new(table: &Table, record: &Record) -> Self {
        let (inserted, updated) = record.times();
        Self {
            id: hex::encode(record_id(table.id(), &record.key)),
            key: table
                .key_columns()
                .into_iter()
                .zip(&record.key)
                .map(|(column, value)| field(column, value))
                .collect(),
            row: record.visible().map(|row| {
                table
                    .stored()
                    .filter_map(|column| Some(field(column, row.value(column.id)?)))
                    .collect()
            }),
            revision: hex::encode(hash::<16>(&codec::encode(record))),
            inserted,
            updated,
        }
    }
}

impl Delta {
    pub(crate) fn cursor(&self, table: &str) -> TableCursor {
        let head = &self.header.head;
        TableCursor {
            lineage: head.lineage.map(|lineage| lineage.id),
            epoch: head.epoch(table),
            vector: head.vector.clone(),
        }
    }

    pub(crate) fn schema_version(&self) -> &Vector {
        &self.header.head.schema_dots
    }
}

pub(crate) fn read_table(db: &mut dyn Engine, dialect: Dialect, label: &str) -> Result<Table> {
    let schema: Schema = read_state(db, dialect, "schema")?.0;
    let table = schema.get(label).and_then(|entry| entry.replicated());
    if table.is_some_and(Table::is_keyless) {
        return Err(Error::new(Code::NotFound, "it has no key to name its rows by").table(label));
    }
    table.cloned().ok_or_else(|| {
        Error::new(Code::NotFound, "it does not exist or is not replicated").table(label)
    })
}

/// Restores the types that the drivers read as text or integers.
fn field(column: &Column, value: &Value) -> (String, Json) {
    let is = |types: &[&str]| {
        types
            .iter()
            .any(|name| column.data_type.eq_ignore_ascii_case(name))
    };
    let json = match value {
        Value::Int(number @ (0 | 1)) if is(&["bool", "boolean", "tinyint(1)", "bit(1)"]) => {
            (*number == 1).into()
        }
        Value::Text(text) if is(&["boolean", "json", "jsonb"]) => {
            serde_json::from_slice(text).unwrap_or_else(|_| value.json())
        }
        _ => column
            .split_legacy(value)
            .map_or_else(|| value.json(), |(text, _)| text.into()),
    };
    (column.name.clone(), json)
}
