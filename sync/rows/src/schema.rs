//! The structure of tables, and which changes to it other nodes can follow.

pub(crate) mod history;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use basic_database_types::{Code, Error};
use serde::{Deserialize, Serialize};

use self::history::History;
use crate::object::Object;
use crate::value::{Key, Row, Value, hash};
use crate::vector::Dot;

/// Starts the name of everything that the agent creates in a database.
pub(crate) const PREFIX: &str = "_basic_agent";

/// No legacy character set has it, so an agent that does not know it fails to store the value.
pub(crate) const BYTES_FOLLOW: char = '\u{ffff}';

/// The replicated schema, by table label.
pub(crate) type Schema = BTreeMap<String, Entry>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) epoch: Epoch,
    pub(crate) dot: Dot,
    /// As this node's catalog shows it; `None` once dropped.
    pub(crate) table: Option<Table>,
    /// The counter of its generated key when the entry was made.
    pub(crate) last_id: u64,
    /// The last known [`Local::storage`].
    pub(crate) storage: String,
    /// What has changed within this epoch, other than by additions.
    #[serde(default, skip_serializing_if = "History::is_empty")]
    pub(crate) history: History,
    /// A deposed writer has changed the table, and this node's must replace it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_overruled: bool,
}

/// A table of a higher epoch replaces the table on other nodes, rows included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Epoch(u64, u64);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Table {
    /// The PostgreSQL schema, unless it is `public`.
    pub(crate) namespace: Option<String>,
    pub(crate) name: String,
    pub(crate) columns: Vec<Column>,
    /// The primary key, or else a unique key without nullable columns.
    pub(crate) key: Vec<String>,
    pub(crate) parts: Vec<Part>,
    pub(crate) uniques: Vec<Unique>,
    pub(crate) foreign_keys: Vec<ForeignKey>,
    pub(crate) options: String,
    /// PostgreSQL: the owner if it is not the agent's user, `(role, privilege)` pairs and extensions.
    pub(crate) owner: Option<String>,
    pub(crate) grants: Vec<(String, String)>,
    pub(crate) extensions: Vec<String>,
    pub(crate) skip: Option<Skip>,
    pub(crate) wording: Wording,
}

/// Why a table's rows are not replicated. It is stored as its description.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub(crate) enum Skip {
    Excluded,
    NoKey,
    /// Names the column and its type.
    ColumnType(String),
    /// Names the engine's feature.
    Feature(String),
}

impl fmt::Display for Skip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Excluded => "it is excluded",
            Self::NoKey => "it has no primary key and no unique key of stored NOT NULL columns",
            Self::ColumnType(description) | Self::Feature(description) => description,
        })
    }
}

impl From<Skip> for String {
    fn from(skip: Skip) -> Self {
        skip.to_string()
    }
}

impl From<String> for Skip {
    fn from(description: String) -> Self {
        let fixed = [Self::Excluded, Self::NoKey]
            .into_iter()
            .find(|skip| skip.to_string() == description);
        match fixed {
            Some(skip) => skip,
            None if description.contains(" type ") => Self::ColumnType(description),
            None => Self::Feature(description),
        }
    }
}

/// SQLite: the CREATE statements of a table and its indexes as they were written, which migration
/// tools parse. Tables that differ only in this are equal.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Wording(pub(crate) Vec<String>);

impl PartialEq for Wording {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Column {
    /// A hash of the name.
    pub(crate) id: u32,
    pub(crate) name: String,
    pub(crate) kind: Kind,
    pub(crate) data_type: String,
    /// What follows the name in CREATE TABLE. On PostgreSQL, without the default and NOT NULL.
    pub(crate) definition: String,
    pub(crate) nullable: bool,
    pub(crate) default: Option<String>,
    /// The database computes it, so it is neither read nor written.
    pub(crate) computed: bool,
    /// The database generates ids for it.
    pub(crate) auto: bool,
    /// PostgreSQL: the schema and name of its sequence.
    pub(crate) sequence: Option<(String, String)>,
    pub(crate) labels: Option<EnumType>,
    /// The sequence does not belong to the column, and so would outlive it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_unowned_sequence: bool,
    /// The sequence's own increment, on which an application that allocates blocks of ids relies.
    pub(crate) increment: Option<i64>,
    /// The sequence's other options, unless they are the defaults.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sequence_options: Option<SequenceOptions>,
}

/// A PostgreSQL enum type. It is stored as an array.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(into = "(String, String, Vec<String>)")]
pub(crate) struct EnumType {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) labels: Vec<String>,
}

impl From<EnumType> for (String, String, Vec<String>) {
    fn from(
        EnumType {
            namespace,
            name,
            labels,
        }: EnumType,
    ) -> Self {
        (namespace, name, labels)
    }
}

/// A sequence that the application calls by itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Sequence {
    pub(crate) namespace: Option<String>,
    pub(crate) name: String,
    pub(crate) increment: i64,
    pub(crate) options: SequenceOptions,
    /// As in [`Table`].
    pub(crate) owner: Option<String>,
    pub(crate) grants: BTreeSet<(String, String)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct SequenceOptions {
    /// The size of its integer type.
    pub(crate) bytes: u8,
    pub(crate) min: i64,
    pub(crate) max: i64,
    pub(crate) start: i64,
    pub(crate) cache: i64,
    pub(crate) cycle: bool,
}

/// Where a counter stands: at `value`, or just after it if that is `used`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Reading {
    pub(crate) value: i64,
    pub(crate) used: bool,
}

/// How a column is read and written without loss.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    Int,
    Real,
    #[default]
    Text,
    Blob,
    /// The rest are MySQL's. This one is cast to text: dates, UUIDs and addresses.
    Printed,
    Timestamp,
    Decimal,
    Bit,
    Enum,
    Json,
}

/// An index or a constraint.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) name: String,
    pub(crate) kind: PartKind,
    pub(crate) definition: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum PartKind {
    Index,
    UniqueIndex,
    Constraint,
    ForeignKey,
}

/// A unique key as SQL expressions. Only those from the local catalog are ever executed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Unique {
    pub(crate) terms: Vec<String>,
    pub(crate) predicate: Option<String>,
    pub(crate) deferrable: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ForeignKey {
    pub(crate) columns: Vec<String>,
    pub(crate) parent: String,
    pub(crate) parent_columns: Vec<String>,
    /// Its cascades change rows without firing triggers, as on MySQL.
    #[serde(default)]
    pub(crate) silent: bool,
}

/// What the local database contains.
#[derive(Clone, Debug, Default)]
pub(crate) struct Catalog {
    pub(crate) tables: BTreeMap<String, Local>,
    pub(crate) objects: BTreeMap<String, Object>,
    /// The views, routines, triggers and sequences of no column, by the names that people use.
    pub(crate) object_names: BTreeSet<String>,
    /// By label. `None` is one that follows its column, is excluded, or cannot be replicated.
    pub(crate) sequences: BTreeMap<String, Option<Sequence>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct Local {
    pub(crate) table: Table,
    /// Changes when rows may have changed without a trigger, as by a TRUNCATE or a rewrite.
    pub(crate) storage: String,
    /// The agent's and the application's.
    pub(crate) triggers: Vec<Trigger>,
    /// MySQL: the statements that keep the application's triggers from firing for replicated rows.
    #[serde(skip)]
    pub(crate) guard: Vec<String>,
    /// What is not replicated exactly, although the rows are replicated.
    #[serde(skip)]
    pub(crate) gaps: Vec<Error>,
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Trigger {
    pub(crate) name: String,
    /// The CREATE statement. On PostgreSQL, the agent's have their firing mode instead.
    pub(crate) sql: String,
}

pub(crate) fn column_id(name: &str) -> u32 {
    u32::from_be_bytes(hash(name.as_bytes()))
}

pub(crate) fn table_id(label: &str) -> u64 {
    u64::from_be_bytes(hash(label.as_bytes())) >> 16
}

fn label(namespace: Option<&str>, name: &str) -> String {
    namespace.map_or_else(
        || name.to_owned(),
        |namespace| format!("{namespace}.{name}"),
    )
}

impl Epoch {
    /// Of two concurrent successors, the earlier wins.
    pub(crate) fn next(self, micros: u64) -> Self {
        Self(self.0.saturating_add(1), u64::MAX - micros)
    }
}

impl Entry {
    pub(crate) fn replicated(&self) -> Option<&Table> {
        self.table.as_ref().filter(|table| table.skip.is_none())
    }
}

impl Sequence {
    pub(crate) fn label(&self) -> String {
        label(self.namespace.as_deref(), &self.name)
    }

    /// Whether both generate the same numbers.
    pub(crate) fn counts_like(&self, other: &Self) -> bool {
        (self.increment, self.options) == (other.increment, other.options)
    }
}

impl Column {
    /// MySQL: the character set and collation, if some of its bytes may not survive a trip through
    /// Unicode. Such a value is read as its text, [`BYTES_FOLLOW`] and its bytes in hex.
    pub(crate) fn legacy_charset(&self) -> Option<(&str, &str)> {
        let (_, collation) = self.data_type.rsplit_once(" COLLATE ")?;
        let (charset, _) = collation.split_once('_')?;
        let is_exact =
            charset.starts_with("utf") || ["latin1", "ucs2", "gb18030"].contains(&charset);
        (self.kind == Kind::Text && !is_exact).then_some((charset, collation))
    }

    /// Whether it is a MySQL enum with the label `''`.
    pub(crate) fn has_empty_label(&self) -> bool {
        let labels = self.data_type.strip_prefix("enum(");
        labels.is_some_and(|it| it.split([',', ')']).any(|label| label == "''"))
    }

    /// The text and the hex digits of such a value.
    pub(crate) fn split_legacy<'v>(&self, value: &'v Value) -> Option<(&'v str, &'v str)> {
        self.legacy_charset()?;
        str::from_utf8(value.bytes()).ok()?.split_once(BYTES_FOLLOW)
    }

    /// Whether a value may read differently once the column is `next`.
    pub(crate) fn converts(&self, next: &Self) -> bool {
        (&self.data_type, self.computed) != (&next.data_type, next.computed)
            || (self.computed && self.definition != next.definition)
            || self.loses_labels(next)
    }

    /// Renaming a label of an enum type changes rows without a trigger.
    pub(crate) fn loses_labels(&self, next: &Self) -> bool {
        self.labels
            .as_ref()
            .zip(next.labels.as_ref())
            .is_some_and(|(old, new)| {
                let mut labels = new.labels.iter();
                !old.labels
                    .iter()
                    .all(|label| labels.any(|other| other == label))
            })
    }

    /// The same for two types whose values read the same.
    fn family(&self) -> &str {
        let name = self.data_type.split(['(', ' ']).next().unwrap_or_default();
        match name {
            _ if self.kind == Kind::Int => "integer",
            "int" | "smallint" | "bigint" => "integer",
            "varchar" | "text" => "text",
            _ if self.data_type.starts_with("character varying") => "text",
            _ => &self.data_type,
        }
    }

    /// PostgreSQL accepts a value for it in an INSERT, but not in an UPDATE.
    pub(crate) fn is_always_identity(&self) -> bool {
        self.definition.ends_with("ALWAYS AS IDENTITY")
    }
}

impl Catalog {
    pub(crate) fn table(&self, label: &str) -> Option<&Table> {
        self.tables.get(label).map(|local| &local.table)
    }

    /// The tables that can be replicated.
    pub(crate) fn replicable(&self) -> impl Iterator<Item = &Table> {
        let tables = self.tables.values().map(|local| &local.table);
        tables.filter(|table| table.skip.is_none())
    }

    pub(crate) fn insert(&mut self, mut local: Local) {
        let table = &mut local.table;
        let mut ids = BTreeSet::new();
        for column in &mut table.columns {
            column.id = column_id(&column.name);
            if !ids.insert(column.id) {
                table.skip = Some(Skip::Feature(format!(
                    "the name of column {} has the same hash as another",
                    column.name
                )));
            }
        }
        if table.key.is_empty() || table.key_columns().len() != table.key.len() {
            table.skip.get_or_insert(Skip::NoKey);
        }
        self.object_names.extend(
            local
                .app_triggers()
                .map(|trigger| format!("trigger {}", trigger.name)),
        );
        self.tables.insert(local.table.label(), local);
    }

    /// Cascades that fire no trigger are found through the parent's changes, so it must be replicated.
    pub(crate) fn note_unseen_cascades(&mut self) {
        let replicated: BTreeSet<_> = self.replicable().map(Table::label).collect();
        for local in self.tables.values_mut() {
            let is_unseen = |key: &&ForeignKey| key.silent && !replicated.contains(&key.parent);
            if let Some(key) = local.table.foreign_keys.iter().find(is_unseen) {
                local.add_gap(
                    &format!(
                        "cascades from {} are not captured, because that table is not replicated",
                        key.parent
                    ),
                    "replicate both tables or exclude both, or remove the foreign key's action",
                );
            }
        }
    }
}

impl Local {
    pub(crate) fn app_triggers(&self) -> impl Iterator<Item = &Trigger> {
        self.triggers
            .iter()
            .filter(|trigger| !trigger.name.starts_with(PREFIX))
    }

    pub(crate) fn add_gap(&mut self, cause: &str, next: &str) {
        let error = Error::new(
            Code::Unsupported,
            format!("not replicated exactly: {cause}"),
        );
        self.gaps.push(error.table(&self.table.label()).next(next));
    }

    pub(crate) fn is_captured(&self) -> bool {
        self.captures(&self.table)
    }

    /// Whether it has the capture triggers that were made for `table`.
    pub(crate) fn captures(&self, table: &Table) -> bool {
        let exists = |event| {
            self.triggers
                .iter()
                .any(|trigger| trigger.name == table.trigger(event))
        };
        ["insert", "update", "delete"].into_iter().all(exists)
    }
}

impl Table {
    /// The name that users see and exclude.
    pub(crate) fn label(&self) -> String {
        label(self.namespace.as_deref(), &self.name)
    }

    pub(crate) fn id(&self) -> u64 {
        table_id(&self.label())
    }

    pub(crate) fn trigger(&self, event: &str) -> String {
        format!("{PREFIX}_{:012x}_{event}", self.id())
    }

    pub(crate) fn column(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|column| column.name == name)
    }

    pub(crate) fn stored(&self) -> impl Iterator<Item = &Column> {
        self.columns.iter().filter(|column| !column.computed)
    }

    /// Finds a stored column the way that a definition names it, which may be in another case.
    pub(crate) fn resolve(&self, name: &str) -> Option<&Column> {
        let similar = || {
            self.stored()
                .find(|column| column.name.eq_ignore_ascii_case(name))
        };
        self.column(name)
            .or_else(similar)
            .filter(|column| !column.computed)
    }

    /// The stored columns with these names, or none if any is missing.
    pub(crate) fn named(&self, names: &[String]) -> Vec<&Column> {
        let columns: Option<_> = names.iter().map(|name| self.resolve(name)).collect();
        columns.unwrap_or_default()
    }

    /// If such a table is replicated, its records have the keys of [`crate::multiset`].
    pub(crate) fn is_keyless(&self) -> bool {
        self.key.is_empty()
    }

    /// The row with these values of the stored columns.
    pub(crate) fn row(&self, values: Vec<Value>) -> Row {
        self.stored().map(|column| column.id).zip(values).collect()
    }

    pub(crate) fn key_columns(&self) -> Vec<&Column> {
        self.named(&self.key)
    }

    pub(crate) fn generated_key(&self) -> Option<&Column> {
        self.key_columns()
            .pop()
            .filter(|column| column.auto && self.key.len() == 1)
    }

    /// Uses these unique columns as the key, unless there is one already or they allow NULL.
    pub(crate) fn offer_key(&mut self, names: Vec<String>) {
        let columns = self.named(&names);
        if self.key.is_empty()
            && !columns.is_empty()
            && columns.iter().all(|column| !column.nullable)
        {
            self.key = names;
        }
    }

    pub(crate) fn key_json(&self, key: &Key) -> serde_json::Value {
        self.key
            .iter()
            .cloned()
            .zip(key.iter().map(|value| value.json()))
            .collect()
    }

    pub(crate) fn cascades_updates(&self) -> bool {
        self.parts
            .iter()
            .any(|part| part.definition.contains("ON UPDATE CASCADE"))
    }

    pub(crate) fn part(&self, name: &str) -> Option<&Part> {
        self.parts.iter().find(|part| part.name == name)
    }

    /// Whether each row has the same key in `next`, where the key's columns may have new names.
    pub(crate) fn keeps_keys(&self, next: &Self) -> bool {
        if self.is_keyless() && next.is_keyless() {
            let is_same = |(old, new): (&Column, &Column)| old.id == new.id && !old.converts(new);
            return self.stored().count() == next.stored().count()
                && self.stored().zip(next.stored()).all(is_same);
        }
        let renames = history::possible_renames(self, next);
        let is_same = |(old, new): (&Column, &Column)| {
            old.family() == new.family()
                && !old.loses_labels(new)
                && (old.name == new.name || renames.contains(&(old, new)))
        };
        self.key.len() == next.key.len()
            && self
                .key_columns()
                .into_iter()
                .zip(next.key_columns())
                .all(is_same)
    }

    /// Compares by name, because engines may reword a definition that they are given.
    pub(crate) fn has_part(&self, part: &Part) -> bool {
        self.parts
            .iter()
            .any(|own| own.name == part.name && own.kind == part.kind)
    }

    /// Why this table cannot become `next` by additions, new defaults and dropped plain indexes.
    pub(crate) fn obstacle(&self, next: &Self) -> Option<String> {
        for old in &self.columns {
            let name = &old.name;
            match next.column(name) {
                None => return Some(format!("column {name} was dropped or renamed")),
                Some(new) if (&new.data_type, new.computed) != (&old.data_type, old.computed) => {
                    return Some(format!(
                        "column {name} changed from {} to {}",
                        old.data_type, new.data_type
                    ));
                }
                Some(_) => {}
            }
        }
        if self.key != next.key {
            return Some("its key changed".to_owned());
        }
        if self.is_keyless() && !self.keeps_keys(next) {
            return Some("it has no key, and its columns changed".to_owned());
        }
        let lost = self
            .parts
            .iter()
            .find(|part| part.kind != PartKind::Index && !next.has_part(part));
        lost.map(|part| format!("constraint {} was dropped or renamed", part.name))
    }

    /// Adds what a concurrent change has added. With `prefer_other`, its defaults win too.
    pub(crate) fn union(&mut self, other: &Self, prefer_other: bool) {
        for column in &other.columns {
            match self.columns.iter_mut().find(|own| own.name == column.name) {
                None => self.columns.push(column.clone()),
                Some(own) => {
                    let differs =
                        (own.nullable, &own.default) != (column.nullable, &column.default);
                    if prefer_other && differs && own.data_type == column.data_type {
                        own.clone_from(column);
                    }
                }
            }
        }
        for part in &other.parts {
            if !self.has_part(part) {
                self.parts.push(part.clone());
            }
        }
    }
}
