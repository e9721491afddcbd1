//! A bounded map for state that can be rebuilt.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Holds at most `MAX` values, and evicts the one that was stored first.
pub(crate) struct Recent<K, V, const MAX: usize = 1024>(BTreeMap<K, (Instant, V)>);

impl<K, V, const MAX: usize> Default for Recent<K, V, MAX> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Clone + Ord, V, const MAX: usize> Recent<K, V, MAX> {
    /// Returns when the evicted value was stored, if one was evicted.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<Instant> {
        self.0.insert(key, (Instant::now(), value));
        if self.0.len() <= MAX {
            return None;
        }
        let (oldest, _) = self.0.iter().min_by_key(|(_, (stored, _))| *stored)?;
        let oldest = oldest.clone();
        self.0.remove(&oldest).map(|(stored, _)| stored)
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.0.get(key).map(|(_, value)| value)
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.0.get_mut(key).map(|(_, value)| value)
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        self.0.remove(key).map(|(_, value)| value)
    }

    /// The keys that were stored at or after `time`.
    pub(crate) fn keys_since(&self, time: Instant) -> Vec<K> {
        let newer = self.0.iter().filter(|(_, (stored, _))| *stored >= time);
        newer.map(|(key, _)| key.clone()).collect()
    }

    pub(crate) fn expire(&mut self, retention: Duration) {
        self.0.retain(|_, (stored, _)| stored.elapsed() < retention);
    }
}
