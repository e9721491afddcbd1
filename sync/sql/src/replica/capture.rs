//! Capture: folds the outbox into the shadow.
//!
//! A drain reads the whole outbox and its rows in one snapshot, so it holds whole transactions.
//! Outbox ids are not in commit order, so entries are deleted by id and never by range.

use std::collections::BTreeMap;

use super::Replica;
use super::rows::Pair;
use super::shadow::{Shadow, Topic, project, reference_topic};
use crate::codec;
use crate::engine::{Dialect, Event, Mode};
use crate::error::{Code, Error, Result};
use crate::record::Record;
use crate::schema::Table;
use crate::spool::PAGE_ROWS;
use crate::value::{Key, Value, parse_key};

/// What the outbox says about a key.
#[derive(Clone, Copy, Default)]
pub(super) struct Change {
    micros: u64,
    inserted: bool,
    deleted: bool,
}

impl Change {
    pub(super) fn at(micros: u64) -> Self {
        Self {
            micros,
            ..Self::default()
        }
    }
}

impl Replica {
    /// Captures every committed change, and returns the number of outbox entries.
    pub(crate) fn capture(&mut self) -> Result<u64> {
        self.inspect_if_stale()?;
        let before = self.drained;
        self.transaction(Mode::Capture, Self::drain)?;
        Ok(self.drained - before)
    }

    pub(super) fn drain(&mut self) -> Result<()> {
        let outbox = self.dialect.own("outbox");
        // Newest first, so that a row is dated by its latest change.
        let (id, order) = if self.dialect == Dialect::Postgres {
            ("ctid::text", "micros")
        } else {
            ("id", "id")
        };
        let mut entries = self.spool();
        let sql =
            format!("SELECT {id}, tbl, row_key, event, micros FROM {outbox} ORDER BY {order} DESC");
        self.db
            .stream(&sql, &[], &mut |entry| entries.push(&entry))?;
        self.drained += entries.count;
        let (mut entries, mut suspicious) = (entries.pages()?, false);
        while let Some(page) = entries.page::<Vec<Value>>()? {
            for (table, entries) in self.by_table(
                page.iter()
                    .map(|entry| (entry[1].number(), entry))
                    .collect(),
            ) {
                let mut changes = BTreeMap::new();
                for entry in entries {
                    let key = parse_key(entry[2].bytes())
                        .ok_or_else(|| codec::corrupt().table(&table.label()))?;
                    let change = changes.entry(key).or_insert(Change::at(entry[4].number()));
                    change.inserted |= entry[3].number() == Event::INSERT;
                    change.deleted |= entry[3].number() == Event::DELETE;
                }
                suspicious |= self.capture_keys(&table, &changes)?;
            }
            self.db.execute(
                &self
                    .dialect
                    .delete_entries(page.iter().map(|entry| entry[0].clone())),
            )?;
        }
        if suspicious {
            self.check_fingerprint()
        } else {
            Ok(())
        }
    }

    /// Returns whether a row has vanished without a DELETE, as after a TRUNCATE.
    pub(super) fn capture_keys(
        &mut self,
        table: &Table,
        changes: &BTreeMap<Key, Change>,
    ) -> Result<bool> {
        let keys: Vec<_> = changes.keys().cloned().collect();
        let mut suspicious = false;
        let captured = self.in_portions(
            &keys,
            |this, keys| this.pairs(table, keys),
            |this, pairs| {
                suspicious |= pairs.iter().any(|pair| {
                    let change = changes[pair.key()];
                    pair.shadow.record.visible().is_some()
                        && !change.deleted
                        && (change.inserted || pair.row.is_none())
                });
                this.capture_pairs(table, &pairs, &|key| changes[key])
            },
        );
        captured
            .map(|()| suspicious)
            .map_err(|error| error.table(&table.label()))
    }

    /// Records the rows as local writes, along with the rows that they changed without a trigger.
    pub(super) fn capture_pairs(
        &mut self,
        table: &Table,
        pairs: &[Pair],
        change: &dyn Fn(&Key) -> Change,
    ) -> Result<()> {
        let (mut writes, mut replaced) = (Vec::new(), Vec::new());
        for pair in pairs {
            let (old, change) = (&pair.shadow.record, change(pair.key()));
            if pair.shadow.staged {
                if pair.row.is_some() {
                    return Err(Error::new(
                        Code::Busy,
                        "a row was inserted while it was being applied",
                    ));
                }
                continue;
            }
            let mut record = old.clone();
            // A row that was deleted and inserted again is a new row.
            if change.deleted && !pair.agrees() {
                record.write(None, self.stamp(change.micros));
            }
            let is_postdated = self.postdates_inserts && record.visible().is_none();
            let micros = if is_postdated {
                super::now_micros()
            } else {
                change.micros
            };
            record.write(pair.row.as_ref(), self.stamp(micros));
            if record != *old {
                writes.push((
                    old,
                    Shadow {
                        dot: self.dot(),
                        record,
                        staged: false,
                    },
                ));
            } else if change.inserted {
                replaced.push((old, old));
            }
        }
        let written: Vec<_> = writes
            .iter()
            .map(|(old, new)| (*old, &new.record))
            .chain(replaced)
            .collect();
        let mut rivals = Vec::new();
        for topic in self.rival_topics(table, written.iter().copied()) {
            if !self.linked(topic, &[])?.is_empty() {
                rivals.push(topic);
            }
        }
        self.store(table, &writes)?;
        for topic in rivals {
            self.capture_linked(table, topic, super::now_micros())?;
        }
        self.capture_cascades(table, &written, change)
    }

    /// Captures the children that MySQL's cascades changed along with these old and new parents.
    fn capture_cascades(
        &mut self,
        parent: &Table,
        written: &[(&Record, &Record)],
        change: &dyn Fn(&Key) -> Change,
    ) -> Result<()> {
        for (child, index) in self.children(parent) {
            let key = &child.foreign_keys[index];
            let columns = parent.named(&key.parent_columns);
            for (old, new) in written.iter().filter(|_| key.silent) {
                let (before, after, change) = (
                    project(old, &columns),
                    project(new, &columns),
                    change(&old.key),
                );
                // A parent that was deleted and inserted again has lost its children too.
                if before == after && !change.inserted {
                    continue;
                }
                if let Some(values) = &before {
                    self.capture_linked(
                        &child,
                        reference_topic(&child, key, values),
                        change.micros,
                    )?;
                }
                // An update that cascades into a child's own key moves the child to an unknown key.
                let in_key = key.columns.iter().any(|name| child.key.contains(name));
                if let Some(values) = after.filter(|_| in_key && child.cascades_updates()) {
                    let mut sql = self.dialect.select(&child, &child.key_columns());
                    let mut moved =
                        self.spooled(sql.any_of(&child.named(&key.columns), [&values]))?;
                    while let Some(keys) = moved.page::<Key>()? {
                        self.capture_keys(
                            &child,
                            &keys
                                .into_iter()
                                .map(|key| (key, Change::at(change.micros)))
                                .collect(),
                        )?;
                    }
                }
            }
        }
        Ok(())
    }

    fn capture_linked(&mut self, table: &Table, topic: Topic, micros: u64) -> Result<()> {
        let mut after = Vec::new();
        loop {
            let ids = self.linked(topic, &after)?;
            self.in_portions(
                &ids,
                |this, ids| this.shadows(ids.iter().cloned()),
                |this, shadows| {
                    let changes = shadows
                        .into_keys()
                        .map(|key| (key, Change::at(micros)))
                        .collect();
                    this.capture_keys(table, &changes).map(drop)
                },
            )?;
            match ids.get(PAGE_ROWS - 1) {
                Some(last) => after.clone_from(last),
                None => return Ok(()),
            }
        }
    }
}
