//! Releases the tombstones that the other cluster no longer needs. `basic_sync::link::Hold` has the rule.

use basic_agent_cluster::records::Batch;
use basic_agent_types::duration_ms;
use basic_sync::link::{Checkpoint, Spread};
use basic_sync::protocol::Condition;

use super::record::{HOLDS, StoredHold, Stream};
use super::{Result, Session, now, unavailable};

/// A step can take hours, so this outlives a session.
#[derive(Default)]
pub(super) struct Holding {
    candidate: Option<Checkpoint>,
    spread: Spread,
    pub(super) spread_until: u64,
}

impl Session<'_> {
    /// `synced` is the time up to which the carriers have exchanged everything.
    pub(super) async fn advance_hold(&self, synced: Option<u64>) -> Result<()> {
        let (parts, carrier) = (&self.links.parts, self.carrier);
        let hold = parts.records.get(HOLDS, &carrier.id)?;
        let mut hold: StoredHold = hold.ok_or_else(|| unavailable("the link's hold is missing"))?;
        let received = match self.link.receives(Stream::Documents, self.role()) {
            true => self.local.lock().marks[Stream::Documents as usize].unwrap_or(0),
            false => u64::MAX,
        };
        let remote = self.remote.borrow().clone();
        {
            let mut holding = carrier.holding.lock();
            let spread = parts
                .replica
                .spread(&mut holding.spread, received.min(now()));
            holding.spread_until = spread.map_err(unavailable)?;
            let candidate = holding.candidate.get_or_insert_with(|| Checkpoint {
                vector: parts.replica.status().borrow().vector.clone(),
                at_ms: now(),
            });
            let age = duration_ms(parts.config.replication.tombstone_age);
            if !(hold.documents).advance(candidate, synced.unwrap_or(0), remote.spread_until, age) {
                return Ok(());
            }
            holding.candidate = None;
        }
        let own = parts
            .database
            .as_ref()
            .and_then(basic_rows::Database::position);
        let theirs = remote
            .position
            .filter(|theirs| own.is_some_and(|own| own.shares_lineage(theirs)));
        hold.released_rows = std::mem::replace(&mut hold.pending_rows, theirs.unwrap_or_default());
        let batch = Batch::default().put_if(HOLDS, &carrier.id, &hold, Condition::Exists)?;
        Ok(parts.records.write(batch).await?)
    }
}
