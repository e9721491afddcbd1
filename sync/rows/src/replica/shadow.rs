//! The shadow table, which holds one record per key, and the links that index it.
//!
//! A record's id is the table id (6 bytes) and then the key, or its hash if it is long. A link is a
//! 12-byte topic and then a record's id. Links find the rows that an engine changes without firing
//! triggers, and the rows that are withheld.

use std::collections::{BTreeMap, BTreeSet};

use unicode_normalization::UnicodeNormalization;
use unicode_normalization::char::is_combining_mark;

use super::chunks::chunks;
use super::{Replica, now_micros};
use crate::codec;
use crate::engine::{Dialect, Engine, Select, Sql, columns};
use crate::error::Result;
use crate::record::Record;
use crate::schema::{Column, ForeignKey, Table};
use crate::spool::PAGE_ROWS;
use crate::value::{Key, Value, hash};
use crate::vector::Dot;

pub(super) type Topic = [u8; 12];

pub(super) const CONFLICTS: Topic = [0; 12];
/// Values of the `state` column.
const LIVE: u64 = 0;
pub(super) const TOMBSTONE: u64 = 1;
pub(super) const STAGED: u64 = 2;

#[derive(Clone, PartialEq)]
pub(super) struct Shadow {
    /// A replica whose vector contains this dot has at least this record.
    pub(super) dot: Dot,
    pub(super) record: Record,
    /// The row is out of the table until later in the open transaction.
    pub(super) staged: bool,
}

pub(super) fn prefix(table: u64) -> Vec<u8> {
    table.to_be_bytes()[2..].to_vec()
}

pub(super) fn table_of(id: &[u8]) -> u64 {
    id.iter()
        .take(6)
        .fold(0, |table, byte| table << 8 | u64::from(*byte))
}

pub(super) fn record_id(table: u64, key: &Key) -> Vec<u8> {
    let mut id = prefix(table);
    // Integer keys keep their order, so that new rows are appended to the index.
    if let [Value::Int(number)] = key[..]
        && let Ok(number) = u64::try_from(number)
    {
        id.push(0);
        id.extend(number.to_be_bytes());
        return id;
    }
    match codec::encode(key) {
        short if short.len() <= 64 => id.extend([&[1], &short[..]].concat()),
        long => id.extend([&[2], &hash::<32>(&long)[..]].concat()),
    }
    id
}

/// The visible row's values in these columns, unless one is NULL.
pub(super) fn project(record: &Record, columns: &[&Column]) -> Option<Key> {
    let instance = record.visible().filter(|_| !columns.is_empty())?;
    let values = columns.iter().map(|column| {
        instance
            .value(column.id)
            .filter(|value| **value != Value::Null)
            .cloned()
    });
    values.collect()
}

/// The topic of the children that refer to `values`.
pub(super) fn reference_topic(child: &Table, key: &ForeignKey, values: &Key) -> Topic {
    topic(child, &key.columns, values)
}

/// Text is folded, so that values which a collation considers equal share a topic.
fn topic(table: &Table, names: &[String], values: &Key) -> Topic {
    let fold = |value: &Value| match value {
        Value::Text(_) => {
            let plain: String = value
                .text()
                .trim_end()
                .nfkd()
                .filter(|c| !is_combining_mark(*c))
                .collect();
            plain.to_uppercase().as_str().into()
        }
        other => other.clone(),
    };
    hash(&codec::encode(&(
        &table.name,
        names,
        values.iter().map(fold).collect::<Key>(),
    )))
}

/// The condition that `column` starts with `prefix` and sorts after `prefix + after`.
pub(super) fn range<'s>(
    sql: &'s mut Sql,
    column: &str,
    prefix: &[u8],
    after: &[u8],
) -> &'s mut Sql {
    sql.push(column)
        .push(" > ")
        .bind(Value::blob(&[prefix, after].concat()));
    sql.push(" AND ")
        .push(column)
        .push(" < ")
        .bind(Value::blob(&[prefix, &[0xff; 7]].concat()))
}

/// The statements on the agent's tables.
pub(super) struct ShadowTable<'db> {
    db: &'db mut dyn Engine,
    dialect: Dialect,
}

impl ShadowTable<'_> {
    pub(super) fn get(
        &mut self,
        ids: impl IntoIterator<Item = Vec<u8>>,
    ) -> Result<BTreeMap<Key, Shadow>> {
        let mut sql = self.dialect.sql(format!(
            "SELECT origin, seq, state, record FROM {} WHERE id IN ",
            self.dialect.own("shadow")
        ));
        sql.values(ids.into_iter().map(|id| Value::blob(&id)));
        let shadow = |[origin, seq, state, record]: [Value; 4]| {
            let record: Record = codec::decode(record.bytes())?;
            let dot = Dot {
                origin: origin.number()?,
                seq: seq.number()?,
            };
            Ok((
                record.key.clone(),
                Shadow {
                    dot,
                    record,
                    staged: state.number()? == STAGED,
                },
            ))
        };
        self.db
            .select(&sql.text, &sql.params)?
            .into_iter()
            .map(shadow)
            .collect()
    }

    /// One page of the record ids under a topic.
    pub(super) fn linked(&mut self, topic: Topic, after: &[u8]) -> Result<Vec<Vec<u8>>> {
        let mut sql = self.dialect.sql(format!(
            "SELECT link FROM {} WHERE ",
            self.dialect.own("links")
        ));
        range(&mut sql, "link", &topic, after).push(&format!(" ORDER BY link LIMIT {PAGE_ROWS}"));
        let rows = self.db.select(&sql.text, &sql.params)?;
        Ok(rows
            .iter()
            .map(|[link]| link.bytes()[topic.len()..].to_vec())
            .collect())
    }

    /// Streams the records of a table that follow a key. `clauses` completes the WHERE clause.
    pub(super) fn records(
        &mut self,
        table: u64,
        after: Option<&Key>,
        clauses: &str,
        mut each: impl FnMut(Record) -> Result<()>,
    ) -> Result<()> {
        let after = after.map_or_else(|| prefix(table), |key| record_id(table, key));
        let mut sql = self.dialect.sql(format!(
            "SELECT record FROM {} WHERE ",
            self.dialect.own("shadow")
        ));
        range(&mut sql, "id", &after[..6], &after[6..])
            .push(" ")
            .push(clauses);
        self.db
            .stream(&sql.text, &sql.params, &mut |row| {
                let [record] = columns(row)?;
                each(codec::decode(record.bytes())?)
            })
            .map(drop)
    }

    pub(super) fn count(&mut self, table: &Table) -> Result<u64> {
        let shadow = self.dialect.own("shadow");
        let mut sql = self.dialect.sql(format!(
            "SELECT COUNT(*) FROM {shadow} WHERE state = {LIVE} AND "
        ));
        range(&mut sql, "id", &prefix(table.id()), &[]);
        self.db.scalar(&sql.text, &sql.params)?.number()
    }

    /// The highest id with this prefix whose record is no tombstone.
    pub(super) fn last_live(&mut self, prefix: &[u8]) -> Result<Option<Vec<u8>>> {
        let shadow = self.dialect.own("shadow");
        let mut sql = self.dialect.sql(format!(
            "SELECT id FROM {shadow} WHERE state <> {TOMBSTONE} AND "
        ));
        range(&mut sql, "id", prefix, &[]).push(" ORDER BY id DESC LIMIT 1");
        let id = self.db.scalar(&sql.text, &sql.params)?;
        Ok((id != Value::Null).then(|| id.bytes().to_vec()))
    }

    /// Marks every row of a table that has just been emptied as staged.
    pub(super) fn stage_table(&mut self, table: u64) -> Result<()> {
        let mut sql = self.dialect.sql(format!(
            "UPDATE {} SET state = {STAGED} WHERE state = {LIVE} AND ",
            self.dialect.own("shadow")
        ));
        self.db
            .execute(range(&mut sql, "id", &prefix(table), &[]))
            .map(drop)
    }

    pub(super) fn link(&mut self, links: Vec<Value>) -> Result<()> {
        let rows: Vec<_> = links.into_iter().map(|link| vec![link]).collect();
        self.upsert("links", "link", &["link"], &rows)
    }

    pub(super) fn upsert(
        &mut self,
        table: &str,
        key: &str,
        columns: &[&str],
        rows: &[Vec<Value>],
    ) -> Result<()> {
        let columns: Vec<_> = columns.iter().map(|name| (*name).to_owned()).collect();
        for chunk in chunks(rows) {
            let mut sql = self
                .dialect
                .sql(format!("INSERT INTO {} ", self.dialect.own(table)));
            self.db.execute(
                sql.rows(&rows[chunk])
                    .push(&self.dialect.upsert(key, &columns)),
            )?;
        }
        Ok(())
    }
}

impl Replica {
    pub(super) fn shadow(&mut self) -> ShadowTable<'_> {
        ShadowTable {
            db: &mut *self.db,
            dialect: self.dialect,
        }
    }

    /// Replaces records, given as old and new.
    pub(super) fn store(&mut self, table: &Table, changes: &[(&Record, Shadow)]) -> Result<()> {
        let (table_id, uniques) = (table.id(), self.replaceable(table));
        let (mut rows, mut added, mut removed) = (Vec::new(), Vec::new(), Vec::new());
        for (
            old,
            Shadow {
                dot,
                record,
                staged,
            },
        ) in changes
        {
            let id = record_id(table_id, &record.key);
            let state = if *staged {
                STAGED
            } else if record.instances.is_empty() {
                TOMBSTONE
            } else {
                LIVE
            };
            let encoded = Value::blob(&match self.dialect {
                Dialect::Mysql => record.encode_padded(),
                _ => codec::encode(record),
            });
            self.open.written.add(&id, *dot, &encoded);
            if dot.origin == self.origin {
                self.head.clocks.insert(Dot {
                    origin: self.origin,
                    seq: record.latest(self.origin),
                });
            }
            rows.push(vec![
                Value::blob(&id),
                dot.origin.into(),
                dot.seq.into(),
                state.into(),
                encoded,
            ]);
            let (before, after) = (
                topics(table, &uniques, old),
                topics(table, &uniques, record),
            );
            let link = |topic: &Topic| Value::blob(&[&topic[..], &id].concat());
            added.extend(after.difference(&before).map(link));
            removed.extend(before.difference(&after).map(link));
            if before.contains(&CONFLICTS) || after.contains(&CONFLICTS) {
                self.upkeep.conflict_count = None;
            }
            if let Some(lineage) = &mut self.head.lineage {
                lineage.populated.get_or_insert_with(now_micros);
            }
        }
        self.shadow()
            .upsert("shadow", "id", &["origin", "seq", "state", "record"], &rows)?;
        for links in removed.chunks(PAGE_ROWS) {
            let mut sql = self.dialect.sql(format!(
                "DELETE FROM {} WHERE link IN ",
                self.dialect.own("links")
            ));
            self.db.execute(sql.values(links.iter().cloned()))?;
        }
        self.shadow().link(added)
    }

    /// Adds the links that a table's new keys need.
    pub(super) fn relink(&mut self, old: &Table, table: &Table) -> Result<()> {
        let uniques = self.replaceable(table);
        let is_new = |key: &ForeignKey| key.silent && !old.foreign_keys.contains(key);
        if !table.foreign_keys.iter().any(is_new) && uniques == self.replaceable(old) {
            return Ok(());
        }
        let mut links = self.spool();
        self.shadow().records(table.id(), None, "", |record| {
            let id = record_id(table.id(), &record.key);
            topics(table, &uniques, &record)
                .iter()
                .try_for_each(|topic| links.push(&[&topic[..], &id].concat()))
        })?;
        let mut links = links.pages()?;
        while let Some(page) = links.page::<Vec<u8>>()? {
            self.shadow()
                .link(page.iter().map(|link| Value::blob(link)).collect())?;
        }
        Ok(())
    }

    /// The topics of the rows that SQLite's REPLACE may have deleted to make room for `records`.
    pub(super) fn rival_topics<'r>(
        &self,
        table: &Table,
        records: impl Iterator<Item = (&'r Record, &'r Record)>,
    ) -> Vec<Topic> {
        let uniques = self.replaceable(table);
        let claimed = |(old, new)| &topics(table, &uniques, new) - &topics(table, &uniques, old);
        records
            .filter(|_| !uniques.is_empty())
            .flat_map(claimed)
            .collect()
    }

    /// Moves the records of a renamed table. With a dot, they are a local write.
    pub(super) fn move_records(
        &mut self,
        old: &Table,
        new: &Table,
        dot: Option<Dot>,
    ) -> Result<()> {
        let (mut ids, none) = (self.spool(), Record::default());
        self.shadow().records(old.id(), None, "", |record| {
            ids.push(&record_id(old.id(), &record.key))
        })?;
        let mut ids = ids.pages()?;
        while let Some(page) = ids.page::<Vec<u8>>()? {
            self.in_portions(
                &page,
                |this, ids| this.shadow().get(ids.iter().cloned()),
                |this, shadows| {
                    let moved = |shadow: Shadow| {
                        (
                            &none,
                            Shadow {
                                dot: dot.unwrap_or(shadow.dot),
                                ..shadow
                            },
                        )
                    };
                    this.store(new, &Vec::from_iter(shadows.into_values().map(moved)))
                },
            )?;
        }
        self.forget_table(old.id())
    }

    /// Deletes a table's records and conflicts. Its other links only cause needless lookups.
    pub(super) fn forget_table(&mut self, table: u64) -> Result<()> {
        self.upkeep.conflict_count = None;
        for (name, column, topic) in [("shadow", "id", &[][..]), ("links", "link", &CONFLICTS[..])]
        {
            let mut sql = self
                .dialect
                .sql(format!("DELETE FROM {} WHERE ", self.dialect.own(name)));
            self.db.execute(range(
                &mut sql,
                column,
                &[topic, &prefix(table)].concat(),
                &[],
            ))?;
        }
        Ok(())
    }

    /// The columns of each unique key through which a row can be deleted without a trigger.
    pub(super) fn replaceable(&self, table: &Table) -> Vec<Vec<String>> {
        let uniques = table
            .uniques
            .iter()
            .filter(|_| self.dialect.replaces_silently());
        let names = |terms| {
            self.mentioned(table, terms)
                .iter()
                .map(|column| column.name.clone())
                .collect()
        };
        uniques.map(|unique| names(&unique.terms)).collect()
    }
}

fn topics(table: &Table, uniques: &[Vec<String>], record: &Record) -> BTreeSet<Topic> {
    let references = table
        .foreign_keys
        .iter()
        .filter(|key| key.silent)
        .map(|key| &key.columns);
    let of =
        |names: &Vec<String>| Some(topic(table, names, &project(record, &table.named(names))?));
    let withheld = record
        .instances
        .iter()
        .any(|instance| instance.withheld.is_some());
    references
        .chain(uniques)
        .filter_map(of)
        .chain(withheld.then_some(CONFLICTS))
        .collect()
}
