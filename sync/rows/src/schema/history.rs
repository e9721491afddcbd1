//! The changes to a table that are not additions, and how they merge with a peer's. No IO.
//!
//! Additions need no record, because two definitions merge to their union. For anything else a peer
//! must know who changed it last, or a column that one node has dropped would return from another.
//!
//! So a table's history holds the dot at which each column or constraint was last dropped, renamed or redefined.
//! A receiver replays the changes that it has not seen, and the rest is again additions. Records survive renames
//! and conversions, so concurrent writes merge as usual.
//!
//! A drop, a new key, other columns in a table without a key, and `schema apply` raise the table's epoch instead.
//! A higher epoch replaces the table on every node and discards concurrent writes to it, so only the writer may
//! publish a new key. If a deposed writer's delta would remove anything while its successor has written since,
//! the successor raises the epoch of its own version.

use serde::{Deserialize, Serialize};

use super::{Column, Table, column_id};
use crate::vector::{Dot, Vector};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Change {
    /// The table had this label.
    RenamedTable(String),
    RenamedColumn(Rename),
    /// It was dropped, moved, converted, or added under a name that was in use before.
    Column(String),
    /// An index or constraint was dropped or redefined.
    Part(String),
    /// Rows were deleted or changed without a trigger.
    Rows,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Rename {
    pub(crate) from: String,
    pub(crate) to: String,
}

/// The latest occurrence of each change, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct History(Vec<(Dot, Change)>);

impl Change {
    /// Whether the table's rows may differ from their records afterwards.
    pub(crate) fn converts(&self, table: &Table) -> bool {
        matches!(self, Self::Column(name) if table.column(name).is_some())
    }

    fn mentions(&self, column: &str) -> bool {
        match self {
            Self::Column(name) => name == column,
            Self::RenamedColumn(Rename { from, to }) => from == column || to == column,
            _ => false,
        }
    }

    /// Whether it may discard values.
    pub(crate) fn discards(&self) -> bool {
        !matches!(self, Self::RenamedTable(_) | Self::Part(_))
    }
}

impl History {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn add(&mut self, dot: Dot, change: Change) {
        self.0.retain(|(_, known)| *known != change);
        self.0.push((dot, change));
    }

    /// Adds the changes of `other` that `seen` lacks.
    pub(crate) fn merge(&mut self, other: &Self, seen: &Vector) {
        for (dot, change) in other.0.iter().filter(|(dot, _)| !seen.contains(*dot)) {
            self.add(*dot, change.clone());
        }
    }

    pub(crate) fn unseen(&self, seen: &Vector) -> Vec<Change> {
        let unseen = self.0.iter().filter(|(dot, _)| !seen.contains(*dot));
        unseen.map(|(_, change)| change.clone()).collect()
    }

    pub(crate) fn former_labels(&self) -> impl Iterator<Item = &String> {
        self.0.iter().filter_map(|(_, change)| match change {
            Change::RenamedTable(label) => Some(label),
            _ => None,
        })
    }

    /// Whether records may hold values from another definition of this column.
    pub(crate) fn mentions(&self, column: &str) -> bool {
        self.0.iter().any(|(_, change)| change.mentions(column))
    }

    /// The old and new ids of the renamed columns, unless the old name was used again.
    pub(crate) fn moved_cells(&self, table: &Table) -> Vec<(u32, u32)> {
        let is_reused = |name: &str, at: usize| {
            table.column(name).is_some()
                || self.0[at + 1..]
                    .iter()
                    .any(|(_, later)| later.mentions(name))
        };
        let moved = self
            .0
            .iter()
            .enumerate()
            .filter_map(|(at, (_, change))| match change {
                Change::RenamedColumn(Rename { from, to }) if !is_reused(from, at) => {
                    Some((column_id(from), column_id(to)))
                }
                _ => None,
            });
        moved.collect()
    }

    /// The changes that lead from `old` to `new`.
    pub(crate) fn diff(&self, old: &Table, new: &Table, renames: &[Rename]) -> Vec<Change> {
        let mut changes: Vec<_> = renames.iter().cloned().map(Change::RenamedColumn).collect();
        let (original, old) = (old, replayed(old, &changes, new));
        let is_redefined =
            |was: &&Column| new.column(&was.name).is_none_or(|now| was.converts(now));
        let is_reused =
            |now: &&Column| original.column(&now.name).is_none() && self.mentions(&now.name);
        let moved = shared(new, &old)
            .zip(shared(&old, new))
            .filter(|(now, was)| now.name != was.name)
            .map(|(now, _)| now);
        let columns = (old.columns.iter().filter(is_redefined))
            .chain(new.columns.iter().filter(is_reused))
            .chain(moved);
        changes.extend(columns.map(|column| Change::Column(column.name.clone())));
        let parts = old.parts.iter().filter(|part| !new.parts.contains(part));
        changes.extend(parts.map(|part| Change::Part(part.name.clone())));
        changes
    }
}

/// The columns of `table` that `other` has too.
pub(crate) fn shared<'t>(table: &'t Table, other: &Table) -> impl Iterator<Item = &'t Column> {
    let columns = table.columns.iter();
    columns.filter(|column| other.column(&column.name).is_some())
}

/// Pairs each column that has vanished with a new one in its place. Only values can confirm a rename.
pub(crate) fn possible_renames<'t>(
    old: &'t Table,
    new: &'t Table,
) -> Vec<(&'t Column, &'t Column)> {
    let gaps = |table: &'t Table, other: &'t Table| {
        let is_shared = |column: &Column| other.column(&column.name).is_some();
        table.columns.split(is_shared).collect::<Vec<_>>()
    };
    let pairs = gaps(old, new).into_iter().zip(gaps(new, old));
    pairs
        .flat_map(|(vanished, added)| vanished.iter().zip(added))
        .filter(|(was, now)| !was.computed && !now.computed)
        .collect()
}

/// `table` after `changes`, which takes what was redefined from `source`.
pub(crate) fn replayed(table: &Table, changes: &[Change], source: &Table) -> Table {
    let mut table = table.clone();
    for change in changes {
        match change {
            Change::RenamedColumn(Rename { from, to }) if table.column(to).is_none() => {
                let columns = table.columns.iter_mut();
                for column in columns.filter(|column| column.name == *from) {
                    (column.name, column.id) = (to.clone(), column_id(to));
                }
                for name in table.key.iter_mut().filter(|name| *name == from) {
                    name.clone_from(to);
                }
            }
            Change::RenamedColumn(Rename { from: name, .. }) | Change::Column(name) => {
                table
                    .columns
                    .retain_mut(|column| match source.column(name) {
                        _ if column.name != *name => true,
                        Some(redefined) => {
                            column.clone_from(redefined);
                            true
                        }
                        None => false,
                    });
            }
            Change::Part(name) => {
                table.parts.retain(|part| part.name != *name);
                table.parts.extend(source.part(name).cloned());
            }
            Change::RenamedTable(_) | Change::Rows => {}
        }
    }
    table
}

/// What both sides have changed at the same time, with different results.
pub(crate) fn clash(own: (&Table, &[Change]), theirs: (&Table, &[Change])) -> Option<String> {
    let ((own, own_changes), (theirs, their_changes)) = (own, theirs);
    let mut both = own_changes
        .iter()
        .filter(|change| their_changes.contains(change));
    both.find_map(|change| match change {
        Change::Column(name) => {
            let is_same = match (own.column(name), theirs.column(name)) {
                (Some(own), Some(theirs)) => !own.converts(theirs) && !theirs.converts(own),
                (own, theirs) => own == theirs,
            };
            (!is_same).then(|| format!("both changed column {name}"))
        }
        Change::Part(name) => {
            (own.part(name) != theirs.part(name)).then(|| format!("both changed {name}"))
        }
        _ => None,
    })
}
