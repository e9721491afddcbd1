//! Counts the results of checks and decides when the verdict changes. Pure.
//!
//! Initially, one failure marks the app unhealthy, while healthy requires the configured number of
//! successes. An app that has never responded is not assumed to be healthy.

use std::time::{Duration, SystemTime};

use super::{AppHealth, AppState};

/// The results so far.
#[derive(Debug)]
pub(super) struct CheckResults {
    healthy_threshold: u32,
    unhealthy_threshold: u32,
    state: AppState,
    /// When the verdict last changed, if it has.
    since: Option<SystemTime>,
    successes: u32,
    failures: u32,
    last_error: Option<String>,
    latency: Option<Duration>,
}

impl CheckResults {
    /// Thresholds of zero count as one.
    pub(super) fn new(healthy_threshold: u32, unhealthy_threshold: u32) -> Self {
        Self {
            healthy_threshold: healthy_threshold.max(1),
            unhealthy_threshold: unhealthy_threshold.max(1),
            state: AppState::Unknown,
            since: None,
            successes: 0,
            failures: 0,
            last_error: None,
            latency: None,
        }
    }

    pub(super) fn set_thresholds(&mut self, healthy: u32, unhealthy: u32) {
        self.healthy_threshold = healthy.max(1);
        self.unhealthy_threshold = unhealthy.max(1);
    }

    /// Records a check's latency or error. Returns whether the verdict changed.
    pub(super) fn record(&mut self, now: SystemTime, result: Result<Duration, String>) -> bool {
        match result {
            Ok(latency) => {
                self.successes = self.successes.saturating_add(1);
                self.failures = 0;
                self.latency = Some(latency);
            }
            Err(error) => {
                self.failures = self.failures.saturating_add(1);
                self.successes = 0;
                self.last_error = Some(error);
            }
        }
        let verdict = match self.state {
            AppState::Unknown if self.failures > 0 => AppState::Unhealthy,
            _ if self.successes >= self.healthy_threshold => AppState::Healthy,
            _ if self.failures >= self.unhealthy_threshold => AppState::Unhealthy,
            unchanged => unchanged,
        };
        let is_transition = verdict != self.state;
        if is_transition {
            self.state = verdict;
            self.since = Some(now);
        }
        is_transition
    }

    /// The current health. Its `since` is `started` if there is no verdict yet.
    pub(super) fn health(&self, started: SystemTime) -> AppHealth {
        AppHealth {
            state: self.state,
            since: self.since.unwrap_or(started),
            consecutive_failures: self.failures,
            last_error: self.last_error.clone(),
            latency: self.latency,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: Result<Duration, String> = Ok(Duration::from_millis(3));

    fn bad() -> Result<Duration, String> {
        Err("refused".to_owned())
    }

    fn at(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
    }

    #[test]
    fn a_healthy_app_survives_one_failed_check_but_not_two() {
        let mut results = CheckResults::new(1, 2);
        assert!(results.record(at(1), GOOD));
        assert!(!results.record(at(2), bad()));
        assert!(!results.record(at(3), GOOD));
        assert!(!results.record(at(4), bad()));
        assert!(results.record(at(5), bad()));
        let health = results.health(at(0));
        assert_eq!(health.state, AppState::Unhealthy);
        assert_eq!((health.since, health.consecutive_failures), (at(5), 2));
        assert_eq!(health.last_error.as_deref(), Some("refused"));
    }

    #[test]
    fn a_first_bad_check_is_enough() {
        let mut results = CheckResults::new(1, 5);
        assert!(results.record(at(1), bad()));
        assert_eq!(results.health(at(0)).state, AppState::Unhealthy);
    }

    #[test]
    fn return_takes_as_many_good_checks_as_configured() {
        let mut results = CheckResults::new(3, 1);
        results.record(at(1), bad());
        assert!(!results.record(at(2), GOOD));
        assert!(!results.record(at(3), GOOD));
        assert!(results.record(at(4), GOOD));
        assert!(results.health(at(0)).is_healthy());
    }

    #[test]
    fn before_the_first_verdict_nothing_is_claimed() {
        let mut results = CheckResults::new(2, 2);
        assert_eq!(results.health(at(7)).since, at(7));
        assert!(!results.record(at(8), GOOD));
        assert_eq!(results.health(at(7)).state, AppState::Unknown);
    }
}
