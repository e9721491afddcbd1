//! This node's installed secrets and the rules for choosing the active one.
//!
//! Every node orders secrets by creation time, then id. The active secret only advances in that order, to the
//! greatest one that every live member has, so nodes converge whatever they saw first. The ring uses no IO and no
//! clock.

use std::collections::BTreeMap;
use std::fmt;

use basic_membership::KeyId;
use basic_membership::transport::keyring::KEYS_MAX;

use basic_agent_config::PeerSecret;
use basic_peer::PeerKeys;

/// Maximum number of retired ids to remember; the oldest are dropped first.
const RETIRED_MAX: usize = 64;

/// A secret that this node accepts from peers.
#[derive(Clone, PartialEq, Eq)]
pub struct InstalledKey {
    /// The key's public identifier.
    pub id: KeyId,
    /// The secret.
    pub secret: PeerSecret,
    /// The creation time in milliseconds since the Unix epoch; 0 for the cluster's initial key.
    pub created_ms: u64,
}

/// The secrets of one node: at least one, at most [`KEYS_MAX`].
#[derive(Clone, PartialEq, Eq)]
pub struct KeyRing {
    in_use: InstalledKey,
    others: Vec<InstalledKey>,
    retired: BTreeMap<KeyId, u64>,
}

/// How the configured secret was handled when the ring was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Adoption {
    /// It is the active key.
    InUse,
    /// It is installed, but a rotation has activated another key.
    Installed,
    /// It was retired at this time, in milliseconds since the Unix epoch, and is ignored.
    Retired(u64),
    /// It was unknown and is now the active key, because the operator's configuration takes
    /// precedence.
    New,
    /// It was unknown and is ignored, because the ring is full.
    NoRoom,
}

/// The result of retiring a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retirement {
    /// The key was removed.
    Gone,
    /// The active key was removed, and this one replaced it.
    Replaced(KeyId),
    /// The key is kept because it is the only one; other nodes reject it.
    Last,
    /// It was not installed.
    Unknown,
}

impl InstalledKey {
    /// Wraps a secret and derives its id.
    pub fn new(secret: PeerSecret, created_ms: u64) -> Self {
        Self {
            id: PeerKeys::derive(secret.expose().as_bytes()).id(),
            secret,
            created_ms,
        }
    }

    /// Derives the peer keys from the secret.
    pub fn peer_keys(&self) -> PeerKeys {
        PeerKeys::derive(self.secret.expose().as_bytes())
    }

    fn rank(&self) -> (u64, KeyId) {
        (self.created_ms, self.id)
    }
}

impl KeyRing {
    /// The installed secrets, the one in use first.
    pub fn secrets(&self) -> Vec<String> {
        let installed = self.installed();
        installed
            .map(|key| key.secret.expose().to_owned())
            .collect()
    }

    /// Creates a ring that holds only the configured secret.
    pub fn new(secret: PeerSecret) -> Self {
        Self {
            in_use: InstalledKey::new(secret, 0),
            others: Vec::new(),
            retired: BTreeMap::new(),
        }
    }

    /// Rebuilds a ring from its persisted parts.
    pub(super) fn restore(
        in_use: InstalledKey,
        others: Vec<InstalledKey>,
        retired: BTreeMap<KeyId, u64>,
    ) -> Self {
        Self {
            in_use,
            others,
            retired,
        }
    }

    /// Adopts the configured secret.
    pub fn adopt(&mut self, configured: &PeerSecret) -> Adoption {
        // Rank it after all known keys, or one of them would be reactivated later. Do not use the
        // wall clock: if that is ahead, this key would outrank every rotation until the other
        // clocks caught up.
        let created_ms = self.newest().created_ms.saturating_add(1);
        let key = InstalledKey::new(configured.clone(), created_ms);
        if key.id == self.in_use.id {
            return Adoption::InUse;
        }
        if let Some(at_ms) = self.retired.get(&key.id) {
            return Adoption::Retired(*at_ms);
        }
        if self.find(key.id).is_some() {
            return Adoption::Installed;
        }
        if self.is_full() {
            return Adoption::NoRoom;
        }
        let former = std::mem::replace(&mut self.in_use, key);
        self.others.push(former);
        Adoption::New
    }

    /// Every installed key, the one in use first.
    pub fn installed(&self) -> impl Iterator<Item = &InstalledKey> {
        std::iter::once(&self.in_use).chain(&self.others)
    }

    /// The ids of all installed keys, the one in use first.
    pub fn ids(&self) -> Vec<KeyId> {
        self.installed().map(|key| key.id).collect()
    }

    /// The key in use.
    pub fn in_use(&self) -> &InstalledKey {
        &self.in_use
    }

    /// The installed key with this id.
    pub fn find(&self, id: KeyId) -> Option<&InstalledKey> {
        self.installed().find(|key| key.id == id)
    }

    /// The greatest key in the common order: the one that is in use, or will be.
    pub fn newest(&self) -> &InstalledKey {
        let newest = self.others.iter().max_by_key(|key| key.rank());
        newest
            .filter(|key| key.rank() > self.in_use.rank())
            .unwrap_or(&self.in_use)
    }

    /// The ids that were retired, and when, in milliseconds since the Unix epoch.
    pub fn retired(&self) -> &BTreeMap<KeyId, u64> {
        &self.retired
    }

    /// Whether the ring has reached its key limit.
    pub fn is_full(&self) -> bool {
        1 + self.others.len() >= KEYS_MAX
    }

    /// Installs a key unless it is retired or the ring is full. Returns whether it is now
    /// installed.
    pub fn install(&mut self, key: InstalledKey) -> bool {
        if self.find(key.id).is_some() {
            return true;
        }
        if self.retired.contains_key(&key.id) || self.is_full() {
            return false;
        }
        self.others.push(key);
        true
    }

    /// Sets a key's creation time, which a node that joined with that key does not know.
    pub fn date(&mut self, id: KeyId, created_ms: u64) {
        let keys = std::iter::once(&mut self.in_use).chain(&mut self.others);
        for key in keys.filter(|key| key.id == id) {
            key.created_ms = created_ms;
        }
    }

    /// Activates the greatest key that is `everywhere`, if it outranks the active one. Returns the
    /// previous active key.
    pub fn advance(&mut self, everywhere: impl Fn(KeyId) -> bool) -> Option<KeyId> {
        let current = self.in_use.rank();
        let candidates = self.others.iter().enumerate();
        let (index, _) = candidates
            .filter(|(_, key)| key.rank() > current && everywhere(key.id))
            .max_by_key(|(_, key)| key.rank())?;
        Some(self.use_other(index))
    }

    /// Stops accepting a key.
    pub fn retire(&mut self, id: KeyId, at_ms: u64) -> Retirement {
        self.retired.entry(id).or_insert(at_ms);
        while self.retired.len() > RETIRED_MAX {
            let oldest = self.retired.iter().min_by_key(|(_, at_ms)| **at_ms);
            let Some(oldest) = oldest.map(|(id, _)| *id) else {
                break;
            };
            self.retired.remove(&oldest);
        }
        let others = self.others.len();
        self.others.retain(|key| key.id != id);
        if self.others.len() < others {
            return Retirement::Gone;
        }
        if self.in_use.id != id {
            return Retirement::Unknown;
        }
        let candidates = self.others.iter().enumerate();
        match candidates.max_by_key(|(_, key)| key.rank()) {
            None => Retirement::Last,
            Some((index, _)) => {
                self.use_other(index);
                self.others.retain(|key| key.id != id);
                Retirement::Replaced(self.in_use.id)
            }
        }
    }

    fn use_other(&mut self, index: usize) -> KeyId {
        let next = self.others.remove(index);
        let former = std::mem::replace(&mut self.in_use, next);
        let id = former.id;
        self.others.insert(0, former);
        id
    }
}

impl fmt::Debug for InstalledKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.id, self.created_ms)
    }
}

impl fmt::Debug for KeyRing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyRing")
            .field("in_use", &self.in_use)
            .field("others", &self.others)
            .field("retired", &self.retired)
            .finish()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A test secret: `text`, padded to a valid length.
    pub(in crate::keys) fn secret(text: &str) -> PeerSecret {
        PeerSecret::parse(&format!("{text:-<32}"), "a test").unwrap()
    }

    pub(in crate::keys) fn key(text: &str, created_ms: u64) -> InstalledKey {
        InstalledKey::new(secret(text), created_ms)
    }

    #[test]
    fn a_new_key_is_used_only_once_all_nodes_have_it() {
        let mut ring = KeyRing::new(secret("old"));
        let (old, new) = (ring.in_use().id, key("new", 5));
        assert!(ring.install(new.clone()));
        assert_eq!(ring.advance(|id| id == old), None);
        assert_eq!((ring.in_use().id, ring.newest().id), (old, new.id));
        assert_eq!(ring.advance(|_| true), Some(old));
        assert_eq!(ring.ids(), [new.id, old]);
        assert_eq!(ring.advance(|_| true), None, "never down again");
    }

    #[test]
    fn the_configured_secret_counts_unless_it_was_retired() {
        let (old, new) = (secret("old"), key("new", 5));
        let mut ring = KeyRing::new(old.clone());
        let id = ring.in_use().id;
        assert_eq!(ring.adopt(&old), Adoption::InUse);
        ring.install(new.clone());
        ring.advance(|_| true);
        assert_eq!(ring.adopt(&old), Adoption::Installed);
        assert_eq!(ring.in_use().id, new.id);
        assert_eq!(ring.retire(id, 7), Retirement::Gone);
        assert_eq!(ring.adopt(&old), Adoption::Retired(7));
        assert!(!ring.install(InstalledKey::new(old, 0)));
        assert_eq!(ring.ids(), [new.id]);

        let other = secret("other");
        assert_eq!(ring.adopt(&other), Adoption::New);
        assert_eq!(ring.in_use().secret, other);
        assert_eq!(
            ring.advance(|_| true),
            None,
            "it ranks above all known ones"
        );
        let next = key("next", 7);
        ring.install(next.clone());
        ring.advance(|_| true);
        assert_eq!(ring.in_use().id, next.id, "and below the next rotation");
    }

    #[test]
    fn the_last_key_cannot_be_retired_and_retiring_the_one_in_use_activates_the_next() {
        let mut ring = KeyRing::new(secret("old"));
        let old = ring.in_use().id;
        assert_eq!(ring.clone().retire(old, 1), Retirement::Last);
        let new = key("new", 5);
        ring.install(new.clone());
        assert_eq!(ring.retire(old, 1), Retirement::Replaced(new.id));
        assert_eq!(ring.ids(), [new.id]);
        assert_eq!(ring.retire(old, 2), Retirement::Unknown);
        assert_eq!(ring.retired().get(&old), Some(&1));
    }

    #[test]
    fn the_number_of_keys_is_bounded() {
        let mut ring = KeyRing::new(secret("0"));
        for n in 1..KEYS_MAX {
            assert!(ring.install(key(&n.to_string(), 1)));
        }
        assert!(!ring.install(key("one more", 1)));
        assert_eq!(ring.adopt(&secret("another")), Adoption::NoRoom);
        for n in 0..200 {
            ring.retire(key(&format!("r{n}"), 0).id, n);
        }
        assert_eq!(ring.retired().len(), RETIRED_MAX);
        assert!(ring.retired().values().all(|at_ms| *at_ms >= 200 - 64));
    }

    #[test]
    fn nothing_printed_contains_a_secret() {
        let ring = KeyRing::new(secret("hidden"));
        assert!(!format!("{ring:?}").contains("hidden"));
    }

    proptest! {
        /// All nodes converge on the same key, whatever the order in which they learn of concurrent
        /// rotations.
        #[test]
        fn the_ring_does_not_depend_on_the_order_of_arrival(
            times in prop::collection::vec(1_u64..4, 1..6),
            order in any::<prop::sample::Index>(),
            when in prop::collection::vec(any::<bool>(), 6),
        ) {
            let keys: Vec<_> = times.iter().enumerate().map(|(n, ms)| key(&n.to_string(), *ms)).collect();
            let mut reference = KeyRing::new(secret("first"));
            keys.iter().for_each(|key| { reference.install(key.clone()); });
            reference.advance(|_| true);

            let mut ring = KeyRing::new(secret("first"));
            let mut shuffled = keys.clone();
            shuffled.rotate_left(order.index(keys.len()));
            for (key, advance) in shuffled.into_iter().zip(when) {
                ring.install(key);
                if advance {
                    ring.advance(|_| true);
                }
            }
            ring.advance(|_| true);
            prop_assert_eq!(ring.in_use(), reference.in_use());
        }
    }
}
