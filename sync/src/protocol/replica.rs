//! The replica: one struct, one `handle`, outputs to drain.
//!
//! This file has the lifecycle: open, handle inputs, end a transaction, drain outputs and roll
//! back. The handlers are in `client_writes.rs`, `exchange.rs` (peer messages), `sessions.rs`
//! (pulls), `repair.rs` and `epoch.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use basic_os::backoff::Backoff;

use super::ahead::AheadRecord;
use super::bootstrap::ServingSnapshot;
use super::expiry::Expiries;
use super::indexing::Indexing;
use super::peers::{Peer, PeerStatus};
use super::pull::{Pulling, Serving};
use super::random::SplitMix64;
use super::repair::Sum;
use super::stability::Stability;
use super::tree::Tree;
use super::waiting::WaitingWrites;
use super::write_times::WriteTimes;
use super::{Config, Counters, Input, Message, Now, Output, Status, Watched};
use crate::model::{
    Delta, Dot, Epoch, HybridClock, Key, Origin, PeerId, ReplicaId, Seq, Timestamp, VersionVector,
};
use crate::storage::records::EntryRecord;
use crate::storage::state::{self, Digest, FeedEnds, Header};
use crate::storage::{self, Finish, Storage, StoreError, Writer, count_past, expiries};

/// Beyond a full mesh, the status is repeated every `standing_every` intervals, multiplied by the
/// roster's length in units of this many entries.
const STATUS_ROSTER_LINES: u32 = 16;

/// The maximum backoff during which pushes wait for durability.
const EARLY_PUSH_BACKOFF_MAX: Duration = Duration::from_secs(3600);

/// A replica's in-memory state, including cached parts of its store.
pub struct Replica {
    pub(super) config: Config,
    pub(super) header: Header,
    pub(super) clock: HybridClock,
    pub(super) vector: VersionVector,
    pub(super) ahead: AheadRecord,
    pub(super) expiries: Expiries,
    /// An origin that must not be used for new writes: that of the previous run, or one whose
    /// pushed writes were lost in a failed commit.
    pub(super) opened_under: Origin,
    /// The latest epoch started, whether or not it became durable.
    pub(super) latest_epoch: Epoch,
    /// Origins with unsaved changes in the vector.
    pub(super) dirty: BTreeSet<Origin>,
    /// Origins whose vector entries were saved since the last `take_advanced`.
    pub(super) advanced: BTreeSet<Origin>,
    /// The approximate times of local writes.
    pub(super) write_times: WriteTimes,
    /// Whether the current transaction has changed anything.
    pub(super) changed: bool,
    pub(super) peers: BTreeMap<PeerId, Peer>,
    pub(super) pulling: Option<Pulling>,
    pub(super) serving: Vec<Serving>,
    pub(super) snapshots: Vec<ServingSnapshot>,
    pub(super) settled: Stability,
    pub(super) indexing: Option<Indexing>,
    /// The dots of the quarantined writes, loaded on first use.
    pub(super) quarantined: Option<VersionVector>,
    /// The time, as of the latest input.
    pub(super) now: Now,
    vectors_sent: u32,
    /// The current transaction's changes, for watchers.
    pub(super) changes: Vec<(Key, EntryRecord)>,
    /// The collections whose changes are collected.
    watched: Arc<Watched>,
    /// The current transaction's local writes, to be pushed.
    pub(super) pushes: Vec<Delta>,
    /// Peers that are owed an acknowledgement for writes applied in the current transaction.
    pub(super) acks_due: BTreeSet<PeerId>,
    pub(super) waiting: WaitingWrites,
    pub(super) tree: Tree,
    /// The digest recomputation in progress, if any.
    pub(super) sum: Option<Sum>,
    /// The current transaction's pushes.
    pub(super) early: Vec<Output>,
    /// Whether pushes were released for a transaction that is not yet durable.
    pushed_early: bool,
    /// The backoff after losing a transaction that was already pushed.
    early_pause: Backoff,
    /// The end of that backoff.
    early_from: Duration,
    pub(super) replies: Vec<Output>,
    pub(super) messages: Vec<Output>,
    pub(super) vector_due: Duration,
    /// Whether to broadcast the vector at the end of the current transaction.
    pub(super) vector_due_now: bool,
    pub(super) next_session: u64,
    pub(super) random: SplitMix64,
    pub(super) counters: Counters,
}

impl Replica {
    /// Opens a store's replica. A new store gets `replica` as its identity.
    ///
    /// `seed` drives timer jitter and session ids, and distinguishes the feed's new epoch from that
    /// of another copy of the store.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn open(
        storage: &dyn Storage,
        config: Config,
        replica: ReplicaId,
        now: Now,
        seed: u64,
    ) -> Result<Self, StoreError> {
        storage.write(&mut |writer| {
            if state::header(writer)?.is_none() {
                let origin = Origin {
                    replica,
                    epoch: Epoch(0).next(now.wall_ms, 0),
                };
                let header = Header {
                    origin,
                    clock: HybridClock::default().last(),
                    feed: FeedEnds::default(),
                    bounds: config.feed,
                    digest: Digest::default(),
                };
                state::set_header(writer, &header)?;
            }
            let random = u16::try_from(seed >> 48).unwrap_or(0);
            storage::begin_feed_epoch(writer, now.wall_ms, random)?;
            Ok(Finish::Commit)
        })?;
        count_past(storage)?;
        expiries::complete(storage)?;
        let Loaded {
            header,
            vector,
            ahead,
            expiries,
            settled,
        } = load(storage, &config)?;
        let mut random = SplitMix64(seed);
        let longest = config.early_pause.max(EARLY_PUSH_BACKOFF_MAX);
        let early_pause = Backoff::new(config.early_pause, longest);
        let mut replica = Self {
            opened_under: header.origin,
            latest_epoch: header.origin.epoch,
            config,
            clock: HybridClock::resume(header.clock),
            header,
            vector,
            ahead,
            expiries,
            dirty: BTreeSet::new(),
            advanced: BTreeSet::new(),
            write_times: WriteTimes::default(),
            changed: false,
            peers: BTreeMap::new(),
            pulling: None,
            serving: Vec::new(),
            snapshots: Vec::new(),
            settled,
            indexing: None,
            quarantined: None,
            now,
            vectors_sent: 0,
            changes: Vec::new(),
            watched: Arc::new(Watched::All),
            pushes: Vec::new(),
            acks_due: BTreeSet::new(),
            waiting: WaitingWrites::default(),
            tree: Tree::new(random.next()),
            sum: None,
            early: Vec::new(),
            pushed_early: false,
            early_pause,
            early_from: Duration::ZERO,
            replies: Vec::new(),
            messages: Vec::new(),
            vector_due: now.elapsed,
            vector_due_now: false,
            next_session: random.next(),
            random,
            counters: Counters::default(),
        };
        replica.ensure_in_roster(now);
        Ok(replica)
    }

    /// Handles one input in `writer`'s transaction, which must end with [`Replica::flush`].
    ///
    /// # Errors
    /// [`StoreError`]: the transaction is lost, and [`Replica::reload`] must follow.
    pub fn handle(
        &mut self,
        now: Now,
        input: Input,
        writer: &mut dyn Writer,
    ) -> Result<(), StoreError> {
        self.now = now;
        self.tree.at(now);
        match input {
            Input::Write(request) => self.write(now, request, writer),
            Input::TakeIn(part) => self.take_back(now, part, writer),
            Input::LinkUp(peer) => {
                if let Some(known) = self.peer(&peer) {
                    known.linked = true;
                    known.caught_up = false;
                    known.last_status = None;
                    known.status_sent_at = None;
                    self.begin_branch(&peer);
                    self.send_status(now, &peer);
                }
                Ok(())
            }
            Input::LinkDown(peer) => {
                if let Some(known) = self.peers.get_mut(&peer) {
                    known.linked = false;
                    known.caught_up = false;
                }
                self.drop_sessions(&peer);
                self.end_branch(&peer);
                Ok(())
            }
            Input::Peers(peers) => {
                self.set_members(&peers);
                Ok(())
            }
            Input::Message(peer, message) => self.message(now, peer, message, writer),
            Input::Mend(id, work) => self.repair(now, id, work, writer),
            Input::Decide(decision) => self.decide(now, decision, writer),
            Input::GiveUp(node) => {
                self.give_up(&node);
                Ok(())
            }
            Input::CallRoll(write) => {
                self.query_holders(write);
                Ok(())
            }
            Input::Tick => {
                self.tick(now);
                self.expire(now, writer)?;
                self.stability_round(now, writer)
            }
            Input::Settle => {
                self.waiting.expire();
                Ok(())
            }
        }
    }

    /// Ends a transaction: saves the changes to the vector and header, and builds the pushes and acknowledgements.
    ///
    /// # Errors
    /// [`StoreError`]: as [`Replica::handle`].
    pub fn flush(&mut self, writer: &mut dyn Writer) -> Result<Finish, StoreError> {
        for (peer, message) in std::mem::take(&mut self.acks_due)
            .into_iter()
            .filter_map(|peer| {
                let origin = self.peers.get(&peer)?.origin?;
                let upto = self.vector.of(origin)?.contiguous();
                Some((peer, Message::Ack { origin, upto }))
            })
        {
            self.messages.push(Output::Send(peer, message));
        }
        if self.settled.dirty {
            self.changed = true;
        }
        match self.tree.on {
            true => self.pass_on(),
            false => self.push_out(),
        }
        if std::mem::take(&mut self.settled.broadcast_due) {
            self.broadcast_status(self.now);
        }
        if std::mem::take(&mut self.vector_due_now) {
            // Sent after the pushes, so that it announces no write that is not already in flight.
            let message = Message::Vector {
                origin: self.header.origin,
                vector: self.vector.clone(),
            };
            self.messages.push(Output::Broadcast(message));
        }
        self.send_announcements();
        self.send_census();
        if !self.changed {
            return Ok(Finish::Discard);
        }
        for origin in &self.dirty {
            state::set_vector(writer, *origin, self.vector.of(*origin))?;
        }
        self.ahead.save(writer)?;
        if std::mem::take(&mut self.settled.dirty) {
            storage::set_settlement(writer, &self.settled.stored())?;
        }
        self.header.clock = self.clock.last();
        state::set_header(writer, &self.header)?;
        self.advanced.append(&mut self.dirty);
        self.changed = false;
        Ok(Finish::Commit)
    }

    /// Takes the pushes, which need not wait until the transaction is durable. Call it after
    /// [`Replica::flush`], when only a power loss or disk failure can still fail the transaction.
    ///
    /// A push is a self-contained write and implies nothing about its sender's state. Peers can therefore persist it in
    /// parallel with this replica (as Raft's leaders allow: Ongaro, "Consensus: Bridging Theory and Practice", 2014,
    /// 10.2.1). If the transaction is lost here, peers have a write that its own writer lacks. It replicates back like
    /// any other, provided that its sequence number is never reused. The replica therefore continues under a new origin
    /// ([`Replica::reload`]), as it does in every new run.
    ///
    /// After such a loss, pushes wait for durability during a backoff ([`Config::early_pause`]).
    pub fn take_early(&mut self) -> Vec<Output> {
        if self.now.elapsed < self.early_from {
            return Vec::new();
        }
        self.pushed_early |= !self.early.is_empty();
        std::mem::take(&mut self.early)
    }

    /// Takes the other outputs, replies first. Call it when the transaction is durable.
    pub fn drain(&mut self, now: Now) -> Vec<Output> {
        self.on_durable(now.elapsed);
        self.record_admitted();
        self.tree.on_durable(self.config.recent_bytes);
        self.pushed_early = false;
        let mut outputs = std::mem::take(&mut self.replies);
        outputs.append(&mut self.early);
        outputs.append(&mut self.messages);
        outputs
    }

    /// Sets the collections whose changes later transactions collect. Collecting unwatched changes
    /// wastes time: 5% on a node that is installing a snapshot.
    pub fn collect_changes(&mut self, watched: Arc<Watched>) {
        self.watched = watched;
    }

    pub(super) fn record_change(&mut self, key: Key, record: EntryRecord) {
        if self.watched.includes(Some(key.collection())) {
            self.changes.push((key, record));
        }
    }

    /// Starts a backoff during which pushes wait for durability.
    fn back_off_early_pushes(&mut self) {
        let good_for = self.now.elapsed.saturating_sub(self.early_from);
        if good_for >= EARLY_PUSH_BACKOFF_MAX {
            self.early_pause.reset();
        }
        self.early_from = self.now.elapsed + self.early_pause.advance();
    }

    /// Takes the changes collected since the last call, in feed order. Call it when the transaction is durable.
    pub fn take_changes(&mut self) -> Vec<(Key, EntryRecord)> {
        std::mem::take(&mut self.changes)
    }

    /// Rolls back to the stored state after a failed transaction, and drops its replies and
    /// messages. If its writes were already pushed, the next write uses a new origin.
    ///
    /// # Errors
    /// [`StoreError`]; call it again before any other input.
    pub fn reload(&mut self, storage: &dyn Storage) -> Result<(), StoreError> {
        let Loaded {
            header,
            vector,
            ahead,
            expiries,
            settled,
        } = load(storage, &self.config)?;
        self.clock = HybridClock::resume(header.clock.max(self.clock.last()));
        self.header = header;
        if std::mem::take(&mut self.pushed_early) {
            self.opened_under = self.header.origin;
            self.back_off_early_pushes();
        }
        self.vector = vector;
        self.ahead = ahead;
        let before = std::mem::take(&mut self.settled);
        self.settled = settled.after_failure(before, self.now);
        self.check_all_horizons();
        self.ensure_in_roster(self.now);
        self.expiries = expiries.after_failure(self.expiries);
        self.dirty.clear();
        self.changed = false;
        self.pulling = None;
        self.serving.clear();
        self.snapshots.clear();
        self.indexing = None;
        self.quarantined = None;
        self.changes.clear();
        self.pushes.clear();
        self.tree.roll_back();
        self.acks_due.clear();
        self.sum = None;
        self.early.clear();
        self.replies.clear();
        self.messages.clear();
        self.waiting.drop_lost(&self.vector);
        self.vector_due_now = false;
        for known in self.peers.values_mut() {
            // These may have been derived from the lost transaction.
            known.caught_up = false;
            known.lacks = None;
        }
        Ok(())
    }

    /// When [`Input::Tick`] is due, if nothing else happens before.
    pub fn next_deadline(&self) -> Duration {
        let pulling = self.pulling.iter().map(|pull| pull.deadline);
        let serving = self.serving.iter().map(|pull| pull.deadline);
        let snapshots = self.snapshots.iter().map(|one| one.deadline);
        pulling
            .chain(serving)
            .chain(snapshots)
            .chain([self.stability_due()])
            .chain(self.waiting.next_deadline())
            .chain(self.expiries.deadline())
            .chain(self.tree.deadline())
            .fold(self.vector_due, Duration::min)
    }

    /// The ends of its feed.
    pub fn feed(&self) -> FeedEnds {
        self.header.feed
    }

    /// The last contiguous write of each origin that has changed since the last call. Call it when
    /// the transaction is durable.
    pub fn take_advanced(&mut self) -> Vec<Dot> {
        let origins = std::mem::take(&mut self.advanced).into_iter();
        let dot = |origin| {
            let seq = self.vector.of(origin)?.contiguous();
            Some(Dot { origin, seq })
        };
        origins.filter_map(dot).collect()
    }

    /// The replica's current status.
    pub fn status(&self) -> Status {
        let written = self.written();
        let peers = self.peers.iter();
        let peers = peers.map(|(peer, known)| PeerStatus {
            trust: self.trust_in(known),
            ..known.status(peer, &self.vector, written, &self.write_times)
        });
        Status {
            origin: self.header.origin,
            written,
            feed: self.header.feed,
            digest: self.header.digest,
            vector: self.vector.clone(),
            peers: peers.collect(),
            dated_ahead: self.ahead.list(),
            floor: self.settled.floor,
            roster: self.settled.roster.values().cloned().collect(),
            filling: self.settled.fill.is_some(),
            counters: self.counters,
        }
    }

    /// Its version vector, as [`Status::vector`].
    pub fn vector(&self) -> &VersionVector {
        &self.vector
    }

    /// As [`Status::floor`].
    pub fn floor(&self) -> Timestamp {
        self.settled.floor
    }

    /// As [`Status::counters`].
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// How many writes it has made under its current origin.
    pub(super) fn written(&self) -> Seq {
        self.vector
            .of(self.header.origin)
            .map_or(0, |own| own.highest())
    }

    /// Sets the member list, and removes all other peers.
    pub(super) fn set_members(&mut self, members: &[PeerId]) {
        let named: BTreeSet<&PeerId> = members.iter().collect();
        let gone: Vec<PeerId> = self
            .peers
            .keys()
            .filter(|peer| !named.contains(peer))
            .cloned()
            .collect();
        for peer in gone {
            self.peers.remove(&peer);
            self.drop_sessions(&peer);
            self.end_branch(&peer);
        }
        for member in members {
            if let Some(known) = self.peer(member) {
                known.member = true;
            }
        }
        self.set_overlay(members);
    }

    /// A peer's state, created if necessary; `None` if the peer limit is reached.
    pub(super) fn peer(&mut self, peer: &PeerId) -> Option<&mut Peer> {
        if !self.peers.contains_key(peer) && self.peers.len() >= self.config.peers_max {
            return None;
        }
        Some(self.peers.entry(peer.clone()).or_default())
    }

    pub(super) fn tick(&mut self, now: Now) {
        self.expire_dates(now);
        if self
            .pulling
            .as_ref()
            .is_some_and(|pull| pull.deadline <= now.elapsed)
        {
            self.abandon_pull(now);
        }
        self.serving.retain(|pull| pull.deadline > now.elapsed);
        self.snapshots.retain(|one| one.deadline > now.elapsed);
        if self.vector_due <= now.elapsed {
            let fifth = self.config.vector_interval / 5;
            let jitter = fifth.mul_f64(2.0 * self.random.fraction());
            self.vector_due = now.elapsed + self.config.vector_interval - fifth + jitter;
            let linked = self.peers.values().any(|known| known.linked);
            self.vectors_sent = self.vectors_sent.wrapping_add(1);
            let every = self.config.standing_every.max(1);
            let status = self.vectors_sent.is_multiple_of(every);
            self.request_statuses(now);
            match self.tree.on {
                true => {
                    self.announce_to_all();
                    // The status grows with the cluster, so it goes to one peer at a time, and less
                    // often in larger clusters.
                    let lines = u32::try_from(self.settled.roster.len()).unwrap_or(u32::MAX);
                    let every = every.saturating_mul(lines.div_ceil(STATUS_ROSTER_LINES).max(1));
                    if self.vectors_sent.is_multiple_of(every) {
                        self.resend_status(now);
                    }
                }
                false => {
                    self.settled.broadcast_due |= linked && status;
                    self.vector_due_now = linked && !status;
                }
            }
        }
        self.run_tree_timers(now);
    }
}

/// The parts of the store that a replica caches.
struct Loaded {
    header: Header,
    vector: VersionVector,
    ahead: AheadRecord,
    expiries: Expiries,
    settled: Stability,
}

fn load(storage: &dyn Storage, config: &Config) -> Result<Loaded, StoreError> {
    storage::read(storage, |reader| {
        let header = state::header(reader)?.ok_or(StoreError::Damaged {
            table: storage::Table::Meta,
            detail: "the store has no origin",
        })?;
        Ok(Loaded {
            header: Header {
                bounds: config.feed,
                ..header
            },
            vector: state::vector(reader)?,
            ahead: AheadRecord::load(reader)?,
            expiries: Expiries::load(reader)?,
            settled: Stability::load(storage::settlement(reader)?),
        })
    })
}
