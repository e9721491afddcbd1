//! The state machine: one node's role, its store's goal, and the change to the record that it wants. No IO.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::inputs::Inputs;
use crate::quorum::Quorum;
use crate::record::{Node, Phase, Record, Version};
use crate::register::TICK;
use crate::report::{Health, Position, Report, Reports};
use crate::standbys::{Confirmation, Standbys};

/// How long a node leaves a takeover to a better one, which may not know of the vacancy.
const DEFERENCE_MAX: Duration = Duration::from_secs(2);
/// How long a handover waits for requests in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// After this long, the successor ends a handover that the writer has not.
const DRAIN_OVERDUE: Duration = Duration::from_secs(35);
/// Hosts that store the same data fill up and are freed together, and a full server that has stopped cannot start
/// again. Hosts that start together also become fit together. So a full or a starting writer hands over only to a node
/// that has looked better for this long.
const HESITATION: Duration = Duration::from_millis(3500);
/// How long a submitted change waits for a vote.
const SUBMISSION_TIMEOUT: Duration = Duration::from_secs(5);

/// The state that a node's store must work towards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Goal {
    /// Keep the data, and report it.
    #[default]
    Wait,
    /// Replicate from the named node.
    Follow(String),
    /// Prepare for writes, call [`Election::prepared`], and accept them.
    Lead,
}

/// Decides when this node takes over, opens, acknowledges and hands over.
pub struct Election<P> {
    role: Role<P>,
    submitted: Option<(Record, Instant)>,
    proposal: Option<Record>,
    waiting_for: BTreeSet<String>,
    source: Option<String>,
    is_needed: bool,
    deadline: Option<Instant>,
    /// Since when another node could have replaced this one, for a reason that calls for [`HESITATION`].
    worse_since: Option<Instant>,
}

enum Role<P> {
    Follower {
        /// The term whose writer is unavailable, and the time at which that began.
        vacant_since: Option<(Version, Instant)>,
        /// When the writer began to hand over to this node.
        successor_since: Option<Instant>,
    },
    /// The record names this node, which is collecting the acknowledged writes.
    Fencing {
        version: Version,
        since: Instant,
        /// The holders' positions at the time when enough of them were fenced.
        targets: Option<BTreeMap<String, P>>,
    },
    /// This node has every acknowledged write, and waits for [`Election::prepared`].
    Preparing { version: Version },
    /// This node proposes to open, and then acknowledges writes. A restart ends the role, because a proposal of the
    /// earlier process may still take effect.
    Writer {
        version: Version,
        standbys: Standbys<P>,
        draining_since: Option<Instant>,
    },
}

impl<P> Role<P> {
    const FOLLOWER: Self = Self::Follower {
        vacant_since: None,
        successor_since: None,
    };
}

impl<P> Default for Election<P> {
    fn default() -> Self {
        Self {
            role: Role::FOLLOWER,
            submitted: None,
            proposal: None,
            waiting_for: BTreeSet::new(),
            source: None,
            is_needed: false,
            deadline: None,
            worse_since: None,
        }
    }
}

impl<P: Position> Election<P> {
    /// Advances the role. Call it after every change of its arguments, and at [`Election::deadline`].
    pub fn step(&mut self, now: Instant, quorum: &Quorum, reports: &Reports<P>) {
        self.deadline = Some(now + TICK);
        let record = quorum.record.as_ref();
        self.submitted.take_if(|(submitted, at)| {
            Some(submitted.version) <= record.map(|record| record.version)
                || now >= *at + SUBMISSION_TIMEOUT
        });
        let Some((record, own)) = quorum.record_in_use().zip(reports.get(&quorum.node.name)) else {
            self.resign();
            (self.waiting_for, self.source, self.is_needed) = Default::default();
            return;
        };
        let inputs = Inputs {
            now,
            quorum,
            record,
            reports,
            own,
        };
        let may_recover = own.is_full || own.is_unwritable || own.is_starting;
        let is_worse = may_recover && inputs.replacement().is_some();
        self.worse_since = is_worse.then(|| self.worse_since.unwrap_or(now));
        self.waiting_for = inputs.missing();
        self.assume_role(&inputs);
        self.proposal = self.act(&inputs);
        self.source = inputs.source().map(|node| node.name.clone());
        self.is_needed = inputs.is_needed();
        if self.is_at_rest(record) && !self.hesitates(now) {
            self.deadline = None;
        }
        self.check_invariants(&inputs);
    }

    /// When the next step is due, even if its arguments stay the same. `None` while no timeout is running.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// The goal of this node's store. A store that is to pursue another goal, or the same one in a
    /// new term, must first drop its replication connections; only then may it report that term.
    pub fn goal(&self) -> Goal {
        match self.role {
            Role::Preparing { .. } | Role::Writer { .. } => Goal::Lead,
            _ => self.source.clone().map_or(Goal::Wait, Goal::Follow),
        }
    }

    /// Whether a stopping node must wait, because it has a role that another could take over.
    pub fn is_needed(&self) -> bool {
        self.is_needed
    }

    /// An operator's choice of writer: a handover by vote if that loses nothing, and otherwise an
    /// override of the voters. Returns false, and does nothing, if that is needed and not allowed.
    pub fn designate(
        &mut self,
        successor: Node,
        is_open: bool,
        may_override: bool,
        now: Instant,
        quorum: &Quorum,
        reports: &Reports<P>,
    ) -> bool {
        let by_vote = quorum.record_in_use().filter(|record| {
            self.waiting_for.is_empty()
                || is_open && (quorum.has_majority() || record.writer == successor)
        });
        if let Some(record) = by_vote {
            self.hand_over(record, successor, is_open, now, reports);
        } else if may_override {
            tracing::warn!(writer = successor.name, unreachable = ?self.waiting_for, "overriding the voters");
            self.appoint(successor, 0, now, quorum, reports);
        }
        by_vote.is_some() || may_override
    }

    /// Whether the record, or this node's proposal for it, makes the named node the writer.
    pub fn is_designated(&self, node: &str, record: &Record) -> bool {
        let mut records = [record].into_iter().chain(self.proposal());
        records.any(|record| record.successor().unwrap_or(&record.writer).name == node)
    }

    /// The change that this node wants.
    pub fn proposal(&self) -> Option<&Record> {
        let submitted = self.submitted.as_ref().map(|(record, _)| record);
        submitted.or(self.proposal.as_ref())
    }

    /// Proposes one change, until the record changes or a few seconds have passed.
    pub fn submit(&mut self, record: Record, now: Instant) {
        self.submitted = Some((record, now));
    }

    /// Proposes `successor`. The requests at a writer that is open finish first.
    pub fn hand_over(
        &mut self,
        record: &Record,
        successor: Node,
        is_open: bool,
        now: Instant,
        reports: &Reports<P>,
    ) {
        let is_draining = matches!(record.phase, Phase::Draining { .. });
        let proposal = match (record.writer == successor, is_draining) {
            (true, true) => record.next(Phase::Open),
            (true, false) => return,
            _ if is_open || is_draining => record.draining(successor),
            _ => record.taken_over(successor, next_term(record.version.term, reports)),
        };
        self.submit(proposal, now);
    }

    /// Makes `writer` the writer without a vote, in a term after `term`. It collects what the
    /// reporting nodes have, and acknowledged writes that none of them has are not waited for.
    pub fn appoint(
        &mut self,
        writer: Node,
        term: u64,
        now: Instant,
        quorum: &Quorum,
        reports: &Reports<P>,
    ) {
        let previous = quorum.record.as_ref().map(|record| record.version);
        let term = next_term(
            term.max(previous.map_or(0, |version| version.term)),
            reports,
        );
        let ready = reports
            .iter()
            .filter(|(_, report)| report.health == Health::Ready);
        let ready = ready.filter_map(|(name, report)| Some(Node::new(name, report.id?)));
        let record = Record {
            version: Version::founded(previous, &quorum.node, term),
            standbys: ready.filter(|node| *node != writer).collect(),
            phase: Phase::Fencing {
                former: writer.clone(),
            },
            writer,
        };
        self.submit(record, now);
    }

    /// Gives up the role. If the record still names this node, it takes over again in a new term.
    pub fn resign(&mut self) {
        (self.role, self.proposal) = (Role::FOLLOWER, None);
    }

    /// The nodes without which this one can neither get a vote nor take over safely.
    pub fn waiting_for(&self) -> &BTreeSet<String> {
        &self.waiting_for
    }

    /// The term for which this node has collected every acknowledged write, and must now prepare.
    pub fn preparing(&self) -> Option<Version> {
        match self.role {
            Role::Preparing { version } => Some(version),
            _ => None,
        }
    }

    /// Notes that this node's data is ready for writes in that term.
    pub fn prepared(&mut self, version: Version) {
        if self.preparing() == Some(version) {
            self.role = Role::Writer {
                version,
                standbys: Standbys::new(),
                draining_since: None,
            };
        }
    }

    /// Whether this node may still acknowledge a write that was admitted in that term.
    pub fn leads(&self, term: &Version) -> bool {
        matches!(&self.role, Role::Writer { version, .. } if version.same_term(term))
    }

    /// Whether a write may be acknowledged. `None` is a write whose position is not known; from then
    /// on, this node's report must have no position until one includes that write.
    pub fn is_durable(&self, record: &Record, reports: &Reports<P>, write: Option<&P>) -> bool {
        match &self.role {
            Role::Writer { standbys, .. } => {
                self.leads(&record.version)
                    && matches!(record.phase, Phase::Open | Phase::Draining { .. })
                    && standbys.have(record, reports, write)
            }
            _ => false,
        }
    }

    /// The confirmation required by a database that acknowledges writes itself, instead of using
    /// [`Election::is_durable`].
    pub fn confirmation(&self, record: &Record) -> Confirmation {
        match &self.role {
            Role::Writer { standbys, .. } => standbys.confirmation(record),
            _ => Confirmation::ByOneOf(BTreeSet::new()),
        }
    }

    fn hesitates(&self, now: Instant) -> bool {
        self.worse_since
            .is_some_and(|since| now < since + HESITATION)
    }

    fn is_at_rest(&self, record: &Record) -> bool {
        let has_timeout = match &self.role {
            Role::Follower { vacant_since, .. } => vacant_since.is_some(),
            Role::Writer { standbys, .. } => !standbys.is_at_rest(),
            Role::Fencing { .. } | Role::Preparing { .. } => true,
        };
        !has_timeout
            && record.phase == Phase::Open
            && self.proposal().is_none()
            && self.waiting_for.is_empty()
    }

    fn check_invariants(&self, inputs: &Inputs<'_, P>) {
        let record = inputs.record;
        if let Role::Fencing { version, .. }
        | Role::Preparing { version }
        | Role::Writer { version, .. } = &self.role
        {
            debug_assert!(
                inputs.is_writer() && version.same_term(&record.version),
                "a role outlived its term: {version:?} under {record:?}"
            );
        }
        debug_assert!(
            (self.proposal.iter()).all(|next| record.allows(next, &inputs.quorum.node)),
            "{:?} must not follow {record:?}",
            self.proposal
        );
    }

    fn assume_role(&mut self, inputs: &Inputs<'_, P>) {
        let record = inputs.record;
        let is_fencing = matches!(record.phase, Phase::Fencing { .. });
        let stays = match &self.role {
            Role::Follower { .. } => true,
            Role::Fencing { version, .. } | Role::Preparing { version } => {
                *version == record.version
            }
            Role::Writer { version, .. } => version.same_term(&record.version),
        };
        let is_follower = matches!(self.role, Role::Follower { .. });
        if !stays || !(is_follower || inputs.is_writer()) {
            self.resign();
        }
        if matches!(self.role, Role::Follower { .. }) && is_fencing && inputs.is_writer() {
            self.role = Role::Fencing {
                version: record.version,
                since: inputs.now,
                targets: None,
            };
        }
    }

    fn act(&mut self, inputs: &Inputs<'_, P>) -> Option<Record> {
        let (now, record) = (inputs.now, inputs.record);
        let take_over = |node: &Node| {
            let term = next_term(record.version.term, inputs.reports);
            record.taken_over(node.clone(), term)
        };
        // Data of a group that has lost against this one may be of a later term.
        let is_outranked =
            (inputs.reports.values()).any(|report| report.data_term > record.version.term);
        let hesitates = self.hesitates(now) && !inputs.own.leaving;
        match &mut self.role {
            Role::Follower { .. } if inputs.is_writer() => Some(take_over(&record.writer)),
            Role::Follower {
                vacant_since,
                successor_since,
            } => {
                if !inputs.is_successor() {
                    *successor_since = None;
                } else if now >= *successor_since.get_or_insert(now) + DRAIN_OVERDUE {
                    return Some(take_over(&inputs.quorum.node));
                }
                let Some(delay) = inputs.vacancy().filter(|_| self.waiting_for.is_empty()) else {
                    *vacant_since = None;
                    return None;
                };
                vacant_since.take_if(|(term, _)| !term.same_term(&record.version));
                let due = vacant_since.get_or_insert((record.version, now)).1 + delay;
                // A node that still hears the writer proposes nothing.
                let is_absent = !inputs.reports.contains_key(&record.writer.name);
                let best = inputs.best(|report| {
                    let would_propose = !(is_absent && report.sees_writer);
                    let is_quick = !report.has_backlog;
                    (would_propose, report.data_term, is_quick, report.preferred)
                });
                let is_best = best.as_ref() == Some(&inputs.quorum.node);
                let is_next = inputs.own.is_able() && now >= due + DEFERENCE_MAX;
                (is_best && now >= due || is_next).then(|| take_over(&inputs.quorum.node))
            }
            _ if is_outranked => Some(take_over(&record.writer)),
            Role::Fencing {
                version,
                since,
                targets,
            } => {
                if inputs.has_collected(*since, targets) {
                    self.role = Role::Preparing { version: *version };
                }
                None
            }
            Role::Preparing { .. } => None,
            Role::Writer {
                standbys,
                draining_since,
                ..
            } => {
                let opening = matches!(record.phase, Phase::Fencing { .. });
                if let Some(standbys) = standbys.step(inputs, opening) {
                    let phase = if opening {
                        Phase::Open
                    } else {
                        record.phase.clone()
                    };
                    return Some(Record {
                        standbys,
                        ..record.next(phase)
                    });
                }
                let Phase::Draining { successor } = &record.phase else {
                    *draining_since = None;
                    return inputs
                        .replacement()
                        .filter(|_| !opening && !hesitates)
                        .map(|node| record.draining(node));
                };
                let is_ready =
                    |report: &Report<P>| report.health == Health::Ready && !report.leaving;
                if inputs.own.health == Health::Alone
                    || inputs.own.keeps_role
                    || !inputs.report(successor).is_some_and(is_ready)
                {
                    return Some(record.next(Phase::Open));
                }
                let is_quiet = |report: &Report<P>| {
                    (report.version == Some(record.version) || !report.follows_record())
                        && !report.busy
                };
                let is_overdue = now >= *draining_since.get_or_insert(now) + DRAIN_TIMEOUT;
                (is_overdue || inputs.reports.values().all(is_quiet)).then(|| take_over(successor))
            }
        }
    }
}

fn next_term<P>(term: u64, reports: &Reports<P>) -> u64 {
    let terms = reports.values().map(|report| report.data_term);
    terms.fold(term, u64::max).saturating_add(1)
}
