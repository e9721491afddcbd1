//! How a delta's records meet changes that its sender had not seen.
//!
//! Changes collide if they touch the same row, or together violate a constraint. With a fenced
//! writer, only that writer decides about the changes of an earlier term, and it decides about a
//! whole delta at once, because a delta does not show where its transactions end.
//!
//! A delta of the receiver's term merges by last writer wins, as does any while a successor collects the
//! acknowledged writes. The head's clocks distinguish a concurrent update from one that the other side had seen,
//! so only real losses are saved as overwritten values.

use std::collections::BTreeMap;

use super::conflicts::{Work, collision};
use super::overwritten::{Loss, Overwritten};
use super::{Head, Replica, now_micros};
use crate::error::Result;
use crate::record::{Record, Stamp};
use crate::schema::Table;
use crate::spool::Spool;
use crate::value::Row;
use crate::vector::{Dot, Vector};

/// What happens if a delta collides with local changes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Merge {
    /// The last writer wins for each column, and rows that violate a constraint are withheld.
    Converge,
    /// The delta is of a later term. Nothing is applied until the writer has decided.
    Defer {
        /// The sender is the writer: enter its term, if it has all that this node has received from others.
        adopt_term: bool,
    },
    /// The delta is of an earlier term, and this node is the writer. It is then rolled back.
    Arbitrate,
    /// Roll back in any case: the rows stay as they are, and new writes undo the delta elsewhere.
    RollBack,
}

/// The state of one merge.
pub(super) struct Merging<'a> {
    pub(super) merge: Merge,
    pub(super) sender: &'a Head,
    /// Lines for the journal of overwritten values.
    pub(super) lost: Spool,
}

impl Merge {
    pub(super) fn fails_on_collision(self) -> bool {
        matches!(self, Self::Defer { .. } | Self::Arbitrate)
    }

    pub(super) fn loss(self) -> Loss {
        match self {
            Self::RollBack => Loss::Unacknowledged,
            _ => Loss::Concurrent,
        }
    }
}

impl Replica {
    pub(super) fn merge_records(
        &mut self,
        table: &Table,
        records: Vec<(Dot, Record)>,
        merging: &mut Merging<'_>,
        work: &mut Work,
    ) -> Result<()> {
        let (merge, sender) = (merging.merge, merging.sender);
        let generated = table.generated_key().is_some();
        let keys: Vec<_> = records
            .iter()
            .map(|(_, record)| record.key.clone())
            .collect();
        let records: BTreeMap<_, _> = keys.iter().zip(records).collect();
        let (stamp, mut collided, mut lost) = (self.stamp(now_micros()), false, Vec::new());
        self.edit_shadows(table, &keys, work, |shadow, head| {
            let ((dot, theirs), record) = (&records[&shadow.record.key], &mut shadow.record);
            let is_concurrent = !sender.vector.contains(shadow.dot) && !head.vector.contains(*dot);
            collided |= is_concurrent;
            let own = (is_concurrent || merge == Merge::RollBack).then(|| record.clone());
            let mut note = |row: Option<Row>| lost.push((theirs.key.clone(), row));
            match own {
                Some(own) if merge == Merge::RollBack => {
                    let row = theirs.visible().map(|instance| instance.row());
                    if is_concurrent || !own.matches(row.as_ref()) {
                        note(row);
                    }
                    record.overrule(theirs, stamp);
                }
                // A head that an older agent has stored has no clocks.
                Some(own) if sender.clocks != Vector::default() => {
                    record.merge(theirs, generated);
                    let rows = [
                        own.overwritten(record, |stamp| is_unseen(stamp, head, sender)),
                        theirs.overwritten(record, |stamp| is_unseen(stamp, sender, head)),
                    ];
                    rows.into_iter()
                        .filter(|row| !row.is_empty())
                        .for_each(|row| note(Some(row)));
                }
                _ => record.merge(theirs, generated),
            }
            (record == theirs).then_some(*dot)
        })?;
        if collided && merge.fails_on_collision() {
            return Err(collision().table(&table.label()));
        }
        lost.iter().try_for_each(|(key, row)| {
            let line = Overwritten::line(&self.config.node, table, key, merge.loss(), row.as_ref());
            merging.lost.push(&line?)
        })
    }

    /// The term of this replica once it has merged a delta.
    pub(super) fn term_after(&self, merge: Merge, sender: &Head) -> u64 {
        // Its own latest writes do not count, or an application that keeps writing would hold it back.
        let is_known = |dot: Dot| dot.origin == self.origin || sender.vector.contains(dot);
        let adopts =
            merge == (Merge::Defer { adopt_term: true }) && self.head.vector.dots().all(is_known);
        if adopts { sender.term } else { self.head.term }
    }
}

/// Whether `holder` is known to have had a change that `other` lacked.
fn is_unseen(stamp: Stamp, holder: &Head, other: &Head) -> bool {
    (other.clocks.of(stamp.origin) + 1..=holder.clocks.of(stamp.origin)).contains(&stamp.micros)
}
