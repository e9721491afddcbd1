//! How the writer keeps its in-sync standbys. No IO.
//!
//! A proposal may take effect at any time until the record changes. So from the moment the writer
//! considers a set, a write needs a member of that set too. It proposes the set once a member has
//! all that was acknowledged before. A database that waits for its standbys by itself needs time to
//! adopt a set, so "before" ends only when it reports that it has.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::inputs::Inputs;
use crate::record::{Node, Record};
use crate::report::{Health, Position, Reports};

/// The most in-sync standbys. A successor must reach all of them, so more would make a failover less likely.
pub const STANDBYS_MAX: usize = 2;
/// How long a standby may be unreachable or not ready, ...
const ABSENCE_MAX: Duration = Duration::from_secs(1);
/// ... and how far it may lag.
const LAG_MAX: Duration = Duration::from_secs(5);

/// The nodes that must have a write before it is acknowledged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Confirmation {
    /// Each write is checked with [`crate::Election::is_durable`].
    #[default]
    Checked,
    /// No other node.
    NotRequired,
    /// One of these nodes. Without any, no write is acknowledged.
    ByOneOf(BTreeSet<Node>),
}

impl Confirmation {
    fn implies(&self, set: &BTreeSet<Node>) -> bool {
        match self {
            Self::Checked => true,
            Self::NotRequired => set.is_empty(),
            Self::ByOneOf(nodes) => set.is_empty() || nodes.is_subset(set),
        }
    }
}

pub(crate) struct Standbys<P> {
    progress: BTreeMap<Node, Progress<P>>,
    /// The revision that `considered` and `proposed` would follow.
    revision: u64,
    /// A set, and the writer's position when writes began to need it.
    considered: Option<(BTreeSet<Node>, Option<P>)>,
    proposed: BTreeSet<BTreeSet<Node>>,
}

/// A node is in sync as long as it keeps reaching the position that the writer had when it last did.
struct Progress<P> {
    target: P,
    since: Instant,
    /// The standby reached the previous target within the time allowed for an absence.
    keeps_up: bool,
    /// The standby had all of the writer's data at the last step. Steps follow changes, so it has had it ever since.
    has_all: bool,
}

impl<P: Position> Standbys<P> {
    pub(crate) fn new() -> Self {
        Self {
            progress: BTreeMap::new(),
            revision: 0,
            considered: None,
            proposed: BTreeSet::new(),
        }
    }

    /// Whether a write is on a member of every set that the record has or may get.
    pub(crate) fn have(&self, record: &Record, reports: &Reports<P>, write: Option<&P>) -> bool {
        (self.sets(record)).all(|set| covers(set, record, reports, write))
    }

    /// A single set of nodes whose confirmation implies that a write is on every set that the record has or may get.
    pub(crate) fn confirmation(&self, record: &Record) -> Confirmation {
        let sets = self.sets(record).filter(|set| !set.is_empty()).cloned();
        sets.reduce(|common, set| &common & &set)
            .map_or(Confirmation::NotRequired, Confirmation::ByOneOf)
    }

    /// Whether the passing of time alone changes nothing.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.considered.is_none() && self.progress.values().all(|progress| progress.has_all)
    }

    fn sets<'a>(&'a self, record: &'a Record) -> impl Iterator<Item = &'a BTreeSet<Node>> {
        let considered = self.considered.iter().map(|(set, _)| set);
        considered.chain(&self.proposed).chain([&record.standbys])
    }

    /// The set to propose, if any. A successor must propose one even if nothing changes.
    pub(crate) fn step(&mut self, inputs: &Inputs<'_, P>, opening: bool) -> Option<BTreeSet<Node>> {
        let record = inputs.record;
        if std::mem::replace(&mut self.revision, record.version.revision) != self.revision {
            (self.considered, self.proposed) = (None, BTreeSet::new());
        }
        if inputs.own.health == Health::Alone || inputs.own.position.is_none() {
            (self.progress.values_mut()).for_each(|progress| progress.has_all = false);
        }
        if inputs.own.health == Health::Alone {
            self.considered = None;
            let is_settled = record.standbys.is_empty() && self.proposed.is_empty();
            return (opening || !is_settled).then(BTreeSet::new);
        }
        let position = inputs.own.position.as_ref()?;
        let wanted = self.wanted(inputs, position);
        // Proposing the current set again cancels the other proposals.
        if wanted == record.standbys && self.proposed.is_empty() && !opening {
            self.considered = None;
            return None;
        }
        self.considered.take_if(|(set, _)| *set != wanted);
        let (set, target) = self.considered.get_or_insert((wanted, None));
        if inputs.own.confirmation.implies(set) {
            target.get_or_insert_with(|| position.clone());
        }
        covers(set, record, inputs.reports, target.as_ref()).then(|| {
            self.proposed.insert(set.clone());
            set.clone()
        })
    }

    fn wanted(&mut self, inputs: &Inputs<'_, P>, position: &P) -> BTreeSet<Node> {
        let (now, record) = (inputs.now, inputs.record);
        let peers = inputs.reports.iter();
        let peers = peers.filter_map(|(name, report)| Some(Node::new(name, report.id?)));
        let mut nodes: BTreeSet<_> = peers.chain(record.standbys.iter().cloned()).collect();
        nodes.remove(&record.writer);
        self.progress.retain(|node, _| nodes.contains(node));
        let (mut kept, mut new) = (Vec::new(), Vec::new());
        for node in nodes {
            let report = inputs.reports.get(&node.name);
            let ready = report.filter(|report| {
                report.health == Health::Ready && report.fenced(&node, record).is_some()
            });
            let progress = self
                .progress
                .entry(node.clone())
                .or_insert_with(|| Progress {
                    target: position.clone(),
                    since: now,
                    keeps_up: false,
                    has_all: false,
                });
            let reached = ready.and_then(|report| report.position.as_ref());
            let has_all = reached.is_some_and(|reached| reached.covers(position));
            if std::mem::replace(&mut progress.has_all, has_all) {
                progress.since = now;
            }
            if reached.is_some_and(|reached| reached.covers(&progress.target)) {
                progress.keeps_up = now < progress.since + ABSENCE_MAX;
                (progress.target, progress.since) = (position.clone(), now);
            } else if !inputs.quorum.has_majority() {
                // This node is the one that is isolated.
                progress.since = now;
            }
            let is_late = match ready {
                // A writer whose disk hangs or is full cannot send its last commit. Without standbys it could not be
                // replaced.
                Some(_) if inputs.quorum.may_stall => false,
                Some(standby) if inputs.own.is_full && standby.can_commit() => false,
                Some(_) => now >= progress.since + LAG_MAX,
                None => now >= progress.since + ABSENCE_MAX,
            };
            // A writer that is full too has no files to send, and may be unable to store other settings for its server.
            let is_useless = |report: &crate::Report<P>| {
                report.leaving || report.lacks_storage && !inputs.own.is_full
            };
            if report.is_some_and(is_useless) || is_late {
                progress.keeps_up = false;
            } else if record.standbys.contains(&node) {
                kept.push(node);
            } else if ready.is_some_and(|report| !report.has_never_followed)
                && (progress.keeps_up || node == *record.last_writer())
            {
                new.push(node);
            }
        }
        kept.into_iter().chain(new).take(STANDBYS_MAX).collect()
    }
}

/// Whether the set is empty, or a member has reported the record's term together with the write.
fn covers<P: Position>(
    set: &BTreeSet<Node>,
    record: &Record,
    reports: &Reports<P>,
    write: Option<&P>,
) -> bool {
    let has_write = |node: &Node| {
        let position = reports.get(&node.name)?.fenced(node, record)?;
        Some(position.covers(write?))
    };
    set.is_empty() || set.iter().any(|node| has_write(node) == Some(true))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Phase, Version};
    use crate::simulation::End;
    use crate::{Quorum, Report};

    #[test]
    fn a_set_is_proposed_only_with_what_was_written_until_the_database_adopted_it() {
        let (writer, standby) = (Node::new("w", 1), Node::new("s", 2));
        let set = BTreeSet::from([standby]);
        let version = Version::founded(None, &writer, 1);
        let record = Record {
            version,
            writer,
            standbys: BTreeSet::new(),
            phase: Phase::Open,
        };
        let mut standbys = Standbys::new();
        let mut step = |written: usize, received: usize, confirmation: &Confirmation| {
            let report = |id, length| Report {
                id: Some(id),
                version: Some(version),
                health: Health::Ready,
                position: Some(End { term: 1, length }),
                confirmation: confirmation.clone(),
                ..Report::default()
            };
            let reports = Reports::from([
                ("w".to_owned(), report(1, written)),
                ("s".to_owned(), report(2, received)),
            ]);
            let inputs = Inputs {
                now: Instant::now(),
                quorum: &Quorum::default(),
                record: &record,
                reports: &reports,
                own: &reports["w"],
            };
            (
                standbys.step(&inputs, false),
                standbys.confirmation(&record),
            )
        };
        let required = Confirmation::ByOneOf(set.clone());
        assert_eq!(
            step(1, 1, &Confirmation::NotRequired),
            (None, required.clone())
        );
        assert_eq!(step(5, 1, &required).0, None, "writes 1 to 4 did not wait");
        assert_eq!(step(9, 5, &required).0, Some(set));
    }

    #[test]
    fn a_copy_that_has_never_followed_is_not_in_sync_although_it_has_every_write() {
        let writer = Node::new("w", 1);
        let version = Version::founded(None, &writer, 1);
        let record = Record {
            version,
            writer,
            standbys: BTreeSet::new(),
            phase: Phase::Open,
        };
        let mut standbys = Standbys::new();
        let mut step = |has_never_followed| {
            let report = |id| Report {
                id: Some(id),
                version: Some(version),
                health: Health::Ready,
                position: Some(End { term: 1, length: 1 }),
                has_never_followed: has_never_followed && id == 2,
                ..Report::default()
            };
            let reports = Reports::from([("w".to_owned(), report(1)), ("s".to_owned(), report(2))]);
            let inputs = Inputs {
                now: Instant::now(),
                quorum: &Quorum::default(),
                record: &record,
                reports: &reports,
                own: &reports["w"],
            };
            standbys.step(&inputs, false)
        };
        assert_eq!(step(true), None);
        assert_eq!(step(false), Some([Node::new("s", 2)].into()));
    }

    #[test]
    fn a_standby_gets_its_whole_time_after_a_rest() {
        let (writer, standby) = (Node::new("w", 1), Node::new("s", 2));
        let version = Version::founded(None, &writer, 1);
        let mut quorum = Quorum::default();
        quorum.voters.insert(writer.clone());
        quorum.connected.insert(writer.clone());
        let record = Record {
            version,
            writer,
            standbys: BTreeSet::from([standby]),
            phase: Phase::Open,
        };
        let report = |id, length| Report {
            id: Some(id),
            version: Some(version),
            health: Health::Ready,
            position: Some(End { term: 1, length }),
            ..Report::default()
        };
        let (mut standbys, began) = (Standbys::new(), Instant::now());
        let mut step = |elapsed, written| {
            let reports = [("w".into(), report(1, written)), ("s".into(), report(2, 1))];
            let reports = Reports::from(reports);
            let inputs = Inputs {
                now: began + elapsed,
                quorum: &quorum,
                record: &record,
                reports: &reports,
                own: &reports["w"],
            };
            (standbys.step(&inputs, false), standbys.is_at_rest())
        };
        assert_eq!(step(Duration::ZERO, 1), (None, true));
        let rested = 10 * LAG_MAX;
        assert_eq!(step(rested, 2), (None, false));
        assert_eq!(step(rested + LAG_MAX / 2, 2), (None, false));
        assert_eq!(step(rested + LAG_MAX, 2), (Some(BTreeSet::new()), false));
    }

    #[test]
    fn a_writer_whose_disk_may_hang_or_is_full_keeps_a_standby_that_lacks_its_last_commit() {
        let (writer, standby) = (Node::new("w", 1), Node::new("s", 2));
        let version = Version::founded(None, &writer, 1);
        let mut quorum = Quorum::default();
        quorum.voters.insert(writer.clone());
        quorum.connected.insert(writer.clone());
        let record = Record {
            version,
            writer,
            standbys: BTreeSet::from([standby]),
            phase: Phase::Open,
        };
        let report = |id, length| Report {
            id: Some(id),
            version: Some(version),
            health: Health::Ready,
            position: Some(End { term: 1, length }),
            ..Report::default()
        };
        let mut reports = Reports::from([("w".into(), report(1, 2)), ("s".into(), report(2, 1))]);
        let (mut standbys, began) = (Standbys::new(), Instant::now());
        let mut step = |elapsed, may_stall, full: &[&str]| {
            for (name, report) in &mut reports {
                report.is_full = full.contains(&name.as_str());
            }
            quorum.may_stall = may_stall;
            let inputs = Inputs {
                now: began + elapsed,
                quorum: &quorum,
                record: &record,
                reports: &reports,
                own: &reports["w"],
            };
            standbys.step(&inputs, false)
        };
        assert_eq!(step(Duration::ZERO, false, &[]), None);
        assert_eq!(step(LAG_MAX, true, &[]), None);
        assert_eq!(step(LAG_MAX, false, &["w"]), None);
        assert_eq!(step(LAG_MAX, false, &["w", "s"]), Some(BTreeSet::new()));
        assert_eq!(step(LAG_MAX, false, &[]), Some(BTreeSet::new()));
    }
}
