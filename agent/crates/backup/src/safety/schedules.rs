//! Judges the backup schedules that the nodes have published. No IO.

use std::time::Duration;

use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::safety::BackupState;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// Backups are late after two intervals and this, because they take time.
const GRACE: Duration = Duration::from_secs(30);
/// A removed node's schedule is missed for this long.
const MISSED_MAX: Duration = Duration::from_secs(30 * 86_400);

/// One node's schedule. It outlives the node, so that the others notice when its backups stop.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "they are independent, and stored"
)]
pub(super) struct Schedule {
    /// When the node first had this one.
    pub(super) since: Timestamp,
    pub(super) interval_ms: u64,
    pub(super) is_offsite: bool,
    pub(super) is_continuous: bool,
    pub(super) is_failing: bool,
    pub(super) newest: Option<Timestamp>,
    /// The date of the backup that was begun last. It may still be running.
    pub(super) begun: Option<Timestamp>,
    /// The newest backup omits something.
    pub(super) omits: bool,
    /// Upgrade from 0.2.0: its writer stores files as chunks only while every other node's schedule has this flag.
    pub(super) shares_chunks: bool,
}

impl Schedule {
    fn silence(&self, now: Timestamp) -> Duration {
        let last = self
            .newest
            .map_or(self.since, |newest| newest.max(self.since));
        now.duration_since(last).try_into().unwrap_or_default()
    }

    fn is_late(&self, now: Timestamp) -> bool {
        self.silence(now) > Duration::from_millis(self.interval_ms) * 2 + GRACE
    }
}

pub(super) fn judge(
    schedules: &[(String, Schedule)],
    is_member: impl Fn(&str) -> bool,
    now: Timestamp,
) -> (BackupState, Option<Finding>) {
    let (current, mut gone): (Vec<_>, Vec<_>) =
        schedules.iter().partition(|(node, _)| is_member(node));
    gone.retain(|(_, schedule)| schedule.silence(now) < MISSED_MAX);
    let names = |of: &[&(String, Schedule)]| {
        Vec::from_iter(of.iter().map(|(node, _)| node.as_str())).join(", ")
    };
    let finding = if current.is_empty() && gone.is_empty() {
        return (BackupState::None, None);
    } else if current.is_empty() {
        Finding::warning(Kind::BackupsUnscheduled, "scheduled backups have stopped")
            .cause(format!(
                "they were taken by {}, and no remaining node has a schedule",
                names(&gone)
            ))
            .next("set [backup] on another node, and reload its agent")
    } else if current.iter().all(|(_, schedule)| schedule.is_late(now)) {
        Finding::error(Kind::BackupsLate, "scheduled backups have stopped")
            .cause(format!(
                "none has been completed for two intervals by {}",
                names(&current)
            ))
            .next("see `basic-agent status` on those nodes, or set [backup] on another node")
    } else if current.iter().all(|(_, schedule)| schedule.is_failing) {
        return (BackupState::Failing, None);
    } else {
        return (BackupState::Scheduled, None);
    };
    let evidence = match schedules
        .iter()
        .filter_map(|(_, schedule)| schedule.newest)
        .max()
    {
        Some(newest) => format!("the newest backup is from {newest:.0}"),
        None => "no backup was completed".to_owned(),
    };
    (
        BackupState::Stopped,
        Some(finding.subject("schedule").evidence(evidence)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each node backs up every 100 s, and last did so at the given second. `gone` was removed.
    fn state(newest: &[(&str, i64)], now: i64) -> BackupState {
        let time = |second| Timestamp::from_second(second).unwrap();
        let schedules = Vec::from_iter(newest.iter().map(|&(node, second)| {
            let schedule = Schedule {
                interval_ms: 100_000,
                newest: Some(time(second)),
                ..Schedule::default()
            };
            (node.to_owned(), schedule)
        }));
        let (state, finding) = judge(&schedules, |node| node != "gone", time(now));
        assert_eq!(finding.is_some(), state == BackupState::Stopped);
        state
    }

    #[test]
    fn backups_have_stopped_once_every_schedule_is_late_or_gone() {
        assert_eq!(state(&[], 0), BackupState::None);
        assert_eq!(state(&[("a", 0)], 230), BackupState::Scheduled);
        assert_eq!(state(&[("a", 0)], 231), BackupState::Stopped);
        assert_eq!(state(&[("a", 0), ("b", 200)], 231), BackupState::Scheduled);
        assert_eq!(state(&[("gone", 0)], 1), BackupState::Stopped);
        assert_eq!(state(&[("gone", 0), ("a", 0)], 1), BackupState::Scheduled);
        assert_eq!(state(&[("gone", 0)], 31 * 86_400), BackupState::None);
    }
}
