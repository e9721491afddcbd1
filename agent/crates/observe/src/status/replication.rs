//! Replication status: lag to and from each peer, and replica statistics.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use basic_agent_types::replication::{
    Extent, Feed, OriginProgress, PeerProgress, ReplicaLine, SendQueue, SnapshotProgress,
    SyncPeers, SyncStats,
};
use basic_agent_types::{duration_ms, rfc3339, rfc3339_of_ms};
use basic_sync::model::{Epoch, Origin, ReplicaId, SeqSet};
use basic_sync::net::{OriginLag, PeerLag, ReadError};
use basic_sync::protocol::{Counters, PeerStatus, Status, Trust};
use basic_sync::storage::RosterLine;

use crate::monitor::{Monitor, Sources};

/// Maximum number of origins in a response. Each run of each node's store adds one. Origins whose
/// writes some node lacks come first, then the newest.
const ORIGINS_MAX: usize = 256;

impl Monitor {
    /// Replication progress, by peer and by origin.
    pub fn sync_peers(&self) -> Result<SyncPeers, ReadError> {
        let sources = self.sources();
        let status = sources.replica.status().borrow().clone();
        let own_id = sources.cluster.identity().id.to_string();
        let (origins, origins_total) = origins(&status, &sources.replica.origin_lags(), &own_id);
        let peers = sources.replica.lags().into_iter().map(progress);
        let exported = sources.replica.exported_count()?;
        Ok(SyncPeers {
            own_id,
            origin: status.origin.to_string(),
            written: status.written,
            peers: peers.collect(),
            origins,
            origins_total,
            deletions_settled_to: settled_to(&status),
            filling: filling(sources, &status)?,
            exported,
            replicas: replicas(&status),
        })
    }

    /// Replication and task counters.
    pub fn sync_stats(&self) -> SyncStats {
        let sources = self.sources();
        let status = sources.replica.status().borrow().clone();
        let peers: Vec<PeerProgress> = sources.replica.lags().into_iter().map(progress).collect();
        let count = |is: fn(&PeerProgress) -> bool| peers.iter().filter(|peer| is(peer)).count();
        SyncStats {
            own_id: sources.cluster.identity().id.to_string(),
            origin: status.origin.to_string(),
            written: status.written,
            feed: Feed {
                floor: status.feed.floor,
                past_bytes: status.feed.past_bytes,
                head: status.feed.head,
            },
            counters: counters(status.counters),
            frames_lost: peers.iter().map(|peer| peer.frames_lost).sum(),
            queue: SendQueue {
                messages: peers.iter().map(|peer| peer.queue.messages).sum(),
                ring_bytes: peers.iter().map(|peer| peer.queue.ring_bytes).sum(),
            },
            peers: peers.len(),
            peers_linked: count(|peer| peer.linked),
            peers_eager: count(|peer| peer.linked && !peer.lazy),
            peers_behind: count(|peer| peer.unacknowledged > 0),
            peers_ahead: count(|peer| peer.behind > 0),
            statistics: sources.sync_tasks.statistics(),
            tasks: sources.sync_tasks.counts(),
            watches: sources.watches(),
        }
    }
}

pub(crate) fn counters(counters: Counters) -> BTreeMap<String, u64> {
    counters
        .list()
        .map(|(name, _, count)| (name.to_owned(), count))
        .collect()
}

fn settled_to(status: &Status) -> Option<String> {
    let ms = status.floor.millis();
    (ms > 0).then(|| rfc3339_of_ms(ms))
}

fn filling(sources: &Sources, status: &Status) -> Result<Option<SnapshotProgress>, ReadError> {
    if !status.filling {
        return Ok(None);
    }
    let done = sources.replica.filled_to()?;
    Ok(Some(SnapshotProgress {
        collection: done.as_ref().map(|key| key.collection().to_string()),
        key: done.map(|key| key.name().to_owned()),
    }))
}

/// The roster, unfenced replicas first, then by node name.
fn replicas(status: &Status) -> Vec<ReplicaLine> {
    let lines = status.roster.iter();
    let mut lines: Vec<&RosterLine> = lines.collect();
    lines.sort_by_key(|line| (line.fenced, line.name.clone(), Reverse(line.born)));
    let view = |line: &RosterLine| ReplicaLine {
        replica: line.replica.to_string(),
        node: line.name.to_string(),
        own: line.replica == status.origin.replica,
        fenced: line.fenced,
        absent_ms: line.absent_ms,
    };
    lines.into_iter().map(view).collect()
}

pub(crate) fn trust_name(trust: Trust) -> &'static str {
    match trust {
        Trust::Unknown => "unknown",
        Trust::Full => "full",
        Trust::Fenced => "fenced",
        Trust::Stale => "stale",
        Trust::Foreign => "foreign",
    }
}

/// Each node's progress per origin, and the total number of origins.
fn origins(
    status: &Status,
    lags: &BTreeMap<Origin, OriginLag>,
    own_id: &str,
) -> (Vec<OriginProgress>, usize) {
    let names = names(status, own_id);
    let vectors = status.peers.iter();
    let vectors = vectors.filter_map(|peer| peer.progress.vector.as_deref());
    let mut highest: BTreeMap<Origin, u64> = BTreeMap::new();
    for vector in vectors.chain([&status.vector]) {
        for (origin, set) in vector.iter() {
            let highest = highest.entry(origin).or_default();
            *highest = set.highest().max(*highest);
        }
    }
    let mut all: Vec<(bool, Reverse<Epoch>, Origin)> = highest
        .iter()
        .map(|(origin, highest)| {
            let here = extent_of(status.vector.of(*origin));
            let there = status.peers.iter();
            let mut there = there.filter_map(|peer| extent(peer, status, *origin));
            let all = |extent: Extent| extent.contiguous == *highest;
            (all(here) && there.all(all), Reverse(origin.epoch), *origin)
        })
        .collect();
    all.sort_unstable();
    let listed = all.iter().take(ORIGINS_MAX).map(|(_, _, origin)| {
        let there = status.peers.iter();
        let there =
            there.filter_map(|peer| Some((peer.peer.to_string(), extent(peer, status, *origin)?)));
        let lag = lags.get(origin);
        OriginProgress {
            origin: origin.to_string(),
            node: names.get(&origin.replica).map(|name| (*name).to_owned()),
            here: extent_of(status.vector.of(*origin)),
            lacking: lag.map_or(0, |lag| lag.lacking),
            lacking_ms: lag.map(|lag| duration_ms(lag.lacking_for)),
            peers: there.collect(),
        }
    });
    (listed.collect(), all.len())
}

/// The node of each replica, as far as the peers have reported it.
pub(crate) fn names<'a>(status: &'a Status, own_id: &'a str) -> BTreeMap<ReplicaId, &'a str> {
    let peers = status.peers.iter();
    let mut names: BTreeMap<ReplicaId, &str> = peers
        .filter_map(|peer| Some((peer.progress.origin?.replica, peer.peer.as_str())))
        .collect();
    names.insert(status.origin.replica, own_id);
    names
}

/// A peer's progress for an origin. The peer acknowledges this node's writes immediately, and
/// reports all others once a second.
fn extent(peer: &PeerStatus, status: &Status, origin: Origin) -> Option<Extent> {
    let mut extent = extent_of(peer.progress.vector.as_deref()?.of(origin));
    if origin == status.origin {
        extent.contiguous = extent.contiguous.max(peer.progress.acked);
        extent.highest = extent.highest.max(peer.progress.acked);
    }
    Some(extent)
}

fn progress(lag: PeerLag) -> PeerProgress {
    let PeerLag {
        peer,
        status,
        link,
        silent_for,
        unacknowledged_for,
        behind_for,
    } = lag;
    let known = status.as_ref();
    let linked = match &link {
        Some(link) => link.up,
        None => known.is_some_and(|known| known.linked),
    };
    let origin = known.and_then(|known| known.progress.origin);
    PeerProgress {
        id: peer.to_string(),
        near: known.is_none_or(|known| known.near),
        linked,
        lazy: known.is_some_and(|known| known.lazy),
        since: link.as_ref().map(|link| rfc3339(link.since)),
        heard: known.is_some_and(|known| known.heard),
        silent_ms: silent_for.map(duration_ms),
        caught_up: known.is_some_and(|known| known.caught_up),
        behind: known.map_or(0, |known| known.behind),
        behind_ms: behind_for.map(duration_ms),
        unacknowledged: known.map_or(0, |known| known.unacknowledged),
        unacknowledged_ms: unacknowledged_for.map(duration_ms),
        queue: link
            .as_ref()
            .map_or_else(SendQueue::default, |link| SendQueue {
                messages: link.queued.messages,
                ring_bytes: link.queued.ring_bytes,
            }),
        frames_lost: link.as_ref().map_or(0, |link| link.frames_lost),
        last_error: link.and_then(|link| link.last_error),
        origin: origin.map(|origin| origin.to_string()),
        trust: trust_name(known.map_or(Trust::Unknown, |known| known.trust)).into(),
    }
}

fn extent_of(set: Option<&SeqSet>) -> Extent {
    Extent {
        contiguous: set.map_or(0, SeqSet::contiguous),
        highest: set.map_or(0, SeqSet::highest),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use basic_sync::model::{PeerId, SeqRange, Timestamp, VersionVector};
    use basic_sync::protocol::Progress;
    use basic_sync::storage::state::{Digest, FeedEnds};

    use super::*;

    fn origin(replica: u8, epoch: u64) -> Origin {
        Origin {
            replica: ReplicaId([replica; 16]),
            epoch: Epoch(epoch),
        }
    }

    fn vector(has: &[(Origin, u64, u64)]) -> VersionVector {
        let mut vector = VersionVector::default();
        for (origin, first, last) in has {
            let (first, last) = (*first, *last);
            vector.insert_range(*origin, SeqRange { first, last });
        }
        vector
    }

    fn peer(name: &str, own: Origin, vector: VersionVector, acked: u64) -> PeerStatus {
        PeerStatus {
            peer: PeerId::new(name),
            linked: true,
            near: true,
            lazy: false,
            heard: true,
            behind: 0,
            unacknowledged: 0,
            caught_up: true,
            trust: Trust::Full,
            progress: Progress {
                origin: Some(own),
                vector: Some(Arc::new(vector)),
                acked,
                ..Progress::default()
            },
        }
    }

    fn status(own: Origin, vector: VersionVector, peers: Vec<PeerStatus>) -> Status {
        Status {
            origin: own,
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
    fn origins_with_missing_writes_come_first_and_then_the_newest() {
        let (n1, n2, old, strange) = (origin(1, 7), origin(2, 5), origin(1, 3), origin(9, 4));
        let all = [(n1, 1, 9), (n2, 1, 4), (old, 1, 2), (strange, 1, 1)];
        // Its vector is a second old, but its acknowledgement is current.
        let theirs = [(n1, 1, 6), (n2, 1, 4), (old, 1, 2)];
        let status = status(n1, vector(&all), vec![peer("n2", n2, vector(&theirs), 9)]);
        let (views, total) = origins(&status, &BTreeMap::new(), "n1");
        assert_eq!(total, 4);
        let named: Vec<_> = views
            .iter()
            .map(|view| (view.origin.clone(), view.node.as_deref()))
            .collect();
        assert_eq!(
            named,
            [
                (strange.to_string(), None),
                (n1.to_string(), Some("n1")),
                (n2.to_string(), Some("n2")),
                (old.to_string(), Some("n1")),
            ]
        );
        let nothing = Extent {
            contiguous: 0,
            highest: 0,
        };
        assert_eq!(views[0].peers["n2"], nothing);
        assert_eq!(views[1].peers["n2"], views[1].here);
    }

    #[test]
    fn an_origin_reports_the_number_and_age_of_its_missing_writes() {
        let (n1, n2) = (origin(1, 7), origin(2, 5));
        let theirs = vector(&[(n1, 1, 3), (n2, 1, 9)]);
        let here = vector(&[(n1, 1, 3), (n2, 1, 2)]);
        let status = status(n1, here, vec![peer("n2", n2, theirs, 3)]);
        let lag = OriginLag {
            lacking: 7,
            lacking_for: Duration::from_millis(4_200),
        };
        let (views, _) = origins(&status, &BTreeMap::from([(n2, lag)]), "n1");
        let reported = views.iter();
        let reported = reported.map(|view| (view.node.as_deref(), view.lacking, view.lacking_ms));
        let reported: Vec<_> = reported.collect();
        assert_eq!(
            reported,
            [(Some("n2"), 7, Some(4_200)), (Some("n1"), 0, None)]
        );
    }

    #[test]
    fn active_replicas_come_first_and_each_names_its_node() {
        let line = |replica: u8, name: &str, fenced| RosterLine {
            replica: ReplicaId([replica; 16]),
            name: PeerId::new(name),
            fenced,
            born: Timestamp(u64::from(replica)),
            absent_ms: u64::from(replica),
        };
        let mut status = status(origin(2, 1), VersionVector::default(), Vec::new());
        assert_eq!(settled_to(&status), None);
        status.floor = Timestamp::from_millis(1_000);
        assert_eq!(
            settled_to(&status).as_deref(),
            Some("1970-01-01T00:00:01.000Z")
        );
        status.roster = vec![
            line(1, "n2", true),
            line(2, "n2", false),
            line(3, "n1", false),
        ];
        let views = replicas(&status);
        let reported: Vec<_> = views
            .iter()
            .map(|view| (view.node.as_str(), view.own, view.fenced, view.absent_ms))
            .collect();
        assert_eq!(
            reported,
            [
                ("n1", false, false, 3),
                ("n2", true, false, 2),
                ("n2", false, true, 1)
            ]
        );
    }

    #[test]
    fn a_gap_is_shown_and_the_list_is_bounded() {
        let own = origin(1, 1);
        let many: Vec<_> = (2..1000).map(|epoch| (origin(1, epoch), 1, 1)).collect();
        let gap = [(own, 1, 2), (own, 5, 6)];
        let status = status(own, vector(&[&many[..], &gap].concat()), Vec::new());
        let (views, total) = origins(&status, &BTreeMap::new(), "n1");
        assert_eq!((views.len(), total), (ORIGINS_MAX, 999));
        let here = Extent {
            contiguous: 2,
            highest: 6,
        };
        assert_eq!((&views[0].origin, views[0].here), (&own.to_string(), here));
    }
}
