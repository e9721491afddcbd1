//! Bulk changes to one table in key order.
//!
//! A single insert descends from the root and splits a full leaf in half, so ordered inserts leave
//! all leaves half full. A cursor keeps its position and fills leaves, but can insert only into the
//! current gap. It suits runs with no existing rows in between, such as snapshot data and
//! sequential numbers. For scattered rows a cursor costs a second descent, so each wasted cursor
//! increases the number of rows inserted without one.

use std::iter::Peekable;
use std::ops::Bound;

use redb::CursorError;

use super::{database_error, storage_error};
use crate::storage::{RowChange, StoreError};

type Table<'t> = redb::Table<'t, &'static [u8], &'static [u8]>;

/// The upper limit on consecutive new rows required before a cursor is opened.
const STREAK_MAX: u32 = 64;

pub(super) fn apply<'r>(
    table: &mut Table<'_>,
    changes: &mut dyn Iterator<Item = RowChange<'r>>,
) -> Result<(), StoreError> {
    let mut changes = changes.peekable();
    let (mut new, mut reluctance) = (0, 1);
    while let Some((key, value)) = changes.next() {
        let Some(value) = value else {
            table.remove(key).map_err(storage_error)?;
            new = 0;
            continue;
        };
        let before = table.insert(key, value).map_err(storage_error)?;
        new = if before.is_none() { new + 1 } else { 0 };
        drop(before);
        if new >= reluctance && matches!(changes.peek(), Some((_, Some(_)))) {
            new = 0;
            reluctance = match run_after(table, key, &mut changes)? {
                0 => STREAK_MAX.min(2 * reluctance),
                _ => 1,
            };
        }
    }
    Ok(())
}

/// Inserts rows with a cursor while they fall into the gap after `key`. Returns their count.
fn run_after<'r>(
    table: &mut Table<'_>,
    key: &[u8],
    changes: &mut Peekable<&mut dyn Iterator<Item = RowChange<'r>>>,
) -> Result<usize, StoreError> {
    let mut cursor = table
        .upper_bound_mut(Bound::Included(key))
        .map_err(storage_error)?;
    let mut inserted = 0;
    while let Some((key, Some(value))) = changes.peek() {
        match cursor.insert_before(*key, *value) {
            Ok(()) => {}
            Err(CursorError::UnorderedKey) => break,
            Err(CursorError::Storage(error)) => return Err(storage_error(error)),
            Err(error) => return Err(database_error(error)),
        }
        inserted += 1;
        changes.next();
    }
    cursor.close().map_err(storage_error)?;
    Ok(inserted)
}
