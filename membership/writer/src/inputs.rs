//! What the record and the nodes' reports together say about the writer and the data. No IO.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::disk::STALL_MIN;
use crate::lease::Lease;
use crate::quorum::Quorum;
use crate::record::{Node, Phase, Record};
use crate::register::SILENCE_MAX;
use crate::report::{Health, Position, Report, Reports};

/// How long a writer may be absent, to reconnect for instance, before another takes over.
const FAILOVER_DELAY: Duration = Duration::from_millis(400);
/// The same, if a successor must wait for the writer's lease anyway. The writer is absent after `SILENCE_MAX`, so it
/// keeps its role during any pause that its lease survives.
const LEASED_FAILOVER_DELAY: Duration = Lease::DURATION.saturating_sub(SILENCE_MAX);
/// How long a node waits for the report of one that has only just started or reconnected.
const REPORT_DELAY: Duration = Duration::from_secs(3);

/// The input of one step.
pub(crate) struct Inputs<'a, P> {
    pub(crate) now: Instant,
    pub(crate) quorum: &'a Quorum,
    pub(crate) record: &'a Record,
    pub(crate) reports: &'a Reports<P>,
    pub(crate) own: &'a Report<P>,
}

impl<P: Position> Inputs<'_, P> {
    /// Whether the record names this node, and it is fit for the role.
    pub(crate) fn is_writer(&self) -> bool {
        self.record.writer == self.quorum.node
            && self.own.id.is_some()
            && self.own.health != Health::Down
    }

    /// Whether the writer is handing over to this node, and it is fit for the role.
    pub(crate) fn is_successor(&self) -> bool {
        self.record.successor() == Some(&self.quorum.node)
            && self.own.id.is_some()
            && self.own.health == Health::Ready
            && !self.own.leaving
    }

    pub(crate) fn report(&self, node: &Node) -> Option<&Report<P>> {
        let report = self.reports.get(&node.name);
        report.filter(|report| report.id == Some(node.id))
    }

    /// If the writer is unavailable, how long to wait before replacing it.
    pub(crate) fn vacancy(&self) -> Option<Duration> {
        let writer = &self.record.writer;
        let is_fencing = matches!(self.record.phase, Phase::Fencing { .. });
        if self.quorum.is_paused && !is_fencing {
            return None;
        }
        match self.reports.get(&writer.name) {
            Some(report) => {
                let cannot_collect =
                    report.health == Health::Alone && self.record.last_writer() != writer;
                let lacks_space = report.is_full && self.reports.values().any(Report::can_commit);
                let is_stuck = is_fencing && (report.waiting || cannot_collect || lacks_space);
                let is_out = report.id != Some(writer.id) || report.health == Health::Down;
                // A writer that can still be heard may itself hear too few, or be stuck in a sync.
                let is_behind = report.version < Some(self.record.version);
                let delay = (is_out || is_stuck).then_some(FAILOVER_DELAY);
                let delay = delay.or(report.waiting.then_some(REPORT_DELAY));
                delay.or(is_behind.then_some(STALL_MIN))
            }
            None if self.reports.values().any(|report| report.sees_writer) => {
                self.has_majority_lost_writer().then_some(REPORT_DELAY)
            }
            None if self.quorum.connected.contains(writer) => Some(REPORT_DELAY),
            None if self.own.needs_lease && !is_fencing => Some(LEASED_FAILOVER_DELAY),
            None => Some(FAILOVER_DELAY),
        }
    }

    /// Whether most voters report that they do not hear the writer of this term.
    fn has_majority_lost_writer(&self) -> bool {
        let has_lost = |voter: &&Node| {
            self.report(voter).is_some_and(|report| {
                !report.sees_writer
                    && report
                        .version
                        .is_some_and(|version| version.same_term(&self.record.version))
            })
        };
        2 * self.quorum.voters.iter().filter(has_lost).count() > self.quorum.voters.len()
    }

    /// The best successor. Of the nodes that could take over, it prefers free space, then a higher `merit`, then more
    /// data.
    pub(crate) fn best<M: Ord>(&self, merit: impl Fn(&Report<P>) -> M) -> Option<Node> {
        let able = self.reports.iter().filter(|(_, report)| report.is_able());
        let (name, report) = able.max_by_key(|(name, report)| {
            let rank = (merit(report), report.preferred || report.is_second_choice);
            (!report.is_full, rank, report.size, Reverse(*name))
        })?;
        Some(Node::new(name, report.id?))
    }

    /// The node to which the writer should hand over, if it is drained, unhealthy, full or stopping.
    pub(crate) fn replacement(&self) -> Option<Node> {
        let own = self.own;
        if own.health != Health::Ready || own.keeps_role || (own.preferred && !own.leaving) {
            return None;
        }
        let is_better = |report: &Report<P>| report.preferred && !report.has_backlog;
        let best =
            self.best(|report| (is_better(report), !report.has_backlog, report.data_term))?;
        let report = self.report(&best)?;
        (own.leaving || is_better(report) || own.is_full && !report.is_full).then_some(best)
    }

    /// The holders that do not satisfy `counts`, unless those that do have every acknowledged write.
    fn missing_holders(&self, counts: impl Fn(&Report<P>) -> bool) -> BTreeSet<String> {
        let record = self.record;
        let has_data = |report: &Report<P>| report.position.is_some() && counts(report);
        let is_intact = |report: &Report<P>| has_data(report) && self.is_intact(report);
        let by_former = self.report(record.last_writer()).is_some_and(is_intact);
        let mut standbys = record.standbys.iter();
        let by_standbys = !record.standbys.is_empty()
            && standbys.all(|node| self.report(node).is_some_and(is_intact));
        if by_former || by_standbys {
            return BTreeSet::new();
        }
        // Nothing more can come from a node that was removed, or that has replaced its data directory.
        let is_missing = |node: &&Node| {
            !self.quorum.removed.contains(&node.name)
                && !self.reports.get(&node.name).is_some_and(has_data)
        };
        let missing = record.holders().filter(is_missing);
        missing.map(|node| node.name.clone()).collect()
    }

    /// A node that has replaced its data with a copy from any peer may have lost what it confirmed.
    fn is_intact(&self, report: &Report<P>) -> bool {
        report.data_term > 0 || self.record.version.revision == 0
    }

    /// A group whose voters have lost their state continues from a copy of the record that may be out of date. A
    /// holder that has returned under a new id may have written alone since, so the standbys cannot stand in for it.
    fn undecided_holders(&self) -> impl Iterator<Item = String> {
        let is_undecided = |holder: &&Node| {
            let has_returned = |node: &Node| node.name == holder.name && node.id != holder.id;
            let report = self.reports.get(&holder.name);
            self.record.version.revision == 0
                && self.quorum.connected.iter().any(has_returned)
                && !report.is_some_and(|report| report.position.is_some() || report.is_empty)
        };
        self.record
            .holders()
            .filter(is_undecided)
            .map(|holder| holder.name.clone())
    }

    /// The last writer, if it has returned without its data and may have written alone. Its disk may only be unmounted,
    /// so giving up those writes is left to an operator.
    fn emptied_writer(&self) -> Option<String> {
        let former = self.record.last_writer();
        let has_returned = |node: &Node| node.name == former.name && node.id != former.id;
        let is_record_outdated =
            self.record.version.revision == 0 && self.quorum.connected.iter().any(has_returned);
        let is_emptied = self.reports.get(&former.name)?.has_lost_data;
        (is_emptied && (self.record.standbys.is_empty() || is_record_outdated))
            .then(|| former.name.clone())
    }

    pub(crate) fn missing(&self) -> BTreeSet<String> {
        let quorum = self.quorum;
        let has_all = self.record.last_writer() == &quorum.node
            && (self.is_intact(self.own) || self.own.health == Health::Alone);
        let mut missing = match self.is_writer() && has_all {
            true => BTreeSet::new(),
            false => self.missing_holders(|_| true),
        };
        missing.extend(self.undecided_holders());
        missing.extend(self.emptied_writer());
        if !quorum.has_majority() {
            let absent = quorum.voters.difference(&quorum.connected);
            let absent = BTreeSet::from_iter(absent.map(|node| node.name.clone()));
            // Voters that are gone for good are replaced once all other members are connected.
            let is_gone = |name: &String| {
                quorum.removed.contains(name)
                    || quorum.connected.iter().any(|node| node.name == *name)
            };
            match absent.iter().all(is_gone) && !quorum.unheard.is_empty() {
                true => missing.extend(quorum.unheard.iter().cloned()),
                false => missing.extend(absent),
            }
        }
        missing
    }

    /// Whether this node has all that the holders had when they were fenced.
    pub(crate) fn has_collected(
        &self,
        since: Instant,
        targets: &mut Option<BTreeMap<String, P>>,
    ) -> bool {
        let record = self.record;
        let is_fenced =
            |report: &Report<P>| report.id.is_some() && report.version == Some(record.version);
        // A former writer that does not enter the term has nothing to fetch that the standbys lack.
        // A standby whose disk takes no writes cannot enter it, and counts as absent.
        let may_enter =
            |report: &Report<P>| report.follows_record() && self.now < since + REPORT_DELAY;
        let position = |name: &String| {
            let report = self.reports.get(name);
            let report = report.filter(|it| {
                *name != record.last_writer().name && it.id.is_some()
                    || it.version == Some(record.version)
                    || may_enter(it)
            });
            report?.position.as_ref()
        };
        if *record.last_writer() == self.quorum.node {
            if self.own.health == Health::Alone {
                return true;
            }
            // The former writer's data may have been restored from a backup, so the standbys get time to report.
            let mut standbys = record.standbys.iter();
            if self.now < since + REPORT_DELAY
                && standbys.any(|node| position(&node.name).is_none())
            {
                return false;
            }
        }
        let Some(own) = &self.own.position else {
            return false;
        };
        targets.take_if(|targets| targets.keys().any(|name| position(name).is_none()));
        if targets.is_none() && self.missing_holders(is_fenced).is_empty() {
            let held = |node: &Node| Some((node.name.clone(), position(&node.name)?.clone()));
            *targets = Some(record.holders().filter_map(held).collect());
        }
        (targets.as_ref()).is_some_and(|targets| targets.values().all(|target| own.covers(target)))
    }

    /// The node that this one's store should follow: the writer, or for a successor a fenced holder
    /// that has more than it.
    pub(crate) fn source(&self) -> Option<&Node> {
        let record = self.record;
        let fenced = |node: &Node| {
            let report = self.reports.get(&node.name)?;
            (report.version?.same_term(&record.version)).then_some(report)
        };
        if record.writer != self.quorum.node {
            return fenced(&record.writer)?.is_leading.then_some(&record.writer);
        }
        let others = record
            .holders()
            .filter(|node| node.name != record.writer.name);
        let (node, best) = others
            .filter_map(|node| Some((node, fenced(node)?.position.as_ref()?)))
            .max_by(|(_, one), (_, other)| one.covers(other).cmp(&other.covers(one)))?;
        let own = self.own.position.as_ref();
        let is_behind = own.map_or(self.own.is_copying, |own| !own.covers(best));
        (is_behind && matches!(record.phase, Phase::Fencing { .. })).then_some(node)
    }

    /// Whether this node has a role that another could take over.
    pub(crate) fn is_needed(&self) -> bool {
        let own = &self.quorum.node;
        let stays = |(name, report): (&String, &Report<P>)| {
            *name != own.name && report.health == Health::Ready && !report.leaving
        };
        (self.record.writer == *own || self.record.holders().any(|node| node == own))
            && self.quorum.has_majority()
            && self.reports.iter().any(stays)
    }
}
