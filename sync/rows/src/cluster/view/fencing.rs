//! Databases under the writer record: what they report to the election, where writes go, and whose
//! changes a node may merge. No IO.
//!
//! The record is founded once a node needs a majority and all members support it. Until then, and
//! after it is retired, the claims of `writer.rs` decide.

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_database_types::{Code, Consent, Error, Failover, State};
use basic_writer::{Election, Health, Node, Phase, Quorum, Record, Report, Reports, Version};
use serde::{Deserialize, Serialize};

use super::writer::Claim;
use super::{Status, View};
use crate::error::Result;
use crate::replica::Merge;
use crate::vector::Vector;

/// How long the app of a deposed writer may still commit old requests, once it runs again.
const PROBATION: Duration = Duration::from_secs(30);

/// What a status says about the writer record.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::cluster) struct Vote {
    /// `None` while it cannot store the record.
    id: Option<u64>,
    /// `None` without a record in use.
    version: Option<Version>,
    /// Its `require_majority` is set.
    pub(in crate::cluster) required: bool,
    /// Its settings or its schema need the record.
    pub(in crate::cluster) wanted: bool,
    leaving: bool,
    waiting: bool,
    /// It has released a response before it captured the write.
    uncaptured: bool,
}

#[derive(Default)]
pub(in crate::cluster) struct Fencing {
    /// `None` if this node takes no part.
    pub(in crate::cluster) quorum: Option<Arc<Quorum>>,
    pub(in crate::cluster) election: Election<Vector>,
    pub(in crate::cluster) leaving: bool,
    freshness: Freshness,
    past: Past,
}

/// Whether this node has caught up with a writer since its agent started.
#[derive(Default)]
enum Freshness {
    #[default]
    Unknown,
    /// The vector that the open writer had when this node first heard of it.
    Chasing(Version, Vector),
    Current,
}

/// A former writer stays in its old term for a while, so that its successor judges its late commits.
#[derive(Clone, Copy, Default, PartialEq)]
enum Past {
    #[default]
    Follower,
    Writer,
    Deposed {
        until: Instant,
    },
}

impl basic_writer::Position for Vector {
    fn covers(&self, other: &Self) -> bool {
        Self::covers(self, other)
    }
}

impl Status {
    pub(in crate::cluster) fn is_fenced(&self) -> bool {
        self.version().is_some()
    }

    fn version(&self) -> Option<Version> {
        self.vote.as_ref()?.version
    }
}

impl View {
    /// The writer record, if it is in use.
    pub(in crate::cluster) fn record(&self) -> Option<&Record> {
        self.fencing.quorum.as_ref()?.record_in_use()
    }

    /// Mirrors the record in the claim that the rest of the view reads, and reports the nodes.
    pub(in crate::cluster) fn enter_term(&mut self) -> Reports<Vector> {
        self.own.stale = self.isolation.is_some();
        let Some(quorum) = self.fencing.quorum.clone() else {
            return Reports::new();
        };
        let record = quorum.record.as_ref().filter(|_| self.record().is_some());
        let required = self.config.require_majority;
        self.own.vote = Some(Vote {
            id: quorum.id(),
            version: record.map(|record| record.version),
            required,
            wanted: !self.config.writes_anywhere && (required || self.own.needs_majority),
            leaving: self.fencing.leaving,
            waiting: !self.fencing.election.waiting_for().is_empty(),
            uncaptured: self.uncaptured.is_some(),
        });
        if let Some(record) = record {
            self.adopt(Some(Claim::new(record.version.term, &record.writer.name)));
            self.note_requests((record.phase == Phase::Open).then(|| record.writer.name.clone()));
        }
        (record.map(|record| self.reports(record))).unwrap_or_default()
    }

    /// Acts on the election's last step.
    pub(in crate::cluster) fn follow_election(&mut self, now: Instant) {
        let Some(quorum) = self.fencing.quorum.clone() else {
            return;
        };
        match quorum.record.as_ref().filter(|_| self.record().is_some()) {
            Some(record) => self.follow_record(record, &quorum, now),
            None => self.found_record(&quorum, now),
        }
    }

    /// Whether the record is about to be founded or heard of, so that writes should wait for it.
    pub(in crate::cluster) fn expects_record(&self) -> bool {
        let is_able =
            |(_, status): (_, &Status)| status.vote.as_ref().is_some_and(|vote| vote.id.is_some());
        let is_possible = self.absent().next().is_none() && self.nodes().all(is_able);
        is_possible && (self.wants_record() || self.peers.values().any(Status::is_fenced))
    }

    /// Whether this node was the writer until recently, so that its app may still finish old requests.
    pub(in crate::cluster) fn is_deposed(&self) -> bool {
        matches!(self.fencing.past, Past::Deposed { .. })
    }

    pub(in crate::cluster) fn wants_record(&self) -> bool {
        self.nodes()
            .any(|(_, status)| status.vote.as_ref().is_some_and(|vote| vote.wanted))
    }

    /// The members that have neither left nor a connection.
    pub(in crate::cluster) fn absent(&self) -> impl Iterator<Item = &String> {
        let others = self.membership.others.iter();
        let absent =
            others.filter(|(node, member)| !member.left && !self.peers.contains_key(*node));
        absent.map(|(node, _)| node)
    }

    /// Where a write goes now. `None` means wait.
    pub(in crate::cluster) fn route_fenced(
        &self,
        record: &Record,
    ) -> Option<Result<Option<String>>> {
        if let Some(writer) = self.open_writer(record).filter(|_| !self.is_cut_off()) {
            return (!writer.standby).then(|| Ok(Some(record.writer.name.clone())));
        }
        let has_majority = self.fencing.quorum.as_ref()?.has_majority();
        self.blocked_election().filter(|_| !has_majority).map(Err)
    }

    /// Why no writer can be chosen, if that is so.
    pub(in crate::cluster) fn blocked_election(&self) -> Option<Error> {
        let waiting_for = self.fencing.election.waiting_for();
        Failover::refusal(self.fencing.quorum.as_ref()?, waiting_for)
    }

    /// Whether this node acknowledges a write that was admitted in `term`. `None` means wait.
    pub(in crate::cluster) fn verdict(
        &self,
        term: &Version,
        write: Option<&Vector>,
    ) -> Option<Result<()>> {
        let election = &self.fencing.election;
        let Some(record) = self.record() else {
            let retired = self
                .fencing
                .quorum
                .as_ref()
                .and_then(|quorum| quorum.record.as_ref());
            let is_same = retired.is_some_and(|record| record.version.same_term(term));
            return Some(
                is_same
                    .then_some(())
                    .ok_or_else(|| unacknowledged("the writer restarted")),
            );
        };
        if !election.leads(term) {
            Some(Err(unacknowledged("the writer changed")))
        } else if election.is_durable(record, &self.reports(record), write) {
            Some(Ok(()))
        } else {
            self.is_cut_off()
                .then(|| Err(unacknowledged("the writer is cut off from the other nodes")))
        }
    }

    /// How to merge a delta of `node` that is of `term`. `None` leaves it to the writer, or for later.
    pub(in crate::cluster) fn merge_from(&self, node: &str, term: u64) -> Option<Merge> {
        let Some(record) = self.record() else {
            return Some(Merge::Converge);
        };
        let is_current = self.own.term == record.version.term;
        let is_fencing = matches!(record.phase, Phase::Fencing { .. });
        let is_holder = record.holders().any(|holder| holder.name == node);
        match term.cmp(&self.own.term) {
            _ if term > record.version.term => None,
            // The successor takes all that may have been acknowledged.
            order if self.is_writer() && is_fencing && !is_current && is_holder => match order {
                Ordering::Less => self.merge_from_deposed(node, record),
                _ => Some(Merge::Converge),
            },
            Ordering::Equal => (is_current || is_fencing).then_some(Merge::Converge),
            Ordering::Less => (is_current && self.is_writer()).then_some(Merge::Arbitrate),
            Ordering::Greater => {
                let is_deposed = self.is_deposed() && self.own.term > 0;
                let is_writer =
                    record.writer.name == node && term == record.version.term && !is_fencing;
                Some(Merge::Defer {
                    adopt_term: is_writer && !is_deposed,
                })
            }
        }
    }

    /// A standby of an earlier term may hold both acknowledged writes and late commits of its own.
    fn merge_from_deposed(&self, node: &str, record: &Record) -> Option<Merge> {
        let peer = self
            .peers
            .get(node)
            .filter(|peer| peer.version() == Some(record.version))?;
        let mut news = peer
            .vector
            .dots()
            .filter(|dot| !self.own.vector.contains(*dot));
        let is_own = news.all(|dot| dot.origin == peer.origin) && node != record.last_writer().name;
        Some(if is_own {
            Merge::Arbitrate
        } else {
            Merge::Converge
        })
    }

    /// The term that this node's replica must begin, as it is the writer.
    pub(in crate::cluster) fn term_to_begin(&self) -> Option<u64> {
        let (version, election) = (self.record()?.version, &self.fencing.election);
        let is_writer = election.preparing().is_some() || election.leads(&version);
        Some(version.term).filter(|term| is_writer && *term > self.own.term)
    }

    /// Hands over to `node` by a vote if that loses nothing, and otherwise needs an override.
    pub(in crate::cluster) fn appoint_fenced(
        &mut self,
        node: &str,
        consent: Consent,
        now: Instant,
    ) -> Result<()> {
        let id = self
            .status(node)
            .and_then(|status| status.vote.as_ref()?.id);
        let (Some(id), Some(record), Some(quorum)) =
            (id, self.record().cloned(), self.fencing.quorum.clone())
        else {
            let message =
                format!("{node} cannot become the writer: it cannot store the writer record");
            return Err(Error::new(Code::Invalid, message));
        };
        let (successor, reports) = (Node::new(node, id), self.reports(&record));
        let is_open = self.accepts_writes(&record);
        let election = &mut self.fencing.election;
        if election.designate(
            successor,
            is_open,
            consent.overrides(),
            now,
            &quorum,
            &reports,
        ) {
            return Ok(());
        }
        Err(
            basic_database_types::Failover::refusal(&quorum, election.waiting_for())
                .unwrap_or_else(|| {
                    Error::new(
                        Code::NoWriter,
                        "the cluster no longer uses the writer record",
                    )
                }),
        )
    }

    /// See [`basic_writer::may_hold_only_copy`].
    pub(in crate::cluster) fn may_hold_only_copy(&self, node: &str) -> bool {
        let is_member = self.membership.others.contains_key(node);
        let fenced = self.record().zip(self.fencing.quorum.as_ref());
        fenced.is_some_and(|(record, quorum)| {
            basic_writer::may_hold_only_copy(node, is_member, quorum, &self.reports(record))
        })
    }

    /// Whether a stopping node has passed on its roles, or cannot.
    pub(in crate::cluster) fn has_left(&self) -> bool {
        !self.fencing.election.is_needed()
            || !self.own.is_ready()
            || self.is_writer() && self.own.has_unreplicated_rows()
    }

    /// The writer's status, if it accepts writes in the record's term.
    pub(in crate::cluster) fn open_writer(&self, record: &Record) -> Option<&Status> {
        let is_current = |version: Version| version.same_term(&record.version);
        let writer = self
            .status(&record.writer.name)
            .filter(|_| record.phase == Phase::Open);
        writer.filter(|writer| writer.open && writer.version().is_some_and(is_current))
    }

    /// Whether this node's proxy can send writes to the record's writer.
    pub(in crate::cluster) fn accepts_writes(&self, record: &Record) -> bool {
        self.open_writer(record).is_some() && !self.is_cut_off()
    }

    fn is_cut_off(&self) -> bool {
        let hears = |node: &str| self.peers.contains_key(node);
        (self.fencing.quorum.as_ref()).is_some_and(|quorum| quorum.is_cut_off(hears))
    }

    fn found_record(&mut self, quorum: &Quorum, now: Instant) {
        if self.own.is_ready()
            && !self.own.stale
            && !self.expects_record()
            && self.own.claim.is_some()
        {
            self.fencing.freshness = Freshness::Current;
        }
        // Only the writer that all members know founds it, so there is only one.
        let agrees = |(node, status): (&String, &Status)| {
            status.claim == self.own.claim
                && !status.is_fenced()
                && quorum.connected.iter().any(|known| known.name == *node)
        };
        if let Some(claim) = self
            .own
            .claim
            .as_ref()
            .filter(|_| self.own.open && self.is_writer())
            && self.expects_record()
            && self.nodes().all(agrees)
        {
            let term = self
                .nodes()
                .map(|(_, status)| status.term)
                .fold(claim.term, u64::max);
            let ready = self
                .peers
                .iter()
                .filter(|(_, peer)| peer.is_ready())
                .filter_map(|(node, peer)| {
                    let mut report = Report::default();
                    (report.id, report.health) = (peer.vote.as_ref()?.id, Health::Ready);
                    Some((node.clone(), report))
                });
            self.fencing
                .election
                .appoint(quorum.node.clone(), term, now, quorum, &ready.collect());
        }
    }

    fn follow_record(&mut self, record: &Record, quorum: &Quorum, now: Instant) {
        let election = &mut self.fencing.election;
        // A paused replica can prepare nothing.
        if let Some(version) = election.preparing().filter(|_| !self.own.is_ready()) {
            election.prepared(version);
        }
        self.own.open = election.leads(&record.version) && record.phase == Phase::Open;

        let is_unwanted = !self.wants_record()
            && self.absent().next().is_none()
            && self.nodes().all(|(_, status)| status.is_ready());
        if self.own.open && is_unwanted {
            self.fencing.election.submit(record.retired(), now);
        }

        let writer = self.open_writer(record).map(|writer| writer.vector.clone());
        let is_running = self.own.is_ready() && self.own.healthy && writer.is_some();
        let is_judged = writer
            .as_ref()
            .is_some_and(|writer| writer.covers(&self.own.vector));
        self.fencing.past = match self.fencing.past {
            _ if record.writer == quorum.node => Past::Writer,
            Past::Follower => Past::Follower,
            Past::Deposed { until } if is_running && is_judged && now >= until => Past::Follower,
            Past::Deposed { until } if is_running => Past::Deposed { until },
            _ => Past::Deposed {
                until: now + PROBATION,
            },
        };

        match (&self.fencing.freshness, writer) {
            (Freshness::Current, _) | (_, None) => {}
            (Freshness::Chasing(version, _), _) if version.same_term(&record.version) => {}
            (_, Some(vector)) => {
                self.fencing.freshness = Freshness::Chasing(record.version, vector);
            }
        }
        let is_placed = record.has_placed(&quorum.node)
            || quorum.failure.is_some()
            || !self
                .status(&record.writer.name)
                .is_some_and(|writer| writer.is_ready() && !writer.has_unreplicated_rows());
        if is_placed
            && matches!(&self.fencing.freshness, Freshness::Chasing(_, target) if self.own.vector.covers(target))
        {
            self.fencing.freshness = Freshness::Current;
        }
        self.own.stale = !matches!(self.fencing.freshness, Freshness::Current);
        self.isolation.take_if(|_| !self.own.stale);
    }

    fn reports(&self, record: &Record) -> Reports<Vector> {
        let (lineage, writer) = (self.lineage(), &record.writer.name);
        let is_working = self
            .status(writer)
            .is_some_and(|status| status.is_ready() && status.healthy);
        let report = |(node, status): (&String, &Status)| {
            let (mut report, vote) = (Report::default(), status.vote.as_ref()?);
            // As a last resort, a writer without standbys goes on even if its agent cannot use the database.
            let is_last = status.state == State::Unavailable
                && record.standbys.is_empty()
                && node == writer
                && !self.nodes().any(|(_, other)| other.is_ready());
            report.health = match status.state {
                _ if status.stalled => Health::Down,
                State::Ready if status.has_lineage(lineage) => {
                    let is_alone = status.has_unreplicated_rows()
                        && node == writer
                        && *node == record.last_writer().name;
                    if is_alone {
                        Health::Alone
                    } else {
                        Health::Ready
                    }
                }
                State::Paused => Health::Alone,
                _ if is_last => Health::Alone,
                _ => Health::Down,
            };
            // What a writer has acknowledged alone may still be in its outbox.
            let is_captured =
                !vote.uncaptured && (status.is_ready() || *node != record.last_writer().name);
            report.position = match status.lineage {
                // The cluster has replaced its rows.
                Some(_) if !status.has_lineage(lineage) => Some(Vector::default()),
                _ => (status.is_source(lineage) && is_captured).then(|| status.vector.clone()),
            };
            (report.id, report.version) = (vote.id, vote.version);
            (report.data_term, report.size) = (status.term, status.vector.total());
            (report.preferred, report.leaving, report.waiting) =
                (self.is_candidate(status), vote.leaving, vote.waiting);
            // A database that was filled from a peer is in no term until a writer has accepted it.
            report.has_lost_data = report.health == Health::Ready
                && status.term == 0
                && self.nodes().any(|(_, other)| other.term > 0);
            report.busy = is_working && status.writing_to.contains(writer);
            report.sees_writer = status.connected.contains(writer);
            Some((node.clone(), report))
        };
        self.nodes().filter_map(report).collect()
    }
}

pub(in crate::cluster) fn unacknowledged(cause: &str) -> Error {
    Error::new(
        Code::Unacknowledged,
        format!("the write may or may not take effect, because {cause}"),
    )
}
