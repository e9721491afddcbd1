//! Positions in the engine's log, and the lineage of the writers' logs. No IO.
//!
//! A deposed writer's log may continue past the point where its successor started, so two positions
//! alone cannot be compared. Each writer therefore records its start, and its standbys keep that
//! list.

use std::collections::{BTreeMap, BTreeSet};

use basic_writer::Version;
use serde::{Deserialize, Serialize};

/// A node that has missed more writers than this gets a new copy.
const EPOCHS_MAX: usize = 32;

/// The end of a log: PostgreSQL's LSN, or the last transaction of each GTID domain or source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Log(BTreeMap<String, u64>);

/// The time of one writer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Epoch {
    /// The id is random, because an operator's override may reuse a term.
    id: u64,
    term: u64,
    /// How much of its predecessors' log the writer took over.
    start: Log,
    /// How often the writer's log was reset in this term. Each reset begins an epoch.
    #[serde(default)]
    resets: u64,
    /// The record under which the writer began, if it is known to have begun with every acknowledged write
    /// of that record's group.
    #[serde(default)]
    elected: Option<Version>,
}

/// The history that a database follows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Lineage {
    /// A random id that the founder chooses.
    pub(crate) cluster: u64,
    pub(crate) epochs: Vec<Epoch>,
    /// Whether each scheduled event is enabled, by its quoted name. MySQL does not replicate that.
    #[serde(default)]
    pub(crate) events: BTreeMap<String, bool>,
    /// The writer's logical replication slots. PostgreSQL does not replicate them, so a successor reports their loss.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) slots: BTreeSet<String>,
    /// The password with which standbys log in. It is empty in what an older agent has stored, and on a
    /// PostgreSQL server that may not have that account yet.
    #[serde(default)]
    pub(crate) password: String,
    /// The epochs that rollbacks have ended. Their writers have saved their data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) rolled_back: Vec<u64>,
}

/// How much a database holds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Position {
    cluster: u64,
    /// The term of the last writer whose start the database has reached.
    pub(crate) term: u64,
    #[serde(default)]
    resets: u64,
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

    pub(crate) fn end(&self, source: &str) -> u64 {
        self.0.get(source).copied().unwrap_or(0)
    }

    pub(crate) fn covers(&self, other: &Self) -> bool {
        (other.0.iter()).all(|(source, end)| self.end(source) >= *end)
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.values().fold(0, |sum, end| sum.saturating_add(*end))
    }
}

impl Lineage {
    pub(crate) fn position(&self, log: &Log) -> Position {
        let epoch = self.reached(log).last();
        Position {
            cluster: self.cluster,
            term: epoch.map_or(0, |epoch| epoch.term),
            resets: epoch.map_or(0, |epoch| epoch.resets),
            log: log.clone(),
        }
    }

    /// The term of the last writer in this history.
    pub(crate) fn last_term(&self) -> Option<u64> {
        Some(self.epochs.last()?.term)
    }

    /// Identifies the time of the last writer.
    pub(crate) fn last_epoch(&self) -> Option<u64> {
        Some(self.epochs.last()?.id)
    }

    /// Whether this history has all of `log`, which the writer of `epoch` wrote.
    pub(crate) fn includes(&self, epoch: u64, log: &Log) -> bool {
        let mut later = self.epochs.iter();
        later.any(|it| it.id == epoch) && later.all(|next| next.start.covers(log))
    }

    /// Whether the log of `source` continues this one, which ends at `log`.
    pub(crate) fn can_follow(&self, log: &Log, source: &Self) -> bool {
        let last = self.epochs.last().map(|epoch| epoch.id);
        let mut later = source.epochs.iter();
        later.any(|epoch| Some(epoch.id) == last)
            && later.next().is_none_or(|next| next.start.covers(log))
    }

    /// Where the log of `source` leaves this one, if it knows this one's last writer and a later one.
    pub(crate) fn fork<'a>(&self, source: &'a Self) -> Option<&'a Log> {
        let last = self.epochs.last()?;
        let mut later = source.epochs.iter().skip_while(|epoch| epoch.id != last.id);
        later.nth(1).map(|next| &next.start)
    }

    /// Whether `source` has every acknowledged write of this database, because only votes have
    /// changed the writer since. A source that has forgotten this history proves nothing.
    pub(crate) fn is_superseded_by(&self, source: &Self) -> bool {
        let Some(own) = self.epochs.last().and_then(|epoch| epoch.elected) else {
            return false;
        };
        let is_voted = |epoch: &Epoch| epoch.elected.is_some_and(|it| it.same_group(&own));
        let last = self.epochs.last().map(|epoch| epoch.id);
        let mut later = source
            .epochs
            .iter()
            .skip_while(|epoch| Some(epoch.id) != last);
        later.clone().next().is_some() && later.all(is_voted)
    }

    /// Whether an override of the voters lies between this database's last writer and that of `source`.
    pub(crate) fn is_overridden_by(&self, source: &Self) -> bool {
        let elected = |lineage: &Self| lineage.epochs.last()?.elected;
        // A rollback begins a new group too, but it discards the later writes on purpose.
        let is_rolled_back = source
            .rolled_back
            .iter()
            .any(|id| !self.rolled_back.contains(id));
        let versions = elected(self).zip(elected(source));
        !is_rolled_back && versions.is_some_and(|(own, theirs)| !own.same_group(&theirs))
    }

    /// Notes that the last writer began with every acknowledged write.
    pub(crate) fn set_elected(&mut self, version: Version) {
        if let Some(epoch) = self.epochs.last_mut() {
            epoch.elected = Some(version);
        }
    }

    /// Notes that the writer's log begins again, so that no other database can follow it.
    pub(crate) fn reset(&mut self, id: u64) {
        let last = self.epochs.pop().map(|last| Epoch {
            id,
            start: Log::default(),
            resets: last.resets + 1,
            ..last
        });
        self.epochs = last.into_iter().collect();
    }

    /// The history of an earlier state of this database, which no other database can follow.
    pub(crate) fn after_rollback(&self) -> Self {
        let ended = self.last_epoch().into_iter();
        let ended = ended.chain(self.rolled_back.iter().copied());
        Self {
            cluster: self.cluster,
            rolled_back: ended.take(EPOCHS_MAX).collect(),
            ..Self::default()
        }
    }

    /// Whether a rollback of `source` has saved all that this database has.
    pub(crate) fn is_rolled_back_by(&self, source: &Self) -> bool {
        self.last_epoch()
            .is_some_and(|last| source.rolled_back.contains(&last))
    }

    /// Notes that this database becomes the writer's.
    pub(crate) fn begin(&mut self, id: u64, term: u64, start: Log) {
        self.epochs.truncate(self.reached(&start).len());
        self.epochs.push(Epoch {
            id,
            term,
            start,
            resets: 0,
            elected: None,
        });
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
        let own = (self.term, self.resets);
        let theirs = (other.term, other.resets);
        self.cluster == other.cluster
            && (own > theirs || own == theirs && self.log.covers(&other.log))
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
        let old = lineage(&[(1, 0)]);
        let new = lineage(&[(1, 0), (2, 100), (3, 500)]);
        assert!(old.can_follow(&Log::at(100), &new));
        assert!(!old.can_follow(&Log::at(101), &new));
        assert!(new.can_follow(&Log::at(900), &new));
    }

    #[test]
    fn a_writer_that_the_source_never_knew_cannot_be_continued() {
        let own = lineage(&[(1, 0), (2, 50)]);
        let source = lineage(&[(1, 0), (3, 100)]);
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
    fn after_a_reset_no_earlier_log_follows_or_covers_the_writers() {
        let standby = lineage(&[(1, 0), (2, 100)]);
        let mut writer = standby.clone();
        writer.reset(77);
        let before = standby.position(&Log::at(500));
        let after = writer.position(&Log::at(3));
        assert!(after.covers(&before) && !before.covers(&after));
        assert!(!standby.can_follow(&Log::at(500), &writer));
    }

    #[test]
    fn only_votes_supersede_a_deposed_writer() {
        let elected = |starts: &[(u64, u64)], group: Option<u64>| {
            let mut lineage = Lineage::default();
            for (term, start) in starts {
                lineage.begin(*term, *term, Log::at(*start));
                let Some(epoch) = (if *term == 1 { Some(0) } else { group }) else {
                    continue;
                };
                let group = serde_json::json!({"epoch": epoch, "founder": 1});
                let version = serde_json::json!({"group": group, "revision": 0, "term": term});
                lineage.set_elected(serde_json::from_value(version).unwrap());
            }
            lineage
        };
        let deposed = elected(&[(1, 0)], None);
        let later = [(1, 0), (2, 100)];
        assert!(deposed.is_superseded_by(&elected(&later, Some(0))));
        assert!(!deposed.is_superseded_by(&elected(&later, Some(1))));
        assert!(!deposed.is_superseded_by(&elected(&later, None)));
        assert!(!deposed.is_superseded_by(&elected(&[(2, 100)], Some(0))));
        assert_eq!(deposed.fork(&lineage(&later)), Some(&Log::at(100)));
    }

    #[test]
    fn another_cluster_covers_nothing() {
        let mut other = lineage(&[(9, 0)]);
        other.cluster = 7;
        let own = lineage(&[(1, 0)]).position(&Log::at(1));
        assert!(!other.position(&Log::at(5)).covers(&own));
    }
}
