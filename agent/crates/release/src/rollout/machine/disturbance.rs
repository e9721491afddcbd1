//! Notices what would fail any version of the app: a failover, or another rollout's restart.

use std::time::{Duration, Instant};

/// How long the app may need afterwards to replace its connections, and its workers to start again.
const RECOVERY: Duration = Duration::from_secs(6);
/// Nothing is excused beyond this in all, because the new version may be what causes the failovers.
const EXCUSED_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Disturbance {
    term: Option<u64>,
    /// When its cause was last seen.
    seen: Option<Instant>,
    /// The time of the last view that was disturbed.
    pub(super) last: Option<Instant>,
    pub(super) is_ongoing: bool,
    excused: Duration,
}

impl Disturbance {
    /// `term` is `None` while something keeps the app from working.
    pub(super) fn observe(&mut self, term: Option<u64>, now: Instant) {
        if term.is_none() || self.term.is_some_and(|known| Some(known) != term) {
            self.seen = Some(now);
        }
        self.term = term;
        if let Some(last) = self.last.filter(|_| self.is_ongoing) {
            self.excused += now - last;
        }
        self.is_ongoing =
            self.excused < EXCUSED_MAX && self.seen.is_some_and(|seen| now < seen + RECOVERY);
        if self.is_ongoing {
            self.last = Some(now);
        }
    }
}
