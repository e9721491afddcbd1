//! The replicated state of one key: an observed-remove set of rows with last-writer-wins columns.
//!
//! Every INSERT creates an [`Instance`], so rows created independently never merge. A DELETE
//! removes the instances it has seen, and therefore wins over a concurrent UPDATE.
//! [`Record::join`] is commutative, associative and idempotent.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use crate::codec::{self, Width};
use crate::value::{Key, Row, Value, hash};
use crate::vector::{Dot, Vector};

/// How many inserts under one key get an origin of their own. Each origin stays in the record.
pub(crate) const INSERT_ORIGINS_MAX: usize = 8;
/// The id of a cell that belongs to no column. Its stamp postdates the row's claim to its keys.
const POSTDATED: u32 = 0;

/// When and where a change was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct Stamp {
    pub(crate) micros: u64,
    pub(crate) origin: u64,
}

/// Why a row is withheld from SQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) enum Reason {
    Orphan,
    Constraint,
    Unique,
    Id,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Instance {
    pub(crate) created: Stamp,
    /// Once set, it stays. Restoring the row creates a new instance.
    pub(crate) withheld: Option<Reason>,
    /// A column's first value has no stamp. A column added later is absent until it is backfilled.
    cells: BTreeMap<u32, (Option<Stamp>, Value)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Record {
    pub(crate) key: Key,
    /// The latest creation time seen from each origin.
    seen: Vector,
    /// Oldest first. A record without instances is a tombstone.
    pub(crate) instances: Vec<Instance>,
}

impl Reason {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Orphan => "orphan",
            Self::Constraint => "constraint",
            Self::Unique => "unique",
            Self::Id => "id-collision",
        }
    }
}

impl Instance {
    pub(crate) fn row(&self) -> Row {
        self.cells
            .iter()
            .filter(|(column, _)| **column != POSTDATED)
            .map(|(column, (_, value))| (*column, value.clone()))
            .collect()
    }

    pub(crate) fn value(&self, column: u32) -> Option<&Value> {
        self.cells.get(&column).map(|(_, value)| value)
    }

    /// The columns that both have, with different values.
    pub(crate) fn differences(&self, row: &Row) -> impl Iterator<Item = u32> {
        let differs =
            |(id, value): &(&u32, &Value)| self.value(**id).is_some_and(|own| own != *value);
        row.iter().filter(differs).map(|(id, _)| *id)
    }

    /// Since when the row has had its values in these columns.
    pub(crate) fn claim(&self, columns: &[u32]) -> Stamp {
        let stamps = columns
            .iter()
            .chain([&POSTDATED])
            .filter_map(|column| self.cells.get(column)?.0);
        stamps.max().unwrap_or(self.created)
    }
}

impl Record {
    pub(crate) fn new(key: Key) -> Self {
        Self {
            key,
            ..Self::default()
        }
    }

    /// Encodes a row that was never updated with 18 spare bytes, the size of a stamp. InnoDB then stores its first
    /// update in place. Otherwise a bulk update would split every page, and double the shadow's size.
    pub(crate) fn encode_padded(&self) -> Vec<u8> {
        let mut cells = self.instances.iter().flat_map(|instance| &instance.cells);
        let is_updated = cells.any(|(column, (stamp, _))| *column != POSTDATED && stamp.is_some());
        if is_updated || self.instances.is_empty() {
            return codec::encode(self);
        }
        let key = codec::encode_wide(&self.key, Width::U64);
        let seen = codec::encode_wide(&self.seen, Width::U64);
        [key, seen, codec::encode_wide(&self.instances, Width::U16)].concat()
    }

    /// The instance that belongs in the table.
    pub(crate) fn visible(&self) -> Option<&Instance> {
        self.instances
            .iter()
            .find(|instance| instance.withheld.is_none())
    }

    /// Whether a table that holds `row` agrees with this record.
    pub(crate) fn matches(&self, row: Option<&Row>) -> bool {
        match (self.visible(), row) {
            (Some(instance), Some(row)) => instance.differences(row).next().is_none(),
            (instance, row) => instance.is_none() && row.is_none(),
        }
    }

    /// The times of the latest insert, and of the latest insert or update.
    pub(crate) fn times(&self) -> (u64, u64) {
        let inserted = self.seen.dots().map(|dot| dot.seq).max().unwrap_or(0);
        let cells = self
            .instances
            .iter()
            .flat_map(|instance| instance.cells.values());
        let updates = cells.filter_map(|(stamp, _)| Some(stamp.as_ref()?.micros));
        (inserted, updates.fold(inserted, u64::max))
    }

    /// Records a local write. It wins over all that the record holds, whatever the clock says.
    pub(crate) fn write(&mut self, row: Option<&Row>, mut stamp: Stamp) {
        let Some(row) = row else {
            return self
                .instances
                .retain(|instance| instance.withheld.is_some());
        };
        stamp.micros = stamp.micros.max(self.times().1.saturating_add(1));
        if self.visible().is_none() {
            self.create(stamp);
        }
        for instance in self.live() {
            for (column, value) in row {
                let cell = instance
                    .cells
                    .entry(*column)
                    .or_insert_with(|| (None, value.clone()));
                if cell.1 != *value {
                    *cell = (Some(stamp), value.clone());
                }
            }
        }
    }

    /// Creates an empty instance whose identity depends only on the record and an outbox entry, so
    /// that every copy of a database creates the same one. Other inserts get other origins, because
    /// a later instance replaces the earlier ones of its origin.
    pub(crate) fn insert(&mut self, installation: u64, micros: u64) {
        let origin = if self.seen.dots().count() < INSERT_ORIGINS_MAX {
            u64::from_be_bytes(hash(&codec::encode(&(installation, micros))))
        } else {
            installation
        };
        let micros = micros.max(self.times().1.saturating_add(1));
        self.create(Stamp { micros, origin });
    }

    /// Marks every value of a new row as an update, which wins over the values that it was inserted with.
    pub(crate) fn mark_updated(&mut self, mut stamp: Stamp) {
        stamp.micros = stamp.micros.max(self.times().1.saturating_add(1));
        let cells = self.live().flat_map(|instance| instance.cells.values_mut());
        cells.for_each(|cell| cell.0 = Some(stamp));
    }

    /// Copies the values of renamed columns, given as old and new id, unless the new column has a later one.
    /// Returns whether it copied any.
    pub(crate) fn move_cells(&mut self, moved: &[(u32, u32)]) -> bool {
        let mut has_copied = false;
        for cells in self
            .instances
            .iter_mut()
            .map(|instance| &mut instance.cells)
        {
            for (from, to) in moved {
                if let Some(cell) = cells.get(from)
                    && cells.get(to).is_none_or(|own| own.0 < cell.0)
                {
                    cells.insert(*to, cell.clone());
                    has_copied = true;
                }
            }
        }
        has_copied
    }

    /// Makes the row lose its keys to any row that claimed them before `stamp`.
    pub(crate) fn postdate(&mut self, stamp: Stamp) {
        for instance in self.live() {
            instance.cells.insert(POSTDATED, (Some(stamp), Value::Null));
        }
    }

    pub(crate) fn withhold(&mut self, reason: Reason) {
        self.live()
            .for_each(|instance| instance.withheld = Some(reason));
    }

    /// Joins `other`, then withholds rows that compete for the key: all of them if the key is
    /// generated, otherwise all but the oldest. Equal rows do not compete.
    pub(crate) fn merge(&mut self, other: &Self, generated_key: bool) {
        let has_news = |a: &Self, b: &Self| a.instances.iter().any(|one| !b.has_seen(one));
        let independent = has_news(self, other) && has_news(other, self);
        self.join(other);
        if self.instances.len() < 2 {
            return;
        }
        let Some(oldest) = self.live().min_by_key(|one| one.claim(&[])) else {
            return;
        };
        let oldest = oldest.row();
        let differs = |one: &Instance| one.differences(&oldest).next().is_some();
        let competes = |one: &Instance| (independent || one.withheld.is_none()) && differs(one);
        if generated_key && self.instances.iter().any(competes) {
            self.withhold(Reason::Id);
        }
        for loser in self.live().filter(|one| differs(one)) {
            loser.withheld = Some(Reason::Unique);
        }
    }

    /// Joins `other`, and undoes its effect on the visible row with a local write.
    pub(crate) fn overrule(&mut self, other: &Self, stamp: Stamp) {
        let live: Vec<_> = self.live().map(|instance| instance.created).collect();
        let row = self.visible().map(Instance::row);
        self.join(other);
        self.instances
            .retain(|instance| live.contains(&instance.created) == instance.withheld.is_none());
        self.write(row.as_ref(), stamp);
    }

    /// The updated values that `merged` no longer has, of those whose stamps are `concurrent`.
    pub(crate) fn overwritten(&self, merged: &Self, concurrent: impl Fn(Stamp) -> bool) -> Row {
        let Some(own) = self.visible() else {
            return Row::new();
        };
        let kept = merged
            .instances
            .iter()
            .find(|one| one.created == own.created);
        let lost = own.cells.iter().filter(|(column, cell)| {
            **column != POSTDATED
                && cell.0.is_some_and(&concurrent)
                && kept.is_none_or(|kept| kept.cells.get(column) != Some(cell))
        });
        lost.map(|(column, (_, value))| (*column, value.clone()))
            .collect()
    }

    /// The time of the latest insert or update by `origin`.
    pub(crate) fn latest(&self, origin: u64) -> u64 {
        let cells = self
            .instances
            .iter()
            .flat_map(|instance| instance.cells.values());
        let stamps = cells.filter_map(|(stamp, _)| stamp.filter(|stamp| stamp.origin == origin));
        stamps.fold(self.seen.of(origin), |latest, stamp| {
            latest.max(stamp.micros)
        })
    }

    pub(crate) fn join(&mut self, other: &Self) {
        self.instances.retain_mut(|own| {
            let Some(theirs) = other
                .instances
                .iter()
                .find(|one| one.created == own.created)
            else {
                return !other.has_seen(own);
            };
            own.withheld = own.withheld.max(theirs.withheld);
            for (column, cell) in &theirs.cells {
                if own.cells.get(column) < Some(cell) {
                    own.cells.insert(*column, cell.clone());
                }
            }
            true
        });
        for theirs in &other.instances {
            if !self.has_seen(theirs) {
                self.instances.push(theirs.clone());
            }
        }
        self.instances.sort_by_key(|instance| instance.created);
        self.seen.join(&other.seen);
    }

    fn create(&mut self, created: Stamp) {
        self.seen.insert(Dot {
            origin: created.origin,
            seq: created.micros,
        });
        self.instances.push(Instance {
            created,
            withheld: None,
            cells: BTreeMap::new(),
        });
    }

    fn has_seen(&self, instance: &Instance) -> bool {
        self.seen.of(instance.created.origin) >= instance.created.micros
    }

    fn live(&mut self) -> impl Iterator<Item = &mut Instance> {
        self.instances
            .iter_mut()
            .filter(|instance| instance.withheld.is_none())
    }
}
