//! The changes of one table in memory, in the order of their keys.
//!
//! Most changes arrive in key order, both from transactions and from snapshots. A tree would search
//! from the root each time, mostly waiting on cache misses. This structure first tries the position
//! after the previous change. That also works when other changes are interleaved, as when clients
//! write during bootstrap.
//!
//! Rows are stored in chunks of up to [`CHUNK_ROWS`], like a two-level B-tree. A full chunk is
//! split after its middle, or at the insertion point if that is later, so ordered inserts leave
//! full chunks. The tail joins the next chunk if it fits. At least one of any two neighbours is
//! therefore half full, which bounds the chunk count for any insertion order.

use std::cmp::Ordering;

use super::super::RowChange;

/// The maximum number of rows per chunk.
const CHUNK_ROWS: usize = if cfg!(test) { 4 } else { 128 };

/// A key, and its value, or `None` where it was removed.
type Row = (Vec<u8>, Option<Vec<u8>>);

/// A chunk index and a row index within that chunk.
type Place = (usize, usize);

/// The last change of each row. See the module's documentation.
#[derive(Clone, Debug, Default)]
pub(super) struct Rows {
    /// None of them is empty.
    chunks: Vec<Vec<Row>>,
    /// The row that was set last.
    recent: Place,
}

impl Rows {
    fn key(&self, (chunk, row): Place) -> Option<&[u8]> {
        let (key, _) = self.chunks.get(chunk)?.get(row)?;
        Some(key)
    }

    /// The position of a key, or its insertion point.
    fn place(&self, key: &[u8]) -> Result<Place, Place> {
        let (chunk, row) = self.recent;
        match self.key(self.recent).map(|recent| recent.cmp(key)) {
            Some(Ordering::Equal) => return Ok(self.recent),
            Some(Ordering::Less) => {
                let follows = (chunk, row + 1);
                let next = self.key(follows).or_else(|| self.key((chunk + 1, 0)));
                if next.is_none_or(|next| key < next) {
                    return Err(follows);
                }
            }
            Some(Ordering::Greater) | None => {}
        }
        let begins = |rows: &Vec<Row>| rows.first().is_some_and(|(first, _)| &**first <= key);
        let chunk = self.chunks.partition_point(begins).saturating_sub(1);
        let rows = self.chunks.get(chunk).map_or(&[][..], Vec::as_slice);
        let found = rows.binary_search_by(|(other, _)| other.as_slice().cmp(key));
        found.map(|row| (chunk, row)).map_err(|row| (chunk, row))
    }

    /// Sets or removes a row, and returns the change that it replaces.
    pub(super) fn insert(
        &mut self,
        key: Vec<u8>,
        value: Option<Vec<u8>>,
    ) -> Option<Option<Vec<u8>>> {
        let (chunk, place) = match self.place(&key) {
            Ok(found) => {
                self.recent = found;
                let (chunk, row) = found;
                return Some(std::mem::replace(&mut self.chunks[chunk][row].1, value));
            }
            Err(place) => place,
        };
        self.recent = (chunk, place);
        let Some(rows) = self.chunks.get_mut(chunk) else {
            self.chunks.push(vec![(key, value)]);
            return None;
        };
        if rows.len() < CHUNK_ROWS {
            rows.insert(place, (key, value));
            return None;
        }
        let mut cut_off = rows.split_off(place.max(CHUNK_ROWS / 2));
        if place < CHUNK_ROWS {
            rows.insert(place, (key, value));
        } else {
            cut_off.push((key, value));
            self.recent = (chunk + 1, 0);
        }
        match self.chunks.get_mut(chunk + 1) {
            Some(next) if next.len() + cut_off.len() <= CHUNK_ROWS => {
                next.splice(..0, cut_off);
            }
            _ => self.chunks.insert(chunk + 1, cut_off),
        }
        None
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Option<Vec<u8>>> {
        let (chunk, row) = self.place(key).ok()?;
        Some(&self.chunks[chunk][row].1)
    }

    pub(super) fn get_mut(&mut self, key: &[u8]) -> Option<&mut Option<Vec<u8>>> {
        let (chunk, row) = self.place(key).ok()?;
        Some(&mut self.chunks[chunk][row].1)
    }

    /// The changes with `from <= key < to`, in order.
    pub(super) fn range(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> impl Iterator<Item = RowChange<'_>> {
        let place = |key| self.place(key).unwrap_or_else(|place| place);
        let (first, begin) = place(from);
        let (last, end) = to.map_or((self.chunks.len(), 0), place);
        let chunks = self.chunks.iter().enumerate().take(last + 1).skip(first);
        chunks.flat_map(move |(at, rows)| {
            let begin = if at == first { begin } else { 0 };
            let end = if at == last { end } else { rows.len() };
            let rows = rows.get(begin..end).unwrap_or_default().iter();
            rows.map(|(key, value)| (key.as_slice(), value.as_deref()))
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    pub(super) fn into_rows(self) -> impl Iterator<Item = Row> {
        self.chunks.into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// Ascending and descending runs of keys, with random starting points.
    fn keys() -> impl Strategy<Value = Vec<u8>> {
        let run = (any::<u8>(), 1..24_u8, any::<bool>()).prop_map(|(first, count, ascends)| {
            let step = |number: u8| match ascends {
                true => first.saturating_add(number),
                false => first.saturating_sub(number),
            };
            (0..count).map(step).collect::<Vec<u8>>()
        });
        proptest::collection::vec(run, 0..24).prop_map(|runs| runs.concat())
    }

    proptest! {
        #[test]
        fn rows_are_a_map_in_few_chunks(
            keys in keys(),
            // Keys interleaved with the runs.
            others in proptest::collection::vec(any::<u8>(), 0..40),
            (from, to) in (any::<u8>(), proptest::option::of(any::<u8>())),
        ) {
            let (mut rows, mut model) = (Rows::default(), BTreeMap::new());
            let mut others = others.into_iter();
            let keys = keys.into_iter().flat_map(|key| std::iter::once(key).chain(others.next()));
            for (number, key) in (0_u32..).zip(keys.collect::<Vec<u8>>()) {
                let value = (number % 5 > 0).then(|| number.to_be_bytes().to_vec());
                let before = model.insert(vec![key], value.clone());
                prop_assert_eq!(rows.insert(vec![key], value), before);
            }
            for key in 0..=u8::MAX {
                prop_assert_eq!(rows.get(&[key]), model.get(&vec![key]));
                prop_assert_eq!(rows.get_mut(&[key]).cloned(), model.get(&vec![key]).cloned());
            }
            let wanted = |key: &[u8]| key[0] >= from && to.is_none_or(|to| key[0] < to);
            if to.is_none_or(|to| from <= to) {
                let to = to.map(|to| [to]);
                let found: Vec<_> = rows.range(&[from], to.as_ref().map(|to| &to[..])).collect();
                let expected = model.iter().map(|(key, value)| (&key[..], value.as_deref()));
                let expected: Vec<_> = expected.filter(|(key, _)| wanted(key)).collect();
                prop_assert_eq!(found, expected);
            }
            let lengths: Vec<usize> = rows.chunks.iter().map(Vec::len).collect();
            prop_assert!(lengths.iter().all(|length| (1..=CHUNK_ROWS).contains(length)));
            let are_few = |pair: &[usize]| pair[0] + pair[1] > CHUNK_ROWS / 2;
            prop_assert!(lengths.windows(2).all(are_few), "{:?}", lengths);
            prop_assert!(rows.into_rows().eq(model));
        }
    }

    #[test]
    fn rows_in_order_fill_their_chunks_though_others_come_between_them() {
        let mut rows = Rows::default();
        for number in 0..1000_u32 {
            rows.insert([&[1], &number.to_be_bytes()[..]].concat(), None);
            if number % 50 == 0 {
                rows.insert([&[2], &number.to_be_bytes()[..]].concat(), None);
            }
        }
        let full = rows.chunks.iter().filter(|rows| rows.len() == CHUNK_ROWS);
        assert!(full.count() > 200, "{} chunks", rows.chunks.len());
    }
}
