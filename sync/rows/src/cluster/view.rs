//! What this node knows about every node's database, and what follows from it. No IO.
//!
//! - `writer`, `fencing`: who writes, without a writer record and under one.
//! - `exposure`: for how long the writer may have had commits that no standby has.
//! - `keyless`: when tables without a key are replicated.

mod exposure;
pub(super) mod fencing;
pub(super) mod keyless;
pub(super) mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_database_types::{Error, Member, State};
use basic_writer::{Quorum, Record, Reports, Store};
use serde::{Deserialize, Serialize};

use self::exposure::Exposure;
use self::fencing::{Fencing, Vote};
use self::keyless::Multisets;
use self::writer::{Claim, Election};
use crate::Config;
use crate::engine::HasDialect;
use crate::replica::Lineage;
use crate::schema::Epoch;
use crate::vector::Vector;

/// How long a node that takes no writes goes on reporting an unreachable peer as lagging.
const LAG_EXPIRY: Duration = Duration::from_secs(10);

/// What the agent knows about the cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Membership {
    /// Every other node that has not been removed.
    pub others: BTreeMap<String, Member>,
    /// This node's application is healthy.
    pub healthy: bool,
    /// This node is active and not drained.
    pub accepting: bool,
    /// This node's permanent id offset, from 1 to [`crate::ID_STRIDE`].
    pub id_offset: Option<u32>,
    /// The last stored [`crate::Database::remembered`] of any node.
    pub remembered: Option<Remembered>,
}

/// The writer and the lineage, which must outlive restarts and wiped databases.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Remembered {
    pub(super) claim: Claim,
    pub(super) lineage: Lineage,
}

/// What a node streams to its peers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Status {
    pub(super) state: State,
    pub(super) lineage: Option<Lineage>,
    pub(super) vector: Vector,
    /// Rows and tables, while it has no lineage.
    pub(super) size: Option<(u64, usize)>,
    pub(super) healthy: bool,
    pub(super) accepting: bool,
    /// Its database has stopped responding.
    pub(super) stalled: bool,
    /// The peers whose status it receives.
    pub(super) connected: BTreeSet<String>,
    pub(super) claim: Option<Claim>,
    /// It is the writer and has completed the handover.
    pub(super) open: bool,
    /// It is the fenced writer, and may have older commits that no standby has.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_exposed: bool,
    pub(super) needs_majority: bool,
    /// Its part in the writer record, once it has loaded that.
    pub(super) vote: Option<Vote>,
    /// The `term` of its replica, and the origin of its next changes.
    pub(super) term: u64,
    pub(super) origin: u64,
    /// Since its agent started, it has not been able to check that its rows are current.
    pub(super) stale: bool,
    /// It knows its cluster to be the standby of a link.
    pub(super) standby: bool,
    /// SQLite only: its proxy has a write request in flight.
    pub(super) writing: bool,
    /// Former or draining writers at which its proxy still has requests, and itself while it owes its ids.
    pub(super) writing_to: BTreeSet<String>,
    /// Nodes that lack a write whose response it has released.
    pub(super) lagging: BTreeSet<String>,
    pub(super) tables: usize,
    pub(super) conflicts: u64,
    /// The number of its views, routines and triggers and a hash of their names, unless it copies them.
    pub(super) objects: (usize, u64),
    pub(super) problems: Vec<Error>,
    /// Upgrade from 0.2.0: always true. That release waits for it before it upgrades a stored head.
    pub(super) is_upgraded: bool,
    /// The tables that are neither replicated nor excluded, and whether each has rows.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) unreplicated: BTreeMap<String, bool>,
    /// It could not create a view, routine, trigger or type.
    pub(super) lacks_objects: bool,
    /// The epochs of its tables, while a peer is paused and may be waiting for one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) epochs: BTreeMap<String, Epoch>,
    pub(super) multisets: Multisets,
}

/// A node returns to rotation in two steps, so that it cannot chase a moving target forever:
/// it reaches `target`, responses wait for it again, and it reaches the vector of that moment.
pub(super) struct Lag {
    target: Vector,
    returning: bool,
    noted: Instant,
}

/// This node must catch up with another before it serves.
pub(super) struct Isolation {
    pub(super) reason: String,
    /// The members that run are all that it has to hear from.
    pub(super) released: bool,
}

pub(super) struct View {
    pub(super) config: Arc<Config>,
    pub(super) membership: Membership,
    pub(super) link: Option<super::Link>,
    pub(super) own: Status,
    /// The connected peers.
    pub(super) peers: BTreeMap<String, Status>,
    pub(super) election: Election,
    pub(super) fencing: Fencing,
    pub(super) exposure: Exposure,
    pub(super) isolation: Option<Isolation>,
    /// It was the writer when its agent stopped, and has not drained its outbox since. Nobody has
    /// acknowledged what is in there, while a successor may have acknowledged rival rows.
    pub(super) was_writer: bool,
    /// It has been the open writer since it last recorded its id counters. A handover waits for that.
    pub(super) owes_ids: bool,
    /// The members whose agents are known to run without a database.
    pub(super) unconfigured: BTreeSet<String>,
    /// This proxy's write requests, by the node that serves them.
    pub(super) in_flight: BTreeMap<String, usize>,
    /// The last capture request that the worker has completed.
    pub(super) captured: u64,
    /// The last one whose response was released before that. Until it completes, all peers lag.
    pub(super) uncaptured: Option<u64>,
    /// With topology `primary`, the only tables that are captured.
    pub(super) sink_tables: Option<BTreeSet<String>>,
    lags: BTreeMap<String, Lag>,
}

impl Remembered {
    /// The last writer.
    pub fn writer(&self) -> &str {
        &self.claim.node
    }
}

impl Status {
    pub(super) fn is_ready(&self) -> bool {
        self.state == State::Ready && !self.stalled
    }

    pub(super) fn has_unreplicated_rows(&self) -> bool {
        self.unreplicated.values().any(|has_rows| *has_rows)
    }

    /// Whether it has writes that no other node can get.
    pub(super) fn is_irreplaceable(&self) -> bool {
        self.state == State::Paused || self.has_unreplicated_rows()
    }

    pub(super) fn writer(&self) -> Option<&str> {
        self.claim.as_ref().map(|claim| claim.node.as_str())
    }

    pub(super) fn has_lineage(&self, lineage: Option<Lineage>) -> bool {
        self.lineage
            .zip(lineage)
            .is_some_and(|(own, other)| own.id == other.id)
    }

    /// Whether deltas can be pulled from it.
    pub(super) fn is_source(&self, lineage: Option<Lineage>) -> bool {
        self.has_lineage(lineage)
            && !self.stalled
            && !matches!(self.state, State::Blocked | State::Waiting)
    }
}

impl Store for View {
    type Position = Vector;
    type Status = Status;
    const SILENCE_MAX: Duration = Duration::from_secs(2);

    fn own_status(&self) -> &Status {
        &self.own
    }

    fn peers_mut(&mut self) -> &mut BTreeMap<String, Status> {
        &mut self.peers
    }

    fn set_quorum(&mut self, quorum: Quorum) {
        self.fencing.quorum = Some(quorum.into());
    }

    fn election(&mut self) -> Option<(&mut basic_writer::Election<Vector>, &Quorum)> {
        let quorum = self.fencing.quorum.as_deref();
        Some(&mut self.fencing.election).zip(quorum.filter(|_| !self.config.shared))
    }

    fn observe(&mut self, now: Instant) -> Reports<Vector> {
        (self.own.healthy, self.own.accepting) =
            (self.membership.healthy, self.membership.accepting);
        self.own.connected = self.peers.keys().cloned().collect();
        if self.config.shared {
            return Reports::new();
        }
        self.own.writing = self.config.url.dialect().is_embedded()
            && self.in_flight.values().any(|count| *count > 0);
        if self
            .uncaptured
            .take_if(|ticket| *ticket <= self.captured)
            .is_some()
        {
            self.note_lagging(&self.own.vector.clone(), now);
        }
        self.enter_term()
    }

    fn act(&mut self, now: Instant, _: Reports<Vector>) -> Option<Record> {
        if self.config.shared {
            return None;
        }
        self.follow_election(now);
        if self.record().is_none() {
            self.elect(now);
        }
        self.update_lags(now);
        self.update_exposure(now);
        self.fencing.election.proposal().cloned()
    }
}

impl View {
    pub(super) fn new(config: Arc<Config>, membership: Membership) -> Self {
        let (own, peers, election, in_flight, lags) = Default::default();
        Self {
            config,
            membership,
            link: None,
            sink_tables: None,
            own,
            peers,
            election,
            fencing: Fencing::default(),
            exposure: Exposure::default(),
            isolation: None,
            was_writer: false,
            owes_ids: false,
            unconfigured: BTreeSet::new(),
            in_flight,
            captured: 0,
            uncaptured: None,
            lags,
        }
    }

    /// Returns to rotation the nodes that have caught up.
    fn update_lags(&mut self, now: Instant) {
        let is_writer = self.is_writer();
        self.lags.retain(|node, lag| {
            let Some(peer) = self.peers.get(node) else {
                return self.membership.others.contains_key(node)
                    && (is_writer || now < lag.noted + LAG_EXPIRY);
            };
            if !peer.has_lineage(self.own.lineage) {
                return false;
            }
            if !lag.returning && peer.is_ready() && peer.vector.covers(&lag.target) {
                (lag.returning, lag.target) = (true, self.own.vector.clone());
            }
            !(lag.returning && peer.vector.covers(&lag.target))
        });
        let all = self
            .membership
            .others
            .keys()
            .filter(|_| self.uncaptured.is_some());
        self.own.lagging = self.lags.keys().chain(all).cloned().collect();
    }

    /// This node and the connected peers.
    pub(super) fn nodes(&self) -> impl Iterator<Item = (&String, &Status)> {
        [(&self.config.node, &self.own)]
            .into_iter()
            .chain(&self.peers)
    }

    pub(super) fn status(&self, node: &str) -> Option<&Status> {
        if node == self.config.node {
            Some(&self.own)
        } else {
            self.peers.get(node)
        }
    }

    /// The best lineage among the connected nodes.
    pub(super) fn lineage(&self) -> Option<Lineage> {
        self.nodes()
            .filter_map(|(_, status)| status.lineage)
            .max_by_key(Lineage::rank)
    }

    /// The nodes whose application may be sent requests; `None` means all.
    pub(super) fn serving(&self) -> Option<BTreeSet<String>> {
        let nodes = self.nodes().map(|(node, _)| node);
        let serving = nodes.filter(|node| self.is_serving(node));
        self.own.claim.as_ref().map(|_| serving.cloned().collect())
    }

    /// Whether a node's application may be sent requests.
    pub(super) fn is_serving(&self, node: &str) -> bool {
        if self.status(node).is_some_and(|status| status.stale) {
            return false;
        }
        // Until replication has started, requests are balanced as without a database.
        let Some(writer) = self.own.writer() else {
            return true;
        };
        let Some(status) = self.status(node) else {
            return false;
        };
        if node == writer {
            // As a last resort it serves even if its agent cannot use the database.
            let alone = status.state == State::Unavailable
                && !self.nodes().any(|(_, other)| other.is_ready());
            return status.is_ready() || status.state == State::Paused || alone;
        }
        let writer_paused = self
            .status(writer)
            .is_some_and(|writer| writer.state == State::Paused);
        let lagging = self
            .nodes()
            .any(|(_, other)| other.is_ready() && other.lagging.contains(node));
        status.is_ready()
            && status.has_lineage(self.lineage())
            && !lagging
            && !writer_paused
            && self.is_complete(status)
    }

    /// Whether a node has all that the application needs. Only the writer has the rows that are not replicated.
    pub(super) fn is_complete(&self, status: &Status) -> bool {
        let writer = self.own.writer().and_then(|writer| self.status(writer));
        let has_tables = |writer: &Status| {
            let mut tables = writer.unreplicated.keys();
            std::ptr::eq(writer, status)
                || (!writer.has_unreplicated_rows()
                    && !status.has_unreplicated_rows()
                    && tables.all(|label| status.unreplicated.contains_key(label)))
        };
        !status.lacks_objects && writer.is_none_or(has_tables)
    }

    /// Whether every node that responses wait for has `vector`.
    pub(super) fn is_applied(&self, vector: &Vector) -> bool {
        let awaited = |node: &String| self.lags.get(node).is_none_or(|lag| lag.returning);
        self.peers
            .iter()
            .all(|(node, peer)| !peer.is_ready() || !awaited(node) || peer.vector.covers(vector))
    }

    /// Whether another node has `vector`, or the cluster has no other.
    pub(super) fn has_left_node(&self, vector: &Vector) -> bool {
        let has = |peer: &Status| peer.has_lineage(self.own.lineage) && peer.vector.covers(vector);
        self.membership.others.is_empty() || self.peers.values().any(has)
    }

    /// Takes all peers out of rotation until a capture request completes. Returns whether that is news.
    pub(super) fn note_uncaptured(&mut self, ticket: u64) -> bool {
        let before = self.uncaptured;
        self.uncaptured = before.max(Some(ticket));
        before.is_none()
    }

    /// Takes the nodes that lack `vector` out of rotation. Returns whether that is news.
    pub(super) fn note_lagging(&mut self, vector: &Vector, now: Instant) -> bool {
        let mut news = false;
        for node in self.membership.others.keys() {
            if self.peers.get(node).is_some_and(|peer| {
                peer.vector.covers(vector) || !peer.has_lineage(self.own.lineage)
            }) {
                continue;
            }
            let old = self.lags.remove(node);
            news |= old.is_none();
            let catching_up = self.peers.get(node).is_some_and(Status::is_ready);
            let target = old
                .filter(|lag| catching_up && !lag.returning)
                .map_or_else(|| vector.clone(), |lag| lag.target);
            self.lags.insert(
                node.clone(),
                Lag {
                    target,
                    returning: false,
                    noted: now,
                },
            );
        }
        news
    }
}
