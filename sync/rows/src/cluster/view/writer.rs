//! The preferred writer of a cluster without a writer record: who claims the role, and when it may
//! start. No IO.
//!
//! Every node adopts the highest claim that it hears of. Proxies queue writes until the claimed
//! node reports that it is open, which it does once every connected proxy has finished its requests
//! at the former writer and it has applied all that its peers hold.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use basic_database_types::{Code, Consent, Error, State};
use serde::{Deserialize, Serialize};

use super::{Status, View};
use crate::error::Result;
use crate::vector::Vector;

/// How long a writer may be absent, to reconnect for instance, before another takes over.
const FAILOVER_DELAY: Duration = Duration::from_millis(400);
/// A paused writer has writes that no other node has, so it gets time for a restart.
const PAUSED_FAILOVER_DELAY: Duration = Duration::from_secs(60);
/// How long a handover waits for slow requests and for catching up.
pub(in crate::cluster) const HANDOVER_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::cluster) struct Claim {
    /// Raised with a majority, so that the majority's writer stays when a partition heals.
    pub(in crate::cluster) term: u64,
    /// Raised without one.
    round: u64,
    /// An operator has allowed writes without a majority.
    forced: bool,
    pub(in crate::cluster) node: String,
}

#[derive(Default)]
pub(in crate::cluster) struct Election {
    vacant_since: Option<Instant>,
    pub(in crate::cluster) handover: Option<Handover>,
    /// The former writer may hold commits that have not arrived.
    pub(in crate::cluster) after_failure: bool,
    peers: usize,
    /// The writer had writes that no other node could get, when it was last in office.
    paused: bool,
}

pub(in crate::cluster) struct Handover {
    began: Instant,
    /// What each peer had when the last request to the former writer ended.
    targets: Option<BTreeMap<String, Vector>>,
    /// The worker has checked the id stride.
    pub(in crate::cluster) prepared: bool,
}

impl Claim {
    pub(in crate::cluster) fn new(term: u64, node: &str) -> Self {
        Self {
            term,
            node: node.to_owned(),
            ..Self::default()
        }
    }
}

impl View {
    pub(in crate::cluster) fn is_writer(&self) -> bool {
        self.own.writer() == Some(&self.config.node)
    }

    pub(in crate::cluster) fn elect(&mut self, now: Instant) {
        let remembered = self
            .membership
            .remembered
            .as_ref()
            .map(|remembered| &remembered.claim);
        let highest = self
            .nodes()
            .filter_map(|(_, status)| status.claim.as_ref())
            .chain(remembered)
            .max();
        self.adopt(highest.cloned());
        let lost_peer =
            self.peers.len() < std::mem::replace(&mut self.election.peers, self.peers.len());
        let forced = self.own.claim.as_ref().is_some_and(|claim| claim.forced);
        // A new term outranks whatever the lost peer claims on its own.
        let renew = self.own.open && self.has_majority() && (lost_peer || forced);
        // A node that is about to hear of the writer record must not claim beside it.
        let may_claim = !self.own.stale && !self.peers.values().any(Status::is_fenced);
        if may_claim && (renew || self.should_take_over(now)) {
            self.claim(self.config.node.clone(), false);
        }
        self.note_requests(self.own.writer().map(str::to_owned));
        if !self.is_writer() || !self.is_serving(&self.config.node) {
            (self.own.open, self.election.handover) = (false, None);
        } else if !self.own.open {
            self.own.open = !self.own.is_ready() || self.hand_over(now);
        }
    }

    /// Publishes where this proxy has requests in flight, other than at the open writer.
    pub(in crate::cluster) fn note_requests(&mut self, open: Option<String>) {
        let requests = self.in_flight.iter();
        let former = requests.filter(|(node, count)| **count > 0 && open.as_ref() != Some(node));
        self.own.writing_to = former.map(|(node, _)| node.clone()).collect();
        if self.owes_ids && open.as_ref() != Some(&self.config.node) {
            self.own.writing_to.insert(self.config.node.clone());
        }
    }

    /// Whether this node no longer takes writes, and the last requests to it have ended.
    pub(in crate::cluster) fn has_stopped_writing(&self) -> bool {
        let node = &self.config.node;
        !self.own.open
            && self.in_flight.get(node).is_none_or(|count| *count == 0)
            && !self
                .peers
                .values()
                .any(|peer| peer.writing_to.contains(node))
    }

    /// The other nodes that would keep the writer's role, the in-sync standbys first.
    pub(in crate::cluster) fn successors(&self) -> Vec<String> {
        let is_standby = |node: &String| {
            self.record()
                .is_some_and(|record| record.standbys.iter().any(|it| it.name == *node))
        };
        let able = self.nodes().filter(|(node, status)| {
            self.own.writer() != Some(node.as_str()) && self.is_candidate(status)
        });
        let mut able = Vec::from_iter(able);
        able.sort_by_key(|(node, status)| Reverse((is_standby(node), status.vector.total())));
        able.into_iter().map(|(node, _)| node.clone()).collect()
    }

    /// Proposes `node` as the writer.
    pub(in crate::cluster) fn appoint(
        &mut self,
        node: &str,
        consent: Consent,
        now: Instant,
    ) -> Result<()> {
        if let Some(refusal) = self.blocked_election().filter(|_| !consent.overrides()) {
            return Err(refusal);
        }
        let refuse = |code, cause: &str| {
            Err(Error::new(
                code,
                format!("{node} cannot become the writer: {cause}"),
            ))
        };
        let paused = self.own.writer().filter(|writer| {
            self.status(writer)
                .is_some_and(|status| status.state == State::Paused)
                && self
                    .record()
                    .is_none_or(|record| record.last_writer() == &record.writer)
        });
        match self.status(node) {
            _ if self.config.shared => {
                refuse(Code::Invalid, "a shared database has no preferred writer")
            }
            None => refuse(Code::NotFound, "it is unknown or unreachable"),
            Some(status) if !self.is_complete(status) => refuse(
                Code::Unsupported,
                "it lacks rows or objects that are not replicated",
            ),
            // A stale node is not active yet, and its app may not have been launched.
            Some(status) if !(self.is_candidate(status) || (status.stale && status.is_ready())) => {
                refuse(Code::Invalid, "it is drained, unhealthy or not ready")
            }
            _ if paused.is_some() => refuse(
                Code::SchemaChanged,
                "the current writer is paused and has writes that no other node has",
            ),
            Some(_) if self.record().is_some() => self.appoint_fenced(node, consent, now),
            Some(_)
                if !consent.overrides() && (!self.has_majority() || self.isolation.is_some()) =>
            {
                refuse(
                    Code::NoWriter,
                    "this node cannot reach a majority of the cluster",
                )
            }
            Some(_) => {
                self.isolation = None;
                self.claim(node.to_owned(), !self.has_majority());
                Ok(())
            }
        }
    }

    /// After a promotion the writer repeats its handover, which fetches the last imported rows and checks the ids.
    pub(in crate::cluster) fn set_link(&mut self, link: Option<crate::cluster::Link>) {
        let standby = link.as_ref().is_some_and(|link| link.standby.is_some());
        if std::mem::replace(&mut self.own.standby, standby) && !standby {
            (self.own.open, self.election.handover) = (false, None);
            self.fencing.election.resign();
            self.election.after_failure = link.as_ref().is_none_or(|link| link.forced);
        }
        self.link = link;
    }

    /// Where a write goes now: to one node, or to any. `None` means wait.
    pub(in crate::cluster) fn route_write(&self) -> Option<Result<Option<String>>> {
        if let Some(reason) = self.link.as_ref().and_then(|link| link.standby.as_ref()) {
            let next = "write to the primary, or run `basic-agent link promote`";
            return Some(Err(Error::new(Code::NoWriter, reason).next(next)));
        }
        if let Some(record) = self.record() {
            return self.route_fenced(record);
        }
        if let Some(isolation) = &self.isolation {
            let mut refusal = Error::new(Code::Isolated, &isolation.reason);
            if self.own.lineage.is_none() {
                refusal = refusal.next("start that node, and check [peer] seeds and the firewall; to found a new cluster here, remove the seeds");
            }
            let is_ending = self.peers.values().any(|peer| peer.lineage.is_some());
            return (!is_ending).then_some(Err(refusal));
        }
        if self.expects_record() {
            return None;
        }
        let Some(claim) = &self.own.claim else {
            return Some(Ok(None));
        };
        if self.lacks_majority() && !claim.forced {
            return Some(Err(Error::new(
                Code::NoWriter,
                "writes are refused because this node cannot reach a majority of the cluster",
            )));
        }
        if self.config.writes_anywhere {
            return Some(Ok(None));
        }
        let writer = self.status(&claim.node)?;
        (writer.open && !writer.standby && writer.claim.as_ref() == Some(claim))
            .then(|| Ok(Some(claim.node.clone())))
    }

    fn has_majority(&self) -> bool {
        let others = self.membership.others.iter();
        let absent =
            others.filter(|(node, member)| !member.left && !self.peers.contains_key(*node));
        1 + self.peers.len() > absent.count()
    }

    fn lacks_majority(&self) -> bool {
        !self.has_majority()
            && (self.config.require_majority
                || self.nodes().any(|(_, status)| status.needs_majority))
    }

    pub(in crate::cluster) fn is_candidate(&self, status: &Status) -> bool {
        status.is_ready()
            && status.healthy
            && status.accepting
            && status.has_lineage(self.lineage())
            && self.is_complete(status)
    }

    fn should_take_over(&mut self, now: Instant) -> bool {
        let Some(writer) = self.own.writer() else {
            return self.own.is_ready();
        };
        let (in_office, steps_down) = match self.status(writer) {
            Some(status) if status.is_ready() => (self.is_candidate(status), true),
            Some(status) => (status.state == State::Paused && !status.stalled, false),
            None => (
                self.peers
                    .values()
                    .any(|peer| peer.connected.contains(writer)),
                false,
            ),
        };
        if in_office {
            self.election.paused = self
                .status(writer)
                .map_or(self.election.paused, Status::is_irreplaceable);
            self.election.vacant_since = None;
            return false;
        }
        let delay = if self.election.paused {
            PAUSED_FAILOVER_DELAY
        } else {
            FAILOVER_DELAY
        };
        let due = steps_down || now >= *self.election.vacant_since.get_or_insert(now) + delay;
        // If the writer is gone, even a drained or unhealthy node is better than none.
        let eligible = self
            .nodes()
            .filter(|(_, status)| self.is_candidate(status) || (!steps_down && status.is_ready()));
        let best = eligible.max_by_key(|(node, status)| {
            (
                self.is_candidate(status),
                status.vector.total(),
                Reverse(*node),
            )
        });
        due && !self.lacks_majority() && best.is_some_and(|(node, _)| *node == self.config.node)
    }

    fn claim(&mut self, node: String, forced: bool) {
        let Claim { term, round, .. } = self.own.claim.clone().unwrap_or_default();
        let (term, round) = if self.has_majority() {
            (term.saturating_add(1), 0)
        } else {
            (term, round.saturating_add(1))
        };
        self.adopt(Some(Claim {
            term,
            round,
            forced,
            node,
        }));
    }

    pub(in crate::cluster) fn adopt(&mut self, claim: Option<Claim>) {
        if let Some(claim) = claim
            .as_ref()
            .filter(|claim| self.own.writer() != Some(&claim.node))
        {
            tracing::info!(writer = claim.node, "the preferred database writer changed");
            let after_failure = self
                .own
                .writer()
                .is_some_and(|former| !self.status(former).is_some_and(Status::is_ready));
            self.election = Election {
                after_failure,
                peers: self.election.peers,
                ..Election::default()
            };
            self.own.open = false;
        }
        self.own.claim = claim;
    }

    /// Advances the handover to this node, and returns whether it is complete.
    fn hand_over(&mut self, now: Instant) -> bool {
        let working = |node: &String| {
            self.status(node)
                .is_some_and(|status| status.is_ready() && status.healthy)
        };
        let quiet = self.nodes().all(|(_, status)| {
            status.writer() == self.own.writer() && !status.writing_to.iter().any(working)
        });
        let handover = self.election.handover.get_or_insert(Handover {
            began: now,
            targets: None,
            prepared: false,
        });
        if quiet && handover.targets.is_none() {
            handover.targets = Some(
                self.peers
                    .iter()
                    .map(|(node, peer)| (node.clone(), peer.vector.clone()))
                    .collect(),
            );
        }
        let fetched = |(node, target): (&String, &Vector)| {
            self.own.vector.covers(target)
                || !self
                    .peers
                    .get(node)
                    .is_some_and(|peer| peer.is_source(self.own.lineage))
        };
        let caught_up = handover
            .targets
            .as_ref()
            .is_some_and(|targets| targets.iter().all(fetched));
        (caught_up && handover.prepared) || now >= handover.began + HANDOVER_TIMEOUT
    }
}
