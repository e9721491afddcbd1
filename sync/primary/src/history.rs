//! Positions in the engine's log, and the lineage of the writers' logs. No IO.
//!
//! A deposed writer's log may continue past the point where its successor started, so two positions
//! alone cannot be compared. Each writer therefore records its start, and its standbys keep that
//! list.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A node that has missed more writers than this gets a new copy.
const EPOCHS_MAX: usize = 32;

/// The end of a log: PostgreSQL's LSN, or the last transaction of each GTID domain or source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Log(BTreeMap<String, u64>);

/// The time of one writer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Epoch {
    /// Random, because an operator's override may reuse a term.
    id: u64,
    term: u64,
    /// How much of its predecessors' log it took over.
    start: Log,
}

/// The history that a database follows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Lineage {
    /// Random, and chosen by the founder.
    pub(crate) cluster: u64,
    pub(crate) epochs: Vec<Epoch>,
    /// Whether each scheduled event is enabled, by its quoted name. MySQL does not replicate that.
    #[serde(default)]
    pub(crate) events: BTreeMap<String, bool>,
}

/// How much a database holds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Position {
    cluster: u64,
    /// The term of the last writer whose start it has reached.
    pub(crate) term: u64,
    pub(crate) log: Log,
}

impl Log {
    pub(crate) fn at(lsn: u64) -> Self {
        Self([(String::new(), lsn)].into())
    }

    pub(crate) fn advance(&mut self, source: &str, to: u64) {
        let end = self.0.entry(source.to_owned()).or_default();
        *end = to.max(*end);
    }

    pub(crate) fn covers(&self, other: &Self) -> bool {
        (other.0.iter()).all(|(source, end)| self.0.get(source).unwrap_or(&0) >= end)
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.values().fold(0, |sum, end| sum.saturating_add(*end))
    }
}

impl Lineage {
    pub(crate) fn position(&self, log: &Log) -> Position {
        Position {
            cluster: self.cluster,
            term: self.reached(log).last().map_or(0, |epoch| epoch.term),
            log: log.clone(),
        }
    }

    /// Whether the log of `source` continues this one, which ends at `log`.
    pub(crate) fn can_follow(&self, log: &Log, source: &Self) -> bool {
        let last = self.epochs.last().map(|epoch| epoch.id);
        let mut later = source.epochs.iter();
        later.any(|epoch| Some(epoch.id) == last)
            && later.next().is_none_or(|next| next.start.covers(log))
    }

    /// Notes that this database becomes the writer's.
    pub(crate) fn begin(&mut self, id: u64, term: u64, start: Log) {
        self.epochs.truncate(self.reached(&start).len());
        self.epochs.push(Epoch { id, term, start });
        self.epochs
            .drain(..self.epochs.len().saturating_sub(EPOCHS_MAX));
    }

    fn reached(&self, log: &Log) -> &[Epoch] {
        let mut epochs = self.epochs.iter();
        let last = epochs.rposition(|epoch| log.covers(&epoch.start));
        &self.epochs[..last.map_or(0, |last| last + 1)]
    }
}

impl basic_writer::Position for Position {
    /// A writer begins with every write that its predecessors acknowledged.
    fn covers(&self, other: &Self) -> bool {
        self.cluster == other.cluster
            && (self.term > other.term || self.term == other.term && self.log.covers(&other.log))
    }
}

#[cfg(test)]
mod tests {
    use basic_writer::Position as _;

    use super::*;

    fn lineage(starts: &[(u64, u64)]) -> Lineage {
        let mut lineage = Lineage::default();
        for (term, start) in starts {
            lineage.begin(*term, *term, Log::at(*start));
        }
        lineage
    }

    #[test]
    fn a_log_that_passed_the_successors_start_cannot_follow() {
        let (old, new) = (lineage(&[(1, 0)]), lineage(&[(1, 0), (2, 100), (3, 500)]));
        assert!(old.can_follow(&Log::at(100), &new));
        assert!(!old.can_follow(&Log::at(101), &new));
        assert!(new.can_follow(&Log::at(900), &new));
    }

    #[test]
    fn a_writer_that_the_source_never_knew_cannot_be_continued() {
        let (own, source) = (lineage(&[(1, 0), (2, 50)]), lineage(&[(1, 0), (3, 100)]));
        assert!(!own.can_follow(&Log::at(60), &source));
        assert!(!Lineage::default().can_follow(&Log::default(), &source));
    }

    #[test]
    fn a_later_term_covers_a_longer_log_only_once_its_start_is_reached() {
        let deposed = lineage(&[(1, 0)]).position(&Log::at(900));
        let follower = lineage(&[(1, 0), (2, 100)]);
        assert!(!follower.position(&Log::at(99)).covers(&deposed));
        assert!(follower.position(&Log::at(100)).covers(&deposed));
        assert!(!deposed.covers(&follower.position(&Log::at(100))));
    }

    #[test]
    fn a_writer_forgets_the_epochs_that_it_never_reached() {
        let appointed = lineage(&[(1, 0), (2, 100), (3, 40)]);
        assert!(!lineage(&[(1, 0)]).can_follow(&Log::at(70), &appointed));
    }

    #[test]
    fn another_cluster_covers_nothing() {
        let mut other = lineage(&[(9, 0)]);
        other.cluster = 7;
        let own = lineage(&[(1, 0)]).position(&Log::at(1));
        assert!(!other.position(&Log::at(5)).covers(&own));
    }
}
