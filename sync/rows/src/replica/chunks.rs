//! The limits on the size of one statement.

use std::ops::Range;

use crate::spool::PAGE_BYTES;
use crate::value::Value;

/// A statement is closed at this many parameters, well below every engine's limit.
const PARAMS_MAX: usize = 4000;

/// Splits rows into statements of bounded size.
pub(super) fn chunks(rows: &[Vec<Value>]) -> Vec<Range<usize>> {
    let (mut chunks, mut start, mut size) = (Vec::new(), 0, 0);
    for (index, row) in rows.iter().enumerate() {
        let bytes: usize = row.iter().map(|value| value.bytes().len()).sum();
        if index > start && (size + bytes > PAGE_BYTES || (index - start) * row.len() >= PARAMS_MAX)
        {
            chunks.push(start..index);
            (start, size) = (index, 0);
        }
        size += bytes;
    }
    chunks.extend((start < rows.len()).then_some(start..rows.len()));
    chunks
}
