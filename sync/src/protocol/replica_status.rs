//! Replica status: which peers are trusted, which side joins the other, and which were absent too
//! long.
//!
//! A peer is trusted if it is in the [roster](super::stability), is not fenced, and has every write
//! in the horizon. Any other peer could resurrect data whose tombstones were garbage-collected. A
//! replica that learns it is untrusted (fenced, or behind its cluster's horizon) starts a new
//! epoch, drops its claims and installs a snapshot.
//!
//! **Joining.** Two replicas that do not know each other admit each other if neither can hold a
//! write whose tombstone the other has collected: all replicas of one side were created after the
//! other's low watermark. Otherwise one bootstraps from the other: the one with no history or no
//! peers, or the younger if both are alone. Two clusters that both have history exchange nothing
//! until an operator decides. Members learn of admitted replicas from each other's rosters.
//! Admission is not atomic: a replica that admitted a peer which can no longer reciprocate
//! bootstraps from that peer.
//!
//! Peers' status messages produce trust decisions and snapshot requests. Two old copies may each
//! lack what the other has collected; in that case neither yields.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::bootstrap::is_possible;
use super::peers::Peer;
use super::stability::Stability;
use super::{Message, Now, Output, Replica};
use crate::model::{Origin, PeerId, ReplicaId, Timestamp, VersionVector};
use crate::storage::{Fill, RosterLine};

/// The most replicas in the roster; beyond it none is admitted. Fenced ones are reclaimed (`reclaim.rs`).
pub const ROSTER_MAX: usize = 4096;

/// The status that a replica reports to its peers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Standing {
    /// The origin under which it writes now.
    pub origin: Origin,
    /// Its version vector.
    pub vector: VersionVector,
    /// Its wall clock, in milliseconds since 1970.
    pub wall_ms: u64,
    /// Its low watermark: it will make no write with a timestamp at or below this.
    pub floor: Timestamp,
    /// The writes that all replicas had at its last garbage collection.
    pub horizon: VersionVector,
    /// Whether its data may be accepted; `false` while it must install a snapshot to become trusted.
    pub sound: bool,
    /// Requests the receiver's status. The sender accepts no data from the receiver until it has that.
    pub asks: bool,
    /// The replicas that it knows of. Absence times are local to each replica and are not shared.
    pub roster: Vec<RosterLine>,
}

impl Standing {
    /// Whether its roster lists a replica.
    fn knows(&self, replica: ReplicaId) -> bool {
        self.roster.iter().any(|line| line.replica == replica)
    }
}

/// The retained part of a peer's status.
#[derive(Clone, Debug)]
pub(super) struct LastStatus {
    pub(super) replica: ReplicaId,
    pub(super) vector: Arc<VersionVector>,
    /// How far its wall clock was ahead of this replica's.
    pub(super) ahead_ms: i64,
    pub(super) floor: Timestamp,
    pub(super) horizon: VersionVector,
    pub(super) sound: bool,
    pub(super) fenced: BTreeSet<ReplicaId>,
    /// The replicas that it has not fenced; kept only while slots are reclaimed.
    pub(super) members: Option<BTreeSet<ReplicaId>>,
}

/// Whether a peer's data is accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Trust {
    /// It has not reported its status yet.
    #[default]
    Unknown,
    /// All its data is accepted.
    Full,
    /// It was fenced while absent, or must finish installing a snapshot.
    Fenced,
    /// It lacks writes that all replicas had at the last garbage collection.
    Stale,
    /// It belongs to a cluster with a separate history.
    Foreign,
}

impl Stability {
    /// Whether none of these replicas can hold a write whose tombstone was garbage-collected here.
    fn are_fit(&self, reported: &[RosterLine]) -> bool {
        let fit = |line: &RosterLine| {
            self.roster.contains_key(&line.replica) || line.fenced || line.born > self.floor
        };
        reported.iter().all(fit)
    }

    /// Merges a peer's roster.
    ///
    /// A replica that a member has admitted is admitted here regardless of its creation time. It
    /// was created after everything that the member had garbage-collected, and this replica
    /// collects nothing beyond the low watermark that the member reported with this roster.
    pub(super) fn learn(&mut self, reported: &[RosterLine]) {
        let cutoff = self.cutoff();
        for line in reported {
            let has_capacity = self.roster.len() < ROSTER_MAX;
            match self.roster.get_mut(&line.replica) {
                Some(known) if line.fenced && !known.fenced => {
                    known.fenced = true;
                    self.dirty = true;
                }
                Some(_) => {}
                None if has_capacity && !cutoff.excludes(line, self.floor) => {
                    self.admit(line.clone());
                }
                None => {}
            }
        }
    }

    /// Adds a replica to the roster. Older replicas of the same node are fenced, because their disk is gone.
    pub(super) fn admit(&mut self, line: RosterLine) {
        let replica = line.replica;
        if !line.fenced {
            let same = |other: &&mut RosterLine| other.name == line.name && !other.fenced;
            for before in self.roster.values_mut().filter(same) {
                before.fenced |= before.born < line.born;
            }
        }
        let line = RosterLine {
            absent_ms: 0,
            ..line
        };
        self.roster.insert(replica, line);
        self.dirty = true;
        self.broadcast_due = true;
    }
}

impl Replica {
    /// This replica's status message. `asks` requests the receiver's status in return.
    fn status_message(&self, now: Now, asks: bool) -> Message {
        Message::Standing(Box::new(Standing {
            origin: self.header.origin,
            vector: self.vector.clone(),
            wall_ms: now.wall_ms,
            floor: self.settled.floor,
            horizon: self.settled.horizon.clone(),
            sound: self.settled.is_sound(),
            asks,
            roster: self.settled.roster.values().cloned().collect(),
        }))
    }

    pub(super) fn on_status(&mut self, now: Now, peer: PeerId, reported: Standing) {
        let own = self.header.origin.replica;
        let replica = reported.origin.replica;
        let trusted = self.trust(&peer) == Trust::Full;
        let knows_us = reported.knows(own);
        let mut foreign = false;
        if replica != own {
            let none = Timestamp::default();
            let both_have_a_past = self.settled.floor > none && reported.floor > none;
            let strangers = !knows_us && both_have_a_past;
            let fit = self.settled.are_fit(&reported.roster) && self.are_fit_for(&reported);
            if self.settled.roster.contains_key(&replica) {
                if !self.settled.is_fenced(replica) {
                    self.settled.learn(&reported.roster);
                    // The peer was admitted here, but garbage-collected before it could admit this
                    // replica. It now admits only replicas that install its snapshot.
                    if !knows_us && reported.sound && self.is_late_for(&reported) {
                        self.require_bootstrap(now);
                    }
                }
            } else if fit && !strangers {
                self.settled.learn(&reported.roster);
            } else if self.joins_peer(&reported) {
                if reported.sound {
                    // No other replica ever had the writes that this one garbage-collected alone.
                    self.settled.horizon = VersionVector::default();
                    self.check_all_horizons();
                    self.require_bootstrap(now);
                }
            } else {
                foreign = !knows_us || self.settled.reclaims();
            }
            let gave_us_up = reported
                .roster
                .iter()
                .any(|line| line.replica == own && line.fenced);
            if gave_us_up && reported.sound && self.accepts_fencing(&reported) {
                self.begin_replica(now, &reported.roster);
            }
            if let Some(line) = self.settled.roster.get_mut(&replica) {
                line.absent_ms = 0;
            }
        }
        let fenced = reported.roster.iter().filter(|line| line.fenced);
        let fenced = fenced.map(|line| line.replica).collect();
        let vector = Arc::new(reported.vector.clone());
        let last_status = LastStatus {
            replica,
            vector,
            ahead_ms: reported.wall_ms.wrapping_sub(now.wall_ms).cast_signed(),
            floor: reported.floor,
            horizon: reported.horizon,
            sound: reported.sound,
            fenced,
            members: self.settled.reclaims().then(|| {
                reported
                    .roster
                    .iter()
                    .filter(|line| !line.fenced)
                    .map(|line| line.replica)
                    .collect()
            }),
        };
        // The horizon of a cluster that this replica never belonged to does not make it stale.
        let stale = knows_us && last_status.sound && !self.vector.covers(&last_status.horizon);
        if let Some(known) = self.peers.get_mut(&peer) {
            known.foreign = foreign;
            known.last_status = Some(last_status);
        }
        self.on_vector(now, peer.clone(), reported.origin, reported.vector);
        // If each is stale relative to the other, neither yields, and an operator must decide.
        let mutual = self.trust(&peer) == Trust::Stale;
        if stale && !mutual && !foreign {
            self.require_bootstrap(now);
        }
        self.persist_peer_watermark(now);
        if !trusted && self.trust(&peer) == Trust::Full {
            // The peer has ignored or forgotten any census that was sent earlier.
            self.resend_census(&peer);
        }
        if !self.settled.is_sound() && !foreign {
            self.begin_pull(now, &peer);
        }
        if reported.asks {
            self.send_status(now, &peer);
        }
    }

    /// Whether a peer can admit all members of this replica's roster.
    fn are_fit_for(&self, reported: &Standing) -> bool {
        let mut members = self.settled.members();
        members.all(|line| line.born > reported.floor || reported.knows(line.replica))
    }

    /// Whether a peer can no longer admit the members that it does not know, and those are fewer than its own members.
    ///
    /// Otherwise the peer yields or an operator decides. The two sides never both yield, and a
    /// larger group never yields to a single replica.
    fn is_late_for(&self, reported: &Standing) -> bool {
        let members = self.settled.members();
        let unknown = members.filter(|line| !reported.knows(line.replica)).count();
        let theirs = reported.roster.iter().filter(|line| !line.fenced).count();
        let stale = !reported.vector.covers(&self.settled.horizon);
        !self.are_fit_for(reported) && unknown < theirs && !stale
    }

    /// Whether this replica accepts being fenced by a peer. If each has fenced the other, the one
    /// with fewer members yields, or the younger on a tie.
    fn accepts_fencing(&self, reported: &Standing) -> bool {
        let replica = reported.origin.replica;
        if !self.settled.is_fenced(replica) && !self.settled.may_have_forgotten(replica) {
            return true;
        }
        let age = |roster: &[RosterLine], of: ReplicaId| {
            let line = roster.iter().find(|line| line.replica == of);
            line.map(|line| (line.born, line.replica))
        };
        let members = |roster: &[RosterLine]| roster.iter().filter(|line| !line.fenced).count();
        let own = self.header.origin.replica;
        let roster: Vec<RosterLine> = self.settled.roster.values().cloned().collect();
        let ours = (members(&roster), std::cmp::Reverse(age(&roster, own)));
        let theirs = (
            members(&reported.roster),
            std::cmp::Reverse(age(&reported.roster, replica)),
        );
        ours < theirs
    }

    /// Whether this replica joins the peer's cluster rather than the reverse. A replica joins if it
    /// has no history or is alone. If both are alone, the younger joins.
    fn joins_peer(&self, reported: &Standing) -> bool {
        if self.settled.floor == Timestamp::default() {
            return true;
        }
        // The other may be a forgotten replica, whose roster is long out of date.
        if self.settled.reclaims() {
            return false;
        }
        let age = |line: &RosterLine| (line.born, line.replica);
        let own: Vec<_> = self.settled.members().map(age).collect();
        let others = reported.roster.iter().filter(|line| !line.fenced);
        let others: Vec<_> = others.map(age).collect();
        own.len() == 1 && (others.len() > 1 || others < own)
    }

    /// Whether a peer's data is accepted.
    pub(super) fn trust(&self, peer: &PeerId) -> Trust {
        let known = self.peers.get(peer);
        known.map_or(Trust::Unknown, |known| self.trust_in(known))
    }

    pub(super) fn trust_in(&self, known: &Peer) -> Trust {
        let Some(last_status) = &known.last_status else {
            return Trust::Unknown;
        };
        let own = self.header.origin.replica;
        let is_member =
            last_status.replica == own || self.settled.roster.contains_key(&last_status.replica);
        if known.foreign || !is_member {
            return Trust::Foreign;
        }
        if !last_status.sound || self.settled.is_fenced(last_status.replica) {
            return Trust::Fenced;
        }
        match known.has_horizon {
            true => Trust::Full,
            false => Trust::Stale,
        }
    }

    /// Rechecks whether a peer covers the horizon, after its vector or the horizon has changed.
    pub(super) fn check_horizon(&mut self, peer: &PeerId) {
        if let Some(known) = self.peers.get_mut(peer) {
            let has = known.vector.as_deref();
            known.has_horizon = has.is_some_and(|has| has.covers(&self.settled.horizon));
        }
    }

    /// Rechecks all peers after the horizon has changed.
    pub(super) fn check_all_horizons(&mut self) {
        let peers: Vec<PeerId> = self.peers.keys().cloned().collect();
        for peer in peers {
            self.check_horizon(&peer);
        }
    }

    /// Fences the replicas of a node. This replica never fences itself; it learns of its node's removal from its peers.
    pub(super) fn give_up(&mut self, node: &PeerId) {
        let own = self.header.origin.replica;
        for line in self.settled.roster.values_mut() {
            if line.name == *node && !line.fenced && line.replica != own {
                line.fenced = true;
                self.settled.dirty = true;
                self.settled.broadcast_due = true;
                self.counters.fencings += 1;
            }
        }
    }

    /// The low watermark that local writes must exceed.
    ///
    /// An untrusted replica's own history does not count while it installs a snapshot. Its peers have garbage-collected
    /// up to their own watermarks, which it adopts only at the end, so those apply too.
    pub(super) fn watermark_for_writes(&self, now: Now) -> Timestamp {
        let own = self.settled.floor;
        if self.settled.is_sound() {
            return own;
        }
        let peers = self.peers.values().filter(|known| !known.foreign);
        let floors = peers.filter_map(|known| {
            known
                .last_status
                .as_ref()
                .map(|last_status| last_status.floor)
        });
        floors
            .filter(|floor| is_possible(*floor, now))
            .fold(own.max(self.settled.heard), Timestamp::max)
    }

    /// Persists the highest low watermark reported by peers, for as long as the bootstrap needs it.
    fn persist_peer_watermark(&mut self, now: Now) {
        let heard = match self.settled.is_sound() {
            true => Timestamp::default(),
            false => self.watermark_for_writes(now),
        };
        if heard != self.settled.heard {
            self.settled.heard = heard;
            self.settled.dirty = true;
        }
    }

    /// Marks this replica as untrusted until it has installed a snapshot.
    ///
    /// It claims no writes in the meantime. Some of its writes will be quarantined, and those, or
    /// the writes that they superseded, may still arrive from other replicas.
    fn require_bootstrap(&mut self, now: Now) {
        if self.settled.is_sound() {
            self.begin_epoch(now);
            let had = std::mem::take(&mut self.vector);
            self.dirty.extend(had.iter().map(|(origin, _)| origin));
            self.peers.values_mut().for_each(|known| known.lacks = None);
            self.settled.fill = Some(Fill {
                needed: true,
                ..Fill::default()
            });
            self.settled.dirty = true;
            self.settled.broadcast_due = true;
            self.pulling = None;
            self.serving.clear();
            self.snapshots.clear();
            self.discard_census();
        }
    }

    /// Continues under a new replica id, after the old one was fenced.
    fn begin_replica(&mut self, now: Now, roster: &[RosterLine]) {
        let (high, low) = (self.random.next(), self.random.next());
        let replica = u128::from(high) << 64 | u128::from(low);
        self.header.origin.replica = ReplicaId(replica.to_be_bytes());
        self.begin_epoch(now);
        // Adopt the roster of the cluster that fenced the old identity. That cluster has not fenced
        // the replicas that the old identity had.
        self.settled.roster.clear();
        self.settled.learn(roster);
        self.enter_roster(now);
        // Any snapshot in progress belonged to the old identity.
        self.settled.fill = None;
        self.require_bootstrap(now);
        self.counters.fenced += 1;
    }

    /// Adds this replica to its own roster if it is missing, as in a new store or after a failed commit.
    pub(super) fn ensure_in_roster(&mut self, now: Now) {
        if !self
            .settled
            .roster
            .contains_key(&self.header.origin.replica)
        {
            self.enter_roster(now);
        }
    }

    /// Puts this replica into its own roster.
    pub(super) fn enter_roster(&mut self, now: Now) {
        let replica = self.header.origin.replica;
        let wrote = self
            .vector
            .iter()
            .any(|(origin, _)| origin.replica == replica);
        let born = match wrote {
            // The store predates rosters, so nothing has been garbage-collected yet.
            true => Timestamp(1),
            false => Timestamp::from_millis(now.wall_ms).max(self.clock.last().successor()),
        };
        self.settled.admit(RosterLine {
            replica,
            name: self.config.name.clone(),
            fenced: false,
            born,
            absent_ms: 0,
        });
    }

    pub(super) fn send_status(&mut self, now: Now, peer: &PeerId) {
        let Some(known) = self.peers.get_mut(peer) else {
            return;
        };
        known.status_sent_at = Some(now.elapsed);
        // The peer's status may have been lost, or have arrived before the link was up on this side.
        let asks = known.last_status.is_none();
        let status = self.status_message(now, asks);
        self.messages.push(Output::Send(peer.clone(), status));
    }

    /// Sends this replica's status to all linked peers.
    pub(super) fn broadcast_status(&mut self, now: Now) {
        for known in self.peers.values_mut().filter(|known| known.linked) {
            known.status_sent_at = Some(now.elapsed);
        }
        let status = self.status_message(now, false);
        self.messages.push(Output::Broadcast(status));
    }

    /// Resends the status to the peer that has gone longest without it, in case a broadcast was lost.
    pub(super) fn resend_status(&mut self, now: Now) {
        let linked = self.peers.iter().filter(|(_, known)| known.linked);
        let longest = linked.min_by_key(|(_, known)| known.status_sent_at);
        if let Some(peer) = longest.map(|(peer, _)| peer.clone()) {
            self.send_status(now, &peer);
            self.resend_census(&peer);
        }
    }

    /// Requests the status of linked peers that have not reported one, in case the request or response was lost.
    pub(super) fn request_statuses(&mut self, now: Now) {
        let silent = |(_, known): &(&PeerId, &Peer)| known.linked && known.last_status.is_none();
        let silent = self.peers.iter().filter(silent);
        let silent: Vec<PeerId> = silent.map(|(peer, _)| peer.clone()).collect();
        for peer in silent {
            self.send_status(now, &peer);
        }
    }
}

/// The first inputs from a peer with a new replica.
#[cfg(test)]
pub(super) fn greeting(peer: &str, replica: ReplicaId, now: Now) -> Vec<super::Input> {
    let origin = Origin {
        replica,
        epoch: crate::model::Epoch(1),
    };
    let line = RosterLine {
        replica,
        name: PeerId::new(peer),
        fenced: false,
        born: Timestamp::from_millis(now.wall_ms),
        absent_ms: 0,
    };
    let status = Message::Standing(Box::new(Standing {
        origin,
        vector: VersionVector::default(),
        wall_ms: now.wall_ms,
        floor: Timestamp::default(),
        horizon: VersionVector::default(),
        sound: true,
        asks: false,
        roster: vec![line],
    }));
    let peer = PeerId::new(peer);
    vec![
        super::Input::LinkUp(peer.clone()),
        super::Input::Message(peer, status),
    ]
}
