//! Per-peer state and status reporting.

use std::sync::Arc;
use std::time::Duration;

use super::counters::Counters;
use super::replica_status::{LastStatus, Trust};
use super::tree::Branch;
use super::write_times::WriteTimes;
use crate::model::{Dot, Frontier, Origin, PeerId, Seq, SeqSet, Timestamp, VersionVector};
use crate::storage::state::{Digest, FeedEnds};
use crate::storage::{DatedAhead, RosterLine};

/// One peer.
#[derive(Clone, Debug, Default)]
pub(super) struct Peer {
    /// Whether it is a cluster member. Messages from other peers are handled, but their acknowledgements do not count.
    pub(super) member: bool,
    /// Whether messages can be sent to it.
    pub(super) linked: bool,
    /// Whether it is outside this replica's overlay neighbours.
    pub(super) far: bool,
    /// The link's state in the broadcast tree.
    pub(super) branch: Branch,
    /// The origin under which it writes.
    pub(super) origin: Option<Origin>,
    /// Its last reported version vector.
    pub(super) vector: Option<Arc<VersionVector>>,
    /// The writes in `vector` that this replica lacked at that time. The local vector only grows,
    /// so nothing else can be missing. `None` after the local vector was rolled back.
    pub(super) lacks: Option<VersionVector>,
    /// When `vector` was received.
    pub(super) heard_at: Duration,
    /// A reported vector that this replica did not cover, and when it was received. A newer report
    /// replaces it only once it is covered.
    pub(super) lacked: Option<(Arc<VersionVector>, Duration)>,
    /// The sequence number up to which it has our writes on disk.
    pub(super) acked: Seq,
    /// How far it has other origins' writes on disk, according to roll calls.
    pub(super) present: Frontier,
    /// The number of consecutive vectors in which it reported writes that we lack.
    pub(super) behind_in_a_row: u32,
    /// The last pull session served to it. A duplicate request is ignored: chunks of two responses
    /// could be mistaken for one, and deliver a claim without all of its changes.
    pub(super) served: Option<u64>,
    /// The end of the backoff for pulling from it.
    pub(super) pull_after: Duration,
    /// Whether we have had all its writes at some point since the link came up.
    pub(super) caught_up: bool,
    /// When this replica's status was last sent to it, since the link came up.
    pub(super) status_sent_at: Option<Duration>,
    /// Its last reported status, since the link came up.
    pub(super) last_status: Option<LastStatus>,
    /// Whether it belongs to a cluster with a separate history.
    pub(super) foreign: bool,
    /// Whether it has every write in the horizon. Cached, because every push checks it.
    pub(super) has_horizon: bool,
}

impl Peer {
    /// Records the peer's version vector. Returns whether it has writes that we lack.
    pub(super) fn record_vector(
        &mut self,
        theirs: Arc<VersionVector>,
        own: &VersionVector,
        now: Duration,
    ) -> bool {
        let mut lacks = VersionVector::default();
        for (origin, range) in own.missing_from(&theirs) {
            lacks.insert_range(origin, range);
        }
        let behind = !lacks.is_empty();
        self.lacks = Some(lacks);
        let still = self.lacked.take();
        self.lacked = still.filter(|(goal, _)| behind && !own.covers(goal));
        if behind && self.lacked.is_none() {
            self.lacked = Some((theirs.clone(), now));
        }
        self.vector = Some(theirs);
        self.heard_at = now;
        behind
    }

    /// How many of the peer's known writes we lack. This is called up to 20 times a second, so its
    /// cost must not grow with the number of origins.
    fn behind(&self, own: &VersionVector) -> u64 {
        let lacking = self.lacks.as_ref().or(self.vector.as_deref());
        lacking.map_or(0, |lacking| own.missing_count(lacking))
    }

    /// The peer's status, given our vector `own` and our number of writes `written`.
    pub(super) fn status(
        &self,
        peer: &PeerId,
        own: &VersionVector,
        written: Seq,
        write_times: &WriteTimes,
    ) -> PeerStatus {
        let behind = self.behind(own);
        // A peer without a direct link sends no acknowledgements on its own.
        let unacknowledged = match self.far && !self.linked {
            true => 0,
            false => written.saturating_sub(self.acked),
        };
        // Once the goal is covered, the writes that are still missing were first reported in the latest vector.
        let lacking_since = || {
            let goal = self.lacked.as_ref().filter(|(goal, _)| !own.covers(goal));
            goal.map_or(self.heard_at, |(_, since)| *since)
        };
        PeerStatus {
            peer: peer.clone(),
            linked: self.linked,
            near: !self.far,
            lazy: self.branch.lazy,
            heard: self.vector.is_some(),
            behind,
            unacknowledged,
            caught_up: self.caught_up,
            trust: Trust::default(),
            progress: Progress {
                origin: self.origin,
                acked: self.acked,
                present: self.present.clone(),
                heard_at: self.vector.as_ref().map(|_| self.heard_at),
                vector: self.vector.clone(),
                unacknowledged_since: match unacknowledged {
                    0 => None,
                    _ => write_times.at(self.acked + 1),
                },
                behind_since: (behind > 0).then(lacking_since),
            },
        }
    }
}

/// A point-in-time view of a replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    /// The origin under which it writes.
    pub origin: Origin,
    /// How many writes it has made under it.
    pub written: Seq,
    /// Its feed.
    pub feed: FeedEnds,
    /// Fingerprint of its entries.
    pub digest: Digest,
    /// Its version vector.
    pub vector: VersionVector,
    /// Its peers, by name.
    pub peers: Vec<PeerStatus>,
    /// The writers whose timestamps are still far ahead.
    pub dated_ahead: Vec<DatedAhead>,
    /// Its low watermark: it makes no write with a timestamp at or below this.
    pub floor: Timestamp,
    /// The replicas that it knows of.
    pub roster: Vec<RosterLine>,
    /// Whether it is installing a snapshot.
    pub filling: bool,
    /// What it has done since it was opened.
    pub counters: Counters,
}

impl Status {
    /// Whether a peer has a write, or one that supersedes it, on disk.
    ///
    /// Peers acknowledge writes of this run immediately, and report all others every second. A peer that is not
    /// [near](PeerStatus::near) reports only when it is [queried](super::Input::CallRoll).
    pub fn peer_has(&self, peer: &PeerId, write: Dot) -> bool {
        let known = self.peers.iter().find(|known| known.peer == *peer);
        known.is_some_and(|known| {
            let Progress {
                acked,
                present,
                vector,
                ..
            } = &known.progress;
            let acknowledged = write.origin == self.origin && write.seq <= *acked;
            let reported = || vector.as_ref().is_some_and(|vector| vector.contains(write));
            acknowledged || write.seq <= present.of(write.origin) || reported()
        })
    }

    /// Whether this replica has the write `upto`, and every earlier write of its origin that any peer has reported.
    /// Returns `false` until all linked peers, and at least one peer if there are any, have reported.
    pub fn has_all_there_is(&self, upto: Dot) -> bool {
        let Some(own) = self.vector.of(upto.origin) else {
            return false;
        };
        let mut peers = self.peers.iter();
        let asked = peers.all(|peer| peer.heard || !peer.linked);
        let heard = self.peers.is_empty() || self.peers.iter().any(|peer| peer.heard);
        let vectors = self.peers.iter();
        let mut vectors = vectors.filter_map(|peer| peer.progress.vector.as_deref());
        let lacks = |theirs: &SeqSet| {
            let mut theirs = theirs.clone();
            theirs.truncate(upto.seq);
            !own.missing_from(&theirs).is_empty()
        };
        own.contains(upto.seq)
            && asked
            && heard
            && !vectors.any(|vector| vector.of(upto.origin).is_some_and(lacks))
    }
}

/// A point-in-time view of a peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerStatus {
    /// Its name.
    pub peer: PeerId,
    /// Whether messages can be sent to it.
    pub linked: bool,
    /// Whether it is an overlay neighbour, as all peers are up to [`Mesh::peers_max`](super::Mesh::peers_max). The
    /// progress of other peers is known only from roll calls, made for a waiting write or on request.
    pub near: bool,
    /// Whether it gets announcements instead of pushes, because writes reach it sooner by another path.
    pub lazy: bool,
    /// Whether it has reported its version vector.
    pub heard: bool,
    /// How many writes it has, as far as is known, that this replica lacks.
    pub behind: u64,
    /// How many of this replica's writes it has not acknowledged yet; 0 if that is unknown because
    /// there is no direct link.
    pub unacknowledged: u64,
    /// Whether this replica has had all its writes at some point since the link came up.
    pub caught_up: bool,
    /// Whether its data is accepted.
    pub trust: Trust,
    /// Its replication progress.
    pub progress: Progress,
}

/// A peer's replication progress. Times are on the scale of [`Now::elapsed`](super::Now).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Progress {
    /// The origin under which it writes.
    pub origin: Option<Origin>,
    /// Its last reported version vector. It reports every second.
    pub vector: Option<Arc<VersionVector>>,
    /// When `vector` was received.
    pub heard_at: Option<Duration>,
    /// The sequence number up to which it has this replica's writes on disk.
    pub acked: Seq,
    /// How far it has other origins' writes on disk, according to roll calls.
    pub present: Frontier,
    /// When this replica made the oldest write that the peer has not acknowledged. Unknown for
    /// writes of an earlier run.
    pub unacknowledged_since: Option<Duration>,
    /// When the peer first reported the oldest write that this replica lacks. If the two were
    /// linked, the write was made at most a second or two earlier.
    pub behind_since: Option<Duration>,
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::model::document::Action;
    use crate::model::{Collection, Epoch, Key, ReplicaId, SeqRange};
    use crate::protocol::replica_status::greeting;
    use crate::protocol::{
        AckTarget, Config, Input, Message, Now, Operation, Replica, RequestId, WriteRequest, commit,
    };
    use crate::storage::MemoryStorage;

    fn origin() -> Origin {
        Origin {
            replica: ReplicaId([1; 16]),
            epoch: Epoch(1),
        }
    }

    fn up_to(seq: Seq) -> VersionVector {
        let origin = origin();
        let mut vector = VersionVector::default();
        (1..=seq).for_each(|seq| vector.insert(Dot { origin, seq }));
        vector
    }

    /// Each element of `reported` is one report: its time in seconds, the peer's number of writes, and ours.
    fn behind_since(reported: &[(u64, Seq, Seq)], own_now: Seq) -> Option<u64> {
        let mut peer = Peer::default();
        for &(at, theirs, own) in reported {
            let theirs = Arc::new(up_to(theirs));
            peer.record_vector(theirs, &up_to(own), Duration::from_secs(at));
        }
        let status = peer.status(
            &PeerId::new("n2"),
            &up_to(own_now),
            0,
            &WriteTimes::default(),
        );
        let since = status.progress.behind_since?;
        Some(since.as_secs())
    }

    #[test]
    fn lag_starts_when_the_oldest_missing_write_is_announced() {
        assert_eq!(behind_since(&[(1, 5, 5)], 5), None);
        assert_eq!(behind_since(&[(1, 5, 5), (2, 6, 5)], 5), Some(2));
        assert_eq!(behind_since(&[(2, 6, 5), (3, 9, 5)], 5), Some(2));
        assert_eq!(behind_since(&[(2, 6, 5), (3, 9, 5)], 9), None);
    }

    /// The replica always lacks the last second's writes, but no write for long.
    #[test]
    fn keeping_up_with_a_busy_peer_gives_a_small_lag() {
        let busy: Vec<_> = (1..100).map(|at| (at, at + 1, at)).collect();
        assert_eq!(behind_since(&busy, 99), Some(99));
        assert_eq!(behind_since(&[(2, 6, 5), (3, 9, 5)], 6), Some(3));
    }

    proptest! {
        #[test]
        fn the_lag_in_writes_is_the_difference_of_the_vectors(
            reported in proptest::collection::vec((1..60_u64, 0..9_u64), 0..6),
            had in proptest::collection::vec((1..60_u64, 0..9_u64), 0..6),
            since in proptest::collection::vec((1..60_u64, 0..9_u64), 0..6),
        ) {
            let of = |some: &[(Seq, u64)]| {
                let range = |&(first, more): &(Seq, u64)| (first, first + more);
                ranges(&some.iter().map(range).collect::<Vec<_>>())
            };
            let (theirs, mut own) = (of(&reported), of(&had));
            let mut peer = Peer::default();
            peer.record_vector(Arc::new(theirs.clone()), &own, Duration::ZERO);
            prop_assert_eq!(peer.behind(&own), own.missing_count(&theirs));
            own.merge(&of(&since));
            prop_assert_eq!(peer.behind(&own), own.missing_count(&theirs));
        }
    }

    const NOW: Now = Now {
        wall_ms: 1_700_000_000_000,
        elapsed: Duration::ZERO,
    };

    /// A replica with three writes, all of which a peer has reported having.
    fn replica_with_what_a_peer_has(disk: &MemoryStorage) -> Replica {
        let config = Config::default();
        let mut replica = Replica::open(disk, config, ReplicaId([1; 16]), NOW, 1).unwrap();
        let key = Key::new(Collection::new("users").unwrap(), "u1").unwrap();
        let value = Action::Put(Bytes::from_static(b"{}"));
        let write = |id| WriteRequest {
            id: RequestId(id),
            operations: vec![Operation::new(key.clone(), value.clone())],
            acks: AckTarget::Local,
            acks_timeout: Duration::ZERO,
        };
        let writes = (0..3).map(|id| Input::Write(write(id))).collect();
        commit(&mut replica, disk, NOW, writes).unwrap();
        let mut hello = greeting("n2", ReplicaId([2; 16]), NOW);
        let vector = replica.status().vector;
        let origin = Origin {
            replica: ReplicaId([2; 16]),
            epoch: Epoch(1),
        };
        let vector = Message::Vector { origin, vector };
        hello.push(Input::Message(PeerId::new("n2"), vector));
        commit(&mut replica, disk, NOW, hello).unwrap();
        assert_eq!(replica.status().peers[0].behind, 0);
        replica
    }

    #[test]
    fn a_replica_that_claims_nothing_lags_by_all_writes_of_a_peer() {
        let disk = MemoryStorage::default();
        let mut replica = replica_with_what_a_peer_has(&disk);
        // Another peer's status shows that the replica is behind the horizon.
        let mut hello = greeting("n3", ReplicaId([3; 16]), NOW);
        let Some(Input::Message(_, Message::Standing(last_status))) = hello.last_mut() else {
            panic!("a greeting ends with the peer's replica status");
        };
        last_status.horizon = ranges(&[(1, 9)]);
        last_status.vector = ranges(&[(1, 9)]);
        last_status.roster.extend(replica.status().roster);
        commit(&mut replica, &disk, NOW, hello).unwrap();
        let status = replica.status();
        assert!(status.filling && status.vector.is_empty());
        assert_eq!(status.peers[0].behind, 3);
    }

    #[test]
    fn a_lost_transaction_counts_towards_the_lag() {
        let disk = MemoryStorage::default();
        let mut replica = replica_with_what_a_peer_has(&disk);
        let before = MemoryStorage::default();
        Replica::open(&before, Config::default(), ReplicaId([1; 16]), NOW, 1).unwrap();
        replica.reload(&before).unwrap();
        assert_eq!(replica.status().peers[0].behind, 3);
    }

    fn ranges(ranges: &[(Seq, Seq)]) -> VersionVector {
        let mut vector = VersionVector::default();
        for &(first, last) in ranges {
            vector.insert_range(origin(), SeqRange { first, last });
        }
        vector
    }

    fn status(own: &[(Seq, Seq)], peers: Vec<Peer>) -> Status {
        let vector = ranges(own);
        let peers = peers
            .iter()
            .map(|peer| peer.status(&PeerId::new("n2"), &vector, 0, &WriteTimes::default()));
        let peers = peers.collect();
        Status {
            origin: origin(),
            written: 0,
            feed: FeedEnds::default(),
            digest: Digest::default(),
            vector,
            peers,
            dated_ahead: Vec::new(),
            floor: Timestamp::default(),
            roster: Vec::new(),
            filling: false,
            counters: Counters::default(),
        }
    }

    #[test]
    fn a_peer_has_what_it_acknowledged_in_this_run_and_what_its_vector_reports() {
        let mut peer = Peer {
            vector: Some(Arc::new(ranges(&[(1, 4), (9, 9)]))),
            acked: 6,
            ..Peer::default()
        };
        let has = |peer: &Peer, name, dot| {
            status(&[(1, 9)], vec![peer.clone()]).peer_has(&PeerId::new(name), dot)
        };
        let write = |epoch, seq| Dot {
            origin: Origin {
                epoch: Epoch(epoch),
                ..origin()
            },
            seq,
        };
        for (seq, expected) in [(1, true), (6, true), (7, false), (9, true), (10, false)] {
            assert_eq!(has(&peer, "n2", write(1, seq)), expected, "{seq}");
        }
        assert!(!has(&peer, "n3", write(1, 1)), "nothing is known of it");
        // Acknowledgements do not cover the writes of another run.
        assert!(!has(&peer, "n2", write(2, 1)));
        peer.vector = None;
        assert!(has(&peer, "n2", write(1, 6)) && !has(&peer, "n2", write(1, 9)));
    }

    #[test]
    fn a_gap_counts_for_as_long_as_a_peer_could_fill_it() {
        let reported = |has: &[(Seq, Seq)]| Peer {
            linked: true,
            vector: Some(Arc::new(ranges(has))),
            ..Peer::default()
        };
        let silent = |linked| Peer {
            linked,
            ..Peer::default()
        };
        let upto = |seq| Dot {
            origin: origin(),
            seq,
        };
        // The writes 5 to 8 were lost with the store that made them.
        let own = [(1, 4), (9, 10)];
        for (peers, all_there_is) in [
            (vec![reported(&own)], true),
            (vec![reported(&own), silent(false)], true),
            (vec![reported(&own), silent(true)], false),
            (vec![silent(false)], false),
            (vec![reported(&own), reported(&[(1, 7)])], false),
            (vec![reported(&[(1, 4), (11, 20)])], true),
            (vec![], true),
        ] {
            let status = status(&own, peers);
            assert_eq!(
                status.has_all_there_is(upto(10)),
                all_there_is,
                "{status:?}"
            );
            assert!(!status.has_all_there_is(upto(11)), "it is not here");
            assert!(!status.has_all_there_is(upto(7)), "it is not here");
        }
    }
}
