//! Compares a whole table without a key with its records, in linear time.
//!
//! A comparison leaves no tombstone for a row that came and went since the last drain, so such a row can return
//! from a dump that was taken in between.

use std::collections::BTreeMap;

use crate::engine::{Event, Mode};
use crate::error::Result;
use crate::multiset::{self, Census, Checksum};
use crate::replica::capture::Change;
use crate::replica::shadow::STAGED;
use crate::replica::{Replica, now_micros};
use crate::schema::Table;
use crate::value::{Key, Row};

/// The numbers of rows that a comparison has captured.
#[derive(Default)]
pub(in crate::replica) struct Captured {
    pub(super) inserted: u64,
    pub(super) deleted: u64,
}

impl Replica {
    /// Like [`Replica::recapture_multiset`], unless the current drain has done that already.
    pub(in crate::replica) fn recapture_once(
        &mut self,
        table: &Table,
        micros: u64,
    ) -> Result<Captured> {
        if self.open.logs.compared.contains(&table.id()) {
            return Ok(Captured::default());
        }
        self.recapture_multiset(table, micros)
    }

    /// Captures every difference as a local write of that time.
    pub(in crate::replica) fn recapture_multiset(
        &mut self,
        table: &Table,
        micros: u64,
    ) -> Result<Captured> {
        self.open.logs.compared.insert(table.id());
        let mut census = self.census(table)?;
        let (mut deleted, mut inserted) = (self.spool(), self.spool());
        let mut is_recorded = vec![false; census.len()];
        self.each_record(table, |key, _| match census.position(&key) {
            Some(position) => {
                is_recorded[position] = true;
                Ok(())
            }
            None => deleted.push(&key),
        })?;
        if is_recorded.contains(&false) {
            self.each_row(table, |row| match census.take(&row) {
                Some((key, position)) if !is_recorded[position] => inserted.push(&(key, row)),
                _ => Ok(()),
            })?;
        }
        let captured = Captured {
            inserted: inserted.count,
            deleted: deleted.count,
        };
        let (mut deleted, mut inserted) = (deleted.pages()?, inserted.pages()?);
        while let Some(keys) = deleted.page::<Key>()? {
            self.capture_copies(table, &keys, BTreeMap::new(), Event::DELETE, micros)?;
        }
        while let Some(rows) = inserted.page::<(Key, Row)>()? {
            let keys: Vec<_> = rows.iter().map(|(key, _)| key.clone()).collect();
            let rows = rows.into_iter().collect();
            self.capture_copies(table, &keys, rows, Event::INSERT, micros)?;
        }
        if self.open.mode == Some(Mode::Apply) {
            // Without a snapshot it may have seen rows whose entries remain, and those must not count twice.
            let entry = self.dialect.insert_rowless_entry(table, now_micros());
            self.db.execute(&entry)?;
        }
        Ok(captured)
    }

    /// Describes how a table differs from its records, if it does.
    pub(in crate::replica) fn multiset_difference(
        &mut self,
        table: &Table,
    ) -> Result<Option<String>> {
        let (mut own, mut recorded) = (Checksum::default(), Checksum::default());
        self.each_row(table, |row| {
            own.add(table, row);
            Ok(())
        })?;
        self.each_record(table, |_, row| {
            recorded.add(table, row);
            Ok(())
        })?;
        Ok((own != recorded).then(|| {
            let (own, recorded) = (own.rows, recorded.rows);
            format!("its {own} rows differ from the {recorded} that are replicated")
        }))
    }

    pub(in crate::replica) fn census(&mut self, table: &Table) -> Result<Census> {
        let mut digests = Vec::new();
        self.each_row(table, |row| {
            digests.push(multiset::digest(&row));
            Ok(())
        })?;
        Ok(Census::new(digests))
    }

    fn capture_copies(
        &mut self,
        table: &Table,
        keys: &[Key],
        mut rows: BTreeMap<Key, Row>,
        event: u64,
        micros: u64,
    ) -> Result<()> {
        let mut change = Change::default();
        change.add(event, micros);
        self.in_portions(
            keys,
            |this, keys| this.pairs(table, keys),
            |this, mut pairs| {
                for pair in &mut pairs {
                    pair.row = rows.remove(pair.key());
                }
                this.capture_pairs(table, &pairs, &|_| change.clone())
            },
        )
    }

    fn each_row(&mut self, table: &Table, mut each: impl FnMut(Row) -> Result<()>) -> Result<()> {
        let columns: Vec<_> = table.stored().collect();
        let sql = self.dialect.select(table, &columns).text + "1=1";
        let read = (self.db).stream(&sql, &[], &mut |values| each(table.row(values)));
        read.map(drop).map_err(|error| error.table(&table.label()))
    }

    /// Streams the records whose rows should be in the table.
    fn each_record(
        &mut self,
        table: &Table,
        mut each: impl FnMut(Key, Row) -> Result<()>,
    ) -> Result<()> {
        let clause = format!("AND state <> {STAGED}");
        self.shadow().records(table.id(), None, &clause, |record| {
            match record.visible().map(|instance| instance.row()) {
                Some(row) => each(record.key, row),
                None => Ok(()),
            }
        })
    }
}
