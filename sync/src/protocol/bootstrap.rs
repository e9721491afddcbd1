//! Bootstrap: installing a snapshot of another replica, in key order.
//!
//! A replica that lacks most of the data uses a snapshot, because a pull in write order would look
//! up each document separately. So does a replica that may hold data whose tombstones were
//! garbage-collected (`stability.rs`), because a snapshot also conveys what is *absent*.
//!
//! The server sends the documents of one key range after another, each with its current version
//! vector. Both come from committed state, so it can read while a transaction is syncing and
//! reports only durable data. The receiver replaces its own range, keeping the writes that the
//! server has not seen. A write in the server's vector is either in its document or superseded; any
//! other is merged as usual. (This is how CRDT sets with a causal context merge: Almeida, Shoker,
//! Baquero, "Delta State Replicated Data Types", 2018.) There is one exception. A replica that was
//! fenced or is behind the horizon may hold writes whose tombstones are gone. Writes at or below
//! the server's low watermark are quarantined ([`exported`](crate::storage::exported)) for an
//! operator to review. So are writes that continued a tally known to others, whose reset may also
//! have been collected, along with the document's other parts from that history.
//!
//! At the end, the receiver has at least what the server had at the start. It claims that vector
//! once the dot index is complete (`indexing.rs`) and pulls later writes. An interrupted snapshot
//! resumes from the same or another server, and the claim is then what all those servers had. The
//! receiver also claims every other write in its documents: those that arrived during the transfer,
//! that only an earlier server had, or that a server held during its own bootstrap. Other replicas
//! might advertise them later, but those may be gone, leaving the writes visible on some nodes and
//! unknown to the rest.
//!
//! A merged document can exceed a frame. It is sent in pieces: chunks with some of its writes that
//! do not close a range, then a closing chunk with the rest. The server takes all pieces from one
//! state, and the receiver reassembles them before processing.
//!
//! Chunks are not compressed: a gigabit link is faster than a replica can apply them, and both
//! sides need the CPU time.
//!
//! Memory use is a few chunks, one document being reassembled, and a thousand of the receiver's own
//! entries. A range with more local entries takes several transactions.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::time::Duration;

use super::pieces::{in_pieces, weight_of};
use super::stability::STEP_BYTES;
use super::window::Window;
use super::{Config, Message, Now, Output, Replica};
use crate::model::document::{Document, Part, Write};
use crate::model::{Delta, Dot, Key, PeerId, Timestamp, VersionVector};
use crate::storage::records::EntryRecord;
use crate::storage::{
    self, Fill, FillDone, Placing, Reader, RosterLine, Settlement, StoreError, Writer,
    entries_after, state,
};

/// Maximum number of local entries that a replica examines per transaction, besides the received ones.
const STEP: usize = 1024;

/// How far a server's low watermark may be ahead of this node's wall clock, in milliseconds.
const WATERMARK_AHEAD_MS: u64 = 24 * 3600 * 1000;

/// Target size of a chunk in bytes. Client writes wait while a chunk is read, so that should take
/// no longer than an fsync on a fast disk.
const CHUNK_BYTES: usize = 64 * 1024;

/// Target bytes of a chunk per origin, if that gives a larger chunk. Its vectors must not outweigh its documents.
const CHUNK_BYTES_PER_ORIGIN: usize = 2 * 1024;

/// Maximum bytes of received chunks that wait to be applied. Above it, the rest is requested again.
/// This exceeds a window, because pieces are acknowledged before their document is complete.
const WAITING_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A part of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotChunk {
    /// The session id.
    pub session: u64,
    /// Number of this chunk, from 0.
    pub index: u64,
    /// The exclusive start of the key range; `None` starts at the first key.
    pub after: Option<Key>,
    /// The inclusive end of the key range. `None` marks the last chunk if `end` is set, and
    /// otherwise a piece, which covers no range.
    pub upto: Option<Key>,
    /// All documents in the range with their writes, in key order. A piece instead holds some
    /// writes of the range's first document, which the following chunks complete.
    pub documents: Vec<(Key, Vec<Write>)>,
    /// The server's version vector when it read the documents.
    pub vector: VersionVector,
    /// The server's version vector when it read the first chunk.
    pub claim: VersionVector,
    /// The server's low watermark.
    pub floor: Timestamp,
    /// On the last chunk: the server's horizon (the writes that all replicas had at its last
    /// garbage collection) and its roster.
    pub end: Option<(VersionVector, Vec<RosterLine>)>,
}

/// A snapshot that this replica serves.
#[derive(Clone, Debug)]
pub(super) struct ServingSnapshot {
    pub(super) peer: PeerId,
    session: u64,
    pub(super) deadline: Duration,
    after: Option<Key>,
    /// This replica's version vector when it read the first chunk; `None` before that.
    claim: Option<VersionVector>,
    /// Whether the requester's roster entry is durable. Until then, this replica could crash,
    /// forget the requester and garbage-collect tombstones for data that it has sent.
    admitted: bool,
    next_index: u64,
    window: Window,
    /// Chunks of a large document that are built but not yet sent.
    made: VecDeque<SnapshotChunk>,
}

impl Replica {
    /// Whether a peer can be asked for a snapshot.
    pub(super) fn can_bootstrap_from(&self, peer: &PeerId) -> bool {
        let Some(known) = self.peers.get(peer) else {
            return false;
        };
        let last_status = known.last_status.as_ref();
        let sound =
            last_status.is_some_and(|one| one.sound && !self.settled.is_fenced(one.replica));
        // A peer that is new itself may not have this replica's whole horizon yet.
        sound && known.has_horizon && !known.foreign
    }

    pub(super) fn serve_snapshot(
        &mut self,
        now: Now,
        peer: PeerId,
        session: u64,
        after: Option<Key>,
        line: RosterLine,
    ) {
        self.snapshots.retain(|one| one.peer != peer);
        let serving = self.serving.len() + self.snapshots.len();
        let full = serving >= self.config.pulls_served_max || !self.settled.is_sound();
        if full || self.settled.is_fenced(line.replica) {
            self.counters.pulls_refused += 1;
            self.messages
                .push(Output::Send(peer, Message::Busy { session }));
            return;
        }
        if !self.settled.roster.contains_key(&line.replica) {
            // The requester will quarantine its writes from before the low watermark.
            let born = self.settled.floor.successor().max(line.born);
            self.settled.admit(RosterLine {
                name: peer.clone(),
                fenced: false,
                born,
                ..line
            });
        }
        self.snapshots.push(ServingSnapshot {
            peer: peer.clone(),
            session,
            deadline: now.elapsed + self.config.pull_timeout,
            after,
            claim: None,
            admitted: false,
            next_index: 0,
            window: Window::new(self.config.snapshot_window, CHUNK_BYTES),
            made: VecDeque::new(),
        });
    }

    /// Handles the acknowledgement of a chunk, which allows another to be sent.
    pub(super) fn want_more_snapshot(&mut self, now: Now, peer: &PeerId, session: u64) {
        let mut found = self.snapshots.iter_mut();
        if let Some(one) = found.find(|one| one.peer == *peer && one.session == session) {
            one.window.acknowledge();
            one.deadline = now.elapsed + self.config.pull_timeout;
        }
    }

    /// Whether a snapshot chunk is due to be sent.
    pub fn serves_snapshot(&self) -> bool {
        self.snapshots.iter().any(ServingSnapshot::is_due)
    }

    /// Notes that the roster is durable, including all current requesters.
    pub(super) fn record_admitted(&mut self) {
        self.snapshots
            .iter_mut()
            .for_each(|one| one.admitted = true);
    }

    /// Produces one chunk for one requester, in round-robin order.
    pub(super) fn serve_snapshots(
        &mut self,
        reader: &dyn Reader,
    ) -> Result<Option<Output>, StoreError> {
        let Some(at) = self.snapshots.iter().position(ServingSnapshot::is_due) else {
            return Ok(None);
        };
        self.snapshots[at..].rotate_left(1);
        let at = self.snapshots.len() - 1;
        let one = &mut self.snapshots[at];
        let (peer, session) = (one.peer.clone(), one.session);
        if one.made.is_empty() {
            match read_on(&self.config, one.after.as_ref(), reader) {
                Ok(read) => one.make_chunks(read, self.config.piece_bytes),
                // Another replica may have an intact copy. The corrupt entry must not be skipped,
                // because the receiver claims the whole range.
                Err(StoreError::Damaged { .. }) => {
                    self.snapshots.swap_remove(at);
                    return Ok(Some(Output::Send(peer, Message::Busy { session })));
                }
                Err(error) => return Err(error),
            }
        }
        let Some(mut chunk) = one.made.pop_front() else {
            return Ok(None);
        };
        chunk.index = one.next_index;
        one.next_index += 1;
        one.window.sent(chunk.weight());
        if chunk.end.is_some() {
            self.snapshots.swap_remove(at);
            self.counters.snapshots_served += 1;
        }
        let chunk = Message::SnapshotChunk(Box::new(chunk));
        Ok(Some(Output::Send(peer, chunk)))
    }

    /// Handles a received snapshot chunk.
    pub(super) fn take_over(
        &mut self,
        now: Now,
        peer: &PeerId,
        mut chunk: SnapshotChunk,
        writer: &mut dyn Writer,
    ) -> Result<(), StoreError> {
        let pull = self
            .pulling
            .as_mut()
            .filter(|pull| pull.snapshot && pull.peer == *peer && pull.session == chunk.session);
        let (Some(pull), Some(fill)) = (pull, &self.settled.fill) else {
            return Ok(());
        };
        let last = pull.parts.back().map(|part| part.upto.as_ref());
        let from = last.unwrap_or(fill.after());
        // A skipped range would be claimed but never received.
        let follows = pull.next_index == chunk.index && from == chunk.after.as_ref();
        let can_write = is_possible(chunk.floor, now);
        let ended = pull.last.is_some();
        let has_room = pull.parts.len() <= self.config.snapshot_window
            && pull.parts.iter().map(SnapshotChunk::weight).sum::<usize>() <= WAITING_BYTES_MAX;
        let expected = !ended && follows && has_room;
        if !expected || !chunk.is_sound() || !can_write || !pull.reassemble(&mut chunk) {
            self.abandon_pull(now);
            return Ok(());
        }
        pull.next_index += 1;
        if chunk.is_piece() {
            pull.deadline = now.elapsed + self.config.pull_timeout;
            let more = Message::PullMore {
                session: chunk.session,
            };
            self.messages.push(Output::Send(peer.clone(), more));
            return Ok(());
        }
        pull.parts.push_back(chunk);
        match self.index_is_full() {
            true => Ok(()),
            false => self.take_part(now, writer),
        }
    }

    /// Whether a received snapshot chunk is waiting to be applied.
    pub(super) fn has_parts(&self) -> bool {
        self.pulling
            .as_ref()
            .is_some_and(|pull| !pull.parts.is_empty())
    }

    /// Whether this replica is installing a snapshot.
    pub fn takes_over(&self) -> bool {
        self.pulling.as_ref().is_some_and(|pull| pull.snapshot)
    }

    /// Whether this replica is sending or receiving a snapshot.
    pub fn moves_snapshot(&self) -> bool {
        self.takes_over() || !self.snapshots.is_empty()
    }

    /// Applies the next queued snapshot chunk, or as much of it as fits one transaction.
    pub(super) fn take_part(
        &mut self,
        now: Now,
        writer: &mut dyn Writer,
    ) -> Result<(), StoreError> {
        let (Some(pull), Some(mut fill)) = (&mut self.pulling, self.settled.fill.clone()) else {
            return Ok(());
        };
        let Some(mut part) = pull.parts.pop_front() else {
            return Ok(());
        };
        pull.deadline = now.elapsed + self.config.pull_timeout;
        let (peer, session) = (pull.peer.clone(), pull.session);
        self.changed = true;
        self.settled.dirty = true;
        let bound = self.take_range(now, &mut part, fill.needed, writer)?;
        let claim = match fill.done.take() {
            Some(done) => done.claim.intersection(&part.claim),
            None => part.claim.clone(),
        };
        if let Some(bound) = bound {
            part.after = Some(bound.clone());
            // Record progress now: the keys after the bound may come from another server.
            fill.done = Some(FillDone { upto: bound, claim });
            self.settled.fill = Some(fill);
            if let Some(pull) = &mut self.pulling {
                pull.parts.push_front(part);
            }
            return Ok(());
        }
        if part.end.is_none() {
            fill.done = part.upto.map(|upto| FillDone { upto, claim });
            self.settled.fill = Some(fill);
            self.messages
                .push(Output::Send(peer, Message::PullMore { session }));
            return Ok(());
        }
        part.claim = claim;
        if let Some(pull) = &mut self.pulling {
            pull.last = Some(part);
        }
        self.end_snapshot(now, writer)
    }

    /// Completes the snapshot once all of it is applied and indexed.
    pub(super) fn end_snapshot(&mut self, now: Now, reader: &dyn Reader) -> Result<(), StoreError> {
        let Some(pull) = self.pulling.as_mut().filter(|pull| pull.last.is_some()) else {
            return Ok(());
        };
        pull.deadline = now.elapsed + self.config.pull_timeout;
        if self.settled.unindexed.is_some() {
            return Ok(());
        }
        let (peer, last) = (pull.peer.clone(), pull.last.take());
        let Some((part, fill)) = last.zip(self.settled.fill.clone()) else {
            return Ok(());
        };
        self.changed = true;
        self.settled.dirty = true;
        self.check_epoch(now, &part.claim);
        let theirs = part.end.as_ref().map(|(horizon, _)| horizon);
        let has = |horizon| part.claim.covers(horizon);
        if fill.needed && !(has(&self.settled.horizon) && theirs.is_none_or(has)) {
            // Tombstones may have been garbage-collected since the first ranges were read, so start over.
            self.pulling = None;
            self.settled.fill = Some(Fill {
                needed: true,
                ..Fill::default()
            });
            return Ok(());
        }
        let mut claimed = self.vector.clone();
        claimed.merge(&part.claim);
        let held = match storage::unclaimed(reader, &claimed, STEP) {
            // Corruption is left to `sync repair`, and must not keep this replica from rejoining its peers.
            Err(StoreError::Damaged { .. }) => Vec::new(),
            held => held?,
        };
        let is_all = held.len() < STEP;
        self.claim_held(now, held);
        if !is_all {
            if let Some(pull) = &mut self.pulling {
                pull.last = Some(part);
            }
            return Ok(());
        }
        let SnapshotChunk { claim, floor, .. } = part;
        let (horizon, roster) = part.end.unwrap_or_default();
        self.dirty.extend(self.vector.merge(&claim));
        self.settled.horizon.merge(&horizon);
        self.check_all_horizons();
        self.settled.floor = self.settled.floor.max(floor);
        self.settled.learn(&roster);
        // Adopt the server's `born` for this replica: others have garbage-collected up to that time.
        let own = self.header.origin.replica;
        let reported = roster.iter().find(|line| line.replica == own);
        if let Some((reported, line)) = reported.zip(self.settled.roster.get_mut(&own))
            && fill.needed
        {
            line.born = line.born.max(reported.born);
        }
        self.settled.fill = None;
        self.settled.broadcast_due = true;
        self.pulling = None;
        self.counters.snapshots_taken += 1;
        if let Some(next) = self.caught_up_with(&peer) {
            self.begin_pull(now, &next);
        }
        Ok(())
    }

    /// Adds writes that are stored in documents to the version vector.
    fn claim_held(&mut self, now: Now, dots: Vec<Dot>) {
        let mut held = VersionVector::default();
        dots.into_iter().for_each(|dot| held.insert(dot));
        self.check_epoch(now, &held);
        self.dirty.extend(self.vector.merge(&held));
    }

    /// Applies the next part of a chunk's range. Returns the last key processed if more may remain.
    fn take_range(
        &mut self,
        now: Now,
        part: &mut SnapshotChunk,
        past_is_lost: bool,
        writer: &mut dyn Writer,
    ) -> Result<Option<Key>, StoreError> {
        self.leave_unindexed(part.after.as_ref());
        let mut ours: BTreeMap<Key, EntryRecord> = BTreeMap::new();
        let (after, upto) = (part.after.as_ref(), part.upto.as_ref());
        let (mut full, mut bytes) = (false, 0);
        entries_after(writer, after, upto, &mut |key, record| {
            bytes += record.document.weight();
            ours.insert(key, record);
            full = ours.len() >= STEP || bytes >= STEP_BYTES;
            match full {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        })?;
        let bound = match full {
            true => ours.keys().next_back().cloned(),
            false => None,
        };
        let later = match &bound {
            Some(bound) => {
                let next = part.documents.partition_point(|(key, _)| key <= bound);
                part.documents.split_off(next)
            }
            None => Vec::new(),
        };
        for (key, writes) in std::mem::replace(&mut part.documents, later) {
            let before = ours.remove(&key).unwrap_or_default();
            self.take_document(now, part, past_is_lost, key, before, writes, writer)?;
        }
        for (key, before) in ours {
            self.take_document(now, part, past_is_lost, key, before, Vec::new(), writer)?;
        }
        self.buffered_upto(bound.as_ref().or(part.upto.as_ref()));
        Ok(bound)
    }

    /// Replaces a document with the server's copy, and merges or quarantines local writes that the server has not seen.
    #[expect(
        clippy::too_many_arguments,
        reason = "the document, and where it is from"
    )]
    fn take_document(
        &mut self,
        now: Now,
        part: &SnapshotChunk,
        past_is_lost: bool,
        key: Key,
        before: EntryRecord,
        writes: Vec<Write>,
        writer: &mut dyn Writer,
    ) -> Result<(), StoreError> {
        // If the writes are not a valid document state, merge them one by one.
        let mut document = Document::merged(writes);
        if let Some(version) = document.version() {
            let bound_ms = self.config.clock_ahead_max_ms;
            self.clock.observe(version.clock, now.wall_ms, bound_ms);
        }
        let leaves = match past_is_lost {
            true => self.leaves(part, &before.document),
            false => Vec::new(),
        };
        for write in before.document.writes() {
            let version = write.version;
            if part.vector.contains(version.dot) {
                continue;
            }
            if leaves.contains(&version.dot) {
                let (key, write) = (key.clone(), write.clone());
                storage::export(writer, Delta { key, write })?;
                self.quarantined = None;
                self.counters.exported += 1;
                continue;
            }
            document.merge(write);
            self.add_to_vector(version.dot);
        }
        self.gather_taken(&key, &document);
        if document == before.document {
            return Ok(());
        }
        let held = &before.document;
        let placing = Placing {
            tell: !held.is_empty() && !held.is_tombstone(now.wall_ms),
            index: false,
        };
        self.counters.taken_in += 1;
        self.replace_document(now, key, &before, document, placing, writer)
    }

    /// The writes of a document that a fenced or stale replica must quarantine instead of replicating.
    fn leaves(&self, part: &SnapshotChunk, document: &Document) -> Vec<Dot> {
        // Writes that arrived after this replica dropped its claims are not part of its old history.
        let is_past = |write: &&Write| {
            let dot = write.version.dot;
            !part.vector.contains(dot) && !self.vector.contains(dot)
        };
        let past = || document.writes().iter().filter(is_past);
        let leaves = |write: &&Write| {
            write.version.clock <= part.floor || continues_tally(write, &part.vector)
        };
        // A write that superseded parts of another must not be removed alone: the other would lack those parts here but
        // be complete elsewhere. By timestamp, a write supersedes only older ones, which are removed anyway. Tallies
        // and resets, however, are not ordered by timestamp alone.
        let beats_later = |write: &Write| {
            let counts = |part: &Part| matches!(part, Part::Tally(_) | Part::Reset(_));
            write.parts.iter().any(|one| counts(&one.part))
        };
        let all = past().filter(leaves).any(beats_later);
        let gone = past().filter(|write| all || leaves(write));
        gone.map(|write| write.version.dot).collect()
    }
}

impl ServingSnapshot {
    fn is_due(&self) -> bool {
        self.admitted && self.window.is_open()
    }

    /// Builds the chunks for `read`: one chunk, preceded by pieces if its document is large.
    fn make_chunks(&mut self, read: ReadOn, piece_bytes: usize) {
        let ReadOn {
            documents,
            whole,
            vector,
            settled,
        } = read;
        let upto = match whole {
            true => None,
            false => documents.last().map(|(key, _)| key.clone()),
        };
        let claim = self.claim.get_or_insert_with(|| vector.clone());
        let mut chunk = SnapshotChunk {
            session: self.session,
            index: 0,
            after: self.after.clone(),
            upto: upto.clone(),
            documents,
            claim: claim.clone(),
            vector,
            floor: settled.floor,
            end: whole.then_some((settled.horizon, settled.roster)),
        };
        if let [(key, writes)] = chunk.documents.as_mut_slice() {
            let mut pieces = in_pieces(key, std::mem::take(writes), piece_bytes);
            *writes = pieces.pop().unwrap_or_default();
            self.made
                .extend(pieces.into_iter().map(|writes| SnapshotChunk {
                    session: self.session,
                    index: 0,
                    after: self.after.clone(),
                    upto: None,
                    documents: vec![(key.clone(), writes)],
                    vector: VersionVector::default(),
                    claim: VersionVector::default(),
                    floor: chunk.floor,
                    end: None,
                }));
        }
        self.made.push_back(chunk);
        self.after = upto;
    }
}

/// The data for one chunk, read from one consistent state.
struct ReadOn {
    documents: Vec<(Key, Vec<Write>)>,
    /// Whether no documents follow these.
    whole: bool,
    vector: VersionVector,
    settled: Settlement,
}

/// Reads the next chunk's data: several documents, or one that must be split into pieces.
fn read_on(
    config: &Config,
    after: Option<&Key>,
    reader: &dyn Reader,
) -> Result<ReadOn, StoreError> {
    let vector = state::vector(reader)?;
    let chunk_bytes = CHUNK_BYTES.max(CHUNK_BYTES_PER_ORIGIN * vector.iter().count());
    let chunk_bytes = chunk_bytes.min(config.chunk_bytes);
    let (mut documents, mut bytes, mut whole) = (Vec::new(), 0, true);
    entries_after(reader, after, None, &mut |key, record| {
        let writes = record.document.into_writes();
        let weight: usize = writes.iter().map(|write| weight_of(&key, write)).sum();
        let large = weight > config.piece_bytes;
        if large && !documents.is_empty() {
            // The next chunk carries this document alone.
            whole = false;
            return ControlFlow::Break(());
        }
        bytes += weight;
        documents.push((key, writes));
        whole = !large && bytes < chunk_bytes && documents.len() < config.chunk_changes;
        match whole {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        }
    })?;
    Ok(ReadOn {
        documents,
        whole,
        vector,
        settled: storage::settlement(reader)?,
    })
}

/// Whether a peer's low watermark is plausible: at most `WATERMARK_AHEAD_MS` ahead of this node's wall clock.
pub(super) fn is_possible(floor: Timestamp, now: Now) -> bool {
    floor.millis() <= now.wall_ms.saturating_add(WATERMARK_AHEAD_MS)
}

/// Whether a write continues a tally that other replicas know. They may have reset the tally and garbage-collected the
/// reset, regardless of this write's timestamp. The amount to subtract from its total would then be unknown.
fn continues_tally(write: &Write, known: &VersionVector) -> bool {
    let counts = |part: &Part| matches!(part, Part::Tally(origin) if known.of(*origin).is_some());
    write.parts.iter().any(|one| counts(&one.part))
}

impl SnapshotChunk {
    /// An upper estimate of the size of its documents and vectors in a frame, in bytes.
    pub fn weight(&self) -> usize {
        const RANGE_BYTES: usize = 64;
        let origins = self.vector.iter().chain(self.claim.iter());
        let ranges: usize = origins.map(|(_, set)| set.ranges().count()).sum();
        let weight = |(key, writes): &(Key, Vec<Write>)| -> usize {
            writes.iter().map(|write| weight_of(key, write)).sum()
        };
        RANGE_BYTES * ranges + self.documents.iter().map(weight).sum::<usize>()
    }

    /// Whether it holds only some of one document's writes.
    pub(super) fn is_piece(&self) -> bool {
        self.upto.is_none() && self.end.is_none()
    }

    /// Whether all its documents are within its range and in order.
    fn is_sound(&self) -> bool {
        let mut last = self.after.as_ref();
        for (key, _) in &self.documents {
            if last.is_some_and(|last| key <= last) {
                return false;
            }
            last = Some(key);
        }
        match (&self.upto, &self.end) {
            (Some(upto), None) => last <= Some(upto),
            (None, Some(_)) => true,
            (None, None) => self.documents.len() == 1,
            (Some(_), Some(_)) => false,
        }
    }
}

#[cfg(test)]
mod tests;
