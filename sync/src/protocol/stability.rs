//! Causal stability: when tombstones can be garbage-collected, and how long-absent replicas are
//! fenced.
//!
//! **Garbage collection.** Every replica reports its status ([`Standing`](super::Standing)): its
//! version vector and a *low watermark* (`floor`), at or below which it will never stamp another
//! write. The watermark trails all known clocks by
//! [`Config::tombstone_age`](super::Config::tombstone_age) and is durable before it is reported. A
//! tombstone is collected when it is at or below every replica's watermark, every replica has
//! reported having it, and this replica has everything that they reported. No replica can then send
//! or create a write that the tombstone would supersede. "Every replica" means the *roster*, a
//! durable list that replicas exchange, not only the live ones.
//!
//! **The horizon** is the set of writes that all replicas had at this replica's last collection. A
//! replica that lacks any of them (for example, after its disk was restored from an old copy) may
//! hold deleted data and is *stale*. Its data is not accepted, and a pull cannot repair it. It
//! installs a snapshot instead (`bootstrap.rs`).
//!
//! **Fencing.** An absent replica would block collection forever. After
//! [`Config::absent_max`](super::Config::absent_max) without contact it is fenced, and its data is
//! no longer accepted. Fencing requires a majority of the roster, so at most one side of a
//! partition proceeds. Collection ignores the replica only once all remaining replicas report
//! having fenced it. Time with fewer than half present does not count, so a cluster that was shut
//! down fences no replica. A returning replica learns that it is fenced, takes a new identity and
//! installs a snapshot.
//!
//! **Links** to other clusters delay collection further (`link/hold.rs`).
//!
//! **Beyond the full mesh** (`overlay.rs`), a replica receives only its neighbours' status. A
//! census aggregates the rest (`tree/census.rs`), and counted replicas are considered present.
//!
//! A clock that is far behind holds the watermark down, and an absent replica blocks collection
//! until it is fenced. Both cost space but lose no data. If half of the roster or more stays
//! absent, an operator must fence those replicas ([`Input::GiveUp`](super::Input::GiveUp)).
//! Replicas that left gracefully count as absent too, because they could restart and continue
//! together, unseen by the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use super::peers::Peer;
use super::replica_status::LastStatus;
use super::{Now, Replica, Trust};
use crate::link::Holds;
use crate::model::document::Document;
use crate::model::{Dot, Key, PeerId, ReplicaId, Timestamp, VersionVector};
use crate::storage::records::{self, EntryRecord};
use crate::storage::state::Stored;
use crate::storage::{
    Fill, Placing, RosterLine, Settlement, StoreError, Unindexed, Writer, replace, rows_after,
};

/// Maximum number of entries examined per transaction.
const SWEEP_STEP: usize = 1024;
/// Approximate limit on the bytes of documents processed per transaction.
pub(super) const STEP_BYTES: usize = 4 * 1024 * 1024;
/// Backoff before the next round after a failed commit.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// The wall clock has jumped if it gains more than this on monotonic time.
const JUMP_MS: u64 = 60_000;
/// The number of garbage-collection rounds per `tombstone_age`.
pub(super) const ROUNDS: u32 = 24;

/// A garbage-collection pass over the store.
#[derive(Clone, Debug)]
pub(super) struct Sweep {
    upto: Timestamp,
    settled: Arc<VersionVector>,
    after: Option<Key>,
}

/// The causally stable state, as reported by all replicas that are not fenced.
#[derive(Clone, Debug)]
pub(super) struct Agreed {
    /// The minimum low watermark. This replica has every write that the others had when they reported theirs.
    pub(super) upto: Timestamp,
    /// The writes that every replica has.
    pub(super) all: VersionVector,
}

/// A replica's state for tracking causal stability.
#[derive(Clone, Debug, Default)]
pub(super) struct Stability {
    pub(super) roster: BTreeMap<ReplicaId, RosterLine>,
    pub(super) floor: Timestamp,
    /// While this replica is untrusted: the highest low watermark that a peer has reported.
    pub(super) heard: Timestamp,
    pub(super) horizon: VersionVector,
    pub(super) fill: Option<Fill>,
    pub(super) unindexed: Option<Unindexed>,
    pub(super) dirty: bool,
    round_due: Duration,
    /// When the last round was.
    last_round: Option<Now>,
    /// The low watermark and the stable writes of the last completed pass.
    swept: Option<(Timestamp, Arc<VersionVector>)>,
    sweep: Option<Sweep>,
    /// Whether to broadcast the status at the end of the current transaction.
    pub(super) broadcast_due: bool,
}

impl Stability {
    pub(super) fn load(stored: Settlement) -> Self {
        let roster = stored.roster.into_iter();
        Self {
            roster: roster.map(|line| (line.replica, line)).collect(),
            floor: stored.floor,
            heard: stored.heard,
            horizon: stored.horizon,
            fill: stored.fill,
            unindexed: stored.unindexed,
            ..Self::default()
        }
    }

    /// Carries the round schedule over to state that was reloaded after a failed commit, and adds a backoff.
    pub(super) fn after_failure(self, before: Self, now: Now) -> Self {
        Self {
            round_due: before.round_due.max(now.elapsed + RETRY_BACKOFF),
            last_round: before.last_round,
            swept: before.swept,
            ..self
        }
    }

    pub(super) fn stored(&self) -> Settlement {
        Settlement {
            roster: self.roster.values().cloned().collect(),
            floor: self.floor,
            heard: self.heard,
            horizon: self.horizon.clone(),
            fill: self.fill.clone(),
            unindexed: self.unindexed.clone(),
        }
    }

    /// Whether other replicas may accept this replica's data.
    pub(super) fn is_sound(&self) -> bool {
        !self.fill.as_ref().is_some_and(|fill| fill.needed)
    }

    pub(super) fn is_fenced(&self, replica: ReplicaId) -> bool {
        self.roster.get(&replica).is_some_and(|line| line.fenced)
    }

    pub(super) fn members(&self) -> impl Iterator<Item = &RosterLine> {
        self.roster.values().filter(|line| !line.fenced)
    }
}

impl Replica {
    /// Performs the next step of background work: bootstrap, indexing or garbage collection.
    pub(super) fn stability_round(
        &mut self,
        now: Now,
        writer: &mut dyn Writer,
    ) -> Result<(), StoreError> {
        if self.has_parts() && !self.index_is_full() {
            return self.take_part(now, writer);
        }
        if self.indexes() {
            self.index_on(now, writer)?;
            return self.end_snapshot(now, writer);
        }
        if self.settled.sweep.is_some() {
            return self.sweep(now, writer);
        }
        if self.tree.on {
            let agreed = self.agreed_by_census(now);
            self.start_collection(agreed);
        }
        if now.elapsed < self.settled.round_due {
            return Ok(());
        }
        let round = self.config.tombstone_age / ROUNDS;
        self.settled.round_due = now.elapsed + round;
        // Skip the first round, so that a clock that was wrong at startup has time to be corrected.
        let Some(last) = self.settled.last_round.replace(now) else {
            return Ok(());
        };
        let passed = now.elapsed.saturating_sub(last.elapsed);
        let passed_ms = u64::try_from(passed.as_millis()).unwrap_or(u64::MAX);
        if now.wall_ms
            > last
                .wall_ms
                .saturating_add(passed_ms)
                .saturating_add(JUMP_MS)
        {
            return Ok(());
        }
        self.raise_watermark(now, round);
        if self.tree.on {
            self.begin_census(now);
        } else {
            // A replica that is installing a snapshot counts as present, however long that takes.
            let here = self.recently_heard(now, |trust| trust != Trust::Foreign);
            self.record_absence(&here, passed.min(2 * round));
            self.start_collection(self.agreed_in_mesh());
        }
        Ok(())
    }

    pub(super) fn stability_due(&self) -> Duration {
        let busy = self.has_parts()
            || self.indexes()
            || self.serves_snapshot()
            || self.settled.sweep.is_some();
        match busy {
            true => Duration::ZERO,
            false => self.settled.round_due,
        }
    }

    /// This replica, and the recently heard peers whose trust satisfies `is_fit`.
    pub(super) fn recently_heard(
        &self,
        now: Now,
        is_fit: fn(Trust) -> bool,
    ) -> BTreeSet<ReplicaId> {
        let own = self.header.origin.replica;
        // A connection can be up while the peer is unresponsive.
        let within = 5 * self.config.vector_interval;
        let is_here = |known: &&Peer| {
            known.linked && known.heard_at + within >= now.elapsed && is_fit(self.trust_in(known))
        };
        let here = self.peers.values().filter(is_here);
        let here = here.filter_map(|known| Some(known.last_status.as_ref()?.replica));
        here.chain([own]).collect()
    }

    /// Accumulates each replica's absence, and fences those that were absent too long.
    pub(super) fn record_absence(&mut self, here: &BTreeSet<ReplicaId>, passed: Duration) {
        let members: Vec<ReplicaId> = self.settled.members().map(|line| line.replica).collect();
        let present = members
            .iter()
            .filter(|member| here.contains(member))
            .count();
        if 2 * present <= members.len() || !self.settled.is_sound() {
            return;
        }
        let most = u64::try_from(self.config.absent_max.as_millis()).unwrap_or(u64::MAX);
        let passed = u64::try_from(passed.as_millis()).unwrap_or(u64::MAX);
        for member in &members {
            let line = self.settled.roster.get_mut(member);
            if here.contains(member) {
                if let Some(line) = line.filter(|line| line.absent_ms > 0) {
                    line.absent_ms = 0;
                    self.settled.dirty = true;
                }
            } else if let Some(line) = line {
                // A replica that a census misses for the first time may have joined after the others were counted.
                let is_new = self.tree.on && line.absent_ms == 0;
                let counts = if is_new { 1 } else { passed };
                line.absent_ms = line.absent_ms.saturating_add(counts);
                self.settled.dirty = true;
                if line.absent_ms >= most {
                    line.fenced = true;
                    self.settled.broadcast_due = true;
                    self.counters.fencings += 1;
                }
            }
        }
    }

    /// Raises the low watermark to `tombstone_age` before the slowest known clock.
    fn raise_watermark(&mut self, now: Now, round: Duration) {
        let own = self.header.origin.replica;
        let born = self.settled.roster.get(&own).map(|line| line.born);
        // Wait until all peers are in the roster. An unknown peer may have run alone for as long as
        // this replica, and both must still be able to report that they have no history.
        let met = |name: &PeerId| self.settled.roster.values().any(|line| line.name == *name);
        if !self
            .peers
            .iter()
            .all(|(name, known)| !known.member || met(name))
            && !self.settled.reclaims()
        {
            return;
        }
        let peers = self.peers.values().filter(|known| !known.foreign);
        let clocks: Vec<u64> = peers
            .filter_map(|known| known.last_status.as_ref())
            .filter(|last_status| !self.settled.is_fenced(last_status.replica))
            .map(|last_status| now.wall_ms.saturating_add_signed(last_status.ahead_ms))
            .collect();
        // Require a majority of clocks, so that one wrong clock cannot decide. Beyond a mesh, only
        // the neighbours' clocks are known, and the cluster's lowest watermark applies.
        let is_near = |known: &&Peer| known.member && !known.far;
        let others = match self.tree.on {
            true => self.peers.values().filter(is_near).count(),
            false => self.settled.members().count().saturating_sub(1),
        };
        if 2 * (clocks.len() + 1) <= others + 1 {
            return;
        }
        let earliest = clocks.into_iter().fold(now.wall_ms, u64::min);
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let floor_ms = earliest.saturating_sub(millis(self.config.tombstone_age));
        // Round down to a grid, so that all replicas collect at about the same time.
        let grid = millis(round).max(1);
        let floor = Timestamp::from_millis(floor_ms / grid * grid);
        if floor > self.settled.floor && born.is_some_and(|born| born < floor) {
            self.settled.floor = floor;
            self.settled.dirty = true;
            self.settled.broadcast_due = true;
        }
    }

    /// The causally stable state in a full mesh, once every member has reported its status.
    fn agreed_in_mesh(&self) -> Option<Agreed> {
        let own = self.header.origin.replica;
        let mut upto = self.settled.floor;
        let mut all = self.vector.clone();
        let cutoff = self.settled.cutoff();
        let last_status: Vec<&LastStatus> = self
            .peers
            .values()
            .filter(|known| !known.foreign)
            .filter_map(|known| known.last_status.as_ref())
            .filter(|last_status| !self.settled.is_fenced(last_status.replica))
            .collect();
        let has_stood = |member: ReplicaId| last_status.iter().any(|one| one.replica == member);
        let mut members = self.settled.members();
        if members.any(|line| line.replica != own && !has_stood(line.replica)) {
            return None;
        }
        for one in &last_status {
            let forgot = |line: &RosterLine| {
                cutoff.excludes(line, one.floor)
                    && one
                        .members
                        .as_ref()
                        .is_some_and(|members| !members.contains(&line.replica))
            };
            let mut fenced = self.settled.roster.values().filter(|line| line.fenced);
            let agrees = fenced.all(|line| one.fenced.contains(&line.replica) || forgot(line));
            if !agrees || !one.sound || !self.vector.covers(&one.vector) {
                return None;
            }
            upto = upto.min(one.floor);
            all = all.intersection(&one.vector);
        }
        Some(Agreed { upto, all })
    }

    /// Starts a garbage-collection pass if the stable state has changed since the last one.
    fn start_collection(&mut self, agreed: Option<Agreed>) {
        let Some(Agreed { upto, all }) = agreed.filter(|_| self.settled.is_sound()) else {
            return;
        };
        let all = Arc::new(all);
        let swept = self.settled.swept.as_ref();
        if upto == Timestamp::default() || swept == Some(&(upto, all.clone())) {
            return;
        }
        self.reclaim_slots(upto);
        self.evict_recent(upto, &all);
        self.settled.horizon.merge(&all);
        self.check_all_horizons();
        self.settled.dirty = true;
        self.settled.broadcast_due = true;
        self.settled.sweep = Some(Sweep {
            upto,
            settled: all,
            after: None,
        });
    }

    /// Garbage-collects the next batch of entries.
    fn sweep(&mut self, now: Now, writer: &mut dyn Writer) -> Result<(), StoreError> {
        let Some(mut sweep) = self.settled.sweep.take() else {
            return Ok(());
        };
        let mut found = Vec::new();
        let (mut seen, mut bytes) = (0, 0);
        let mut last = None;
        rows_after(writer, sweep.after.as_ref(), None, &mut |key, record| {
            seen += 1;
            // Corrupt rows are left for `verify` to report, and must not fail other writes in this transaction.
            let settled = record
                .ok()
                .filter(|one| one.document.has_settled(sweep.upto));
            if let Some(record) = settled {
                bytes += record.document.weight();
                found.push((key.clone(), record));
            }
            if seen < SWEEP_STEP && bytes < STEP_BYTES {
                return ControlFlow::Continue(());
            }
            last = Some(key);
            ControlFlow::Break(())
        })?;
        let holds = Holds::read(writer);
        for (key, record) in found {
            self.collect_garbage(now, &sweep, &holds, key, record, writer)?;
        }
        if last.is_none() {
            self.settled.swept = Some((sweep.upto, sweep.settled));
            return Ok(());
        }
        sweep.after = last;
        self.settled.sweep = Some(sweep);
        Ok(())
    }

    fn collect_garbage(
        &mut self,
        now: Now,
        sweep: &Sweep,
        holds: &Holds,
        key: Key,
        record: EntryRecord,
        writer: &mut dyn Writer,
    ) -> Result<(), StoreError> {
        let (upto, is_released) = holds.limit(&key, sweep.upto);
        let burial = record.document.burial(upto.millis());
        if let (Some((clock, parts)), Some(version)) = (burial, record.document.version()) {
            if version.clock <= upto && self.deletes_expired_of(version.dot.origin.replica) {
                self.delete_expired(now, key, clock, parts, writer)?;
            }
            return Ok(());
        }
        let mut after = record.document.clone();
        let settled = |dot: Dot| sweep.settled.contains(dot) && is_released(dot);
        if after.collect(upto, &settled).changed {
            self.counters.collected += 1;
            let placing = Placing {
                tell: false,
                index: true,
            };
            self.replace_document(now, key, &record, after, placing, writer)?;
        }
        Ok(())
    }

    /// Replaces a document, and notifies watchers of any resulting change in the feed.
    pub(super) fn replace_document(
        &mut self,
        now: Now,
        key: Key,
        before: &EntryRecord,
        after: Document,
        placing: Placing,
        writer: &mut dyn Writer,
    ) -> Result<(), StoreError> {
        if let Some(sum) = &mut self.sum {
            let held = Some(&before.document).filter(|held| !held.is_empty());
            sum.record(&records::encode_key(&key), held, &after);
        }
        // Snapshot documents are buffered in their final state, so they have no earlier dots to remove.
        if placing.index
            && let Some(indexing) = &mut self.indexing
        {
            indexing.record(&before.document, &after);
        }
        let storing = self.storing(now, &key);
        let header = &mut self.header;
        let appended = replace(writer, header, &key, before, after, placing, storing)?;
        self.changed = true;
        if let Some(record) = appended {
            let ended = None;
            self.record_stored(key, Stored { ended, record });
        }
        Ok(())
    }

    /// Whether this replica is responsible for deleting `writer`'s expired documents. That is the
    /// writer itself, or the first member if the writer is no longer one.
    fn deletes_expired_of(&self, writer: ReplicaId) -> bool {
        let mut members = self.settled.members().map(|line| line.replica);
        let there = self.settled.members().any(|line| line.replica == writer);
        let first = members.next();
        let falls_to = if there { Some(writer) } else { first };
        falls_to == Some(self.header.origin.replica)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::replica_status::greeting;
    use crate::protocol::{Config, Input, commit};
    use crate::storage::{Failing, MemoryStorage};

    /// The clock may be years ahead, and writes above such a low watermark would supersede all others.
    #[test]
    fn an_isolated_clock_raises_no_watermark_on_an_overlay_either() {
        let disk = MemoryStorage::default();
        let mut now = Now {
            wall_ms: 1_700_000_000_000,
            elapsed: Duration::ZERO,
        };
        let mut config = Config::default();
        config.mesh.peers_max = 1;
        let others = || (2..=4).map(|number| PeerId::new(&format!("n{number}")));
        let open = |now| Replica::open(&disk, config.clone(), ReplicaId([1; 16]), now, 1).unwrap();
        let mut replica = open(now);
        let peers = Input::Peers(others().collect());
        commit(&mut replica, &disk, now, vec![peers.clone()]).unwrap();
        for (number, peer) in (2..).zip(others()) {
            let hello = greeting(peer.as_str(), ReplicaId([number; 16]), now);
            commit(&mut replica, &disk, now, hello).unwrap();
        }
        let days = |replica: &mut Replica, now: &mut Now| {
            for _ in 0..72 {
                now.elapsed += Duration::from_secs(3_601);
                now.wall_ms += 3_601_000;
                commit(replica, &disk, *now, vec![Input::Tick]).unwrap();
            }
            replica.settled.floor
        };
        let mut alone = open(now);
        assert_eq!(alone.settled.roster.len(), 4, "it has met them");
        commit(&mut alone, &disk, now, vec![peers]).unwrap();
        let (mut later, none) = (now, Timestamp::default());
        assert_eq!(days(&mut alone, &mut later), none);
        assert!(days(&mut replica, &mut now) > none, "with others it does");
    }

    #[test]
    fn a_failed_commit_delays_the_next_round_and_counts_no_absence() {
        let disk = MemoryStorage::default();
        let hour = Duration::from_secs(3_600);
        let mut now = Now {
            wall_ms: 1_700_000_000_000,
            elapsed: hour,
        };
        let config = Config::default();
        let mut replica = Replica::open(&disk, config, ReplicaId([1; 16]), now, 1).unwrap();
        commit(&mut replica, &disk, now, vec![Input::Tick]).unwrap();
        now.elapsed += Duration::from_secs(1);
        let peers = Input::Peers(vec![PeerId::new("n2")]);
        replica.settled.dirty = true;
        commit(&mut replica, &Failing(&disk), now, vec![peers]).unwrap_err();
        assert_eq!(replica.stability_due(), 2 * hour, "as before");
        let last = replica.settled.last_round.unwrap();
        assert_eq!(last.elapsed, hour);
        now.elapsed = 3 * hour;
        replica.settled.dirty = true;
        commit(&mut replica, &Failing(&disk), now, vec![Input::Tick]).unwrap_err();
        assert!(replica.stability_due() >= now.elapsed + RETRY_BACKOFF);
    }
}
