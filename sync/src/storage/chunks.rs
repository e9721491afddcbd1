//! Maps dense numbers to short byte strings, packing many into one row.
//!
//! The dot index and the feed map consecutive numbers to document keys. With a row each they would
//! cost more than the documents: most of the cost of a row is finding its place and copying its
//! page. So [`CHUNK`] numbers share a row, which is usually written by one commit.
//!
//! A row is a list of items in ascending order of number. Each item is the number's offset in its
//! chunk (u8), the length of the text (u16), and the text.

use std::ops::ControlFlow;

use super::{Reader, StoreError, Table, records, state};
use crate::model::{Origin, Seq, SeqRange};

/// Numbers per row.
pub(crate) const CHUNK: u64 = 32;

/// The row of a number.
pub(crate) fn row_of(number: u64) -> u64 {
    number / CHUNK
}

/// Visits the live writes in a range with their encoded keys. Returns the number at which `visit` stopped.
pub(crate) fn each_write(
    reader: &dyn Reader,
    origin: Origin,
    range: SeqRange,
    mut visit: impl FnMut(Seq, &[u8]) -> Result<ControlFlow<()>, StoreError>,
) -> Result<Option<Seq>, StoreError> {
    let mut stopped = None;
    let [from, to] = [row_of(range.first), row_of(range.last) + 1]
        .map(|row| records::encode_dots_row(origin, row));
    state::each(reader, Table::Dots, &from, Some(&to), |row, chunk| {
        for item in Chunk::new(Table::Dots, records::decode_dots_row(row)?.1, chunk) {
            let (seq, key) = item?;
            if (range.first..=range.last).contains(&seq) && visit(seq, key)?.is_break() {
                stopped = Some(seq);
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(stopped)
}

/// An iterator over the items of one row.
pub(crate) struct Chunk<'r> {
    table: Table,
    row: u64,
    rest: &'r [u8],
}

impl<'r> Chunk<'r> {
    /// Reads the row with this number.
    pub(crate) fn new(table: Table, row: u64, bytes: &'r [u8]) -> Self {
        Self {
            table,
            row,
            rest: bytes,
        }
    }
}

impl<'r> Iterator for Chunk<'r> {
    type Item = Result<(u64, &'r [u8]), StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let item = split(self.rest);
        self.rest = item.as_ref().map_or(&[], |(_, _, rest)| rest);
        let corrupted = |detail| StoreError::Damaged {
            table: self.table,
            detail,
        };
        let Some((place, text, _)) = item else {
            return Some(Err(corrupted("a row of numbers is too short")));
        };
        let number = number(self.row, place);
        let number = number.ok_or_else(|| corrupted("a row contains a number outside its range"));
        Some(number.map(|number| (number, text)))
    }
}

/// The number at an offset in a row, or `None` if the offset or the row is out of range.
fn number(row: u64, place: u8) -> Option<u64> {
    let place = u64::from(place);
    let first = row.checked_mul(CHUNK)?;
    first.checked_add(place).filter(|_| place < CHUNK)
}

/// Splits off a row's first item, returning its offset, its text and the remaining bytes.
fn split(row: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let ([place, high, low], rest) = row.split_first_chunk::<3>()?;
    let length = usize::from(u16::from_be_bytes([*high, *low]));
    let (text, rest) = rest.split_at_checked(length)?;
    Some((*place, text, rest))
}

/// The byte range of a number's item, or an empty range at its insertion point.
fn find(row: &[u8], number: u64) -> (usize, usize) {
    let wanted = place(number);
    let mut begin = 0;
    // A corrupt item ends the search. The error is reported when the row is read.
    while let Some((place, text, _)) = row.get(begin..).and_then(split) {
        let end = begin + 3 + text.len();
        if place == wanted {
            return (begin, end);
        }
        if place > wanted {
            break;
        }
        begin = end;
    }
    (begin, begin)
}

fn place(number: u64) -> u8 {
    u8::try_from(number % CHUNK).unwrap_or(0)
}

/// The encoded size of an item.
pub(crate) fn item_bytes(text: &[u8]) -> usize {
    3 + text.len()
}

/// Sets the text of a number in its row.
pub(crate) fn set(row: &mut Vec<u8>, number: u64, text: &[u8]) {
    let (begin, end) = find(row, number);
    if begin == row.len() {
        // The common case: numbers are assigned in order.
        add(row, number, text);
        return;
    }
    row.splice(
        begin..end,
        head(number, text).into_iter().chain(text.iter().copied()),
    );
}

/// Appends a number without searching. It must be greater than all others in the row.
pub(crate) fn add(row: &mut Vec<u8>, number: u64, text: &[u8]) {
    row.reserve(item_bytes(text));
    row.extend_from_slice(&head(number, text));
    row.extend_from_slice(text);
}

/// The item header: offset and length.
fn head(number: u64, text: &[u8]) -> [u8; 3] {
    // A key is at most 64 + 1 + 512 bytes.
    let length = u16::try_from(text.len()).unwrap_or(u16::MAX);
    let [high, low] = length.to_be_bytes();
    [place(number), high, low]
}

/// Removes a number from its row.
pub(crate) fn remove(row: &mut Vec<u8>, number: u64) {
    let (begin, end) = find(row, number);
    row.drain(begin..end);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_row_is_a_map(steps in proptest::collection::vec((64..96_u64, proptest::option::of("[a-z]{0,9}")), 0..60)) {
            let mut row = Vec::new();
            let mut model = BTreeMap::new();
            for (number, text) in steps {
                match text {
                    Some(text) => {
                        set(&mut row, number, text.as_bytes());
                        model.insert(number, text.into_bytes());
                    }
                    None => {
                        remove(&mut row, number);
                        model.remove(&number);
                    }
                }
                let read: Result<BTreeMap<u64, Vec<u8>>, StoreError> = Chunk::new(Table::Dots, 2, &row)
                    .map(|item| item.map(|(number, text)| (number, text.to_vec())))
                    .collect();
                prop_assert_eq!(read.unwrap(), model.clone());
            }
            let mut again = Vec::new();
            model.iter().for_each(|(number, text)| add(&mut again, *number, text));
            prop_assert_eq!(again, row);
        }

        #[test]
        fn a_number_is_where_it_is_looked_for(number in any::<u64>()) {
            prop_assert_eq!(super::number(row_of(number), place(number)), Some(number));
        }

        #[test]
        fn any_bytes_are_a_row_or_corrupt(mut bytes in proptest::collection::vec(any::<u8>(), 0..64), number in any::<u64>()) {
            for item in Chunk::new(Table::Dots, u64::MAX, &bytes).take(100) {
                let _ = item;
            }
            remove(&mut bytes, number);
            set(&mut bytes, number, b"x");
        }
    }

    /// Regression test: computing an out-of-range number overflowed.
    #[test]
    fn an_invalid_position_or_row_is_corrupt() {
        for (row, place) in [(0, 32), (u64::MAX / CHUNK, 255), (u64::MAX, 0)] {
            let bytes = [place, 0, 1, b'x'];
            let item = Chunk::new(Table::Feed, row, &bytes).next();
            assert!(matches!(item, Some(Err(StoreError::Damaged { .. }))));
        }
        let bytes = [31, 0, 1, b'x'];
        let item = Chunk::new(Table::Feed, u64::MAX / CHUNK, &bytes).next();
        assert_eq!(item.unwrap().unwrap(), (u64::MAX, &b"x"[..]));
    }
}
