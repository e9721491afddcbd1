//! Decides whether peers may follow a local change that is not an addition, or whether this node pauses.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use basic_database_types::{Code, Error};

use super::audit::Trust;
use super::{Replica, now_micros};
use crate::engine::Mode;
use crate::error::Result;
use crate::schema::history::{Change, Rename, possible_renames};
use crate::schema::{Column, Entry, Epoch, Local, Table, table_id};
use crate::value::Value;

/// A schema that never stops changing is followed after this many quiet periods.
const QUIET_PERIODS_MAX: u32 = 10;
/// It is a wipe too if most tables, and at least this many, lose rows within the window.
const WIPE_TABLES_MIN: usize = 5;
const WIPE_WINDOW: Duration = Duration::from_secs(60);
/// The rows whose values tell a renamed column from one that was replaced.
const SAMPLE_ROWS: usize = 100;

/// What the worker tells a replica about its role.
#[derive(Clone, Default)]
pub(crate) struct Policy {
    /// Peers may follow migrations. Otherwise only additions are replicated without an operator.
    pub(crate) follows: bool,
    /// How long the schema must rest after a drop, so that a rebuild or a wipe is seen whole.
    pub(crate) quiet_period: Duration,
    /// `None` on the writer.
    pub(crate) writer: Option<WriterTables>,
    /// If set, every other table is excluded.
    pub(crate) only: Option<BTreeSet<String>>,
    /// Date new rows by their capture, so that they lose a unique key to any row inserted meanwhile.
    pub(crate) postdates_inserts: bool,
    /// The cluster has a fenced writer, or is about to elect one. Tables without a key need that.
    pub(crate) is_fenced: bool,
}

/// What another node needs to know of the writer's tables.
#[derive(Clone, Default)]
pub(crate) struct WriterTables {
    pub(crate) epochs: BTreeMap<String, Epoch>,
    /// Those with rows that are not replicated.
    pub(crate) unreplicated: BTreeSet<String>,
}

/// A migration that is under way.
pub(super) struct Unrest {
    fingerprint: String,
    began: Instant,
    changed: Instant,
}

impl Replica {
    /// A head that an older agent has stored must be upgraded first.
    pub(super) fn follows_migrations(&self) -> bool {
        self.policy.follows && self.head.is_upgraded
    }

    /// Returns the tables that start a new epoch, as their records cannot be kept.
    pub(super) fn judge_changes(&mut self) -> Result<BTreeMap<String, Epoch>> {
        if self.follows_migrations() && self.may_have_lost_data() {
            self.await_rest()?;
            self.check_not_wiped()?;
            self.record_renamed_tables()?;
        } else if !self.follows_migrations()
            && let Some((label, reason)) = self.broken_tables().pop_first()
        {
            return Err(Error::new(Code::SchemaChanged, reason).table(&label));
        }
        let (mut replaced, unshared) = (BTreeMap::new(), self.unshared_multisets()?);
        for (label, entry) in self
            .schema
            .entries
            .iter()
            .filter(|(label, _)| !self.excludes(label))
        {
            let epoch = match (entry.replicated(), self.catalog.table(label)) {
                _ if entry.is_overruled => entry.epoch.next(now_micros()),
                (Some(_), None) => entry.epoch.next(now_micros()),
                // Peers would have to drop it, and with it the foreign keys. Often its key returns in a moment.
                (
                    Some(old),
                    Some(Table {
                        skip: Some(skip), ..
                    }),
                ) if !self.schema.children(old).is_empty() => {
                    let message = format!(
                        "other tables refer to it, and it can no longer be replicated: {skip}"
                    );
                    return Err(Error::new(Code::SchemaChanged, message).table(label));
                }
                (Some(old), Some(new)) if new.skip.is_some() || !old.keeps_keys(new) => {
                    match unshared.contains(label) {
                        true => entry.epoch.next(now_micros()),
                        false => self.epoch_for_new_key(label, entry)?,
                    }
                }
                (None, Some(new)) if new.skip.is_none() && self.writer_has_rows(label, entry) => {
                    self.epoch_for_new_key(label, entry)?
                }
                _ => continue,
            };
            replaced.insert(label.clone(), epoch);
        }
        Ok(replaced)
    }

    /// The columns of `old` that `new` has under another name.
    pub(super) fn renamed_columns(&mut self, old: &Table, new: &Table) -> Result<Vec<Rename>> {
        let mut renames = Vec::new();
        for (was, now) in possible_renames(old, new) {
            let is_key = |table: &Table, column: &Column| table.key.contains(&column.name);
            if is_key(old, was) && is_key(new, now) || self.has_moved(new, was, now)? {
                let (from, to) = (was.name.clone(), now.name.clone());
                renames.push(Rename { from, to });
            }
        }
        Ok(renames)
    }

    /// Fails with [`Code::Busy`] until the schema has been at rest for the quiet period.
    pub(super) fn await_rest(&mut self) -> Result<()> {
        let (now, quiet) = (Instant::now(), self.policy.quiet_period);
        let unrest = self.inspection.unrest.get_or_insert_with(|| Unrest {
            fingerprint: String::new(),
            began: now,
            changed: now,
        });
        if unrest.fingerprint != self.inspection.fingerprint {
            (unrest.fingerprint, unrest.changed) = (self.inspection.fingerprint.clone(), now);
        }
        if now < (unrest.changed + quiet).min(unrest.began + quiet * QUIET_PERIODS_MAX) {
            return Err(Error::new(Code::Busy, "the schema is changing"));
        }
        Ok(())
    }

    fn may_have_lost_data(&self) -> bool {
        let is_intact = |(table, entry): (&Table, &Entry)| {
            self.catalog
                .tables
                .get(&table.label())
                .is_some_and(|local| {
                    local.is_captured()
                        && local.table.skip.is_none()
                        && local.storage == entry.storage
                })
        };
        let is_dropped = |label: &String| !self.catalog.objects.contains_key(label);
        !self.replicated_entries().all(is_intact) || self.changed_objects().iter().any(is_dropped)
    }

    fn replicated_entries(&self) -> impl Iterator<Item = (&Table, &Entry)> {
        let entries = self
            .schema
            .entries
            .iter()
            .filter(|(label, _)| !self.excludes(label));
        entries.filter_map(|(_, entry)| Some((entry.replicated()?, entry)))
    }

    /// Pauses until an operator decides, if the database was dropped, emptied or loaded from an older dump.
    fn check_not_wiped(&mut self) -> Result<()> {
        // A database that is joining has lost its triggers along with the agent's tables.
        if self.head.lineage.is_none() {
            return Ok(());
        }
        let entries = self.replicated_entries();
        let entries: Vec<_> = entries
            .map(|(old, entry)| (old.clone(), entry.storage.clone()))
            .collect();
        let (now, mut shrunk, mut all_dropped) = (Instant::now(), Vec::new(), !entries.is_empty());
        let (mut filled, mut touched) = (0, Vec::new());
        for (old, storage) in &entries {
            let renamed = self
                .catalog
                .tables
                .values()
                .find(|local| local.captures(old));
            all_dropped &= renamed.is_none();
            if let Some(local) = renamed.filter(|local| local.storage == *storage) {
                filled += usize::from(self.has_rows(&local.table.clone())?);
                continue;
            }
            let local = renamed
                .map(|local| &local.table)
                .or(self.catalog.table(&old.label()));
            let rows = local
                .cloned()
                .map_or(Ok(0), |local| self.count_rows(&local))?;
            let recorded = self.shadow().count(old)?;
            filled += usize::from(recorded > 0);
            shrunk.extend((rows < recorded).then(|| (old.label(), now)));
            touched.push(old.label());
        }
        let losses = &mut self.inspection.losses;
        losses.retain(|label, at| now < *at + WIPE_WINDOW && !touched.contains(label));
        let (earlier, lost) = (losses.len(), losses.len() + shrunk.len());
        let mut has_rows = false;
        for table in self.catalog.replicable().cloned().collect::<Vec<_>>() {
            has_rows = has_rows || self.has_rows(&table)?;
        }
        let is_wiped = (lost >= WIPE_TABLES_MIN && 2 * lost > filled + earlier)
            || (shrunk.len() > 1 && !has_rows)
            || (all_dropped && !shrunk.is_empty() && (entries.len() > 1 || !has_rows))
            || (all_dropped && self.catalog.tables.is_empty());
        self.inspection.losses.extend(shrunk);
        let Some(first) = touched.first().filter(|_| is_wiped) else {
            return Ok(());
        };
        self.inspection.losses.clear();
        self.head.drifted.extend(touched.iter().cloned());
        self.save_head()?;
        Err(super::audit::drift(first))
    }

    /// A renamed table still has the triggers of its old name. Its records move with it, so that
    /// concurrent writes to the old name merge.
    fn record_renamed_tables(&mut self) -> Result<()> {
        let successor = |old: &Table| {
            let is_new = |local: &&Local| {
                let known = self.schema.entries.get(&local.table.label());
                known.is_none_or(|entry| entry.table.is_none())
            };
            let mut locals = self.catalog.tables.values().filter(is_new);
            let new = &locals.find(|local| local.captures(old))?.table;
            (new.skip.is_none() && new.namespace == old.namespace).then(|| new.name.clone())
        };
        let renamed: Vec<_> = self
            .replicated_entries()
            .filter(|(old, _)| self.catalog.table(&old.label()).is_none())
            .filter_map(|(old, entry)| Some((old.clone(), entry.clone(), successor(old)?)))
            .collect();
        if renamed.is_empty() {
            return Ok(());
        }
        self.transaction(Mode::Capture, |this| {
            for (old, mut entry, name) in renamed {
                let (dot, now) = (this.dot(), now_micros());
                let new = Table {
                    name,
                    ..old.clone()
                };
                this.move_records(&old, &new, Some(dot))?;
                let dropped = Entry {
                    dot,
                    epoch: entry.epoch.next(now),
                    ..Entry::default()
                };
                this.schema.entries.insert(old.label(), dropped);
                let reused = this.schema.entries.get(&new.label());
                entry.epoch = reused
                    .map(|entry| entry.epoch.next(now))
                    .unwrap_or_default();
                entry.history.add(dot, Change::RenamedTable(old.label()));
                this.head.unchecked.insert(new.label(), Trust::All);
                this.schema.entries.insert(
                    new.label(),
                    Entry {
                        dot,
                        table: Some(new),
                        ..entry
                    },
                );
            }
            this.save_schema()
        })
    }

    /// The changed tables that had no key, and in which no other node has written. Migrations often
    /// create a table first, and add its key or more columns afterwards.
    fn unshared_multisets(&mut self) -> Result<BTreeSet<String>> {
        let is_changed = |(old, entry): &(&Table, &Entry)| {
            old.is_keyless()
                && self.catalog.table(&old.label()) != Some(old)
                && !self.writer_has_rows(&old.label(), entry)
        };
        let changed = self.replicated_entries().filter(is_changed);
        let (mut labels, origin) = (BTreeSet::new(), self.origin);
        for label in Vec::from_iter(changed.map(|(old, _)| old.label())) {
            let clauses = format!("AND origin <> {origin} LIMIT 1");
            let mut is_shared = false;
            self.shadow()
                .records(table_id(&label), None, &clauses, |_| {
                    is_shared = true;
                    Ok(())
                })?;
            labels.extend((!is_shared).then_some(label));
        }
        Ok(labels)
    }

    /// A new epoch discards concurrent writes, so only the writer's may win.
    fn epoch_for_new_key(&self, label: &str, entry: &Entry) -> Result<Epoch> {
        match &self.policy.writer {
            None => Ok(entry.epoch.next(now_micros())),
            Some(writer) if writer.epochs.get(label) > Some(&entry.epoch) => {
                Ok(entry.epoch.next(u64::MAX))
            }
            Some(_) => {
                let message = match entry.replicated().is_some_and(Table::is_keyless) {
                    true => "it had no key, and has changed on a node other than the writer",
                    false => "its key has changed on a node other than the writer",
                };
                let next = "run the migration on the writer too, or run `basic-agent database schema apply --from NODE`";
                Err(Error::new(Code::SchemaChanged, message)
                    .table(label)
                    .next(next))
            }
        }
    }

    fn writer_has_rows(&self, label: &str, entry: &Entry) -> bool {
        self.policy.writer.as_ref().is_some_and(|writer| {
            writer.unreplicated.contains(label) || writer.epochs.get(label) > Some(&entry.epoch)
        })
    }

    /// Whether most rows have in `now` what their records have in `was`.
    fn has_moved(&mut self, table: &Table, was: &Column, now: &Column) -> Result<bool> {
        let mut keys = Vec::new();
        self.shadow().records(
            table.id(),
            None,
            &format!("LIMIT {SAMPLE_ROWS}"),
            |record| {
                keys.push(record.key);
                Ok(())
            },
        )?;
        let (mut same, mut different) = (0, 0);
        let count = |_: &mut Self, pairs: Vec<super::rows::Pair>| {
            for pair in &pairs {
                let old = pair
                    .shadow
                    .record
                    .visible()
                    .and_then(|row| row.value(was.id));
                match old.zip(pair.row.as_ref().and_then(|row| row.get(&now.id))) {
                    None | Some((Value::Null, Value::Null)) => {}
                    Some((old, new)) if old == new => same += 1,
                    Some(_) => different += 1,
                }
            }
            Ok(())
        };
        self.in_portions(&keys, |this, keys| this.pairs(table, keys), count)?;
        Ok(same > different || (same == different && was.data_type == now.data_type))
    }
}
