//! The keys of rows in a table that has none. No IO.
//!
//! Such a table is a multiset. A row's key is one blob: a 16-byte digest of its values, then its
//! big-endian 64-bit ordinal among the equal rows. So an update is a delete and an insert, and equal
//! rows that two nodes insert at the same time merge into one.

use crate::codec;
use crate::schema::{Kind, Table};
use crate::value::{Key, Row, Value, hash};

pub(crate) type Digest = [u8; 16];

/// The digests of a table's rows, at 24 bytes per row. Each row has a position in it.
pub(crate) struct Census {
    sorted: Vec<Digest>,
    /// At the position of each digest's first copy, how many copies were taken.
    taken: Vec<usize>,
}

/// A summary of rows that does not depend on their order.
#[derive(Default, PartialEq)]
pub(crate) struct Checksum {
    pub(crate) rows: u64,
    sum: u128,
}

pub(crate) fn digest(row: &Row) -> Digest {
    hash(&codec::encode(row))
}

pub(crate) fn key(digest: Digest, ordinal: u64) -> Key {
    vec![Value::blob(&[&digest[..], &ordinal.to_be_bytes()].concat())]
}

/// The digest and the ordinal in a key.
pub(crate) fn split(key: &Key) -> Option<(Digest, u64)> {
    let (digest, ordinal) = key.first()?.bytes().split_first_chunk()?;
    Some((*digest, u64::from_be_bytes(ordinal.try_into().ok()?)))
}

impl Census {
    pub(crate) fn new(mut digests: Vec<Digest>) -> Self {
        digests.sort_unstable();
        Self {
            taken: vec![0; digests.len()],
            sorted: digests,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.sorted.len()
    }

    /// The position of the row with this key, if the table has that many copies.
    pub(crate) fn position(&self, key: &Key) -> Option<usize> {
        let (digest, ordinal) = split(key)?;
        let position = self.first(digest).checked_add(ordinal.try_into().ok()?)?;
        (*self.sorted.get(position)? == digest).then_some(position)
    }

    /// The key and position of the next copy of a row, until all copies are taken.
    pub(crate) fn take(&mut self, row: &Row) -> Option<(Key, usize)> {
        let digest = digest(row);
        let first = self.first(digest);
        let ordinal = self.taken.get_mut(first)?;
        let position = first + *ordinal;
        if *self.sorted.get(position)? != digest {
            return None;
        }
        *ordinal += 1;
        Some((key(digest, (position - first) as u64), position))
    }

    fn first(&self, digest: Digest) -> usize {
        self.sorted.partition_point(|other| *other < digest)
    }
}

impl Checksum {
    /// Ignores what a faithful copy may lack: the sign of a zero, which no DELETE can tell apart, and
    /// the digits in MySQL's binary JSON, which may print a number differently after parsing it.
    pub(crate) fn add(&mut self, table: &Table, mut row: Row) {
        for column in table.stored() {
            match row.get_mut(&column.id) {
                Some(Value::Real(bits)) => *bits = (f64::from_bits(*bits) + 0.0).to_bits(),
                Some(json @ Value::Text(_)) if column.kind == Kind::Json => {
                    let digitless = json.text().replace(|c: char| c.is_ascii_digit(), "");
                    *json = digitless.as_str().into();
                }
                _ => {}
            }
        }
        self.rows += 1;
        self.sum = self.sum.wrapping_add(u128::from_be_bytes(digest(&row)));
    }
}
