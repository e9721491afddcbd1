//! What a store supplies to be simulated, and the data that the checks read.

use std::time::Instant;

use super::{Agent, World};
use crate::{Quorum, Store};

/// A model of all that lies behind a store's view: its server, and the agent's tasks that observe it, reconcile it and
/// relay its clients. A restart of the agent resets it.
pub trait Model: Default {
    /// The view under test.
    type View: Store;
    /// What the store keeps on disk beside its [`Data`].
    type Files: Default;

    /// The view of an agent that starts.
    fn view(quorum: Quorum, now: Instant) -> Self::View;

    /// Makes the first node the writer of a new cluster, unless the views found one by themselves.
    fn found(_: &mut World<Self>) {}

    /// Updates the view with what the agent knows about its host and the members. The view settles afterwards.
    fn inform(world: &World<Self>, at: usize, agent: &mut Agent<Self>);

    /// Works towards the view's goal, and reports each opening and each acknowledged write to the checker.
    fn step(world: &mut World<Self>, at: usize, agent: &mut Agent<Self>);
}

/// One write.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Entry {
    pub(super) term: u64,
    pub(super) number: u32,
}

/// The state of a store that survives a restart of the agent.
pub struct Data {
    pub log: Vec<Entry>,
    /// The store can prove that it still has all the writes that it has confirmed.
    pub is_intact: bool,
    /// The time until which the store is applying its backlog, and cannot be promoted.
    pub backlog_until: Instant,
    /// The store does not respond, or cannot be identified.
    pub is_down: bool,
    pub(super) next_sync: Instant,
}

impl Data {
    pub(super) fn empty(now: Instant) -> Self {
        Self {
            log: Vec::new(),
            is_intact: false,
            backlog_until: now,
            is_down: false,
            next_sync: now,
        }
    }
}
