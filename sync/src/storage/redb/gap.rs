//! Caches a key range that has no entries in a read snapshot.
//!
//! Every write looks up its key. Ordered new keys all fall between the same two entries and would
//! repeat the same search. After a few misses, the extent of the gap is cached. For unordered keys
//! this adds one search per many lookups.

/// The number of misses between two measurements of the gap.
const SEARCHES: u32 = 32;

/// A key range without entries.
#[derive(Default)]
pub(super) struct Gap {
    /// Misses since the gap was last measured.
    searches: u32,
    /// The gap's first key, and the key of the next entry, if any.
    ends: Option<(Vec<u8>, Option<Vec<u8>>)>,
}

impl Gap {
    /// Whether a key is known to have no entry.
    pub(super) fn has(&self, key: &[u8]) -> bool {
        let is_between = |(from, to): &(Vec<u8>, Option<Vec<u8>>)| {
            from.as_slice() <= key && to.as_deref().is_none_or(|to| key < to)
        };
        self.ends.as_ref().is_some_and(is_between)
    }

    /// Counts a miss. Returns whether the gap should be measured now.
    pub(super) fn record(&mut self) -> bool {
        self.searches = (self.searches + 1) % SEARCHES;
        self.searches == 0
    }

    /// Records that there are no entries in `from..to`.
    pub(super) fn set(&mut self, from: &[u8], to: Option<Vec<u8>>) {
        self.ends = Some((from.to_vec(), to));
    }
}
