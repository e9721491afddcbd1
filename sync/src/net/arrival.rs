//! Waits for remote writes to arrive.
//!
//! A frontier requires all of an origin's writes up to a sequence number. Some may be permanently
//! lost, because their store was lost before they replicated. Readers of a later write must not
//! wait forever, so a gap below a local write is awaited only while some peer can fill it
//! ([`Status::has_all_there_is`]).

use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::model::{Dot, Frontier, Seq};
use crate::protocol::Status;

/// The awaited writes did not arrive.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum WaitError {
    /// The wait timed out. The writes may still arrive, unless the store that accepted them was
    /// lost or rolled back.
    #[error("this node is still missing required writes from {} origins", .0.len())]
    Lacking(Vec<Lacking>),
    /// The replica is stopping.
    #[error("this node is stopping")]
    Stopped,
}

/// The missing writes of one origin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lacking {
    /// The last write that was awaited.
    pub wanted: Dot,
    /// The sequence number up to which this node has all of the origin's writes.
    pub here: Seq,
}

/// Waits until `reached` covers `wanted`, apart from gaps that no peer can fill.
pub(super) async fn wait_for(
    wanted: &Frontier,
    mut reached: watch::Receiver<Frontier>,
    mut status: watch::Receiver<Arc<Status>>,
    limit: Duration,
) -> Result<(), WaitError> {
    // Track only the missing dots, so that satisfied ones are not checked again.
    let mut lacking = wanted.beyond(&reached.borrow());
    let arriving = async {
        while !lacking.is_empty() {
            let known = status.borrow_and_update().clone();
            {
                let reached = reached.borrow_and_update();
                lacking.retain(|dot| {
                    reached.of(dot.origin) < dot.seq && !known.has_all_there_is(*dot)
                });
            }
            if lacking.is_empty() {
                break;
            }
            let changed = tokio::select! {
                changed = reached.changed() => changed,
                changed = status.changed() => changed,
            };
            changed.map_err(|_| WaitError::Stopped)?;
        }
        Ok(())
    };
    if let Ok(arrived) = timeout(limit, arriving).await {
        return arrived;
    }
    let reached = reached.borrow();
    let lacking = lacking.into_iter().map(|wanted| Lacking {
        wanted,
        here: reached.of(wanted.origin),
    });
    Err(WaitError::Lacking(lacking.collect()))
}
