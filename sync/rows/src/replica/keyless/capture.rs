//! Captures the outbox entries of tables without a key.
//!
//! The triggers log each inserted and deleted row where they can. Equal rows form a stack: an insert
//! takes the next ordinal, and a delete removes the highest. An entry without a row, or one that does
//! not fit the shadow, has the whole table compared instead.

use std::collections::{BTreeMap, BTreeSet};

use basic_database_types::Code;

use crate::engine::Event;
use crate::error::Result;
use crate::multiset::{self, Digest};
use crate::replica::Replica;
use crate::replica::capture::Change;
use crate::replica::rows::Pair;
use crate::replica::shadow::record_id;
use crate::schema::{Table, table_id};
use crate::spool::PAGE_ROWS;
use crate::value::{Key, Row, Value};

/// What one drain has found so far, by table id.
#[derive(Default)]
pub(in crate::replica) struct Logs {
    /// The time of the first entry.
    first: BTreeMap<u64, u64>,
    /// The kinds of entry that each table has, with or without a key.
    events: BTreeSet<(u64, u64)>,
    /// The heights of rows with many copies. A query for one passes all the tombstones above it.
    tall: BTreeMap<(u64, Digest), u64>,
    to_compare: BTreeSet<u64>,
    /// A comparison has captured all their entries, also those that the drain has not reached.
    pub(super) compared: BTreeSet<u64>,
}

impl Replica {
    /// Captures the entries in one page of the outbox that concern tables without a key.
    pub(in crate::replica) fn capture_logs(&mut self, page: &[[Value; 5]]) -> Result<()> {
        let mut entries = Vec::new();
        for [_, table, logged, event, micros] in page {
            let Some(table) = self.schema.table(table.number()?) else {
                continue;
            };
            self.open.logs.events.insert((table.id(), event.number()?));
            if table.is_keyless() {
                let entry = (logged.clone(), (event.number()?, micros.number()?));
                entries.push((table.id(), entry));
            }
        }
        for (table, entries) in self.schema.by_table(entries) {
            let (logged, mut events): (Vec<_>, Vec<_>) = entries.into_iter().unzip();
            let (id, logs) = (table.id(), &mut self.open.logs);
            let first = *logs.first.entry(id).or_insert(events[0].1);
            if logs.to_compare.contains(&id) || logs.compared.contains(&id) {
                continue;
            }
            if self.dialect.logs_rowids() {
                // A copy of this database compares instead, and must give the rows the same identity.
                events.iter_mut().for_each(|(_, micros)| *micros = first);
            }
            let is_replayed = match self.replay_log(&table, &logged, &events) {
                Err(error) if error.code == Code::TooLarge => false,
                result => result.map_err(|error| error.table(&table.label()))?,
            };
            if is_replayed {
                self.upkeep.written_multisets.insert(table.label());
            } else {
                self.open.logs.to_compare.insert(id);
            }
        }
        Ok(())
    }

    /// Ends a drain. Returns whether rows have vanished, perhaps by a TRUNCATE.
    pub(in crate::replica) fn finish_logs(&mut self) -> Result<bool> {
        let mut has_lost_rows = false;
        for (id, micros) in std::mem::take(&mut self.open.logs.first) {
            if let Some(table) = self.schema.tables.get(&id).cloned()
                && (self.open.logs.to_compare.contains(&id) || self.may_have_cascaded(id))
            {
                let found = self.recapture_once(&table, micros)?;
                if found.inserted + found.deleted > 0 {
                    self.upkeep.written_multisets.insert(table.label());
                }
                has_lost_rows |= found.deleted > 0;
            }
        }
        self.inspection.rowids_are_stable = true;
        Ok(has_lost_rows)
    }

    /// The keys that the copies of a row may have.
    pub(in crate::replica) fn keys_of_copies(
        &mut self,
        table: &Table,
        row: &Row,
    ) -> Result<Vec<Key>> {
        let digest = multiset::digest(row);
        let ordinals = 0..self.height(table, digest)?;
        Ok(ordinals.map(|at| multiset::key(digest, at)).collect())
    }

    /// The key for one more copy of a row.
    pub(in crate::replica) fn key_of_new_copy(&mut self, table: &Table, row: &Row) -> Result<Key> {
        let digest = multiset::digest(row);
        Ok(multiset::key(digest, self.height(table, digest)?))
    }

    /// Whether MySQL's cascades may have changed a row since it was logged. The links do not tell, as
    /// its parent may have come and gone within this drain.
    fn may_have_cascaded(&self, id: u64) -> bool {
        let (tables, events) = (&self.schema.tables, &self.open.logs.events);
        let (mut children, mut seen) = (Vec::from_iter(tables.get(&id)), BTreeSet::new());
        while let Some(child) = children.pop() {
            for key in child.foreign_keys.iter().filter(|key| key.silent) {
                let id = table_id(&key.parent);
                let Some(parent) = tables.get(&id) else {
                    continue;
                };
                if events.contains(&(id, Event::DELETE))
                    || (key.parent_columns != parent.key && events.contains(&(id, Event::UPDATE)))
                {
                    return true;
                }
                children.extend(seen.insert(id).then_some(parent));
            }
        }
        false
    }

    /// Returns false, and changes nothing, if the entries do not tell what has happened.
    fn replay_log(
        &mut self,
        table: &Table,
        logged: &[Value],
        events: &[(u64, u64)],
    ) -> Result<bool> {
        if logged.contains(&Value::Null) || self.has_stale_rowids()? {
            return Ok(false);
        }
        let Some(rows) = self.db.logged_rows(table, logged)? else {
            return Ok(false);
        };
        let rows: Vec<_> = rows.into_iter().map(|values| table.row(values)).collect();
        let digests: Vec<_> = rows.iter().map(multiset::digest).collect();
        let mut heights = self.heights(table, digests.iter().copied().collect())?;
        let mut replayed = BTreeMap::<Key, Replayed>::new();
        for ((row, digest), (event, micros)) in rows.into_iter().zip(digests).zip(events) {
            let (height, is_insert) = (heights.entry(digest).or_default(), *event == Event::INSERT);
            let Some(ordinal) = height.checked_sub(u64::from(!is_insert)) else {
                return Ok(false);
            };
            *height = ordinal + u64::from(is_insert);
            let copy = (replayed.entry(multiset::key(digest, ordinal))).or_insert(Replayed {
                existed: !is_insert,
                ..Replayed::default()
            });
            copy.change.add(*event, *micros);
            copy.row = is_insert.then_some(row);
        }
        let tall = heights.into_iter().filter(|(_, it)| *it > PAGE_ROWS as u64);
        (self.open.logs.tall).extend(tall.map(|(digest, it)| ((table.id(), digest), it)));
        let mut pairs = self.pairs(table, &Vec::from_iter(replayed.keys().cloned()))?;
        let fits =
            |pair: &Pair| !pair.shadow.staged && pair.row.is_some() == replayed[pair.key()].existed;
        if !pairs.iter().all(fits) {
            return Ok(false);
        }
        for (pair, copy) in pairs.iter_mut().zip(replayed.values_mut()) {
            pair.row = copy.row.take();
        }
        self.capture_pairs(table, &pairs, &|key| replayed[key].change.clone())?;
        Ok(true)
    }

    fn has_stale_rowids(&mut self) -> Result<bool> {
        Ok(self.dialect.logs_rowids()
            && (!self.inspection.rowids_are_stable
                || self.db.fingerprint()? != self.inspection.fingerprint))
    }

    /// Like [`Replica::height`]. Most rows have no duplicate, and one query settles all of those.
    fn heights(
        &mut self,
        table: &Table,
        digests: BTreeSet<Digest>,
    ) -> Result<BTreeMap<Digest, u64>> {
        let id = table.id();
        let lowest = digests
            .iter()
            .flat_map(|digest| [0, 1].map(|at| record_id(id, &multiset::key(*digest, at))));
        let shadows = self.shadow().get(lowest)?;
        let mut heights = BTreeMap::new();
        for digest in digests {
            let exists = |at| {
                let shadow = shadows.get(&multiset::key(digest, at));
                shadow.is_some_and(|shadow| !shadow.record.instances.is_empty())
            };
            let height = match self.open.logs.tall.remove(&(id, digest)) {
                Some(height) => height,
                None if exists(1) => self.height(table, digest)?,
                None => exists(0).into(),
            };
            heights.insert(digest, height);
        }
        Ok(heights)
    }

    /// The ordinal above those of a row's copies.
    fn height(&mut self, table: &Table, digest: Digest) -> Result<u64> {
        let id = record_id(table.id(), &multiset::key(digest, 0));
        let highest = self.shadow().last_live(&id[..id.len() - 8])?;
        let ordinal = highest.and_then(|id| id.last_chunk().copied());
        Ok(ordinal.map_or(0, |bytes| u64::from_be_bytes(bytes).saturating_add(1)))
    }
}

/// What the entries have done to one copy of a row.
#[derive(Default)]
struct Replayed {
    existed: bool,
    change: Change,
    row: Option<Row>,
}
