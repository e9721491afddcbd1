//! Replication lag: of each peer, and of this node relative to each peer and origin.

use std::collections::BTreeMap;
use std::time::Duration;

use super::links::LinkStatus;
use crate::model::{Origin, PeerId, Seq, SeqRange, VersionVector};
use crate::protocol::{PeerStatus, Progress, Status};

/// One peer's replication lag. The replica's data in it may be about 50 ms old.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerLag {
    /// Its name.
    pub peer: PeerId,
    /// The replica's view of the peer, or `None` if they were never linked.
    pub status: Option<PeerStatus>,
    /// The status of the outbound connection, or `None` if this node does not link to the peer.
    pub link: Option<LinkStatus>,
    /// The time since it last reported its version vector.
    pub silent_for: Option<Duration>,
    /// Age of the oldest write of this node that it has not acknowledged.
    pub unacknowledged_for: Option<Duration>,
    /// How long this node has known of the oldest write that it lacks and the peer has.
    pub behind_for: Option<Duration>,
}

impl PeerLag {
    /// The lag of every peer in `status` or `links`, sorted by name. `now` is on the replica's clock.
    pub(super) fn all(status: &Status, links: Vec<LinkStatus>, now: Duration) -> Vec<Self> {
        let known = status.peers.iter();
        let mut lags: Vec<Self> = known.map(|peer| Self::known(peer, now)).collect();
        for link in links {
            match lags.iter_mut().find(|lag| lag.peer == link.peer.id) {
                Some(lag) => lag.link = Some(link),
                None => lags.push(Self::unknown(link)),
            }
        }
        lags.sort_by(|a, b| a.peer.cmp(&b.peer));
        lags
    }

    fn known(status: &PeerStatus, now: Duration) -> Self {
        let ago = |moment: Option<Duration>| moment.map(|moment| now.saturating_sub(moment));
        let Progress {
            heard_at,
            unacknowledged_since,
            behind_since,
            ..
        } = status.progress;
        Self {
            peer: status.peer.clone(),
            silent_for: ago(heard_at),
            unacknowledged_for: ago(unacknowledged_since),
            behind_for: ago(behind_since),
            status: Some(status.clone()),
            link: None,
        }
    }

    fn unknown(link: LinkStatus) -> Self {
        Self {
            peer: link.peer.id.clone(),
            status: None,
            link: Some(link),
            silent_for: None,
            unacknowledged_for: None,
            behind_for: None,
        }
    }
}

/// One origin's writes that a peer has and this node lacks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OriginLag {
    /// How many writes.
    pub lacking: u64,
    /// How long this node has known of the oldest of them.
    pub lacking_for: Duration,
}

/// The origins with missing writes, and since when they have been missing.
///
/// The age is measured like the replica's lag behind a peer. The writes that are missing at first
/// become a goal, and the age grows until all of them have arrived. A node that keeps up with a
/// busy writer therefore always lacks some writes, but their age stays low.
#[derive(Clone, Debug, Default)]
pub(super) struct OriginGaps(BTreeMap<Origin, Gap>);

#[derive(Clone, Copy, Debug)]
struct Gap {
    writes: u64,
    /// The highest sequence number that was missing at `since`.
    goal: Seq,
    since: Duration,
}

impl OriginGaps {
    /// Records the writes that are missing at `now`, on the replica's clock. If no peer is ahead,
    /// it compares no vectors and keeps no state.
    pub(super) fn record(&mut self, status: &Status, now: Duration) {
        let ahead = status.peers.iter().filter(|peer| peer.behind > 0);
        let mut lacking = VersionVector::default();
        for theirs in ahead.filter_map(|peer| peer.progress.vector.as_deref()) {
            for (origin, range) in status.vector.missing_from(theirs) {
                lacking.insert_range(origin, range);
            }
        }
        let before = std::mem::take(&mut self.0);
        for (origin, missing) in lacking.iter() {
            let writes = missing.ranges().map(SeqRange::count);
            let writes = writes.fold(0, u64::saturating_add);
            let first = missing.ranges().next().map_or(0, |range| range.first);
            let lack = match before.get(&origin) {
                Some(lack) if first <= lack.goal => Gap { writes, ..*lack },
                _ => Gap {
                    writes,
                    goal: missing.highest(),
                    since: now,
                },
            };
            self.0.insert(origin, lack);
        }
    }

    /// Each origin's lag at `now`.
    pub(super) fn lags(&self, now: Duration) -> BTreeMap<Origin, OriginLag> {
        let lag = |lack: &Gap| OriginLag {
            lacking: lack.writes,
            lacking_for: now.saturating_sub(lack.since),
        };
        let gaps = self.0.iter();
        gaps.map(|(origin, lack)| (*origin, lag(lack))).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::model::{Epoch, ReplicaId, Timestamp};
    use crate::protocol::{Counters, Trust};
    use crate::storage::state::{Digest, FeedEnds};

    fn origin(number: u8) -> Origin {
        Origin {
            replica: ReplicaId([number; 16]),
            epoch: Epoch(1),
        }
    }

    /// A vector with the writes `1..=last` of each given origin.
    fn vector(has: &[(u8, Seq)]) -> VersionVector {
        let mut vector = VersionVector::default();
        for &(number, last) in has {
            vector.insert_range(origin(number), SeqRange { first: 1, last });
        }
        vector
    }

    /// The status of a replica that has `here`, with peers that reported `there`.
    fn status(here: &[(u8, Seq)], there: &[&[(u8, Seq)]]) -> Status {
        let own = vector(here);
        let peer = |has: &&[(u8, Seq)]| PeerStatus {
            peer: PeerId::new("n2"),
            linked: true,
            near: true,
            lazy: false,
            heard: true,
            behind: own.missing_count(&vector(has)),
            unacknowledged: 0,
            caught_up: true,
            trust: Trust::Full,
            progress: Progress {
                vector: Some(Arc::new(vector(has))),
                ..Progress::default()
            },
        };
        Status {
            origin: origin(0),
            written: 0,
            feed: FeedEnds::default(),
            digest: Digest::default(),
            peers: there.iter().map(peer).collect(),
            vector: own,
            dated_ahead: Vec::new(),
            floor: Timestamp::default(),
            roster: Vec::new(),
            filling: false,
            counters: Counters::default(),
        }
    }

    /// Records a status at second `at`. Returns (origin, missing writes, age in seconds) per origin.
    fn noted(gaps: &mut OriginGaps, at: u64, status: &Status) -> Vec<(u8, u64, u64)> {
        let now = Duration::from_secs(at);
        gaps.record(status, now);
        let lags = gaps.lags(now).into_iter();
        let reported = lags.map(|(origin, lag)| {
            let number = origin.replica.0[0];
            (number, lag.lacking, lag.lacking_for.as_secs())
        });
        reported.collect()
    }

    /// The busy origin's latest write is always in flight.
    #[test]
    fn a_stalled_origin_ages_independently_of_one_that_progresses() {
        let mut gaps = OriginGaps::default();
        for at in 1..100 {
            let status = status(&[(1, 5), (2, at)], &[&[(1, 9), (2, at + 1)]]);
            let expected = [(1, 4, at - 1), (2, 1, 0)];
            assert_eq!(noted(&mut gaps, at, &status), expected);
        }
    }

    #[test]
    fn a_gap_keeps_the_age_of_its_first_writes_until_all_of_them_arrive() {
        let mut gaps = OriginGaps::default();
        let mut noted = |at, here, there| noted(&mut gaps, at, &status(&[(1, here)], there));
        assert_eq!(noted(1, 5, &[&[(1, 5)]]), []);
        // Two peers have the same writes.
        assert_eq!(noted(2, 5, &[&[(1, 8)], &[(1, 9)]]), [(1, 4, 0)]);
        assert_eq!(noted(4, 8, &[&[(1, 8)], &[(1, 20)]]), [(1, 12, 2)]);
        assert_eq!(noted(5, 9, &[&[(1, 20)]]), [(1, 11, 0)]);
        // The peers that had the writes are gone, which resets the lag.
        assert_eq!(noted(6, 9, &[]), []);
        assert_eq!(noted(7, 9, &[&[(1, 20)]]), [(1, 11, 0)]);
    }
}
