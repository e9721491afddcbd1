//! Caches a key range that has no entries in a read snapshot.
//!
//! Every write looks up its key. Ordered new keys all fall between the same two entries and would
//! repeat the same search. After a few misses, the extent of the gap is cached. For unordered keys
//! this adds one search per many lookups.

/// Searches in vain before it is looked how far there is nothing.
const SEARCHES: u32 = 32;

/// A stretch of keys without entries.
#[derive(Default)]
pub(super) struct Gap {
    /// In vain, since it was looked the last time.
    searches: u32,
    /// Its first key, and the entry behind it, if there is one.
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

    /// Notes a search in vain; whether it is time to look how far there is nothing.
    pub(super) fn note(&mut self) -> bool {
        self.searches = (self.searches + 1) % SEARCHES;
        self.searches == 0
    }

    /// There is nothing from this key on up to that entry.
    pub(super) fn set(&mut self, from: &[u8], to: Option<Vec<u8>>) {
        self.ends = Some((from.to_vec(), to));
    }
}
