//! Capture: folds the outbox into the shadow.
//!
//! A drain reads the whole outbox and its rows in one snapshot, so it holds whole transactions.
//! Outbox ids are not in commit order, so entries are deleted by id and never by range.
//!
//! An entry may be captured twice: a dump contains it, or a crash undoes a capture that peers
//! already have. So the instances that a drain creates and removes do not depend on the connection,
//! or on how the entries were divided into drains.
//!
//! A row's identity is a hash of its entry's time and the time of the installation, so both captures merge into
//! one row. There are three limits:
//! - After eight inserts under one key, a later insert replaces an earlier one. So do concurrent inserts on two
//!   clones of one database.
//! - If the source changes a column back before it drains the first change, the dump's value wins.
//! - A table that the dump has but the agent had not yet inspected is captured by both nodes independently.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use basic_database_types::{Code, Error};

use super::Replica;
use super::rows::Pair;
use super::shadow::{Shadow, Topic, project, reference_topic};
use crate::codec;
use crate::engine::{Event, Mode, columns};
use crate::error::Result;
use crate::record::{INSERT_ORIGINS_MAX, Record, Stamp};
use crate::schema::Table;
use crate::spool::PAGE_ROWS;
use crate::value::{Key, Value, parse_key};

/// The memory in which a drain combines the entries of each key.
const CHANGES_BYTES_MAX: usize = 16 << 20;
/// The approximate size of a change, without its key.
const CHANGE_BYTES: usize = 256;

/// What the outbox says about a key.
#[derive(Clone, Default)]
pub(super) struct Change {
    /// The time of the latest entry.
    micros: u64,
    inserted: bool,
    deleted: bool,
    /// Oldest first.
    history: Vec<Presence>,
    /// A migration has rewritten the row, which must not override a concurrent update.
    is_backdated: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Presence {
    /// The key has had a row since this time, or longer.
    Since(u64),
    Deleted,
}

impl Change {
    pub(super) fn at(micros: u64) -> Self {
        Self {
            micros,
            ..Self::default()
        }
    }

    pub(super) fn backdated(self, is_backdated: bool) -> Self {
        Self {
            is_backdated,
            ..self
        }
    }

    /// Adds the key's next entry.
    pub(super) fn add(&mut self, event: u64, micros: u64) {
        self.micros = micros.max(self.micros.saturating_add(1));
        self.inserted |= event == Event::INSERT;
        self.deleted |= event == Event::DELETE;
        if event == Event::DELETE {
            self.history.push(Presence::Deleted);
        } else if !matches!(self.history.last(), Some(Presence::Since(_))) {
            // Further inserts share one origin, so the last one stands for them all. It must be later than each, whatever
            // the clock has said.
            let mut since = micros;
            if self.history.len() > 2 * (INSERT_ORIGINS_MAX + 1) {
                self.history.truncate(2 * (INSERT_ORIGINS_MAX + 1));
                self.history.push(Presence::Deleted);
                since = self.micros;
            }
            self.history.push(Presence::Since(since));
        }
    }
}

impl Replica {
    /// Captures every committed change, and returns the number of outbox entries.
    pub(crate) fn capture(&mut self) -> Result<u64> {
        self.inspect_if_stale()?;
        let before = self.upkeep.drained;
        self.transaction(Mode::Capture, Self::drain)?;
        Ok(self.upkeep.drained - before)
    }

    pub(super) fn drain(&mut self) -> Result<()> {
        let (mut entries, sql) = (self.spool(), self.dialect.select_entries());
        self.db
            .stream(&sql, &[], &mut |entry| entries.push(&columns::<5>(entry)?))?;
        self.upkeep.drained += entries.count;
        self.open.logs = Default::default();
        let (mut entries, mut suspicious) = (entries.pages()?, false);
        let (mut changes, mut bytes) = (BTreeMap::<u64, BTreeMap<Key, Change>>::new(), 0);
        let mut drained = BTreeSet::new();
        while let Some(page) = entries.page::<[Value; 5]>()? {
            self.capture_logs(&page)?;
            for [_, table, text, event, micros] in &page {
                let table = self.schema.table(table.number()?);
                drained.extend(table.map(|table| table.id()));
                let Some(table) = table.filter(|table| !table.is_keyless()) else {
                    continue;
                };
                let key = parse_key(text.bytes())
                    .ok_or_else(|| codec::corrupt().table(&table.label()))?;
                let of_table = changes.entry(table.id()).or_default();
                let change = of_table.entry(key).or_insert_with(|| {
                    bytes += CHANGE_BYTES + text.bytes().len();
                    Change::default()
                });
                change.add(event.number()?, micros.number()?);
            }
            self.db.execute(
                &self
                    .dialect
                    .delete_entries(page.iter().map(|[id, ..]| id.clone())),
            )?;
            if bytes > CHANGES_BYTES_MAX {
                suspicious |= self.capture_tables(std::mem::take(&mut changes))?;
                bytes = 0;
            }
        }
        suspicious |= self.capture_tables(changes)?;
        suspicious |= self.finish_logs()?;
        self.capture_counters(&drained)?;
        if suspicious {
            self.check_fingerprint()
        } else {
            Ok(())
        }
    }

    fn capture_tables(&mut self, changes: BTreeMap<u64, BTreeMap<Key, Change>>) -> Result<bool> {
        let mut tables = self.schema.by_table(changes.into_iter().collect());
        // A child whose key contains its parent's goes first. Otherwise the search for cascades
        // would find its new rows before their own entries do.
        tables.sort_by_key(|(table, _)| {
            let mut references = table.foreign_keys.iter().flat_map(|key| &key.columns);
            let inherits_key = references.any(|name| table.key.contains(name));
            Reverse((table.key.len(), inherits_key))
        });
        let mut suspicious = false;
        for (table, changes) in tables {
            self.upkeep.drained_tables.insert(table.label());
            let mut changes = changes.into_iter().flatten().peekable();
            while changes.peek().is_some() {
                let page = changes.by_ref().take(PAGE_ROWS).collect();
                suspicious |= self.capture_keys(&table, &page)?;
            }
        }
        Ok(suspicious)
    }

    /// Returns whether a row has vanished without a DELETE, as after a TRUNCATE.
    pub(super) fn capture_keys(
        &mut self,
        table: &Table,
        changes: &BTreeMap<Key, Change>,
    ) -> Result<bool> {
        if table.is_keyless() {
            let micros = changes.values().map(|change| change.micros).max();
            let captured = self.recapture_once(table, micros.unwrap_or(0));
            return captured.map(|_| false);
        }
        let keys: Vec<_> = changes.keys().cloned().collect();
        let mut suspicious = false;
        let captured = self.in_portions(
            &keys,
            |this, keys| this.pairs(table, keys),
            |this, pairs| {
                suspicious |= pairs.iter().any(|pair| {
                    let change = &changes[pair.key()];
                    pair.shadow.record.visible().is_some()
                        && !change.deleted
                        && (change.inserted || pair.row.is_none())
                });
                this.capture_pairs(table, &pairs, &|key| changes[key].clone())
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
        let moved = self.schema.moved_cells(table);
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
            let record = self.replay(table, pair, &change, &moved);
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
            if !self.shadow().linked(topic, &[])?.is_empty() {
                rivals.push(topic);
            }
        }
        self.store(table, &writes)?;
        for topic in rivals {
            self.capture_linked(table, topic, super::now_micros())?;
        }
        self.capture_cascades(table, &written, change)
    }

    /// The record of a row once `change` has happened to it.
    fn replay(&self, table: &Table, pair: &Pair, change: &Change, moved: &[(u32, u32)]) -> Record {
        let (mut record, mut stamp) = (pair.shadow.record.clone(), self.stamp(change.micros));
        record.move_cells(moved);
        if change.is_backdated && record.visible().is_some() {
            // The record dates it just after its own values, and so the same on every node.
            stamp = Stamp {
                micros: 0,
                origin: 0,
            };
        }
        // A peer's row has been applied since the local one was deleted.
        if change.history.last() == Some(&Presence::Deleted) && pair.row.is_some() && pair.agrees()
        {
            return record;
        }
        let mut inserted = None;
        for presence in &change.history {
            match *presence {
                Presence::Deleted => record.write(None, stamp),
                Presence::Since(micros) if record.visible().is_none() => {
                    record.insert(self.installation, micros);
                    inserted = Some(micros);
                }
                Presence::Since(_) => {}
            }
        }
        let is_new = inserted.is_some() || record.visible().is_none();
        let mut row = pair.row.clone();
        if let Some(row) = row.as_mut().filter(|_| !self.head.is_upgraded) {
            // The scan adds the bytes once all agents have been upgraded.
            for column in table
                .stored()
                .filter(|column| !table.key.contains(&column.name))
            {
                if let Some((text, _)) = row
                    .get(&column.id)
                    .and_then(|value| column.split_legacy(value))
                {
                    row.insert(column.id, text.into());
                }
            }
        }
        record.write(row.as_ref(), stamp);
        if inserted.is_some_and(|micros| micros < change.micros) {
            record.mark_updated(stamp);
        }
        if is_new && self.policy.postdates_inserts {
            record.postdate(self.stamp(super::now_micros()));
        }
        record
    }

    /// Captures the children that MySQL's cascades changed along with these old and new parents.
    fn capture_cascades(
        &mut self,
        parent: &Table,
        written: &[(&Record, &Record)],
        change: &dyn Fn(&Key) -> Change,
    ) -> Result<()> {
        for (child, index) in self.schema.children(parent) {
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
            let ids = self.shadow().linked(topic, &after)?;
            self.in_portions(
                &ids,
                |this, ids| this.shadow().get(ids.iter().cloned()),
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
