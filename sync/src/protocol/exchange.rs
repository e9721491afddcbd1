//! Handles peer messages: pushes, version vectors and acknowledgements.

use std::sync::Arc;

use super::{Message, Now, Replica, TreeMessage, Trust};
use crate::model::{Delta, Origin, PeerId, Seq, VersionVector};
use crate::storage::state::{self, Merging};
use crate::storage::{StoreError, Writer};

impl Replica {
    pub(super) fn message(
        &mut self,
        now: Now,
        peer: PeerId,
        message: Message,
        writer: &mut dyn Writer,
    ) -> Result<(), StoreError> {
        if self.peer(&peer).is_none() {
            return Ok(());
        }
        match message {
            Message::Push { .. } | Message::Tree(TreeMessage::Forward { .. })
                if self.trust(&peer) != Trust::Full =>
            {
                self.counters.untrusted += 1;
            }
            Message::Push { changes } => self.pushed(now, peer, changes, writer)?,
            Message::Vector { origin, vector } => self.on_vector(now, peer, origin, vector),
            Message::Ack { origin, upto } => self.acknowledged(&peer, origin, upto),
            Message::PullRequest { session, vector } => {
                self.serve_pull(now, peer, session, vector, writer)?;
            }
            Message::PullChunk(chunk) => self.pulled(now, peer, chunk, writer)?,
            Message::PullMore { session } => {
                self.serve_more(now, &peer, session, writer)?;
                self.want_more_snapshot(now, &peer, session);
            }
            Message::Standing(standing) => self.on_status(now, peer, *standing),
            Message::SnapshotRequest {
                session,
                after,
                line,
            } => self.serve_snapshot(now, peer, session, after, line),
            Message::SnapshotChunk(chunk) => self.take_over(now, &peer, *chunk, writer)?,
            Message::Busy { session } => {
                if self
                    .pulling
                    .as_ref()
                    .is_some_and(|pull| pull.session == session)
                {
                    self.abandon_pull(now);
                }
            }
            Message::Tree(message) => self.tree_message(now, peer, message, writer)?,
        }
        Ok(())
    }

    pub(super) fn pushed(
        &mut self,
        now: Now,
        peer: PeerId,
        changes: Vec<Delta>,
        writer: &mut dyn Writer,
    ) -> Result<(), StoreError> {
        let origin = changes.first().map(|delta| delta.dot().origin);
        self.take_pushed(now, &peer, changes, writer)?;
        if let Some(known) = self.peers.get_mut(&peer) {
            known.origin = origin.or(known.origin);
        }
        let gap = origin
            .and_then(|origin| self.vector.of(origin))
            .is_some_and(|set| set.contiguous() < set.highest());
        if gap {
            self.begin_pull(now, &peer);
        }
        self.acks_due.insert(peer);
        Ok(())
    }

    pub(super) fn on_vector(
        &mut self,
        now: Now,
        peer: PeerId,
        origin: Origin,
        vector: VersionVector,
    ) {
        self.check_epoch(now, &vector);
        let covers = vector.covers(&self.settled.horizon);
        let acked = vector
            .of(self.header.origin)
            .map_or(0, |own| own.contiguous());
        let Some(known) = self.peers.get_mut(&peer) else {
            return;
        };
        known.origin = Some(origin);
        known.acked = acked;
        let behind = known.record_vector(Arc::new(vector), &self.vector, now.elapsed);
        known.has_horizon = covers;
        if !behind && self.settled.fill.is_none() {
            known.behind_in_a_row = 0;
            known.caught_up = true;
            return;
        }
        known.behind_in_a_row += 1;
        // The missing writes may be in flight from this peer or their writers, so pull only if they are still missing
        // at its next vector. Nothing is in flight on a new link, so earlier writes are pulled immediately.
        if known.behind_in_a_row >= 2 || !known.caught_up || self.lacks_imports(&self.peers[&peer])
        {
            self.begin_pull(now, &peer);
        }
    }

    pub(super) fn acknowledged(&mut self, peer: &PeerId, origin: Origin, upto: Seq) {
        if origin == self.header.origin
            && upto <= self.written()
            && let Some(known) = self.peers.get_mut(peer)
        {
            known.acked = known.acked.max(upto);
        }
    }

    /// Applies a remote write: merges its live parts, and adds it to the version vector even if it is superseded.
    pub(super) fn take_in(
        &mut self,
        now: Now,
        delta: Delta,
        writer: &mut dyn Writer,
    ) -> Result<(), StoreError> {
        let version = delta.write.version;
        if version.dot.origin == self.header.origin && version.dot.seq > self.written() {
            self.begin_epoch(now);
        }
        if self.vector.contains(version.dot) {
            self.counters.repeated += 1;
            return Ok(());
        }
        if !self.settled.is_sound() && version.clock <= self.watermark_for_writes(now) {
            // The write may have been in flight since before this bootstrap, and the snapshot's server may have
            // garbage-collected its tombstone. If the write is still live, the snapshot or a later pull delivers it.
            self.counters.untrusted += 1;
            return Ok(());
        }
        let current = state::entry(writer, &delta.key)?;
        let over = current.as_ref().and_then(|held| held.document.version());
        self.date(now, &delta, over.map(|over| over.clock));
        let Delta { key, write } = delta;
        let merging = Merging::of(current, &write);
        match self.store(now, writer, &key, version.dot, merging)? {
            Some(stored) => {
                self.counters.taken_in += 1;
                self.record_stored(key, stored);
            }
            None => self.counters.superseded += 1,
        }
        self.add_to_vector(version.dot);
        Ok(())
    }
}
