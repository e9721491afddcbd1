//! Delays the garbage collection of linked scopes.
//!
//! A tombstone must reach the other cluster, and outlive every older write that may still come from there, also from
//! a node that is cut off from its peers. So it is kept until every replica of the other cluster has it, and the link
//! is in sync again a tombstone age later. Holds are documents: they are durable and known to every replica before
//! it first collects.

use serde::{Deserialize, Serialize};

use super::Filter;
use crate::model::{Collection, Dot, Key, Timestamp, VersionVector};
use crate::storage::{self, Reader, Storage, StoreError, state};

/// The collection of [`Hold`]s. The agent deletes a link's hold with the link.
pub const HOLDS: &str = "agent.state.link-holds";

/// One link's hold. Other versions read this format: only add fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Hold {
    /// The scopes that are held.
    pub filter: Filter,
    /// What may be collected.
    released: Checkpoint,
    /// What will be released next, and since when it is known to be exchanged.
    pending: (Checkpoint, u64),
}

/// A replica's version vector at a point in time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// Its vector.
    pub vector: VersionVector,
    /// Milliseconds since 1970.
    pub at_ms: u64,
}

impl Hold {
    /// Holds everything in the filter.
    pub fn new(filter: Filter) -> Self {
        Self {
            filter,
            ..Self::default()
        }
    }

    /// Advances the hold, given that the carriers have exchanged all that they had at `synced_ms`, and that the other
    /// cluster's [`Spread`] has reached `spread_ms`. Returns whether it changed; the caller then takes a new `candidate`.
    pub fn advance(
        &mut self,
        candidate: &Checkpoint,
        synced_ms: u64,
        spread_ms: u64,
        age_ms: u64,
    ) -> bool {
        let due = synced_ms.min(spread_ms) >= candidate.at_ms
            && synced_ms >= self.pending.1.saturating_add(age_ms);
        if due {
            (self.released, _) =
                std::mem::replace(&mut self.pending, (candidate.clone(), synced_ms));
        }
        due
    }
}

/// Tracks the time up to which every replica of this cluster has what its carrier had.
#[derive(Debug, Default)]
pub struct Spread {
    awaited: Option<Checkpoint>,
    until_ms: u64,
}

impl Spread {
    /// Returns that time, given that this replica has received everything up to `received_ms`.
    pub fn update(&mut self, storage: &dyn Storage, received_ms: u64) -> Result<u64, StoreError> {
        let (horizon, vector) = storage::read(storage, |reader| {
            Ok((storage::settlement(reader)?.horizon, state::vector(reader)?))
        })?;
        if let Some(reached) = self.awaited.take_if(|one| horizon.covers(&one.vector)) {
            self.until_ms = self.until_ms.max(reached.at_ms);
        }
        let at_ms = received_ms;
        self.awaited.get_or_insert(Checkpoint { vector, at_ms });
        Ok(self.until_ms)
    }
}

/// The holds of all links.
pub(crate) struct Holds(Vec<Hold>);

impl Holds {
    /// Reads all holds. An unreadable hold blocks garbage collection in every scope.
    pub(crate) fn read(reader: &dyn Reader) -> Self {
        let everything = || Hold::new(Filter(vec!["*".to_owned()]));
        let read = || {
            let collection = Collection::new(HOLDS).expect("a valid name");
            let (mut holds, mut after) = (Vec::new(), None::<Key>);
            loop {
                let name = after.as_ref().map(Key::name);
                let page = state::documents(reader, &collection, "", name, 64, 0)?;
                for change in page.documents {
                    let json = change.entry.value.unwrap_or_default();
                    holds.push(serde_json::from_slice(&json).unwrap_or_else(|_| everything()));
                    after = Some(change.key);
                }
                if !page.more {
                    return Ok::<_, StoreError>(holds);
                }
            }
        };
        Self(read().unwrap_or_else(|_| vec![everything()]))
    }

    /// The latest timestamp in `key` that may be collected, and a predicate for the dots that may.
    pub(crate) fn limit<'h>(
        &'h self,
        key: &Key,
        upto: Timestamp,
    ) -> (Timestamp, impl Fn(Dot) -> bool + use<'h>) {
        let holds = self.0.iter().filter(|hold| hold.filter.covers(key));
        let released: Vec<_> = holds.map(|hold| &hold.released).collect();
        let dates = released.iter().map(|one| Timestamp::from_millis(one.at_ms));
        let upto = dates.fold(upto, Timestamp::min);
        (upto, move |dot| {
            released.iter().all(|one| one.vector.contains(dot))
        })
    }
}
