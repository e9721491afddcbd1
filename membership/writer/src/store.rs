//! What the state machine needs of a replicated store. No IO.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::election::Election;
use crate::quorum::Quorum;
use crate::record::Record;
use crate::report::{Position, Reports};

/// One node's view of a store on all nodes: rows, a database server, SQLite pages or Redis. The store's own tasks
/// record what they observe in it, and work towards the goal that follows from it.
pub trait Store: Send + Sync + 'static {
    /// How much data a node has.
    type Position: Position;
    /// What a node tells its peers. It is sent as JSON, so fields can be added.
    type Status: Clone + Default + PartialEq + Serialize + DeserializeOwned + Send + Sync;
    /// A peer that is silent for this long counts as disconnected.
    const SILENCE_MAX: Duration;

    /// This node's status.
    fn own_status(&self) -> &Self::Status;

    /// The statuses of the connected peers.
    fn peers_mut(&mut self) -> &mut BTreeMap<String, Self::Status>;

    /// Takes the voter's new state.
    fn set_quorum(&mut self, quorum: Quorum);

    /// `None` while this node takes no part in choosing a writer.
    fn election(&mut self) -> Option<(&mut Election<Self::Position>, &Quorum)>;

    /// Enters the record's term, and reports the position and health of each connected node. A report may have that
    /// term only once the node is fenced from the earlier ones.
    fn observe(&mut self, now: Instant) -> Reports<Self::Position>;

    /// Applies the election's decisions: whom to follow, when to open, and which writes to acknowledge. Returns the
    /// change to the record that this node wants.
    fn act(&mut self, now: Instant, reports: Reports<Self::Position>) -> Option<Record>;

    /// Runs one step of the state machine. Call it after every change, at [`Election::deadline`], and for the store's own timeouts.
    fn settle(&mut self, now: Instant) -> Option<Record> {
        let reports = self.observe(now);
        if let Some((election, quorum)) = self.election() {
            election.step(now, quorum, &reports);
        }
        self.act(now, reports)
    }
}
