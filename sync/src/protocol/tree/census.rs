//! Aggregates the status of all replicas when each hears only from its neighbours.
//!
//! Causal stability ([`stability`](super::super::stability)) needs three values over the whole
//! roster: the minimum low watermark, and the intersection and union of the version vectors.
//! Sending every status to every replica would have quadratic cost. All three can be aggregated in
//! transit instead, because merging censuses is order-independent and idempotent (as in Nath,
//! Gibbons, Seshan, Anderson, "Synopsis Diffusion for Robust Aggregation in Sensor Networks",
//! 2004).
//!
//! Each replica keeps one [`Census`], adds its own status, merges its neighbours' censuses and
//! sends them what they lack. After as many exchanges as the overlay's diameter, all hold the same
//! complete census. A census with a higher number replaces a lower one. The first replica to find
//! the current census one collection round old starts the next.
//!
//! - **Garbage collection** has the same condition as in a mesh: every replica in the local roster,
//!   or known to a counted replica, was counted or was fenced by all counted replicas. The statuses
//!   are older than in a mesh, but watermarks, vectors and rosters only grow. The exception is a
//!   replica that installs a snapshot or returns with an old copy of its disk, and only a neighbour
//!   could send it wrong data. Before collecting, a replica therefore checks that its neighbours
//!   still have everything in the intersection.
//! - **Absence.** A replica missing from a census and the previous one counts as absent for that
//!   census's duration, unless it is missed for the first time: it may have joined after others
//!   were counted. A census lasts longer than its propagation time and tolerates one lost
//!   announcement. A bootstrapping replica is reported as present by its neighbours and is waited
//!   for.
//!
//! The inputs are this replica's status and trusted neighbours' censuses; the outputs are censuses
//! and the causally stable state. There is one census, no longer than a roster. A census that would
//! exceed a frame is neither merged nor sent, because a truncated union would cause premature
//! collection. Bootstrapping and unreachable replicas are not counted, which delays collection, as
//! in a mesh.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::TreeMessage;
use crate::model::{PeerId, ReplicaId, Timestamp, VersionVector};
use crate::protocol::peers::Peer;
use crate::protocol::replica_status::ROSTER_MAX;
use crate::protocol::stability::{Agreed, ROUNDS};
use crate::protocol::{Message, Now, Output, Replica, Trust};
use crate::storage::RosterLine;

/// Maximum number of sequence number ranges in a census message.
const RANGES_MAX: usize = 48 * 1024;
/// Maximum number of census messages per vector interval.
const MESSAGES_PER_INTERVAL: u32 = 8;
/// Minimum duration of a census, in vector intervals.
const DURATION_INTERVALS: u32 = 3;

/// The aggregated status of the replicas counted so far.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Census {
    /// The census number; 0 means none. The later census wins, by serial number arithmetic (RFC
    /// 1982), so the numbers never run out.
    pub number: u64,
    /// The minimum low watermark of the counted replicas.
    pub floor: Timestamp,
    /// The writes that every counted replica has.
    pub all: VersionVector,
    /// The writes that only some counted replicas have.
    pub some: VersionVector,
    /// The replicas that any of them knows of.
    pub lines: BTreeMap<ReplicaId, Counted>,
}

/// A replica's entry in a census.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counted {
    /// Whether its status is included.
    pub counted: bool,
    /// Whether it is alive: it was counted, or a counted neighbour has heard from it. A replica
    /// that is installing a snapshot is alive but not counted.
    pub here: bool,
    /// Whether all counted replicas have fenced it.
    pub fenced: bool,
}

impl Census {
    /// Merges another census with the same number.
    pub fn merge(&mut self, other: &Census) {
        let floor = self.floor.min(other.floor);
        let all = self.all.intersection(&other.all);
        let mut any = self.anything();
        any.merge(&other.all);
        any.merge(&other.some);
        let mut some = VersionVector::default();
        for (origin, range) in all.missing_from(&any) {
            some.insert_range(origin, range);
        }
        for (replica, line) in &mut self.lines {
            line.fenced &= other.lines.get(replica).is_some_and(|line| line.fenced);
        }
        for (replica, theirs) in &other.lines {
            let line = self.lines.entry(*replica).or_default();
            line.counted |= theirs.counted;
            line.here |= theirs.here;
        }
        (self.floor, self.all, self.some) = (floor, all, some);
    }

    /// The writes that any counted replica has.
    pub fn anything(&self) -> VersionVector {
        let mut any = self.all.clone();
        any.merge(&self.some);
        any
    }

    /// Whether every replica in the census or in `roster` was counted, or was fenced by all.
    fn is_complete(
        &self,
        roster: &BTreeMap<ReplicaId, RosterLine>,
        omitted: impl Fn(&RosterLine) -> bool,
    ) -> bool {
        let is_given_up = |replica: &ReplicaId| roster.get(replica).is_some_and(|line| line.fenced);
        let is_settled = |replica: &ReplicaId| {
            let line = self.lines.get(replica).copied().unwrap_or_default();
            match is_given_up(replica) {
                true => line.fenced,
                false => line.counted,
            }
        };
        let expected = roster.values().filter(|line| !omitted(line));
        self.lines
            .keys()
            .chain(expected.map(|line| &line.replica))
            .all(is_settled)
    }

    /// Compares its number with `other`, using serial number arithmetic.
    fn is_to(&self, other: u64) -> Ordering {
        match (self.number, other) {
            (0, 0) => Ordering::Equal,
            (0, _) => Ordering::Less,
            (_, 0) => Ordering::Greater,
            (own, other) => own.wrapping_sub(other).cast_signed().cmp(&0),
        }
    }

    fn fits(&self) -> bool {
        let sets = self.all.iter().chain(self.some.iter());
        let ranges: usize = sets.map(|(_, set)| set.ranges().count()).sum();
        ranges <= RANGES_MAX && self.lines.len() <= ROSTER_MAX
    }
}

/// A replica's state for the current census.
#[derive(Default)]
pub(super) struct CensusState {
    census: Census,
    /// When it began here.
    started: Duration,
    /// The neighbours whose copy is up to date.
    same: BTreeSet<PeerId>,
    /// Whether the census must be sent to some neighbours.
    waiting: bool,
    /// Whether its current state has been used for garbage collection.
    done: bool,
    /// When to check again whether it is complete.
    check_at: Duration,
    /// When the rate limit allows it to be sent again.
    due: Duration,
    /// The replicas that were alive in the previous census.
    before: BTreeSet<ReplicaId>,
}

impl CensusState {
    /// When the next census message is due.
    pub(super) fn deadline(&self) -> Option<Duration> {
        self.waiting.then_some(self.due)
    }

    /// Schedules a resend to a peer that may have missed the census.
    pub(super) fn resend_to(&mut self, peer: &PeerId) {
        self.same.remove(peer);
        self.waiting = true;
    }
}

impl Replica {
    /// Starts a new census if the current one is a round old.
    pub(in crate::protocol) fn begin_census(&mut self, now: Now) {
        let counting = &self.tree.counting;
        let is_young =
            counting.census.number > 0 && counting.started + self.census_duration() > now.elapsed;
        if is_young || !self.settled.is_sound() {
            return;
        }
        let number = counting.census.number.wrapping_add(1).max(1);
        self.replace_census(now, number, None);
    }

    /// How long a census stays current.
    fn census_duration(&self) -> Duration {
        let round = self.config.tombstone_age / ROUNDS;
        round.max(DURATION_INTERVALS * self.config.vector_interval)
    }

    /// Replaces the current census with one that counts only this replica. If a received census
    /// (`reported`) caused this, the replicas that are alive in it also count as present.
    fn replace_census(&mut self, now: Now, number: u64, reported: Option<&Census>) {
        let recently_heard =
            self.recently_heard(now, |trust| matches!(trust, Trust::Full | Trust::Fenced));
        let lasts = self.census_duration();
        let counting = &mut self.tree.counting;
        // Cap the duration: a suspended process cannot know who was present in the meantime.
        let lasted = now.elapsed.saturating_sub(counting.started).min(2 * lasts);
        let lines = std::mem::take(&mut counting.census.lines);
        let here = lines.into_iter().filter(|(_, line)| line.here);
        let here: BTreeSet<ReplicaId> = here.map(|(replica, _)| replica).collect();
        let mut lately = std::mem::replace(&mut counting.before, here.clone());
        if !lately.is_empty() {
            lately.extend(here);
            lately.extend(&recently_heard);
            let reported = reported.iter().flat_map(|reported| &reported.lines);
            lately.extend(
                reported
                    .filter(|(_, line)| line.here)
                    .map(|(replica, _)| replica),
            );
            self.record_absence(&lately, lasted);
        }
        let own = self.header.origin.replica;
        let cutoff = self.settled.cutoff();
        let roster = self
            .settled
            .roster
            .values()
            .filter(|line| !cutoff.excludes(line, self.settled.floor));
        let lines = roster.map(|line| {
            let counted = Counted {
                counted: line.replica == own,
                here: recently_heard.contains(&line.replica),
                fenced: line.fenced,
            };
            (line.replica, counted)
        });
        let counting = &mut self.tree.counting;
        counting.census = Census {
            number,
            floor: self.settled.floor,
            all: self.vector.clone(),
            some: VersionVector::default(),
            lines: lines.collect(),
        };
        counting.started = now.elapsed;
        counting.same.clear();
        counting.waiting = true;
        counting.done = false;
    }

    /// Evicts cached writes that the coming garbage collection could affect.
    pub(in crate::protocol) fn evict_recent(&mut self, upto: Timestamp, settled: &VersionVector) {
        self.tree.recent.evict_stable(upto, settled);
    }

    /// Discards the census, which may include writes that this replica no longer claims.
    pub(in crate::protocol) fn discard_census(&mut self) {
        self.tree.counting = CensusState::default();
    }

    /// Schedules a resend to a neighbour that may have missed the census.
    pub(in crate::protocol) fn resend_census(&mut self, peer: &PeerId) {
        self.tree.counting.resend_to(peer);
    }

    pub(super) fn on_census(&mut self, now: Now, peer: PeerId, reported: Census) {
        let trusted = self.trust(&peer) == Trust::Full && self.settled.is_sound();
        if !self.tree.on || !trusted || reported.number == 0 || !reported.fits() {
            return;
        }
        match reported.is_to(self.tree.counting.census.number) {
            // Send the peer the newer census.
            Ordering::Less => return self.tree.counting.resend_to(&peer),
            Ordering::Equal => {}
            Ordering::Greater => self.replace_census(now, reported.number, Some(&reported)),
        }
        let counting = &mut self.tree.counting;
        let mut merged = counting.census.clone();
        merged.merge(&reported);
        if merged != counting.census {
            if !merged.fits() {
                // The merged census is too large for either side, so stop exchanging it.
                counting.same.insert(peer);
                return;
            }
            counting.census = merged;
            counting.same.clear();
            counting.waiting = true;
            counting.done = false;
        }
        if counting.census == reported {
            counting.same.insert(peer);
        } else {
            counting.resend_to(&peer);
        }
    }

    /// Sends the census to the neighbours whose copy is out of date.
    pub(in crate::protocol) fn send_census(&mut self) {
        let counting = &mut self.tree.counting;
        if !self.tree.on || !counting.waiting || counting.due > self.tree.now {
            return;
        }
        counting.waiting = false;
        if counting.census.number == 0 || !counting.census.fits() {
            return;
        }
        let linked = self.tree.linked.iter();
        let to = linked.filter(|peer| !counting.same.contains(*peer));
        let to: Vec<PeerId> = to.cloned().collect();
        if to.is_empty() {
            return;
        }
        counting.due = self.tree.now + self.config.vector_interval / MESSAGES_PER_INTERVAL;
        counting.same.extend(to.iter().cloned());
        let message = TreeMessage::Census(Box::new(counting.census.clone()));
        self.messages
            .push(Output::Multicast(to, Message::Tree(message)));
    }

    /// The causally stable state according to the census, returned once per census state.
    ///
    /// The census must be complete, this replica must have every write in it, and its neighbours
    /// must still have the writes that all replicas had.
    pub(in crate::protocol) fn agreed_by_census(&mut self, now: Now) -> Option<Agreed> {
        let counting = &mut self.tree.counting;
        if counting.done || counting.census.number == 0 || counting.check_at > now.elapsed {
            return None;
        }
        // Rate-limited, because the check is linear in the size of the census.
        counting.check_at = now.elapsed + self.config.vector_interval / MESSAGES_PER_INTERVAL;
        let census = &self.tree.counting.census;
        let has_all = || self.vector.covers(&census.all) && self.vector.covers(&census.some);
        let cutoff = self.settled.cutoff();
        let omitted = |line: &RosterLine| cutoff.excludes(line, census.floor);
        if !census.is_complete(&self.settled.roster, omitted) || !has_all() {
            return None;
        }
        let has_still = |known: &Peer| match &known.last_status {
            Some(last_status) if known.foreign || self.settled.is_fenced(last_status.replica) => {
                true
            }
            Some(last_status) => {
                let has = known.vector.as_ref();
                last_status.sound && has.is_some_and(|has| has.covers(&census.all))
            }
            None => false,
        };
        let mut linked = self.peers.values().filter(|known| known.linked);
        if !linked.all(has_still) {
            return None;
        }
        let agreed = Agreed {
            upto: census.floor,
            all: census.all.clone(),
        };
        self.tree.counting.done = true;
        Some(agreed)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::model::{Epoch, Origin, SeqRange};

    fn vector() -> impl Strategy<Value = VersionVector> {
        let range = (0_u8..3, 1_u64..12, 0_u64..4);
        proptest::collection::vec(range, 0..6).prop_map(|ranges| {
            let mut vector = VersionVector::default();
            for (replica, first, more) in ranges {
                let origin = Origin {
                    replica: ReplicaId([replica; 16]),
                    epoch: Epoch(1),
                };
                let last = first + more;
                vector.insert_range(origin, SeqRange { first, last });
            }
            vector
        })
    }

    /// A census that counts one replica, with that replica's roster.
    fn alone() -> impl Strategy<Value = Census> {
        let others = proptest::collection::btree_map(0_u8..6, any::<bool>(), 0..5);
        (0_u8..6, 0_u64..9, vector(), others).prop_map(|(own, floor, all, others)| {
            let line = |(replica, fenced): (u8, bool)| {
                let counted = Counted {
                    counted: false,
                    here: !fenced,
                    fenced,
                };
                (ReplicaId([replica; 16]), counted)
            };
            let mut lines: BTreeMap<_, _> = others.into_iter().map(line).collect();
            let counted = Counted {
                counted: true,
                here: true,
                fenced: false,
            };
            lines.insert(ReplicaId([own; 16]), counted);
            Census {
                number: 1,
                floor: Timestamp(floor),
                all,
                some: VersionVector::default(),
                lines,
            }
        })
    }

    fn sum(parts: &[&Census]) -> Census {
        let mut sum = parts[0].clone();
        parts[1..].iter().for_each(|part| sum.merge(part));
        sum
    }

    proptest! {
        #[test]
        fn counting_is_commutative_and_idempotent(
            a in alone(), b in alone(), c in alone(),
        ) {
            let all = sum(&[&a, &b, &c]);
            prop_assert_eq!(&sum(&[&c, &a, &b, &a]), &all);
            prop_assert_eq!(&sum(&[&a, &sum(&[&b, &c])]), &all);
            prop_assert_eq!(&sum(&[&all, &sum(&[&a, &b])]), &all);
            prop_assert_eq!(all.floor, a.floor.min(b.floor).min(c.floor));
            prop_assert_eq!(&all.all, &a.all.intersection(&b.all).intersection(&c.all));
            let mut any = a.all.clone();
            any.merge(&b.all);
            any.merge(&c.all);
            prop_assert_eq!(all.anything(), any);
            for (replica, line) in &all.lines {
                let of = |census: &Census| census.lines.get(replica).copied().unwrap_or_default();
                let lines = [of(&a), of(&b), of(&c)];
                prop_assert_eq!(line.counted, lines.iter().any(|line| line.counted));
                prop_assert_eq!(line.here, lines.iter().any(|line| line.here));
                prop_assert_eq!(line.fenced, lines.iter().all(|line| line.fenced));
            }
        }
    }

    #[test]
    fn census_numbers_have_no_maximum() {
        let numbered = |number| Census {
            number,
            ..Census::default()
        };
        for (one, other) in [(1, 0), (2, 1), (1, u64::MAX), (u64::MAX, u64::MAX - 1)] {
            assert_eq!(
                numbered(one).is_to(other),
                Ordering::Greater,
                "{one} {other}"
            );
            assert_eq!(numbered(other).is_to(one), Ordering::Less, "{other} {one}");
        }
        assert_eq!(numbered(7).is_to(7), Ordering::Equal);
    }

    #[test]
    fn a_census_is_complete_when_all_are_counted_or_fenced_by_all() {
        let line = |replica: u8, fenced| {
            let line = RosterLine {
                replica: ReplicaId([replica; 16]),
                name: PeerId::new("n"),
                fenced,
                born: Timestamp(1),
                absent_ms: 0,
            };
            (line.replica, line)
        };
        let census = |lines: &[(u8, bool, bool)]| Census {
            number: 1,
            lines: lines
                .iter()
                .map(|(replica, counted, fenced)| {
                    let line = Counted {
                        counted: *counted,
                        here: *counted,
                        fenced: *fenced,
                    };
                    (ReplicaId([*replica; 16]), line)
                })
                .collect(),
            ..Census::default()
        };
        let roster = BTreeMap::from([line(1, false), line(2, false), line(3, true)]);
        let complete = |lines| census(lines).is_complete(&roster, |_| false);
        assert!(complete(&[
            (1, true, false),
            (2, true, false),
            (3, false, true)
        ]));
        // One counted replica has not fenced it.
        assert!(!complete(&[
            (1, true, false),
            (2, true, false),
            (3, true, false)
        ]));
        // A replica in this roster is missing; then one that only other replicas know.
        assert!(!complete(&[(1, true, false), (3, false, true)]));
        let known = [
            (1, true, false),
            (2, true, false),
            (3, false, true),
            (4, false, false),
        ];
        assert!(!complete(&known));
        // Fenced by all other replicas, but not by this one.
        let known = [
            (1, true, false),
            (2, true, false),
            (3, false, true),
            (4, false, true),
        ];
        assert!(!complete(&known));
    }
}
