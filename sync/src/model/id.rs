//! Identifiers of writers and of their writes.

use std::fmt;
use std::sync::Arc;

/// Identity of a replica's data directory: 128 random bits, minted with the store.
///
/// It is not the identity of the node: a node that loses its disk comes back as
/// the same member with another replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaId(pub [u8; 16]);

/// 32 lower-case hexadecimal digits. Every formatted version contains them, and formatting through
/// `u128` took 0.5% of the cost of a write.
impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        let mut text = [0_u8; 32];
        for (pair, byte) in text.as_chunks_mut::<2>().0.iter_mut().zip(self.0) {
            *pair = [byte >> 4, byte & 15].map(|digit| DIGITS[usize::from(digit)]);
        }
        f.write_str(std::str::from_utf8(&text).unwrap_or_default())
    }
}

impl fmt::Debug for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ReplicaId({self})")
    }
}

/// One run of a store: 48 bits for its start in milliseconds since 1970, and 16 random bits. It is
/// always greater than the previous epoch.
///
/// The random bits distinguish two processes that started from copies of one store, either in the
/// same millisecond or after the clock was set back.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Epoch(pub u64);

impl Epoch {
    /// The epoch that follows `self` when the wall clock shows `wall_ms`.
    pub fn next(self, wall_ms: u64, random: u16) -> Self {
        let random = u64::from(random);
        let fresh = (wall_ms << u16::BITS) | random;
        let later = self.0.saturating_add(1 + random);
        Self(if fresh > self.0 { fresh } else { later })
    }
}

/// A source of writes: one run of one store. Its sequence numbers have no gaps.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Origin {
    /// The store.
    pub replica: ReplicaId,
    /// The run.
    pub epoch: Epoch,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:x}", self.replica, self.epoch.0)
    }
}

impl fmt::Debug for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Origin({self})")
    }
}

/// Number of a write within its origin, counted from 1 without gaps, at most [`SEQ_MAX`].
pub type Seq = u64;

/// The maximum sequence number. It is half the range, so neither its successor nor the length of a range overflows.
pub const SEQ_MAX: Seq = u64::MAX >> 1;

/// Name under which a connected peer is known: the node id that its certificate
/// carries. Opaque to this crate.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerId(Arc<str>);

impl PeerId {
    /// Wraps a node's name.
    pub fn new(name: &str) -> Self {
        Self(name.into())
    }

    /// The node's name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PeerId({})", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_started_under_a_clock_that_was_set_back_are_distinguished() {
        let first = Epoch(0).next(5_000, 7);
        assert_ne!(first.next(1_000, 1), first.next(1_000, 2));
    }

    #[test]
    fn an_epoch_grows_even_when_the_clock_stands_still_or_steps_back() {
        let first = Epoch(0).next(1_000, 7);
        assert!(first.next(5_000, 0) > first);
        assert_eq!(first.next(1_000, 0), Epoch(first.0 + 1));
        assert!(first.next(3, u16::MAX) > first);
    }
}
