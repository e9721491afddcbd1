//! Finds the rows that concurrent writes have put in conflict, and withholds them.
//!
//! Withholding is itself a replicated write that is never undone automatically. So all nodes
//! converge on the same withheld rows, even where they judged from different states.
//!
//! If the sender's vector covers the receiver's, the result is a state that the sender's database accepted.
//! Nothing is withheld then.

use std::collections::BTreeSet;
use std::mem;
use std::ops::Range;
use std::slice::from_ref;

use basic_database_types::{Code, Error};

use super::deletions::Deletions;
use super::shadow::{STAGED, Shadow, project};
use super::{Replica, grouped};
use crate::engine::{Sql, joined};
use crate::error::Result;
use crate::fragment;
use crate::record::{Instance, Reason, Record};
use crate::schema::{Column, Table, table_id};
use crate::spool::{PAGE_ROWS, Spool};
use crate::value::{Key, Value};
use crate::vector::Vector;

pub(super) enum OnConflict {
    /// Holds the sender's vector. If it covers ours, the result is a state that the sender's
    /// database accepted, so a violation means that the schemas differ.
    WithholdIfConcurrent(Vector),
    Withhold,
    Fail,
    /// A copy of accepted rows: references are not checked, and other violations fail.
    Unchecked,
}

/// What remains to be done at the end of a transaction.
pub(super) struct Work {
    policy: OnConflict,
    /// Report a collision where the policy would withhold a row.
    pub(super) fails_on_collision: bool,
    /// Table id and key of each staged row.
    staged: Spool,
    /// References that may dangle: the child's table id, the foreign key's index and its values.
    references: Spool,
    /// Why the last row was staged.
    pub(super) violation: Option<Error>,
    /// `None` once it is too late to refill a table.
    pub(super) deletions: Option<Deletions>,
}

impl Work {
    pub(super) fn stage(&mut self, table: &Table, key: &Key) -> Result<()> {
        self.staged.push(&(table.id(), key))
    }
}

impl Replica {
    pub(super) fn work(&self, policy: OnConflict) -> Work {
        Work {
            policy,
            fails_on_collision: false,
            staged: self.spool(),
            references: self.spool(),
            violation: None,
            deletions: Some(Deletions::default()),
        }
    }

    /// Stages the records of a table that has just been emptied.
    pub(super) fn stage_records(&mut self, table: &Table, work: &mut Work) -> Result<()> {
        let (id, staged) = (table.id(), format!("AND state = {STAGED}"));
        self.shadow().stage_table(id)?;
        self.shadow()
            .records(id, None, &staged, |record| work.stage(table, &record.key))
    }

    pub(super) fn note_references(
        &self,
        table: &Table,
        changes: &[(&Record, Shadow)],
        work: &mut Work,
    ) -> Result<()> {
        if matches!(work.policy, OnConflict::Unchecked) {
            return Ok(());
        }
        let mut note = |child: &Table, index: usize, names: &[String], gained: bool| {
            let (id, columns) = (child.id(), table.named(names));
            let values = changes
                .iter()
                .map(|(old, new)| (project(old, &columns), project(&new.record, &columns)));
            let mut changed = values
                .filter(|(old, new)| old != new)
                .filter_map(|(old, new)| if gained { new } else { old });
            changed.try_for_each(|values| work.references.push(&(id, (index, values))))
        };
        for (index, key) in table.foreign_keys.iter().enumerate() {
            note(table, index, &key.columns, true)?;
        }
        let children = self.schema.children(table);
        children.iter().try_for_each(|(child, index)| {
            note(
                child,
                *index,
                &child.foreign_keys[*index].parent_columns,
                false,
            )
        })
    }

    /// Inserts or withholds the staged rows, then withholds orphans, generation by generation.
    pub(super) fn settle(&mut self, work: &mut Work) -> Result<()> {
        work.deletions = None;
        for one_by_one in [false, true] {
            let mut staged = mem::replace(&mut work.staged, self.spool()).pages()?;
            while let Some(page) = staged.page::<(u64, Key)>()? {
                for (table, keys) in self.schema.by_table(page) {
                    let keys: Vec<_> = BTreeSet::from_iter(keys).into_iter().collect();
                    if one_by_one {
                        keys.iter()
                            .try_for_each(|key| self.place(&table, key, work))
                            .map_err(|error| error.table(&table.label()))?;
                    } else {
                        self.edit(&table, &keys, work, |_| None)?;
                    }
                }
            }
        }
        while work.references.count > 0 {
            let mut references = mem::replace(&mut work.references, self.spool()).pages()?;
            while let Some(page) = references.page::<(u64, (usize, Key))>()? {
                for (child, references) in self.schema.by_table(page) {
                    for (index, values) in grouped(references) {
                        self.withhold_orphans(&child, index, values.into_iter().collect(), work)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn may_withhold(&mut self, work: &Work) -> Result<bool> {
        let OnConflict::WithholdIfConcurrent(sender) = &work.policy else {
            return Ok(matches!(work.policy, OnConflict::Withhold));
        };
        if sender.covers(&self.head.vector) {
            self.drain()?;
        }
        Ok(!sender.covers(&self.head.vector))
    }

    fn withhold(
        &mut self,
        table: &Table,
        keys: &[Key],
        reason: Reason,
        work: &mut Work,
    ) -> Result<()> {
        if work.fails_on_collision {
            return Err(collision().table(&table.label()));
        }
        self.edit(table, keys, work, |record| {
            record.withhold(reason);
            None
        })
    }

    /// Inserts one staged row. Of two rows under a unique key, the younger claim is withheld.
    fn place(&mut self, table: &Table, key: &Key, work: &mut Work) -> Result<()> {
        let key = from_ref(key);
        loop {
            let mut instance = None;
            work.violation = None;
            self.edit(table, key, work, |record| {
                instance = record.visible().cloned();
                None
            })?;
            let Some((violation, instance)) = work.violation.take().zip(instance) else {
                return Ok(());
            };
            if !self.may_withhold(work)? {
                return Err(violation);
            }
            let mut younger = BTreeSet::new();
            for (rival, columns) in self.rivals(table, &instance)? {
                let pair = self.lock_pairs(table, from_ref(&rival))?.remove(0);
                if pair.shadow.record.visible().is_some_and(|theirs| {
                    (theirs.claim(&columns), &rival) <= (instance.claim(&columns), &key[0])
                }) {
                    return self.withhold(table, key, Reason::Unique, work);
                }
                younger.insert(rival);
            }
            if younger.is_empty() {
                return self.withhold(table, key, Reason::Constraint, work);
            }
            self.withhold(table, &Vec::from_iter(younger), Reason::Unique, work)?;
        }
    }

    /// The rows that hold one of this row's unique keys, each with the columns of that key.
    /// The database judges equality, so collations, expressions and partial indexes count.
    pub(super) fn rivals(
        &mut self,
        table: &Table,
        instance: &Instance,
    ) -> Result<Vec<(Key, Vec<u32>)>> {
        let mut rivals = Vec::new();
        for unique in table.uniques.iter().filter(|_| !table.is_keyless()) {
            let mut sql = self.dialect.select(table, &table.key_columns());
            sql.list(&unique.terms, " AND ", |sql, term| {
                self.substitute(sql.push(&format!("({term}) = ")), table, term, instance)
            });
            if let Some(predicate) = &unique.predicate {
                self.substitute(
                    sql.push(&format!(" AND ({predicate}) AND ")),
                    table,
                    predicate,
                    instance,
                );
            }
            sql.push(" LIMIT 1");
            let terms: Vec<_> = unique
                .terms
                .iter()
                .chain(&unique.predicate)
                .cloned()
                .collect();
            let columns: Vec<_> = self
                .mentioned(table, &terms)
                .iter()
                .map(|column| column.id)
                .collect();
            rivals.extend(
                self.db
                    .query(&sql.text, &sql.params)?
                    .into_iter()
                    .map(|key| (key, columns.clone())),
            );
        }
        Ok(rivals)
    }

    /// Appends an expression with the row's values in place of its columns. Computed ones are NULL.
    fn substitute<'s>(
        &self,
        sql: &'s mut Sql,
        table: &Table,
        expression: &str,
        instance: &Instance,
    ) -> &'s mut Sql {
        let mut done = 0;
        sql.push("(");
        for (span, column) in self.mentions(table, expression) {
            let value = instance.value(column.id).unwrap_or(&Value::Null);
            sql.push(&expression[done..span.start]);
            sql.typed(column, value);
            done = span.end;
        }
        sql.push(&expression[done..]).push(")")
    }

    pub(super) fn mentioned<'t>(
        &self,
        table: &'t Table,
        expressions: &[String],
    ) -> Vec<&'t Column> {
        expressions
            .iter()
            .flat_map(|text| self.mentions(table, text))
            .map(|(_, column)| column)
            .collect()
    }

    fn mentions<'t>(&self, table: &'t Table, expression: &str) -> Vec<(Range<usize>, &'t Column)> {
        let tokens = fragment::tokens(self.dialect, expression);
        let mention = |at: usize| {
            let is_call = tokens.get(at + 1).is_some_and(|next| next.is("("));
            let is_type = at > 0
                && [":", "as", "collate"]
                    .iter()
                    .any(|word| tokens[at - 1].is(word));
            let name = tokens[at].name().filter(|_| !is_call && !is_type)?;
            let similar = || {
                table
                    .columns
                    .iter()
                    .find(|column| column.name.eq_ignore_ascii_case(&name))
            };
            Some((
                tokens[at].span.clone(),
                table.column(&name).or_else(similar)?,
            ))
        };
        (0..tokens.len()).filter_map(mention).collect()
    }

    fn withhold_orphans(
        &mut self,
        child: &Table,
        index: usize,
        mut values: BTreeSet<Key>,
        work: &mut Work,
    ) -> Result<()> {
        let (dialect, key) = (self.dialect, &child.foreign_keys[index]);
        let Some(parent) = self.schema.tables.get(&table_id(&key.parent)).cloned() else {
            return Ok(());
        };
        let (columns, parent_columns) =
            (child.named(&key.columns), parent.named(&key.parent_columns));
        if columns.len() != parent_columns.len() {
            return Ok(());
        }
        // The lock makes a concurrent DELETE of a parent either visible here, or see the new child.
        let mut sql = dialect.select(&parent, &parent_columns);
        sql.any_of(&parent_columns, &values)
            .push(dialect.for_share());
        for present in self.db.query(&sql.text, &sql.params)? {
            values.remove(&present);
        }
        let fail = matches!(work.policy, OnConflict::Fail);
        if values.is_empty() || !(fail || self.may_withhold(work)?) {
            return Ok(());
        }
        let matches = joined(parent_columns.iter().zip(&columns), " AND ", |(p, t)| {
            format!(
                "p.{} = t.{}",
                dialect.quote(&p.name),
                dialect.quote(&t.name)
            )
        });
        let selected = match child.is_keyless() {
            true => child.stored().collect(),
            false => child.key_columns(),
        };
        let mut sql = dialect.select(child, &selected);
        sql.any_of(&columns, &values).push(&format!(
            " AND NOT EXISTS (SELECT 1 FROM {} p WHERE {matches})",
            dialect.table(&parent)
        ));
        let mut orphans = self.spooled(&sql)?;
        while let Some(mut keys) = orphans.page::<Key>()? {
            if fail {
                return Err(Error::new(
                    Code::Constraint,
                    format!("the row refers to a missing row of {}", key.parent),
                )
                .table(&child.label()));
            }
            if child.is_keyless() {
                for values in BTreeSet::from_iter(mem::take(&mut keys)) {
                    keys.extend(self.keys_of_copies(child, &child.row(values))?);
                }
            }
            for keys in keys.chunks(PAGE_ROWS) {
                self.withhold(child, keys, Reason::Orphan, work)?;
            }
        }
        Ok(())
    }
}

pub(super) fn collision() -> Error {
    let message =
        "changes from before the last failover collide with later ones; the writer rolls them back";
    Error::new(Code::Collision, message)
}
