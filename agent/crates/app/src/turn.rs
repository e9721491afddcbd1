//! The calls by which a node is asked to take its turn to stop. The crate `release` serves them.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Takes a [`TurnRequest`], and returns the `Cover` once the node may stop.
pub const TAKE_TURN: &str = "rollout.take-turn.1";

/// Takes the same request. It returns why a service that the new settings have changed fails, or null.
pub const END_TURN: &str = "rollout.end-turn.1";

/// Why a node wants to stop.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Purpose {
    /// Its app or its services restart. The writer does that in place.
    Restart,
    /// Its code is replaced, or it is tested as the writer.
    Update,
    /// Its settings change, for which its agent may restart.
    Settings,
}

/// What happens to a node's visitors while it is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Cover {
    /// Another node serves them.
    Another,
    /// They wait for the restart, and the node stays in rotation until then.
    Held,
}

/// Has a node take its turn for another agent or for a command.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct TurnRequest {
    /// A late request must not end another's turn.
    pub id: u64,
    pub purpose: Purpose,
    pub limit: Duration,
}

impl TurnRequest {
    /// The node waits for the others for `limit` at most.
    pub fn new(purpose: Purpose, limit: Duration) -> Self {
        Self {
            id: rand::random(),
            purpose,
            limit,
        }
    }
}
