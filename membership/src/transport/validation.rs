//! All checks on incoming frames, without IO.
//!
//! A frame, its source and the time produce a [`Verdict`]. Checks are ordered by cost and by what
//! they prove: the frame is encrypted with an installed key, is not a replay, is addressed to this
//! node and cluster, uses its sender's own address, and follows the protocol. Validation also
//! records what an authenticated frame shows: the sender's liveness, keys and clock, its version of
//! this node's state, that this node is reachable, and whether another process uses this node's id.
//! All tables are bounded, and only authenticated frames reach them.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use chitchat::{ChitchatId, ChitchatMessage, Deserializable};
use tokio::time::Instant;

use super::addresses::{AddressTable, Source};
use super::clocks::ClockTable;
use super::inspect::{self, Inspected, Refusal};
use super::keyring::{KeyId, Keyring};
use super::replay::{Admission, ReplayTable};
use super::sealed::{self, Envelope, FrameKind, OpenError, Opened, PeerKeys};
use crate::clock::ClockOffset;
use crate::diagnostics::journal::Refused;
use crate::diagnostics::{IdentityConflict, RejectReason};
use crate::heartbeat::{Excluded, HeartbeatTable, Moment};
use crate::identity::Incarnation;
use crate::name::{ClusterName, NodeId};

/// The sender of an authenticated frame, and how to respond to it.
#[derive(Debug, Clone)]
pub(crate) struct Sender {
    pub(crate) node: NodeId,
    /// How the frame arrived.
    pub(crate) source: Source,
    /// Its authenticated, advertised peer address.
    pub(crate) address: SocketAddr,
    pub(crate) keys: PeerKeys,
}

/// A message that passed every check.
pub(crate) struct Accepted {
    pub(crate) sender: Sender,
    pub(crate) message: ChitchatMessage,
    /// Whether this is another node's SYN, which starts an exchange.
    pub(crate) begins_exchange: bool,
    /// The number of digest entries removed because the member table is full.
    pub(crate) overflow: usize,
    /// The number of digest entries removed for implausible heartbeats.
    pub(crate) implausible: usize,
}

/// The result of validating a frame.
pub(crate) enum Verdict {
    Accepted(Accepted),
    /// The frame is this node's own.
    Ignored,
    Refused(Refused),
    /// Rejected because of a cluster mismatch. `notify` is the sender, if it is due to be notified.
    OtherCluster {
        refused: Refused,
        notify: Option<Sender>,
    },
}

/// Validation state: what is known about each sender, and what they know about this node.
pub(crate) struct Validator {
    cluster: ClusterName,
    keyring: Keyring,
    node: NodeId,
    own: ChitchatId,
    replays: ReplayTable,
    heartbeats: HeartbeatTable,
    /// The newest version of this node's state that each peer says it holds.
    confirmed: HashMap<NodeId, u64>,
    /// When an authenticated datagram last arrived from each source address.
    heard: HashMap<SocketAddr, Instant>,
    addresses: AddressTable,
    clocks: ClockTable,
    /// When another node last began an exchange.
    inbound: Option<Instant>,
    /// When each agent of another cluster was last notified of the mismatch.
    notified: HashMap<SocketAddr, Instant>,
    duplicate: Option<Duplicate>,
    #[cfg(test)]
    inspection_off: bool,
}

/// A process that uses this node's id and mentions its current incarnation. Replayed frames from an
/// earlier incarnation cannot do that.
struct Duplicate {
    /// The most recently heard of the conflicting processes.
    conflict: IdentityConflict,
    /// The highest incarnation that any of them had.
    latest: Incarnation,
    first: Instant,
    last: Instant,
}

impl Validator {
    pub(crate) fn new(
        cluster: ClusterName,
        keyring: Keyring,
        node: NodeId,
        own: ChitchatId,
        heartbeats: HeartbeatTable,
    ) -> Validator {
        Validator {
            cluster,
            keyring,
            node,
            own,
            replays: ReplayTable::default(),
            heartbeats,
            confirmed: HashMap::new(),
            heard: HashMap::new(),
            addresses: AddressTable::default(),
            clocks: ClockTable::default(),
            inbound: None,
            notified: HashMap::new(),
            duplicate: None,
            #[cfg(test)]
            inspection_off: false,
        }
    }

    /// Switches to a new incarnation, for which no peer holds state yet. State about peers is kept.
    pub(crate) fn renew(&mut self, own: ChitchatId) {
        self.own = own;
        self.confirmed.clear();
        self.heartbeats.own_version = 0;
    }

    /// This node's current chitchat id.
    pub(crate) fn own(&self) -> &ChitchatId {
        &self.own
    }

    /// Examines a frame.
    pub(crate) fn examine(&mut self, source: Source, frame: &[u8], now: Moment) -> Verdict {
        let from = source.address();
        let refused = |reason| Refused::by(from, reason);
        let opened = match sealed::open(&self.keyring, frame) {
            Ok(opened) => opened,
            Err(error) => return Verdict::Refused(refused(reason_of(error))),
        };
        let Opened {
            envelope,
            keys,
            body,
        } = opened;
        let refused = |reason| refused(reason).sent_by(&envelope.sender);
        let ours = envelope.sender == self.node && envelope.cluster == self.cluster;
        if ours && envelope.incarnation.0 == self.own.generation_id {
            // Our own address among the seeds, or an echo.
            return Verdict::Ignored;
        }
        match self.replays.admit(&envelope) {
            Admission::Fresh => {}
            Admission::Repeated => return Verdict::Refused(refused(RejectReason::Replayed)),
            Admission::FormerLife => {
                return Verdict::Refused(refused(RejectReason::FormerLife));
            }
        }
        if envelope
            .recipient
            .as_ref()
            .is_some_and(|recipient| *recipient != self.node)
        {
            return Verdict::Refused(refused(RejectReason::Misaddressed));
        }
        let faulty = |refusal| refused(RejectReason::Faulty).because(refusal);
        if !inspect::is_possible_address(envelope.address) {
            return Verdict::Refused(faulty(Refusal::ImpossibleMember));
        }
        let sender = Sender {
            node: envelope.sender.clone(),
            source,
            address: envelope.address,
            keys,
        };
        if envelope.cluster != self.cluster {
            let due = envelope.kind == FrameKind::Gossip
                && record_if_due(&mut self.notified, from, now.instant);
            return Verdict::OtherCluster {
                refused: refused(RejectReason::OtherCluster).of_cluster(&envelope.cluster),
                notify: due.then_some(sender),
            };
        }
        if !self.record_sender(&sender, now.instant) {
            let taken = refused(RejectReason::AddressTaken);
            return Verdict::Refused(taken.because(sender.address));
        }
        if !ours {
            self.clocks.record(&sender.node, envelope.clock_ms, now);
        }
        let (body, left_out) = match self.inspect(&envelope, from, body, now) {
            Ok(inspected) => inspected,
            Err(refusal) => return Verdict::Refused(faulty(refusal)),
        };
        let Ok(message) = ChitchatMessage::deserialize(&mut body.as_slice()) else {
            return Verdict::Refused(faulty(Refusal::Malformed));
        };
        let begins_exchange = !ours && matches!(message, ChitchatMessage::Syn { .. });
        if begins_exchange {
            self.inbound = Some(now.instant);
        }
        Verdict::Accepted(Accepted {
            sender,
            message,
            begins_exchange,
            overflow: left_out.overflow.len(),
            implausible: left_out.implausible.len(),
        })
    }

    /// The keys that the agent at `address` can decrypt with, in order of preference. `None` if it
    /// was not heard from recently.
    pub(crate) fn keys_at(&self, address: SocketAddr, now: Instant) -> Option<[KeyId; 2]> {
        let keys = self.addresses.keys(address, now)?;
        Some(keys.best_first())
    }

    /// A member's clock minus ours, once enough frames have arrived directly from it.
    pub(crate) fn clock_offset(&self, node: &NodeId) -> Option<ClockOffset> {
        self.clocks.offset(node)
    }

    /// The median of the clocks of this node and the `live` ones, minus ours.
    pub(crate) fn clock_offset_median(
        &self,
        live: impl Fn(&NodeId) -> bool,
    ) -> Option<ClockOffset> {
        self.clocks.median_offset(live)
    }

    /// Time since another node last initiated an exchange, by datagram or connection. Only that
    /// proves that this node's advertised address is reachable.
    pub(crate) fn last_inbound(&self, now: Instant) -> Option<Duration> {
        Some(now.saturating_duration_since(self.inbound?))
    }

    /// The members' heartbeat table.
    pub(crate) fn heartbeats(&self) -> &HeartbeatTable {
        &self.heartbeats
    }

    /// Forgets the members that chitchat has forgotten.
    pub(crate) fn retain_members(&mut self, known: impl Fn(&ChitchatId) -> bool, now: Instant) {
        self.heartbeats.retain(known, now);
        let ids = self.heartbeats.node_ids();
        self.confirmed.retain(|id, _| ids.contains(id.as_str()));
        self.clocks.retain(|id| ids.contains(id.as_str()));
    }

    /// The newest version of this node's state that `peer` is known to hold.
    pub(crate) fn confirmed(&self, peer: &NodeId) -> u64 {
        self.confirmed.get(peer).copied().unwrap_or(0)
    }

    /// The newest version of this node's state that any peer claims to hold.
    pub(crate) fn newest_claim(&self) -> u64 {
        self.confirmed.values().copied().max().unwrap_or(0)
    }

    /// Whether an authenticated frame ever came from this address, or from a node that advertises it.
    pub(crate) fn heard_from(&self, address: SocketAddr) -> bool {
        self.heard.contains_key(&address) || self.addresses.knows(address)
    }

    /// Another live process with this node's id, if one was heard from recently.
    pub(crate) fn duplicate(&self, now: Instant) -> Option<IdentityConflict> {
        let duplicate = self.duplicate.as_ref()?;
        let lasting =
            duplicate.last.saturating_duration_since(duplicate.first) >= CONFLICT_DURATION_MIN;
        (lasting && !duplicate.is_silent(now)).then(|| duplicate.conflict.clone())
    }

    /// A later, dead incarnation of this node that peers remember while none of them knows the
    /// current one. They reject all of its frames as replays. This happens after the data directory
    /// is lost and the clock goes back.
    pub(crate) fn superseded_by(&self, now: Instant) -> Option<Incarnation> {
        if !self.confirmed.is_empty() {
            return None;
        }
        self.heartbeats.dead_later_incarnation(&self.own, now)
    }

    /// A later incarnation of this node's id that belonged to another process, now gone. Peers that
    /// saw that incarnation first reject this one as a replay.
    pub(crate) fn outlived(&self, now: Instant) -> Option<Incarnation> {
        let duplicate = (self.duplicate.as_ref()).filter(|duplicate| duplicate.is_silent(now))?;
        let own = Incarnation(self.own.generation_id);
        (duplicate.latest > own).then_some(duplicate.latest)
    }

    /// Records this node's latest state version, the highest that a peer can legitimately hold.
    pub(crate) fn record_own_version(&mut self, version: u64) {
        self.heartbeats.own_version = version;
    }

    /// Enables or disables the validation of authenticated messages before they reach chitchat.
    #[cfg(test)]
    pub(crate) fn set_inspection(&mut self, on: bool) {
        self.inspection_off = !on;
    }

    /// Records a frame from a member. Returns false and records nothing if its advertised address
    /// belongs to another node. A process with this node's id may also share its address; that is
    /// reported to the operator as an identity conflict.
    fn record_sender(&mut self, sender: &Sender, now: Instant) -> bool {
        if sender.node != self.node {
            let Sender {
                node,
                source,
                address,
                keys,
            } = sender;
            let heartbeats = &self.heartbeats;
            let lives = |holder: &NodeId, heard: Instant| {
                now.saturating_duration_since(heard) < heartbeats.silence_max()
                    || heartbeats.beats(holder, *address, now)
            };
            if *address == self.own.gossip_advertise_addr
                || !(self.addresses).claim(*address, node, *source, *keys, now, lives)
            {
                return false;
            }
        }
        if let Source::Datagram(from) = sender.source {
            record(&mut self.heard, from, now);
        }
        true
    }

    /// Validates a message and returns the part that may be passed to chitchat.
    fn inspect(
        &mut self,
        envelope: &Envelope,
        from: SocketAddr,
        body: Vec<u8>,
        now: Moment,
    ) -> Result<(Vec<u8>, Excluded), Refusal> {
        #[cfg(test)]
        if self.inspection_off {
            return Ok((body, Excluded::default()));
        }
        if envelope.kind != FrameKind::Gossip {
            return Err(Refusal::Malformed);
        }
        let message = inspect::inspect(&body, &self.cluster)?;
        let left_out = self.heartbeats.admit(&message, &self.own, now)?;
        self.record_confirmation(envelope, from, &message, now);
        let ranges = [&left_out.overflow[..], &left_out.implausible].concat();
        if ranges.is_empty() {
            return Ok((body, left_out));
        }
        Ok((inspect::without(&body, &message.digest, &ranges), left_out))
    }

    /// Records the digest entry for this node's current incarnation, if there is one.
    fn record_confirmation(
        &mut self,
        envelope: &Envelope,
        from: SocketAddr,
        message: &Inspected,
        now: Moment,
    ) {
        let about_us = message.digest.iter().find(|entry| entry.member == self.own);
        let Some(about_us) = about_us else { return };
        let sender = &envelope.sender;
        if *sender == self.node {
            self.record_duplicate(envelope.incarnation, from, now);
            return;
        }
        if self.confirmed.len() < inspect::MEMBERS_MAX || self.confirmed.contains_key(sender) {
            let version = self.confirmed.entry(sender.clone()).or_default();
            *version = about_us.max_version.max(*version);
        }
    }

    fn record_duplicate(&mut self, incarnation: Incarnation, from: SocketAddr, now: Moment) {
        // Several processes may alternate, or one may restart repeatedly.
        let known = (self.duplicate.as_ref()).filter(|duplicate| !duplicate.is_silent(now.instant));
        let first = known.map_or(now.instant, |duplicate| duplicate.first);
        let latest = known.map_or(incarnation, |duplicate| duplicate.latest.max(incarnation));
        let conflict = IdentityConflict {
            incarnation,
            address: from,
            last: now.wall,
        };
        self.duplicate = Some(Duplicate {
            conflict,
            latest,
            first,
            last: now.instant,
        });
    }
}

impl Duplicate {
    fn is_silent(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.last) >= CONFLICT_TTL
    }
}

const ADDRESSES_MAX: usize = 1024;
/// Minimum interval between cluster-mismatch notices to one agent.
const NOTICE_INTERVAL: Duration = Duration::from_secs(5);
/// How long frames from a conflicting process must keep arriving before it is reported.
const CONFLICT_DURATION_MIN: Duration = Duration::from_secs(2);
const CONFLICT_TTL: Duration = Duration::from_secs(30);

fn reason_of(error: OpenError) -> RejectReason {
    match error {
        OpenError::NotGossip | OpenError::Version(_) => RejectReason::NotGossip,
        OpenError::UnknownKey(_) => RejectReason::OtherSecret,
        OpenError::Forged => RejectReason::Forged,
        OpenError::Envelope => RejectReason::Faulty,
    }
}

/// Records the time for an address, evicting the oldest entry if the table is full.
fn record(table: &mut HashMap<SocketAddr, Instant>, address: SocketAddr, now: Instant) {
    if !table.contains_key(&address) && table.len() >= ADDRESSES_MAX {
        let oldest = table
            .iter()
            .min_by_key(|(_, at)| **at)
            .map(|(address, _)| *address);
        oldest.map(|address| table.remove(&address));
    }
    table.insert(address, now);
}

/// Records the time and returns true, unless the last record is within the notice interval.
fn record_if_due(
    table: &mut HashMap<SocketAddr, Instant>,
    address: SocketAddr,
    now: Instant,
) -> bool {
    let last = table.get(&address);
    let due = last.is_none_or(|at| now.saturating_duration_since(*at) >= NOTICE_INTERVAL);
    if due {
        record(table, address, now);
    }
    due
}

#[cfg(test)]
mod tests;
