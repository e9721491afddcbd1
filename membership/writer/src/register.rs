//! The record as a compare-and-swap register on Raft. No IO: messages and time go in, and
//! [`Register::flush`] returns what to send.
//!
//! Every node, voter or not, sends all others the newest state that it knows and the change that it
//! wants. So proposals need no retries, and a node that does not vote needs no log.
//!
//! The stored state, `writer.json`, has `format` 1, the voter's `id`, the newest `known` record with its voters,
//! and the Raft `log`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::{Duration, Instant};

use protobuf::Message as _;
use raft::eraftpb::{self, ConfChange, ConfChangeType, Entry, EntryType, MessageType};
use raft::{RawNode, SnapshotStatus, StateRole};
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use crate::contact::{Beat, Contacts};
use crate::log::{Log, json};
use crate::quorum::Quorum;
use crate::record::{Agreed, Group, Node, Record, Version};
use crate::voters::{Candidate, Step, next_step};

/// The interval at which [`Register::tick`] must be called.
pub const TICK: Duration = Duration::from_millis(100);
/// Raft's election timeout lies between one and two times this.
const ELECTION_TICKS: usize = 8;
const HEARTBEAT_TICKS: usize = 2;
/// A proposal that has not taken effect is submitted again, by every voter that receives it.
const RESUBMIT_TICKS: usize = 5;
/// How long the only voter waits for absent peers after its start.
const LISTENING_TICKS: usize = 15;
/// A peer that is silent for this long counts as disconnected.
pub(crate) const SILENCE_MAX: Duration = Duration::from_millis(1500);
/// A tick that is this late shows that this node was paused. Its peers then get as long to be heard again.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The version of the stored state.
const FORMAT: u32 = 1;

/// The other nodes, according to membership.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Members {
    /// The nodes that are running or have failed.
    pub expected: BTreeSet<String>,
    /// The nodes that an operator has removed.
    pub removed: BTreeSet<String>,
}

/// A message between two registers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Message(Body);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Body {
    Hello(Box<Hello>),
    Raft { group: Group, protobuf: Vec<u8> },
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Hello {
    id: u64,
    witness: bool,
    /// The sender is about to stop, and waits to see whether all other nodes are too.
    stopping: bool,
    leaving: bool,
    known: Option<Agreed>,
    proposal: Option<Record>,
    /// The sender's [`Members::expected`].
    expected: BTreeSet<String>,
    /// It is filled in when the message is sent, so that the passing of time is no change that must be sent at once.
    beat: Beat,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Stored {
    format: u32,
    id: u64,
    known: Option<Agreed>,
    log: Log,
}

/// One node's part of the register.
pub struct Register {
    name: String,
    own: Hello,
    raft: RawNode<Log>,
    members: Members,
    /// The last `Hello` of each connected peer, and when it arrived.
    peers: BTreeMap<String, (Hello, Instant)>,
    contacts: Contacts,
    /// When this node last resumed after a pause.
    resumed: Option<Instant>,
    saved: Stored,
    failure: Option<String>,
    is_frozen: bool,
    ticks: usize,
    /// When [`Register::keep_time`] last ticked.
    ticked: Option<Instant>,
    /// The last `Hello` sent, and the last proposal submitted. Each tick clears them.
    sent: Option<Hello>,
    submitted: Option<Version>,
    /// Raft's messages, which may be sent once the state is saved.
    outbox: Vec<(String, Message)>,
}

impl Register {
    /// Continues from what [`Register::flush`] has saved, or begins as a new node with `new_id`.
    ///
    /// # Errors
    /// If the saved state is corrupt or of a newer format.
    pub fn open(name: &str, witness: bool, saved: Option<&[u8]>, new_id: u64) -> io::Result<Self> {
        let saved: Option<Stored> = saved.map(serde_json::from_slice).transpose()?;
        let saved = saved.unwrap_or(Stored {
            id: new_id,
            ..Stored::default()
        });
        if saved.format > FORMAT || saved.id == 0 {
            let message = format!("it has format {}; use a newer agent", saved.format);
            return Err(io::Error::other(message));
        }
        Ok(Self {
            name: name.to_owned(),
            own: Hello {
                id: saved.id,
                witness,
                known: saved.known.clone(),
                ..Hello::default()
            },
            raft: start_raft(saved.id, saved.log.clone()),
            members: Members::default(),
            peers: BTreeMap::new(),
            contacts: Contacts::default(),
            resumed: None,
            saved,
            failure: None,
            is_frozen: false,
            ticks: 0,
            ticked: None,
            sent: None,
            submitted: None,
            outbox: Vec::new(),
        })
    }

    /// Updates the other nodes.
    pub fn set_members(&mut self, members: Members) {
        self.own.expected.clone_from(&members.expected);
        self.members = members;
    }

    /// Sets the change that this node wants. A record of a new group takes effect without a vote.
    pub fn propose(&mut self, proposal: Option<Record>) {
        self.own.proposal = proposal;
    }

    /// Gives up the vote, if another node can take it.
    pub fn leave(&mut self) {
        self.own.leaving = true;
    }

    /// Sets whether this node waits to see if all others are stopping too.
    ///
    /// Nodes that left one by one would end with a lone writer, without which the others could not
    /// resume. So once all are stopping, none gives up its role or its vote.
    pub(crate) fn set_stopping(&mut self, stopping: bool) {
        self.own.stopping = stopping;
    }

    /// Handles a message from the named peer.
    pub fn receive(&mut self, from: &str, Message(body): Message, now: Instant) {
        match body {
            Body::Hello(hello) => {
                self.contacts.receive(&self.name, from, &hello.beat, now);
                self.peers.insert(from.to_owned(), (*hello, now));
            }
            Body::Raft { group, protobuf } => {
                if let Ok(message) = eraftpb::Message::parse_from_bytes(&protobuf)
                    && Some(group) == self.group()
                    && message.to == self.own.id
                {
                    self.step(message);
                }
            }
        }
    }

    /// Notes that the connection from a peer has ended.
    pub fn disconnect(&mut self, peer: &str) {
        self.peers.remove(peer);
        self.contacts.disconnect(peer);
    }

    /// Advances the timeouts to `now`.
    pub fn tick(&mut self, now: Instant) {
        self.ticks += 1;
        self.contacts.advance(now);
        self.contacts.retain(&self.members.expected);
        if self
            .resumed
            .is_none_or(|resumed| now >= resumed + PAUSE_MIN)
        {
            self.peers.retain(|_, (_, at)| now < *at + SILENCE_MAX);
        }
        // The library would draw this from the system's random source.
        let raft = &mut self.raft.raft;
        let draw = (raft.id ^ (self.ticks / (4 * ELECTION_TICKS)) as u64)
            .wrapping_mul(0x9e37_79b9_7f4a_7c15)
            .to_be_bytes()[0];
        raft.set_randomized_election_timeout(ELECTION_TICKS + usize::from(draw) % ELECTION_TICKS);
        if !self.is_only_voter() {
            self.raft.tick();
        }
        self.sent
            .take_if(|_| self.ticks.is_multiple_of(HEARTBEAT_TICKS));
        if self.ticks.is_multiple_of(RESUBMIT_TICKS) {
            self.submitted = None;
            self.submit();
        }
        self.replace_lost_group();
    }

    /// Ticks if that is due.
    pub(crate) fn keep_time(&mut self, now: Instant) {
        if self.next_tick().is_some_and(|due| now >= due + PAUSE_MIN) {
            self.resumed = Some(now);
        }
        if self.next_tick().is_none_or(|due| now >= due) {
            self.ticked = Some(now);
            (0..self.ticks_at_once()).for_each(|_| self.tick(now));
        }
    }

    /// When [`Register::keep_time`] must be called next, or `None` before its first call.
    pub(crate) fn next_tick(&self) -> Option<Instant> {
        Some(self.ticked? + TICK * u32::try_from(self.ticks_at_once()).ok()?)
    }

    /// While the leader is heard and nobody wants a change, only heartbeats are due. Raft's then leaves with `Hello`.
    fn ticks_at_once(&self) -> usize {
        let raft = &self.raft.raft;
        let has_leader = raft.state == StateRole::Leader
            || raft.leader_id != raft::INVALID_ID && raft.election_elapsed <= HEARTBEAT_TICKS;
        let is_wanted = self.nodes().any(|(_, hello)| hello.proposal.is_some());
        if has_leader && !is_wanted && self.unheard().next().is_none() {
            HEARTBEAT_TICKS
        } else {
            1
        }
    }

    /// Processes all input, saves the state if it changed, and returns the messages for each peer.
    /// If `save` fails, the node continues as after a crash.
    pub fn flush(&mut self, save: impl FnOnce(&[u8]) -> io::Result<()>) -> Vec<(String, Message)> {
        let saved = self.begin_flush().map(|state| save(&state));
        self.end_flush(saved)
    }

    /// Processes all input, and returns the state if it must be saved. The next call must be [`Register::end_flush`].
    pub(crate) fn begin_flush(&mut self) -> Option<Vec<u8>> {
        self.learn();
        if self.is_frozen || self.nodes().all(|(_, hello)| hello.stopping) {
            self.is_frozen = true;
            (self.own.stopping, self.own.leaving, self.own.proposal) = (true, false, None);
        }
        if let Some(record) = self.own.proposal.clone()
            && Some(record.version.group) > self.group()
        {
            self.found(record);
        }
        if self.is_only_voter() && self.raft.raft.state != StateRole::Leader && self.has_listened()
        {
            self.raft.campaign().expect("a single voter can campaign");
        }
        self.run_raft();
        if self.raft.raft.state == StateRole::Leader {
            self.submit();
            self.change_voters();
            self.run_raft();
        }
        let stored = self.stored();
        (stored != self.saved || self.failure.is_some()).then(|| json(&stored))
    }

    /// Takes the outcome of the save, if there was one, and returns the messages for each peer.
    pub(crate) fn end_flush(&mut self, saved: Option<io::Result<()>>) -> Vec<(String, Message)> {
        let messages = std::mem::take(&mut self.outbox);
        if saved.is_some_and(|outcome| !self.record_save(outcome)) {
            return Vec::new();
        }
        let mut outgoing = Vec::new();
        if self.sent.replace(self.own.clone()).as_ref() != Some(&self.own) {
            let hello = Hello {
                beat: self.contacts.beat(),
                ..self.own.clone()
            };
            let hello = Message(Body::Hello(Box::new(hello)));
            let peers: BTreeSet<_> =
                (self.members.expected.iter().chain(self.peers.keys())).collect();
            outgoing.extend(peers.into_iter().map(|peer| (peer.clone(), hello.clone())));
        }
        outgoing.extend(messages);
        outgoing
    }

    /// The current state. Call it after [`Register::flush`].
    pub fn quorum(&self) -> Quorum {
        let known = self.own.known.as_ref();
        let witnesses = self.nodes().filter(|(_, hello)| hello.witness);
        Quorum {
            node: self.node(),
            record: known.map(|known| known.record.clone()),
            voters: known.map(|known| known.voters.clone()).unwrap_or_default(),
            connected: self.nodes().map(|(node, _)| node).collect(),
            witnesses: witnesses.map(|(node, _)| node.name).collect(),
            unheard: self.unheard().cloned().collect(),
            staying: self.nodes().filter(|(_, hello)| !hello.leaving).count(),
            removed: self.removed().cloned().collect(),
            failure: self.failure.clone(),
            stall: None,
            may_stall: false,
            is_paused: false,
            is_frozen: self.is_frozen,
            expired: self
                .contacts
                .silent()
                .filter(|node| self.is_silent_for_all(node))
                .cloned()
                .collect(),
        }
    }

    /// When this node last heard from a majority of the voters, itself included.
    pub(crate) fn heard(&self, now: Instant) -> Option<Instant> {
        self.by_majority(now, |peer| Some(self.peers.get(peer)?.1))
    }

    /// A time at or after which a majority of the voters, itself included, has heard this node.
    pub(crate) fn echoed(&self, now: Instant) -> Option<Instant> {
        self.by_majority(now, |peer| self.contacts.echoed_by(peer))
    }

    /// Whether every other node that could echo `silent` reports that it does not. Each must know this node's record, so
    /// that an echo after its report also tells `silent` of the new writer.
    fn is_silent_for_all(&self, silent: &String) -> bool {
        let Some(known) = &self.own.known else {
            return false;
        };
        let agrees = |(hello, _): &(Hello, Instant)| {
            !known.is_newer_than(hello.known.as_ref()) && hello.beat.silent.contains(silent)
        };
        let voters = known.voters.iter().map(|voter| &voter.name);
        let nodes = voters
            .chain(&self.members.expected)
            .chain(self.contacts.names());
        let mut others = nodes.filter(|node| *node != silent && **node != self.name);
        others.all(|node| self.peers.get(node).is_some_and(agrees))
    }

    /// The latest time that a majority of the voters has reached. This node's own is `now`.
    fn by_majority(
        &self,
        now: Instant,
        time_of: impl Fn(&str) -> Option<Instant>,
    ) -> Option<Instant> {
        let voters = &self.own.known.as_ref()?.voters;
        let heard = |voter: &Node| match self.peers.get(&voter.name) {
            Some((hello, _)) => time_of(&voter.name).filter(|_| hello.id == voter.id),
            None => (voter.id == self.own.id).then_some(now),
        };
        let mut times: Vec<_> = voters.iter().filter_map(heard).collect();
        times.sort_by_key(|at| Reverse(*at));
        times.get(voters.len() / 2).copied()
    }

    /// Orders the states that nodes know, including those that differ only in their voters.
    pub(crate) fn progress(&self) -> Option<(Group, u64)> {
        let known = self.own.known.as_ref()?;
        Some((known.group(), known.index))
    }

    /// The voters that this node's Raft has applied. A `Hello` may report a change before Raft's messages do.
    pub(crate) fn applied_voters(&self) -> Option<&BTreeSet<Node>> {
        Some(&self.raft.store().applied.as_ref()?.voters)
    }

    fn node(&self) -> Node {
        Node::new(&self.name, self.own.id)
    }

    fn group(&self) -> Option<Group> {
        self.own.known.as_ref().map(Agreed::group)
    }

    /// This node and the connected peers.
    fn nodes(&self) -> impl Iterator<Item = (Node, &Hello)> {
        let peers = self.peers.iter();
        let peers = peers.map(|(name, (hello, _))| (Node::new(name, hello.id), hello));
        [(self.node(), &self.own)].into_iter().chain(peers)
    }

    fn step(&mut self, message: eraftpb::Message) {
        // The leader remembers entries that this node has confirmed and no longer has.
        if message.msg_type == MessageType::MsgHeartbeat
            && message.commit > self.raft.raft.raft_log.last_index()
        {
            return self.vote_as_new_node(message.commit);
        }
        // An error means that the sender is not a voter, or that there is no leader.
        let _ = self.raft.step(message);
        // The next message may make this node the leader, and the library then panics on pending entries.
        self.run_raft();
    }

    fn vote_as_new_node(&mut self, index: u64) {
        warn!("the data directory is older than this node's last vote; voting as a new node");
        self.own.id += index;
        self.raft = start_raft(self.own.id, Log::default());
    }

    fn is_only_voter(&self) -> bool {
        let applied = self.raft.store().applied.as_ref();
        applied.is_some_and(|applied| applied.voters.iter().all(|voter| voter.id == self.own.id))
    }

    fn unheard(&self) -> impl Iterator<Item = &String> {
        (self.members.expected.iter()).filter(|node| !self.peers.contains_key(*node))
    }

    /// The removed nodes that no peer expects. A host may join again under its name, and a peer may learn that first.
    fn removed(&self) -> impl Iterator<Item = &String> {
        self.members.removed.iter().filter(|node| {
            let mut peers = self.peers.values();
            !peers.any(|(hello, _)| hello.expected.contains(*node))
        })
    }

    /// Whether the peers have had time to notify this node, after its start, that its state is out of date.
    fn has_listened(&self) -> bool {
        self.unheard().next().is_none() || self.ticks >= LISTENING_TICKS
    }

    /// Adopts the newest state that a peer knows.
    fn learn(&mut self) {
        let known = self.peers.values().flat_map(|(hello, _)| &hello.known);
        let newest = known.max_by_key(|known| (known.group(), known.index));
        let Some(known) = newest
            .filter(|it| it.is_newer_than(self.own.known.as_ref()))
            .cloned()
        else {
            return;
        };
        if Some(known.group()) != self.group() {
            self.raft = start_raft(self.own.id, Log::default());
        } else if self.is_only_voter() && known.index > self.raft.raft.raft_log.last_index() {
            // No change commits without the only voter, so this node must have lost its state.
            self.vote_as_new_node(known.index);
        }
        self.own.known = Some(known);
    }

    fn found(&mut self, record: Record) {
        let agreed = Agreed {
            index: 1,
            voters: [self.node()].into(),
            record,
        };
        self.raft = start_raft(self.own.id, Log::founded(agreed.clone()));
        self.own.known = Some(agreed);
    }

    /// Founds a new group if too many voters are gone for good. Any other node may know a newer record.
    fn replace_lost_group(&mut self) {
        self.learn();
        let Some(known) = self
            .own
            .known
            .as_ref()
            .filter(|_| self.unheard().next().is_none())
        else {
            return;
        };
        let (mut lost, connected) = (0, self.quorum().connected);
        for voter in known.voters.difference(&connected) {
            let is_replaced = connected.iter().any(|node| node.name == voter.name);
            if !is_replaced && !self.removed().any(|node| *node == voter.name) {
                return;
            }
            lost += 1;
        }
        if 2 * lost >= known.voters.len() && connected.first() == Some(&self.node()) {
            warn!("most voters were removed or have lost their data directories; replacing them");
            let mut record = known.record.clone();
            record.version =
                Version::founded(Some(record.version), &self.node(), record.version.term);
            self.found(record);
        }
    }

    fn submit(&mut self) {
        let Some(current) = self.own.known.as_ref().map(|known| known.record.version) else {
            return;
        };
        let proposal = (self
            .nodes()
            .filter_map(|(_, hello)| hello.proposal.as_ref()))
        .find(|proposal| proposal.version.follows(&current))
        .filter(|_| self.submitted != Some(current))
        .map(json);
        if proposal.is_some_and(|proposal| self.raft.propose(Vec::new(), proposal).is_ok()) {
            self.submitted = Some(current);
        }
    }

    fn change_voters(&mut self) {
        let raft = &self.raft.raft;
        let is_idle = !raft.has_pending_conf() && raft.lead_transferee.is_none() && !self.is_frozen;
        let Some(agreed) = self.raft.store().applied.as_ref().filter(|_| is_idle) else {
            return;
        };
        let connected = self.nodes().filter(|(_, hello)| !hello.leaving);
        let connected = connected.map(|(node, hello)| Candidate {
            node,
            connected: true,
            witness: hello.witness,
        });
        let absent = agreed.voters.iter().filter(|voter| {
            self.members.expected.contains(&voter.name) && !self.peers.contains_key(&voter.name)
        });
        let absent = absent.map(|voter| Candidate {
            node: voter.clone(),
            connected: false,
            witness: false,
        });
        let candidates: Vec<_> = connected.chain(absent).collect();
        let (change_type, node) = match next_step(agreed, &self.node(), &candidates) {
            Some(Step::Add(node)) if self.has_stored(&node, agreed) => {
                (ConfChangeType::AddNode, node)
            }
            Some(Step::Remove(node)) => (ConfChangeType::RemoveNode, node),
            Some(Step::Transfer(id)) => {
                // Raft drops proposals during a transfer, so only begin one that can end at once.
                let last = raft.raft_log.last_index();
                if raft.prs().get(id).is_some_and(|peer| peer.matched == last)
                    && agreed.index == last
                {
                    self.raft.transfer_leader(id);
                }
                return;
            }
            Some(Step::Add(_)) | None => return,
        };
        let change = ConfChange {
            change_type,
            node_id: node.id,
            context: node.name.into_bytes().into(),
            ..ConfChange::default()
        };
        let _ = self.raft.propose_conf_change(Vec::new(), change);
    }

    /// Whether `node` has stored `agreed`. Every node learns the state from `Hello`, and repeats it only once it is on
    /// disk. A node that cannot store it would raise the size of a majority, and never vote.
    fn has_stored(&self, node: &Node, agreed: &Agreed) -> bool {
        let mut nodes = self.nodes();
        nodes.any(|(other, hello)| other == *node && !agreed.is_newer_than(hello.known.as_ref()))
    }

    /// Runs Raft as if its state were already saved. The caller saves before it reveals any result.
    fn run_raft(&mut self) {
        let mut messages = Vec::new();
        while self.raft.has_ready() {
            let mut ready = self.raft.ready();
            let log = self.raft.mut_store();
            if !ready.snapshot().is_empty() {
                log.install(ready.snapshot());
            }
            log.append(ready.entries());
            if let Some(state) = ready.hs() {
                (log.term, log.vote) = (state.term, state.vote);
            }
            messages.extend(ready.take_messages());
            messages.extend(ready.take_persisted_messages());
            self.apply(ready.take_committed_entries());
            let mut rest = self.raft.advance(ready);
            messages.extend(rest.take_messages());
            self.apply(rest.take_committed_entries());
            self.raft.advance_apply();
        }
        for message in &messages {
            // If the snapshot is lost, the next append finds that out.
            if message.msg_type == MessageType::MsgSnapshot {
                self.raft
                    .report_snapshot(message.to, SnapshotStatus::Finish);
            }
            self.outbox.extend(self.address(message));
        }
        if let Some(applied) = &self.raft.store().applied
            && applied.is_newer_than(self.own.known.as_ref())
        {
            self.own.known = Some(applied.clone());
        }
    }

    fn apply(&mut self, entries: Vec<Entry>) {
        for entry in entries {
            let agreed = self.raft.mut_store().fold();
            if entry.entry_type == EntryType::EntryNormal {
                if let Ok(record) = serde_json::from_slice::<Record>(&entry.data)
                    && record.version.follows(&agreed.record.version)
                {
                    agreed.record = record;
                }
            } else if let Ok(change) = ConfChange::parse_from_bytes(&entry.data) {
                let node = Node::new(String::from_utf8_lossy(&change.context), change.node_id);
                match change.change_type {
                    ConfChangeType::RemoveNode => agreed.voters.remove(&node),
                    _ => agreed.voters.insert(node),
                };
                let applied = self.raft.apply_conf_change(&change);
                applied.expect("the leader that proposed a removal was another voter");
                // After its own removal, a leader or candidate would make the library panic.
                let raft = &mut self.raft.raft;
                if raft.state != StateRole::Follower && !raft.promotable() {
                    raft.become_follower(raft.term, raft::INVALID_ID);
                }
            }
        }
    }

    fn stored(&self) -> Stored {
        Stored {
            format: FORMAT,
            id: self.own.id,
            known: self.own.known.clone(),
            log: self.raft.store().clone(),
        }
    }

    /// Returns whether the save has succeeded.
    fn record_save(&mut self, outcome: io::Result<()>) -> bool {
        let Err(error) = outcome else {
            let stored = self.stored();
            let voters = |stored: &Stored| stored.known.as_ref().map(|known| known.voters.clone());
            if let Some(voters) =
                voters(&stored).filter(|now| Some(now) != voters(&self.saved).as_ref())
            {
                let names: Vec<_> = voters.iter().map(|voter| &voter.name).collect();
                info!(voters = ?names, "the voters changed");
            }
            (self.saved, self.failure) = (stored, None);
            return true;
        };
        if self.failure.replace(error.to_string()).is_none() {
            warn!(%error, "cannot store the writer record");
        }
        (self.own.id, self.own.known) = (self.saved.id, self.saved.known.clone());
        self.raft = start_raft(self.saved.id, self.saved.log.clone());
        // The proxy still follows what the peers have agreed on.
        self.learn();
        false
    }

    fn address(&self, message: &eraftpb::Message) -> Option<(String, Message)> {
        let (node, _) = self.nodes().find(|(node, _)| node.id == message.to)?;
        let body = Body::Raft {
            group: self.group()?,
            protobuf: message.write_to_bytes().ok()?,
        };
        Some((node.name, Message(body)))
    }
}

fn start_raft(id: u64, log: Log) -> RawNode<Log> {
    let config = raft::Config {
        id,
        election_tick: ELECTION_TICKS,
        heartbeat_tick: HEARTBEAT_TICKS,
        applied: log.applied_index(),
        max_size_per_msg: raft::NO_LIMIT,
        check_quorum: true,
        pre_vote: true,
        ..raft::Config::default()
    };
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    RawNode::new(&config, log, &logger).expect("the configuration is valid")
}
