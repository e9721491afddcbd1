//! What this node knows about every node's server, and what follows from it. No IO.
//!
//! `handover`, `restarts` and `terms` have the rules for a planned change of writer, for several restarts, and for
//! repeated failovers.

pub(super) mod handover;
mod restarts;
pub(super) mod terms;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_database::state::view::Shutdown;
use basic_database_types::{Error, Member};
use basic_writer::{Election, Phase, Quorum, Record, Report, Reports, Store, Version};

use self::handover::{Handover, Role, Stage};
use self::restarts::Restarts;
use self::terms::Terms;
use super::position::{Extent, Mark, Position, Stored};
use super::profile::Profile;
use super::status::Status;

/// An observation that is older than this is dropped, so the node reports no position, ...
const OBSERVATION_AGE_MAX: Duration = Duration::from_secs(3);
/// ... but that of a master whose process runs lasts this long, because a slow command delays the next.
pub(super) const BUSY_MAX: Duration = Duration::from_secs(60);
/// How long a rejected command is reported.
const REJECTION_TIME: Duration = Duration::from_secs(600);
/// How long a takeover waits to see which node becomes the cluster's writer. The wait saves a handover.
const DEFERENCE_MAX: Duration = Duration::from_secs(2);
/// How long an override of the cluster's writer also applies to Redis.
const OVERRIDE_TIME: Duration = Duration::from_secs(5);
/// How long clients and the app's start wait while absent nodes block the election. It exceeds the wait after a restart.
const BLOCKED_MAX: Duration = Duration::from_secs(15);
/// The most observations that wait for a standby. Later replies share the newest one.
const HELD_MAX: usize = 256;

/// The state that the reconciler works towards.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Goal {
    Wait,
    Follow(String),
    /// Let the successor fetch the data. A replica without a source refuses that.
    Offer,
    Promote(Version),
    Lead,
}

/// One `INFO` of a server that has loaded its data.
#[derive(Clone, Debug)]
pub(super) struct Observation {
    /// When the observation began.
    pub(super) at: Instant,
    pub(super) mark: Mark,
    pub(super) is_master: bool,
    pub(super) is_linked: bool,
    /// A crash of the server is known to lose nothing up to `mark`.
    pub(super) is_written: bool,
}

/// The state of this node's server, as set by the reconciler. A restart resets it.
#[derive(Default)]
pub(super) struct Local {
    pub(super) observation: Option<Observation>,
    pub(super) position: Position,
    /// The term in which `position` was last set from a source or by a promotion.
    pub(super) synced: Option<Version>,
    /// The last term in which the server was promoted, and its offset then.
    pub(super) promoted: Option<Version>,
    pub(super) promoted_at: u64,
    /// The source that may replace the server's data, and the term in which it may.
    pub(super) upstream: Option<(Version, String)>,
    pub(super) is_full: bool,
    /// The server's process is stopped by a signal.
    pub(super) is_suspended: bool,
    pub(super) is_cache: bool,
    pub(super) server: String,
    pub(super) databases: u64,
    /// The writer's profile, and the digest of the last one that this server has had.
    pub(super) profile: Arc<Profile>,
    pub(super) adopted: String,
    /// The writer has read its profile after the last command before a handover.
    pub(super) is_profile_final: bool,
    pub(super) users: String,
    pub(super) warnings: Vec<Error>,
}

/// The state that each relayed connection watches. It changes rarely.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Access {
    /// The current term. Connections of other terms must end.
    pub(super) term: Option<Version>,
    /// The node whose server may reply to clients.
    pub(super) writer: Option<String>,
    /// The writer's server also accepts commands.
    pub(super) is_open: bool,
    pub(super) stage: Stage,
    /// No writer is to be expected soon, so clients are refused at once and do not occupy the app's workers.
    pub(super) is_cut_off: bool,
    pub(super) is_stopping: bool,
    pub(super) upstream: Option<(Version, String)>,
    /// The peers whose status arrives.
    pub(super) peers: BTreeSet<String>,
}

impl Access {
    pub(super) fn is_led_by(&self, node: &str, term: Option<Version>) -> bool {
        self.term == term && self.writer.as_deref() == Some(node)
    }
}

pub(super) struct View {
    pub(super) quorum: Quorum,
    pub(super) election: Election<Position>,
    proposal: Option<Record>,
    /// The first version of the record's term that this node has seen.
    pub(super) term: Option<Version>,
    pub(super) others: BTreeMap<String, Member>,
    pub(super) knows_members: bool,
    pub(super) is_drained: bool,
    pub(super) is_lossy: bool,
    /// The cluster's writer, if its last status said that it loses packets. Its status is then missing at times.
    lossy_cluster_writer: Option<String>,
    pub(super) is_leaving: bool,
    pub(super) shutdown: Option<Shutdown>,
    pub(super) local: Local,
    pub(super) failure: Option<Error>,
    /// The last command that the server has rejected as a replica, and when.
    pub(super) rejection: Option<(Error, Instant)>,
    pub(super) handover: Handover,
    pub(super) restarts: Restarts,
    pub(super) terms: Terms,
    /// Whether the relay listens, or `None` until it has tried.
    pub(super) listening: Option<Result<(), Error>>,
    /// Why the relay's socket does not work, although it did.
    pub(super) socket_problem: Option<Error>,
    pub(super) own: Status,
    pub(super) peers: BTreeMap<String, Status>,
    /// The number of the last confirmed observation.
    released: u64,
    /// The number of the last observation that was written to the log.
    written: u64,
    /// The later observations, with the positions that a standby must reach.
    held: VecDeque<(u64, Position)>,
    /// The position of the last released observation.
    confirmed: Option<Position>,
    /// The cluster's writer record.
    cluster: Option<Record>,
    overrides_until: Instant,
    /// Since when the writer of both records has been unreachable.
    undecided_since: Option<Instant>,
    /// Since when absent nodes have kept Redis from getting a writer, and whether that is longer than `BLOCKED_MAX`.
    blocked_since: Option<Instant>,
    is_blocked: bool,
}

impl Store for View {
    type Position = Position;
    type Status = Status;
    const SILENCE_MAX: Duration = basic_database::state::status::SILENCE_MAX;

    fn own_status(&self) -> &Status {
        &self.own
    }

    fn peers_mut(&mut self) -> &mut BTreeMap<String, Status> {
        &mut self.peers
    }

    fn set_quorum(&mut self, quorum: Quorum) {
        self.quorum = quorum;
    }

    fn election(&mut self) -> Option<(&mut Election<Position>, &Quorum)> {
        Some((&mut self.election, &self.quorum))
    }

    fn observe(&mut self, now: Instant) -> Reports<Position> {
        let version = self.record().map(|record| record.version);
        if !is_same_term(version, self.term) {
            self.note_new_term(now);
            self.term = version;
            self.held.clear();
        }
        if self.is_observation_stale(now) {
            self.local.observation = None;
        }
        (self.rejection).take_if(|(_, at)| now >= *at + REJECTION_TIME);
        self.follow_drain(now);
        self.note_lossy_cluster_writer();
        self.advance_position();
        self.own = self.describe(now);
        self.follow_restarts(now);
        self.watch_writer(now);
        self.reports()
    }

    fn act(&mut self, now: Instant, reports: Reports<Position>) -> Option<Record> {
        self.appoint(now, &reports);
        let is_deferring = self.defers(now);
        let proposal = self.election.proposal();
        self.proposal = proposal
            .filter(|proposal| !is_deferring && !self.backs_off(proposal, now))
            .cloned();
        while let Some((record, (number, position))) = self.record().zip(self.held.front())
            && self.election.is_durable(record, &reports, Some(position))
        {
            self.released = *number;
            self.confirmed = self.held.pop_front().map(|(_, position)| position);
        }
        self.own = self.describe(now);
        self.follow_resumption(now);
        let is_led = self
            .record()
            .and_then(|record| self.status(&record.writer.name))
            .is_some_and(|writer| writer.is_leading);
        let waits = !is_led && !self.election.waiting_for().is_empty();
        self.blocked_since = waits.then(|| self.blocked_since.unwrap_or(now));
        self.is_blocked = self
            .blocked_since
            .is_some_and(|since| now >= since + BLOCKED_MAX);
        self.check_invariants();
        self.proposal.clone()
    }
}

impl View {
    pub(super) fn new(quorum: Quorum, now: Instant) -> Self {
        Self {
            quorum,
            election: Election::default(),
            proposal: None,
            term: None,
            others: BTreeMap::new(),
            knows_members: false,
            is_drained: false,
            is_lossy: false,
            lossy_cluster_writer: None,
            is_leaving: false,
            shutdown: None,
            local: Local::default(),
            failure: None,
            rejection: None,
            handover: Handover::default(),
            restarts: Restarts::default(),
            terms: Terms::default(),
            listening: None,
            socket_problem: None,
            own: Status::default(),
            peers: BTreeMap::new(),
            released: 0,
            written: 0,
            held: VecDeque::new(),
            confirmed: None,
            cluster: None,
            overrides_until: now,
            undecided_since: None,
            blocked_since: None,
            is_blocked: false,
        }
    }

    pub(super) fn record(&self) -> Option<&Record> {
        self.quorum.record_in_use()
    }

    pub(super) fn status(&self, node: &str) -> Option<&Status> {
        if node == self.quorum.node.name {
            Some(&self.own)
        } else {
            self.peers.get(node)
        }
    }

    pub(super) fn follow_cluster(&mut self, record: Option<Record>, now: Instant) {
        if let Some((old, new)) = self.cluster.as_ref().zip(record.as_ref())
            && !old.version.same_group(&new.version)
            && new.writer.name == self.quorum.node.name
        {
            // A rollback founds a group too, on an open writer with a majority. Nobody needs to override the vote for that node.
            let is_rollback =
                old.writer == new.writer && old.phase == Phase::Open && self.quorum.has_majority();
            if !is_rollback {
                self.overrides_until = now + OVERRIDE_TIME;
            }
        }
        self.cluster = record;
    }

    /// Makes this node the writer if the election waits for nodes that are absent or have lost their data.
    pub(super) fn override_vote(&mut self, now: Instant) {
        self.overrides_until = now + OVERRIDE_TIME;
    }

    /// A cache has no writes to lose.
    pub(super) fn may_hold_only_copy(&self, node: &str) -> bool {
        let is_member = self.others.contains_key(node);
        !self.local.is_cache
            && basic_writer::may_hold_only_copy(node, is_member, &self.quorum, &self.reports())
    }

    /// The relay may send the replies that it read before this observation began. Without a standby, a write must at
    /// least survive a crash of the server.
    pub(super) fn released(&self) -> u64 {
        match self.is_alone() {
            true => self.released.min(self.written),
            false => self.released,
        }
    }

    /// Whether replies wait for the server to write its log.
    pub(super) fn awaits_log(&self) -> bool {
        self.released() < self.released
    }

    /// Whether this node is the writer, and no other could take over.
    pub(super) fn is_alone(&self) -> bool {
        self.is_leading()
            && self
                .record()
                .is_some_and(|record| record.standbys.is_empty())
    }

    /// The status of the writer that this node follows.
    pub(super) fn followed_writer(&self) -> Option<&Status> {
        self.source().filter(|source| source.is_leading)
    }

    /// The writer whose profile this node lacks.
    pub(super) fn profile_source(&self) -> Option<&String> {
        let writer = self.followed_writer()?;
        let is_new = !writer.profile.is_empty() && writer.profile != self.local.profile.digest;
        self.own.source.as_ref().filter(|_| is_new)
    }

    /// The profile that this node's server must adopt.
    pub(super) fn followed_profile(&self) -> Option<&Arc<Profile>> {
        let writer = self
            .followed_writer()
            .filter(|writer| !writer.profile.is_empty())?;
        Some(&self.local.profile).filter(|profile| profile.digest == writer.profile)
    }

    /// Takes the numbered observation, and holds the replies that were read before it.
    pub(super) fn add_observation(&mut self, number: u64, observation: Observation) {
        if observation.is_written {
            self.written = number;
        }
        if let Some(term) = self.local.promoted.filter(|_| self.is_leading()) {
            self.local.position = Position::at(term, observation.mark.offset);
            let is_full = self.held.len() >= HELD_MAX;
            (self.held).pop_back_if(|(_, last)| is_full || *last == self.local.position);
            self.held.push_back((number, self.local.position.clone()));
        }
        self.local.observation = Some(observation);
    }

    /// Releases the replies at once if the writer is still at the confirmed offset. Nothing else changes then.
    pub(super) fn confirm_again(&mut self, number: u64, observation: &Observation) -> bool {
        let is_unmoved = |last: &Observation| last.mark == observation.mark;
        let is_confirmed = self.is_leading()
            && self.held.is_empty()
            && self.confirmed.as_ref() == Some(&self.local.position)
            && self.local.observation.as_ref().is_some_and(is_unmoved);
        if is_confirmed {
            self.released = number;
            if observation.is_written {
                self.written = number;
            }
            self.local.observation = Some(observation.clone());
        }
        is_confirmed
    }

    /// Notes that the server has become a master for `term`, at that offset.
    pub(super) fn promote(&mut self, term: Version, offset: u64) {
        if self.election.preparing() == Some(term) {
            self.election.prepared(term);
            self.local.position = Position::at(term, offset);
            self.local.synced = self.term;
            self.local.promoted = Some(term);
            self.local.promoted_at = offset;
        }
    }

    pub(super) fn goal(&self) -> Goal {
        let successor = self
            .record()
            .and_then(|record| self.peer(&record.writer.name));
        let is_source = |status: &Status| status.source.as_ref() == Some(&self.quorum.node.name);
        match self.election.goal() {
            basic_writer::Goal::Lead => self.election.preparing().map_or(Goal::Lead, Goal::Promote),
            basic_writer::Goal::Follow(_) if self.restarts.hesitates() => Goal::Wait,
            basic_writer::Goal::Follow(source) => Goal::Follow(source),
            _ if successor.is_some_and(is_source) => Goal::Offer,
            _ => Goal::Wait,
        }
    }

    pub(super) fn access(&self) -> Access {
        let is_cut_off = self.record().is_some()
            && (self.quorum).is_cut_off(|node| self.peers.contains_key(node));
        let serving = self.record().filter(|record| {
            let writer = self.status(&record.writer.name);
            writer
                .is_some_and(|status| status.is_leading && is_same_term(status.version, self.term))
                && !is_cut_off
        });
        let is_wanted = |(term, source): &(Version, String)| {
            self.term == Some(*term) && self.own.source.as_ref() == Some(source)
        };
        let is_open = serving.is_some_and(|record| record.phase == Phase::Open);
        Access {
            term: self.term,
            writer: serving.map(|record| record.writer.name.clone()),
            is_open,
            stage: serving.map_or(Stage::Closed, |_| self.stage(is_open)),
            is_cut_off: is_cut_off || self.is_blocked,
            is_stopping: self.shutdown.is_some(),
            upstream: self.local.upstream.clone().filter(is_wanted),
            peers: self.peers.keys().cloned().collect(),
        }
    }

    /// Whether every node has its place and no timeout runs, so that nothing needs frequent checks.
    pub(super) fn is_at_rest(&self) -> bool {
        self.record().is_some_and(|record| {
            let writer = &record.writer.name;
            record.phase == Phase::Open
                && (self.cluster.as_ref()).is_none_or(|cluster| cluster.writer.name == *writer)
                && self.status(writer).is_some_and(|status| status.is_leading)
                && self.stage(true) == Stage::Open
                && (self.own.is_leading || self.own.is_streaming)
                && self.election.proposal().is_none()
                && self.election.deadline().is_none()
        })
    }

    /// Whether the app can use Redis. A server that runs must also have taken its place, for a rolling restart.
    ///
    /// The app also starts if Redis waits for absent nodes, because some of its pages may not need Redis.
    pub(super) fn has_started(&self) -> bool {
        let is_placed = (self.own.is_leading || self.own.is_streaming)
            && (self.record()).is_some_and(|record| record.has_placed(&self.quorum.node));
        let is_usable = self.access().is_open && (is_placed || self.failure.is_some());
        self.listening == Some(Ok(())) && (is_usable || self.is_blocked)
    }

    /// Whether this node's source has reported more data than this node has.
    pub(super) fn is_behind(&self) -> bool {
        self.source()
            .is_some_and(|source| source.position > self.own.position)
    }

    /// Whether a copy would replace data that the writer has not collected.
    pub(super) fn has_own_data(&self) -> bool {
        self.record().is_some_and(|record| {
            let is_holder = record.holders().any(|node| *node == self.quorum.node);
            let term = self.local.position.term;
            term.is_none_or(|term| !term.same_group(&record.version) && !is_holder)
                || self.may_have_lost_writes()
        })
    }

    /// What the directory should record in place of `stored`. A term that never opens must not outrank the standbys
    /// of the last.
    pub(super) fn to_store(&self, stored: &Stored) -> Stored {
        let is_fencing =
            (self.record()).is_some_and(|record| matches!(record.phase, Phase::Fencing { .. }));
        let term = if is_fencing {
            stored.term
        } else {
            self.local.position.term
        };
        Stored {
            node: self.quorum.node.id,
            term,
            led: is_same_term(term, stored.promoted) || term == stored.term && stored.led,
            promoted: stored.promoted,
        }
    }

    /// The nodes that may have better data than this one, if its own is not the cluster's.
    pub(super) fn rivals(&self) -> impl Iterator<Item = &String> {
        let is_founding = self.record().is_none_or(|record| {
            record.version.term == 1 && matches!(record.phase, Phase::Fencing { .. })
        });
        let is_rival = move |(node, member): &(&String, &Member)| match self.peers.get(*node) {
            Some(peer) => {
                (peer.position.as_ref()).is_none_or(|position| *position > self.local.position)
            }
            None if self.resumes_empty() => false,
            None => !(self.quorum.witnesses.contains(*node) || member.left && is_founding),
        };
        self.others.iter().filter(is_rival).map(|(node, _)| node)
    }

    fn check_invariants(&self) {
        debug_assert!(
            !self.is_leading()
                || is_same_term(self.local.promoted, self.term)
                    && is_same_term(self.local.position.term, self.term),
            "a server at {:?} leads in {:?}",
            self.local.position,
            self.term
        );
        debug_assert!(
            (self.held.iter()).all(|(_, position)| is_same_term(position.term, self.term)),
            "replies of another term are held in {:?}",
            self.term
        );
        debug_assert!(
            self.held.len() <= HELD_MAX
                && self.held.iter().all(|(number, _)| *number > self.released),
            "observation {} is released, and {:?} are held",
            self.released,
            self.held
        );
    }

    /// A replica's data can be replaced at any time, so its position needs a recent observation.
    fn is_observation_stale(&self, now: Instant) -> bool {
        let seen = self.local.observation.as_ref();
        seen.filter(|seen| now >= seen.at + OBSERVATION_AGE_MAX)
            .is_some_and(|seen| {
                let is_busy = seen.is_master
                    && self.own.source.is_none()
                    && !self.local.is_suspended
                    && now < seen.at + BUSY_MAX;
                !is_busy && !self.is_alone()
            })
    }

    pub(super) fn is_leading(&self) -> bool {
        self.term.is_some_and(|term| self.election.leads(&term))
    }

    /// A peer's status, if that is of this node's term.
    fn peer(&self, node: &str) -> Option<&Status> {
        let peer = self.peers.get(node);
        peer.filter(|peer| is_same_term(peer.version, self.term))
    }

    pub(super) fn source(&self) -> Option<&Status> {
        self.peer(self.own.source.as_ref()?)
    }

    /// A node refuses the replica of a peer whose status it lacks. A successor that must collect from such a node
    /// cannot open, so another should take over.
    fn is_refused_as_successor(&self) -> bool {
        let is_named = (self.record()).is_some_and(|record| record.writer == self.quorum.node);
        is_named && self.source().is_some_and(|source| !source.sees_writer)
    }

    /// Only a source of the current term advances the position, so entering a term fences this node.
    fn advance_position(&mut self) {
        let reached = self.source().zip(self.local.observation.as_ref());
        let reached = reached.filter(|(source, seen)| seen.mark.includes(&source.offer));
        let reached = reached.and_then(|(source, seen)| {
            let mut position = source.position.clone()?;
            if source.is_leading {
                position.extent = Extent::Offset(seen.mark.offset);
            }
            Some(position)
        });
        let is_left_out = self.record().is_some_and(|record| {
            matches!(record.phase, Phase::Fencing { .. })
                && record.holders().all(|node| *node != self.quorum.node)
        });
        if let Some(position) = reached {
            self.local.position = position;
            self.local.synced = self.term;
        } else if is_left_out && self.local.synced != self.term {
            self.local.position.is_current = false;
        }
    }

    /// Whether an override of the voters lies between the term of this server's data and the record.
    pub(super) fn is_overridden(&self) -> bool {
        let versions = self.local.position.term.zip(self.record());
        versions.is_some_and(|(term, record)| !term.same_group(&record.version))
    }

    /// Founds the record with the best data, or repeats an operator's override of the cluster's.
    fn appoint(&mut self, now: Instant, reports: &Reports<Position>) {
        let node = &self.quorum.node;
        let is_due = match &self.quorum.record {
            None => {
                let precedes = |(name, peer): (&String, &Status)| {
                    peer.version.is_some() || peer.is_ready && *name < node.name
                };
                self.knows_members
                    && self.rivals().next().is_none()
                    && !self.peers.iter().any(precedes)
            }
            Some(_) => {
                let awaited = self.election.waiting_for();
                now < self.overrides_until
                    && !awaited.is_empty()
                    && (awaited.iter())
                        .all(|node| reports.get(node).is_none_or(|report| report.has_lost_data))
            }
        };
        if is_due && self.own.is_ready && (self.quorum.record.is_some() || self.proposal.is_none())
        {
            tracing::info!(unreachable = ?self.election.waiting_for(), "this node's Redis becomes the cluster's");
            (self.election).appoint(node.clone(), 0, now, &self.quorum, reports);
            self.overrides_until = now;
        }
    }

    fn defers(&mut self, now: Instant) -> bool {
        let records = self.record().zip(self.cluster.as_ref());
        let is_undecided = records.is_some_and(|(own, cluster)| {
            own.writer.name == cluster.writer.name && self.status(&own.writer.name).is_none()
        });
        self.undecided_since = is_undecided.then(|| self.undecided_since.unwrap_or(now));
        (self.undecided_since).is_some_and(|since| now < since + DEFERENCE_MAX)
    }

    fn describe(&self, now: Instant) -> Status {
        let local = &self.local;
        let record = self.record();
        let seen = local.observation.as_ref();
        let is_leading = self.is_leading();
        let mut offer = seen.map(|seen| seen.mark.clone()).unwrap_or_default();
        if is_leading {
            offer.offset = local.promoted_at;
        }
        let source = match self.election.goal() {
            basic_writer::Goal::Follow(source) => Some(source),
            _ => None,
        };
        Status {
            id: self.quorum.id(),
            version: record.map(|record| record.version),
            position: seen.map(|_| local.position.clone()),
            offer,
            is_ready: seen.is_some()
                && (local.position.term.is_some() || self.rivals().next().is_none()),
            is_leading,
            is_streaming: source.is_some()
                && seen.is_some_and(|seen| seen.is_linked)
                && is_same_term(local.position.term, self.term),
            source,
            is_drained: self.is_drained,
            is_lossy: self.is_lossy,
            is_full: local.is_full,
            leaving: self.is_leaving,
            busy: self.delays_handover(now),
            waiting: !self.election.waiting_for().is_empty() || self.is_refused_as_successor(),
            sees_writer: record.is_some_and(|record| self.peers.contains_key(&record.writer.name)),
            sees_cluster_writer: (self.cluster.as_ref())
                .is_some_and(|record| self.peers.contains_key(&record.writer.name)),
            is_stalled: seen.is_some_and(|seen| now >= seen.at + OBSERVATION_AGE_MAX),
            moves_clients: true,
            is_sending: self.handover.is_sending(now),
            is_resuming: self.handover.has(Role::Resuming),
            passed_over: self.restarts.passed_over.clone(),
            server: local.server.clone(),
            databases: local.databases,
            profile: local.adopted.clone(),
            users: local.users.clone(),
            problems: self.local_problems(),
        }
    }

    pub(super) fn note_lossy_cluster_writer(&mut self) {
        if let Some(writer) = self.cluster.as_ref().map(|record| &record.writer.name)
            && let Some(status) = self.status(writer)
        {
            self.lossy_cluster_writer = status.is_lossy.then(|| writer.clone());
        }
    }

    /// Whether Redis should move to this node. Its place is on the cluster's writer, where the app may run alone. If the
    /// link to that one is cut, a node that reaches both passes it on. A link that loses packets comes and goes, so Redis
    /// then leaves that writer, and stays on any other node.
    pub(super) fn is_wanted(&self, node: &str) -> bool {
        let Some(record) = &self.cluster else {
            return true;
        };
        if self.lossy_cluster_writer.as_ref() == Some(&record.writer.name) {
            return record.writer.name != node;
        }
        match self.status(&record.writer.name) {
            Some(_) => record.writer.name == node,
            None => (self.peers.get(node)).is_some_and(|peer| peer.sees_cluster_writer),
        }
    }

    pub(super) fn reports(&self) -> Reports<Position> {
        let node = &self.quorum.node.name;
        let mut own = self.own.report(self.is_wanted(node));
        // Offsets are comparable only within one promotion. Data of a later term makes the election begin a new one.
        if let Some(term) = self.term.filter(|_| !self.is_leading())
            && is_same_term(self.local.promoted, self.term)
        {
            own.data_term = term.term + 1;
        }
        let peers = self.peers.iter().map(|(node, peer)| {
            let mut report = peer.report(self.is_wanted(node));
            // The streams of a writer that loses packets keep breaking, so it would wait in vain for a steady one. A
            // node with this term's data lacks only the latest writes, which it collects before it leads.
            let term = peer.position.as_ref().and_then(|position| position.term);
            if self.is_lossy && self.own.is_leading && is_same_term(term, self.term) {
                report.has_backlog = false;
            }
            (node.clone(), report)
        });
        let mut reports: Reports<Position> = peers.chain([(node.clone(), own)]).collect();
        self.vouch(&mut reports);
        let has_term = |report: &Report<Position>| Some(report.position.as_ref()?.term.is_some());
        if !self.local.is_cache
            && reports
                .values()
                .any(|report| has_term(report) == Some(true))
        {
            for report in reports.values_mut() {
                report.has_lost_data = has_term(report) == Some(false);
            }
        }
        reports
    }
}

pub(super) fn is_same_term(one: Option<Version>, other: Option<Version>) -> bool {
    one.zip(other)
        .is_some_and(|(one, other)| one.same_term(&other))
}
