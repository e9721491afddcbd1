//! Client writes that wait for peers to acknowledge them as durable.

use std::time::Duration;

use super::{Output, RequestId, WriteReceipt};
use crate::model::document::Revision;
use crate::model::{Dot, Seq, VersionVector};

/// A durable write whose reply waits for peers.
#[derive(Clone, Debug)]
struct Waiting {
    id: RequestId,
    revisions: Vec<Revision>,
    /// Its last operation.
    dot: Dot,
    needed: usize,
    deadline: Duration,
}

/// All waiting writes, in sequence number order.
#[derive(Clone, Debug, Default)]
pub(super) struct WaitingWrites {
    waiting: Vec<Waiting>,
}

impl WaitingWrites {
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn push(
        &mut self,
        id: RequestId,
        revisions: Vec<Revision>,
        dot: Dot,
        needed: usize,
        deadline: Duration,
    ) {
        self.waiting.push(Waiting {
            id,
            revisions,
            dot,
            needed,
            deadline,
        });
    }

    /// Replies to the writes that have enough acknowledgements or have timed out. `acked` holds
    /// each peer's highest acknowledged sequence number.
    pub(super) fn on_durable(
        &mut self,
        elapsed: Duration,
        acked: &[Seq],
        replies: &mut Vec<Output>,
    ) {
        self.waiting.retain(|write| {
            let acks = acked
                .iter()
                .filter(|acked| **acked >= write.dot.seq)
                .count();
            let complete = acks >= write.needed;
            if complete || elapsed >= write.deadline {
                let revisions = write.revisions.clone();
                replies.push(Output::Reply(
                    write.id,
                    Ok(WriteReceipt {
                        revisions,
                        acks,
                        complete,
                    }),
                ));
                return false;
            }
            true
        });
    }

    /// The most acknowledgements that any waiting write needs.
    pub(super) fn most_needed(&self) -> usize {
        let needed = self.waiting.iter().map(|write| write.needed);
        needed.max().unwrap_or(0)
    }

    /// Times out all writes, so that the next `on_durable` replies with the acknowledgements received so far.
    pub(super) fn expire(&mut self) {
        self.waiting
            .iter_mut()
            .for_each(|write| write.deadline = Duration::ZERO);
    }

    /// Drops the writes that a failed transaction rolled back; the driver reports them as failed.
    /// `vector` is the version vector after the rollback.
    pub(super) fn drop_lost(&mut self, vector: &VersionVector) {
        self.waiting.retain(|write| vector.contains(write.dot));
    }

    pub(super) fn next_deadline(&self) -> Option<Duration> {
        self.waiting.iter().map(|write| write.deadline).min()
    }
}
