//! A compact, lossless wire encoding of version vectors.
//!
//! Every run of a replica that writes adds a permanent origin. After a few thousand restarts,
//! vectors dominate the traffic, so they have their own encoding of about eight bytes per origin.
//! The vectors in one message are usually similar and are encoded together, as one list of all
//! their origins:
//!
//! ```text
//! vectors   each replica: its id (16 bytes), how many origins, each of them
//! origin    epoch, set of the first vector, and if others differ: the set of each other
//! epoch     twice the delta from the previous epoch, plus 1 if others differ:
//!           the lowest five bytes, and the rest as a number
//! set       0: nothing
//!           1, how many ranges, each of them
//!           n above 1: from 1 to n - 1, as it is without losses
//! range     how many numbers lie between it and the one before it, beyond the one that
//!           must; how many follow its first
//! number    seven bits a byte, the lowest first; the highest bit says that more follow
//! ```
//!
//! The encoding is canonical; any other form is rejected.
//!
//! An epoch's random part and the minutes between two runs need five bytes anyway. Making them
//! mandatory bounds a frame's decoded size by its length: an origin is much larger in memory, and
//! is stored once per vector.

use std::array;
use std::borrow::Cow;

use bincode::{BorrowDecode, Encode};

use super::DecodeError;
use crate::model::{Epoch, Origin, ReplicaId, SeqRange, SeqSet, VersionVector};

/// The minimum encoded size of an origin.
const ORIGIN_BYTES_MIN: usize = EPOCH_BYTES + 2;
/// The fixed-width low bytes of an epoch. The rest is a varint.
const EPOCH_BYTES: usize = 5;

/// The vectors of a message.
#[derive(Encode, BorrowDecode)]
pub(super) struct WireVectors<'f>(Cow<'f, [u8]>);

impl WireVectors<'_> {
    /// Encodes vectors together. The message type defines their order.
    pub(super) fn new<const N: usize>(vectors: [&VersionVector; N]) -> Self {
        let mut bytes = Vec::new();
        let mut rest = vectors.map(|vector| vector.iter().peekable());
        let mut origins_of_replica = ReplicaOrigins::default();
        loop {
            let next = rest.iter_mut().filter_map(|one| one.peek());
            let Some(origin) = next.map(|(origin, _)| *origin).min() else {
                break;
            };
            let sets = rest.each_mut().map(|one| {
                let found = one.next_if(|(next, _)| *next == origin);
                found.map(|(_, set)| set)
            });
            if origins_of_replica
                .last
                .is_some_and(|last| last.replica != origin.replica)
            {
                origins_of_replica.end(&mut bytes);
            }
            origins_of_replica.push(origin, &sets);
        }
        origins_of_replica.end(&mut bytes);
        Self(bytes.into())
    }

    /// The encoded size in bytes.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Decodes exactly `N` vectors.
    pub(super) fn read<const N: usize>(&self) -> Result<[VersionVector; N], DecodeError> {
        let mut rest = Input(&self.0);
        let most = self.0.len() / ORIGIN_BYTES_MIN;
        let mut vectors: [Vec<(Origin, SeqSet)>; N] = array::from_fn(|_| Vec::with_capacity(most));
        let mut before = None;
        while !rest.0.is_empty() {
            let replica = ReplicaId(rest.take()?);
            if before.replace(replica) >= Some(replica) {
                return Err(DecodeError::Unsound(
                    "the replicas of a vector are out of order",
                ));
            }
            rest.origins_of_replica(replica, &mut vectors)?;
        }
        Ok(vectors.map(VersionVector::from_iter))
    }
}

/// The encoder's buffer for one replica's origins.
#[derive(Default)]
struct ReplicaOrigins {
    count: u64,
    last: Option<Origin>,
    bytes: Vec<u8>,
}

impl ReplicaOrigins {
    fn push(&mut self, origin: Origin, sets: &[Option<&SeqSet>]) {
        let before = self.last.replace(origin).map_or(0, |last| last.epoch.0);
        let above = origin.epoch.0 - before;
        let differ = sets.iter().any(|set| *set != sets[0]);
        let lowest = (above << 1 | u64::from(differ)).to_le_bytes();
        self.bytes.extend_from_slice(&lowest[..EPOCH_BYTES]);
        put_number(&mut self.bytes, above >> (8 * EPOCH_BYTES - 1));
        let reported = if differ { sets } else { &sets[..1] };
        for set in reported {
            put_set(&mut self.bytes, *set);
        }
        self.count += 1;
    }

    /// Appends the buffered replica, if any, to `bytes` and resets the buffer.
    fn end(&mut self, bytes: &mut Vec<u8>) {
        if let Some(last) = self.last.take() {
            bytes.extend_from_slice(&last.replica.0);
            put_number(bytes, std::mem::take(&mut self.count));
            bytes.append(&mut self.bytes);
        }
    }
}

fn put_set(bytes: &mut Vec<u8>, set: Option<&SeqSet>) {
    let Some(set) = set else {
        return bytes.push(0);
    };
    if set.contiguous() == set.highest() {
        return put_number(bytes, set.highest() + 1);
    }
    bytes.push(1);
    put_number(bytes, set.ranges().count() as u64);
    let mut lowest = 1;
    for SeqRange { first, last } in set.ranges() {
        put_number(bytes, first - lowest);
        put_number(bytes, last - first);
        lowest = last + 2;
    }
}

fn put_number(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    bytes.push(number.to_le_bytes()[0]);
}

/// The remaining input.
struct Input<'f>(&'f [u8]);

impl Input<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (taken, rest) = self
            .0
            .split_first_chunk()
            .ok_or(DecodeError::Unsound("a vector is truncated"))?;
        self.0 = rest;
        Ok(*taken)
    }

    fn number(&mut self) -> Result<u64, DecodeError> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let [byte] = self.take()?;
            let bits = u64::from(byte & 0x7f);
            number |= bits << shift;
            let is_last = byte < 0x80;
            if bits << shift >> shift != bits || (is_last && byte == 0 && shift > 0) {
                break;
            }
            if is_last {
                return Ok(number);
            }
        }
        Err(DecodeError::Unsound("a number in a vector is too long"))
    }

    /// Decodes one replica's origins.
    fn origins_of_replica<const N: usize>(
        &mut self,
        replica: ReplicaId,
        vectors: &mut [Vec<(Origin, SeqSet)>; N],
    ) -> Result<(), DecodeError> {
        let count = self.number()?;
        if count == 0 {
            return Err(DecodeError::Unsound(
                "a vector has a replica without origins",
            ));
        }
        let mut before = None;
        for _ in 0..count {
            let (above, differ) = self.epoch()?;
            let epoch = match before {
                None => Some(above),
                Some(before) if above > 0 => above.checked_add(before),
                Some(_) => None,
            };
            let epoch = epoch.ok_or(DecodeError::Unsound("an epoch in a vector is invalid"))?;
            before = Some(epoch);
            let epoch = Epoch(epoch);
            let origin = Origin { replica, epoch };
            for (vector, set) in vectors.iter_mut().zip(self.sets::<N>(differ)?) {
                vector.push((origin, set));
            }
        }
        Ok(())
    }

    /// Decodes the delta from the previous epoch, and whether the vectors differ at this origin.
    fn epoch(&mut self) -> Result<(u64, bool), DecodeError> {
        let mut lowest = [0; 8];
        lowest[..EPOCH_BYTES].copy_from_slice(&self.take::<EPOCH_BYTES>()?);
        let lowest = u64::from_le_bytes(lowest);
        let highest = self.number()?;
        let shift = 8 * EPOCH_BYTES - 1;
        if highest << shift >> shift != highest {
            return Err(DecodeError::Unsound("an epoch in a vector is invalid"));
        }
        Ok((highest << shift | lowest >> 1, lowest & 1 == 1))
    }

    /// Decodes each vector's set of sequence numbers for one origin.
    fn sets<const N: usize>(&mut self, differ: bool) -> Result<[SeqSet; N], DecodeError> {
        let first = self.set()?;
        let mut sets = array::from_fn(|_| SeqSet::default());
        if differ {
            for set in sets.iter_mut().skip(1) {
                *set = self.set()?;
            }
        } else {
            sets.iter_mut()
                .skip(1)
                .for_each(|set| set.clone_from(&first));
        }
        if sets.iter().skip(1).any(|set| *set != first) != differ {
            return Err(DecodeError::Unsound(
                "identical vectors are encoded as different",
            ));
        }
        if !differ && first.highest() == 0 {
            return Err(DecodeError::Unsound(
                "a vector has an origin without writes",
            ));
        }
        if let Some(set) = sets.first_mut() {
            *set = first;
        }
        Ok(sets)
    }

    fn set(&mut self) -> Result<SeqSet, DecodeError> {
        const WRONG: DecodeError = DecodeError::Unsound("a range of sequence numbers is invalid");
        let mut set = SeqSet::default();
        let ranges = match self.number()? {
            0 => return Ok(set),
            1 => self.number()?,
            after => {
                set.insert(SeqRange::checked(1, after - 1).ok_or(WRONG)?);
                return Ok(set);
            }
        };
        let mut lowest = 1_u64;
        for _ in 0..ranges {
            let first = lowest.checked_add(self.number()?).ok_or(WRONG)?;
            let last = first.checked_add(self.number()?).ok_or(WRONG)?;
            set.insert(SeqRange::checked(first, last).ok_or(WRONG)?);
            lowest = last + 2;
        }
        match set.contiguous() == set.highest() {
            true => Err(WRONG),
            false => Ok(set),
        }
    }
}

#[cfg(test)]
mod tests;
