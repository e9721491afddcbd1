//! Judges the records that the nodes have published about their drills. No IO.

use std::collections::BTreeSet;
use std::time::Duration;

use basic_agent_types::safety::Drill;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The first drill waits at most this long, so that it does not add to the work of a new cluster.
const FIRST_DELAY: Duration = Duration::from_secs(3600);
/// One that failed or was interrupted is repeated after at most this.
const RETRY_DELAY: Duration = Duration::from_secs(86_400);
/// A drill is overdue after two intervals and this.
const GRACE: Duration = Duration::from_secs(30);

/// The state of one node that has backups.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    /// `None` if it runs drills only on request.
    pub(super) interval: Option<Duration>,
    /// When it first had that interval.
    pub(super) since: Timestamp,
    pub(super) has_backup: bool,
    /// When its last drill began, whether or not that has finished.
    pub(super) attempted: Option<Timestamp>,
    pub(super) is_running: bool,
    pub(super) last: Option<Drill>,
}

pub(super) struct Nodes<'a> {
    pub(super) records: &'a [(String, Record)],
    /// The members that were not removed.
    pub(super) members: BTreeSet<&'a str>,
    pub(super) present: BTreeSet<&'a str>,
    pub(super) writer: Option<&'a str>,
}

impl Nodes<'_> {
    /// A removed node's result counts, as long as another node can replace it.
    pub(super) fn last(&self) -> Option<&Drill> {
        self.of(&self.members).next()?;
        let drills = self.records.iter().filter_map(|(_, it)| it.last.as_ref());
        drills.max_by_key(|drill| finished(drill))
    }

    /// The node that is running one, or else the first standby by name, or else the writer.
    pub(super) fn choose(&self, is_wanted: impl Fn(&Record) -> bool) -> Option<&str> {
        let able = (self.of(&self.present))
            .filter(|(_, it)| it.is_running || it.has_backup && is_wanted(it));
        let chosen =
            able.min_by_key(|(node, it)| (!it.is_running, Some(*node) == self.writer, *node));
        chosen.map(|(node, _)| node)
    }

    pub(super) fn is_due(&self, node: &str, now: Timestamp) -> bool {
        let own = self.of(&self.present).find(|(of, _)| *of == node);
        let Some((interval, since)) = own.and_then(|(_, it)| Some((it.interval?, it.since))) else {
            return false;
        };
        let attempted = self.records.iter().filter_map(|(_, it)| it.attempted).max();
        let (after, delay) = match (self.last(), attempted) {
            (Some(last), _) if attempted <= Some(finished(last)) => match last.error {
                None => (finished(last), interval),
                Some(_) => (finished(last), RETRY_DELAY),
            },
            (_, Some(interrupted)) => (interrupted, RETRY_DELAY),
            (_, None) => (since, FIRST_DELAY),
        };
        // A time far ahead, from a wrong clock, must not stop the drills.
        now.duration_since(after).unsigned_abs() >= delay.min(interval)
            && self.choose(|it| it.interval.is_some()) == Some(node)
    }

    pub(super) fn is_overdue(&self, now: Timestamp) -> bool {
        let last = self.last().map(finished).unwrap_or_default();
        let is_late = |(_, it): (_, &Record)| {
            let silence = Duration::try_from(now.duration_since(last.max(it.since)));
            Some(silence.unwrap_or_default() > it.interval?.saturating_mul(2).saturating_add(GRACE))
        };
        let late = Vec::from_iter(self.of(&self.members).filter_map(is_late));
        !late.is_empty() && !late.contains(&false)
    }

    fn of<'s>(&'s self, nodes: &'s BTreeSet<&str>) -> impl Iterator<Item = (&'s str, &'s Record)> {
        let records = self.records.iter().map(|(node, it)| (node.as_str(), it));
        records.filter(|(node, _)| nodes.contains(node))
    }
}

pub(super) fn finished(drill: &Drill) -> Timestamp {
    drill.finished.parse().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400;

    fn time(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// Which of the `present` nodes begin a weekly drill, and whether it is overdue. `a` is the writer.
    fn judge(present: &str, now: i64, edit_b: impl Fn(&mut Record)) -> (String, bool) {
        let mut records = ["a", "b", "c"].map(|node| {
            let record = Record {
                interval: Some(RETRY_DELAY * 7),
                has_backup: true,
                ..Record::default()
            };
            (node.to_owned(), record)
        });
        edit_b(&mut records[1].1);
        let nodes = Nodes {
            records: &records,
            members: ["a", "b", "c"].into(),
            present: present.split(' ').collect(),
            writer: Some("a"),
        };
        let due = (present.split(' ')).filter(|node| nodes.is_due(node, time(now)));
        (due.collect(), nodes.is_overdue(time(now)))
    }

    fn ended(error: Option<&str>) -> impl Fn(&mut Record) {
        move |record| {
            let drill = Drill {
                finished: time(DAY).to_string(),
                error: error.map(str::to_owned),
                ..Drill::default()
            };
            record.attempted = Some(time(DAY - 1));
            record.last = Some(drill);
        }
    }

    #[test]
    fn one_standby_runs_the_drill_and_the_writer_only_if_it_is_alone() {
        assert_eq!(judge("a b c", 3599, |_| {}).0, "");
        assert_eq!(judge("a b c", 3600, |_| {}).0, "b");
        assert_eq!(judge("a b c", 3600, |b| b.has_backup = false).0, "c");
        assert_eq!(judge("a b c", 3600, |b| b.interval = None).0, "c");
        assert_eq!(judge("a c", 3600, |_| {}).0, "c");
        assert_eq!(judge("a", 3600, |_| {}).0, "a");
    }

    #[test]
    fn a_failed_or_interrupted_drill_is_repeated_after_a_day() {
        let interrupted = |b: &mut Record| (b.attempted, b.is_running) = (Some(time(DAY)), true);
        for (now, due) in [(2 * DAY - 1, ""), (2 * DAY, "c")] {
            assert_eq!(judge("a c", now, ended(Some("corrupt"))).0, due);
            assert_eq!(judge("a c", now, interrupted).0, due);
        }
        assert_eq!(judge("a c", 8 * DAY - 1, ended(None)).0, "");
        assert_eq!(judge("a c", 8 * DAY, ended(None)).0, "c");
    }

    #[test]
    fn a_drill_is_overdue_after_two_intervals() {
        assert!(!judge("a", 14 * DAY, |_| {}).1);
        assert!(judge("a", 14 * DAY + 31, |_| {}).1);
        assert!(!judge("a", 15 * DAY, ended(None)).1);
        assert!(judge("a", 15 * DAY + 31, ended(None)).1);
    }
}
