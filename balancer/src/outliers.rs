//! Outlier detection: endpoints that fail much more often than others in the same window.
//!
//! Periodic samples of each endpoint's counters produce a verdict for it.
//!
//! A healthy server with a dead dependency responds with 503 on the routes that need it. Ejecting
//! the server would also take down its other routes, on one node after another. The balancer does
//! not know the app's routes, so the rule is deliberately conservative:
//!
//! - Failed or broken connections and non-HTTP responses always count against an endpoint.
//! - Failures that a dependency could cause (status 500 and above, timeouts, truncated bodies)
//!   count only if the endpoint had no successful response in the whole window.
//! - The baseline is the other endpoints' successes in the same window, where all failures count.
//!   If a shared dependency makes them all fail, none is an outlier.
//!
//! An endpoint that returns only 500 while others succeed is detected after
//! [`OutlierConfig::requests_min`] requests. An endpoint with one working route is not.

use std::time::Instant;

use crate::config::OutlierConfig;
use crate::metrics::EndpointCounters;

/// Request counts by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// Complete responses with a status below 500.
    good: u64,
    /// Failures that one of the endpoint's dependencies may have caused.
    doubtful: u64,
    /// Failures of the endpoint or the network path to it.
    failures: u64,
}

impl Counts {
    /// The totals from an endpoint's counters.
    pub(crate) fn so_far(counters: &EndpointCounters) -> Self {
        let cut_short = counters.cut_short.value();
        let errors = counters.answers.errors();
        let answered = counters.answers.count();
        Self {
            // A truncated error response counts twice, which is negligible in a large sample.
            good: answered.saturating_sub(errors).saturating_sub(cut_short),
            doubtful: errors + cut_short + counters.timeouts.value(),
            failures: counters.connect_failures.value()
                + counters.resets.value()
                + counters.malformed.value(),
        }
    }

    fn since(self, earlier: Counts) -> Counts {
        // Another worker may have updated only one of two counters so far.
        Counts {
            good: self.good.saturating_sub(earlier.good),
            doubtful: self.doubtful.saturating_sub(earlier.doubtful),
            failures: self.failures.saturating_sub(earlier.failures),
        }
    }

    pub(crate) fn and(self, other: Counts) -> Counts {
        Counts {
            good: self.good + other.good,
            doubtful: self.doubtful + other.doubtful,
            failures: self.failures + other.failures,
        }
    }

    fn requests(self) -> u64 {
        self.good + self.doubtful + self.failures
    }
}

/// The outcomes at one endpoint, and at the others over the same period.
#[derive(Debug)]
pub(crate) struct Record {
    /// The totals at the last update.
    counted: Counts,
    started: Instant,
    own: Counts,
    others: Counts,
}

/// The result of evaluating a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// There were too few requests.
    Open,
    /// It returns only errors, but the others had too few requests for a comparison.
    NoBaseline,
    /// It performs about as well as the others.
    Ordinary,
    /// It performs much worse than the others.
    Outlier,
}

impl Record {
    /// Starts a record at `now`, with `counted` as the baseline.
    pub(crate) fn new(now: Instant, counted: Counts) -> Self {
        Self {
            counted,
            started: now,
            own: Counts::default(),
            others: Counts::default(),
        }
    }

    /// Returns the increase since the last call.
    pub(crate) fn increase(&mut self, counted: Counts) -> Counts {
        let increase = counted.since(self.counted);
        self.counted = counted;
        increase
    }

    /// Adds this endpoint's increase, and that of all endpoints combined.
    pub(crate) fn add(&mut self, own: Counts, all: Counts) {
        self.own = self.own.and(own);
        self.others = self.others.and(all.since(own));
    }

    /// Whether the endpoint has no failures in this record.
    pub(crate) fn is_clean(&self) -> bool {
        self.own.failures + self.own.doubtful == 0
    }

    /// Evaluates the record. It is reset after a comparison, or when its window expires without one.
    pub(crate) fn evaluate(&mut self, now: Instant, config: &OutlierConfig) -> Verdict {
        let has_enough = |counts: Counts| counts.requests() >= config.requests_min.max(1);
        let is_hopeless = self.own.good == 0;
        if has_enough(self.own) && has_enough(self.others) {
            let against = self.own.failures + if is_hopeless { self.own.doubtful } else { 0 };
            let own = 1.0 - against as f64 / self.own.requests() as f64;
            let others = self.others.good as f64 / self.others.requests() as f64;
            *self = Self::new(now, self.counted);
            if own + config.gap <= others {
                Verdict::Outlier
            } else {
                Verdict::Ordinary
            }
        } else if has_enough(self.own) && is_hopeless {
            Verdict::NoBaseline
        } else {
            if now.saturating_duration_since(self.started) >= config.window {
                *self = Self::new(now, self.counted);
            }
            Verdict::Open
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Good, doubtful and failed requests.
    fn counts([good, doubtful, failures]: [u64; 3]) -> Counts {
        Counts {
            good,
            doubtful,
            failures,
        }
    }

    fn verdict(own: [u64; 3], others: [u64; 3]) -> Verdict {
        let now = Instant::now();
        let mut record = Record::new(now, Counts::default());
        record.add(counts(own), counts(own).and(counts(others)));
        record.evaluate(now, &OutlierConfig::default())
    }

    #[test]
    fn errors_count_only_where_there_is_nothing_else_and_others_do_well() {
        assert_eq!(verdict([0, 30, 0], [60, 0, 0]), Verdict::Outlier);
        assert_eq!(verdict([1, 999, 0], [60, 0, 0]), Verdict::Ordinary);
        assert_eq!(verdict([0, 30, 0], [17, 43, 0]), Verdict::Ordinary);
    }

    #[test]
    fn failures_count_if_others_have_far_fewer() {
        assert_eq!(verdict([60, 0, 40], [100, 0, 0]), Verdict::Outlier);
        assert_eq!(verdict([80, 0, 20], [100, 0, 0]), Verdict::Ordinary);
        assert_eq!(verdict([60, 0, 40], [85, 0, 15]), Verdict::Ordinary);
    }

    #[test]
    fn without_enough_requests_there_is_no_verdict() {
        assert_eq!(verdict([0, 29, 0], [60, 0, 0]), Verdict::Open);
        assert_eq!(verdict([1, 0, 30], [29, 0, 0]), Verdict::Open);
        assert_eq!(verdict([0, 30, 0], [29, 0, 0]), Verdict::NoBaseline);
    }

    #[test]
    fn what_is_old_is_forgotten() {
        let (mut now, config) = (Instant::now(), OutlierConfig::default());
        let mut record = Record::new(now, Counts::default());
        for _ in 0..10 {
            record.add(counts([0, 20, 0]), counts([60, 20, 0]));
            now += config.window;
            assert_eq!(record.evaluate(now, &config), Verdict::Open);
        }
        record.add(counts([0, 20, 0]), counts([60, 20, 0]));
        record.add(counts([0, 20, 0]), counts([60, 20, 0]));
        now += Duration::from_secs(1);
        assert_eq!(record.evaluate(now, &config), Verdict::Outlier);
    }
}
