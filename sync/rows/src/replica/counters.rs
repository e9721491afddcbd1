//! State outside the rows: sequences, id counters that have jumped, and SQLite's `user_version`.
//!
//! No trigger sees these, so they are polled. They are part of the head, and so of every delta.
//! A counter merges to the furthest position, unless it was set back: then the latest reset wins.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Merge, Replica, now_micros};
use crate::engine::Mode;
use crate::error::Result;
use crate::schema::{Reading, Sequence};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Counters {
    /// By label.
    sequences: BTreeMap<String, (Definition, Position)>,
    /// By `table.column`, the last id. Other nodes learn of most ids from the rows.
    ids: BTreeMap<String, Position>,
    pragmas: BTreeMap<String, Position>,
}

/// The greater one wins.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Definition {
    /// When it last changed, or zero.
    changed: u64,
    /// Other nodes keep the sequence, but do not create it.
    dropped: bool,
    sequence: Sequence,
}

/// The greater one wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Position {
    /// When it was last set back, or zero.
    reset: u64,
    /// The value, with its bits inverted if the counter descends.
    progress: i64,
    reading: Reading,
}

impl Position {
    /// The position that replaces `old` once a counter has been read.
    fn after(old: Option<Self>, reading: Reading, descends: bool) -> Self {
        let mut new = Self {
            reset: old.map_or(0, |old| old.reset),
            progress: if descends {
                !reading.value
            } else {
                reading.value
            },
            reading,
        };
        if Some(new) < old {
            new.reset = later(new.reset);
        }
        new
    }

    fn of_number(old: Option<Self>, value: i64) -> Self {
        Self::after(old, Reading { value, used: true }, false)
    }
}

impl Counters {
    /// The last recorded id of a column, or zero.
    pub(super) fn id(&self, name: &str) -> u64 {
        let value = self.ids.get(name).map(|position| position.reading.value);
        value.and_then(|value| value.try_into().ok()).unwrap_or(0)
    }

    pub(super) fn set_id(&mut self, name: &str, id: i64) {
        let position = Position::of_number(self.ids.get(name).copied(), id);
        self.ids.insert(name.to_owned(), position);
    }

    pub(super) fn only_pragmas(&self) -> Self {
        Self {
            pragmas: self.pragmas.clone(),
            ..Self::default()
        }
    }

    /// A backup's counters, which may only move those of `own` forward.
    pub(super) fn without_resets(mut self, own: &Self) -> Self {
        for (label, (definition, position)) in &mut self.sequences {
            let own = own.sequences.get(label);
            position.reset = own.map_or(0, |own| own.1.reset);
            if let Some((own, _)) = own {
                *definition = Definition {
                    changed: own.changed + u64::from(own.dropped),
                    dropped: own.dropped && definition.dropped,
                    ..own.clone()
                };
            }
        }
        for (positions, own) in [(&mut self.ids, &own.ids), (&mut self.pragmas, &own.pragmas)] {
            for (name, position) in positions {
                position.reset = own.get(name).map_or(0, |own| own.reset);
            }
        }
        self
    }
}

impl Replica {
    /// Records the pragmas and sequences that have changed. `drained` has the ids of the tables that were written.
    pub(super) fn capture_counters(&mut self, drained: &BTreeSet<u64>) -> Result<()> {
        if self.head.lineage.is_none() {
            return Ok(());
        }
        self.capture_pragmas()?;
        // An apply has already moved the sequences, and records them when it ends.
        if self.open.mode == Some(Mode::Apply) {
            return Ok(());
        }
        self.capture_hidden_ids(drained)?;
        self.capture_sequences()
    }

    /// Brings the sequences up to a peer's, before a table or a row needs them.
    pub(super) fn follow_sequences(&mut self, theirs: &Counters) -> Result<()> {
        for (label, theirs) in &theirs.sequences {
            let own = self.head.counters.sequences.get(label).cloned();
            let (definition, position) = merged(own.as_ref(), theirs);
            let is_known = own
                .as_ref()
                .is_some_and(|own| own.0 == definition && own.1 == position);
            let local = self.catalog.sequences.get(label).cloned();
            // A dropped sequence that remains here must not look as if it had been set back.
            let is_wanted = local.as_ref().map_or(!definition.dropped, Option::is_some);
            if is_known || !is_wanted || self.excludes(label) {
                continue;
            }
            let (sequence, local) = (&definition.sequence, local.flatten());
            let restarts = own
                .as_ref()
                .is_some_and(|own| own.1.reset != position.reset)
                || !local
                    .as_ref()
                    .is_some_and(|local| local.counts_like(sequence));
            let lacks_grants = local.is_some_and(|local| !sequence.grants.is_subset(&local.grants));
            if restarts || (lacks_grants && own.is_none_or(|own| own.0 != definition)) {
                self.drop_sequence_table(label)?;
                let restart = restarts.then_some(position.reading.value);
                self.ddl(&self.db.define_sequence(sequence, restart))?;
            }
            self.db.advance_sequence(sequence, position.reading)?;
        }
        if self.inspection.fingerprint.is_empty() {
            self.read_catalog()?;
        }
        Ok(())
    }

    /// Merges a peer's counters into the head, after [`Replica::follow_sequences`].
    pub(super) fn merge_counters(&mut self, theirs: &Counters, merge: Merge) -> Result<()> {
        // A joining database takes the cluster's pragmas, as it takes its rows.
        if self.head.lineage.is_some() && theirs.pragmas != self.head.counters.pragmas {
            self.capture_pragmas()?;
        }
        for name in self.dialect.pragmas() {
            let own = self.head.counters.pragmas.get(*name).copied();
            let Some(&(mut position)) = theirs.pragmas.get(*name).filter(|new| Some(**new) > own)
            else {
                continue;
            };
            if merge == Merge::RollBack {
                let reset = later(position.reset);
                position = Position {
                    reset,
                    ..own.unwrap_or(Position::of_number(None, 0))
                };
                self.dot();
            }
            self.db
                .batch(&format!("PRAGMA {name} = {}", position.reading.value))?;
            self.head
                .counters
                .pragmas
                .insert((*name).to_owned(), position);
        }
        let own = &mut self.head.counters;
        let mut moved = BTreeSet::new();
        for (label, theirs) in &theirs.sequences {
            own.sequences
                .insert(label.clone(), merged(own.sequences.get(label), theirs));
        }
        for (name, theirs) in &theirs.ids {
            if Some(theirs) > own.ids.get(name) {
                own.ids.insert(name.clone(), *theirs);
                moved.insert(name);
            }
        }
        self.follow_moved_ids(&moved)
    }

    fn capture_pragmas(&mut self) -> Result<()> {
        for name in self.dialect.pragmas() {
            let value = self.db.scalar(&format!("PRAGMA {name}"), &[])?.signed()?;
            let old = self.head.counters.pragmas.get(*name).copied();
            if value != old.map_or(0, |old| old.reading.value) {
                self.head
                    .counters
                    .pragmas
                    .insert((*name).to_owned(), Position::of_number(old, value));
                self.dot();
            }
        }
        Ok(())
    }

    fn capture_sequences(&mut self) -> Result<()> {
        let is_dropped =
            |label: &&String| !self.catalog.sequences.contains_key(*label) && !self.excludes(label);
        let dropped: Vec<_> = self
            .head
            .counters
            .sequences
            .keys()
            .filter(is_dropped)
            .cloned()
            .collect();
        let (recorded, mut changed) = (&mut self.head.counters.sequences, false);
        for (label, (definition, _)) in recorded.iter_mut() {
            if !definition.dropped && dropped.contains(label) {
                (definition.dropped, definition.changed) = (true, later(definition.changed));
                changed = true;
            }
        }
        let locals: Vec<_> = self.catalog.sequences.values().flatten().collect();
        let readings = if locals.is_empty() {
            Vec::new()
        } else {
            self.db.read_sequences(&locals)?
        };
        for (local, reading) in locals.into_iter().zip(readings) {
            let old = recorded.get(&local.label());
            let position = Position::after(old.map(|old| old.1), reading, local.increment < 0);
            let mut definition = Definition {
                sequence: local.clone(),
                ..Definition::default()
            };
            if let Some((old, old_position)) = old {
                // Roles may differ between nodes, so the owner stays and grants are only added.
                definition.sequence.owner.clone_from(&old.sequence.owner);
                definition
                    .sequence
                    .grants
                    .extend(old.sequence.grants.iter().cloned());
                let is_redefined = definition.sequence != old.sequence;
                if !is_redefined && position == *old_position {
                    continue;
                }
                definition.changed = if is_redefined || old.dropped {
                    later(old.changed)
                } else {
                    old.changed
                };
            }
            recorded.insert(local.label(), (definition, position));
            changed = true;
        }
        if changed {
            self.dot();
        }
        Ok(())
    }

    /// Older agents copied a MariaDB sequence as an empty table.
    fn drop_sequence_table(&mut self, label: &str) -> Result<()> {
        match self.catalog.table(label).cloned() {
            Some(table)
                if table.column("next_not_cached_value").is_some()
                    && self.count_rows(&table)? == 0 =>
            {
                self.drop_table(&table)
            }
            _ => Ok(()),
        }
    }
}

fn merged(
    own: Option<&(Definition, Position)>,
    theirs: &(Definition, Position),
) -> (Definition, Position) {
    let own = own.unwrap_or(theirs);
    ((&own.0).max(&theirs.0).clone(), own.1.max(theirs.1))
}

fn later(micros: u64) -> u64 {
    now_micros().max(micros.saturating_add(1))
}
