//! Compares the new group with the old one. Pure.
//!
//! A step passes if the new group is within the margins. It fails if the group is outside them by more than chance
//! explains, and otherwise waits for more requests. The thresholds are strict because the test is repeated often.

use std::collections::VecDeque;
use std::time::Duration;

use basic_balancer::EndpointSnapshot;
use basic_balancer::metrics::DURATION_BOUNDS;
use serde::{Deserialize, Serialize};

use super::record::Criteria;

/// The last seconds are also judged on their own, so that a good start does not hide a late failure.
const RECENT: Duration = Duration::from_secs(5);
/// How long the new group may be without a healthy server.
const UNAVAILABLE_MAX: Duration = Duration::from_secs(3);
/// Errors fail a step if an acceptable group would produce as many with less than this probability.
const CHANCE_MAX: f64 = 1e-5;
/// Latency fails a step if it exceeds the margin by this many standard errors.
const DEVIATIONS_MAX: f64 = 4.0;
/// Latency can fail a step only once each group has served this many requests.
const TIMED_MIN: u64 = 8;

/// Sums over requests.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Sample {
    pub(super) requests: u64,
    pub(super) errors: u64,
    pub(super) seconds: f64,
    /// The sum of the squared latencies.
    pub(super) squares: f64,
}

impl Sample {
    /// Failures that were retried do not count: clients did not see them, and any node that dies causes some.
    pub(super) fn of(endpoint: &EndpointSnapshot) -> Self {
        let failed = endpoint.failures.saturating_sub(endpoint.retries);
        let bound =
            |index: usize| DURATION_BOUNDS[index.min(DURATION_BOUNDS.len() - 1)].as_secs_f64();
        let buckets = endpoint
            .answers
            .iter()
            .flat_map(|class| class.buckets.iter().enumerate());
        Self {
            requests: endpoint.answered + failed,
            errors: endpoint.errors + failed,
            seconds: endpoint.waited.as_secs_f64(),
            // Each latency is taken as the geometric mean of its bucket's bounds.
            squares: buckets
                .map(|(index, count)| *count as f64 * bound(index.saturating_sub(1)) * bound(index))
                .sum(),
        }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.requests += other.requests;
        self.errors += other.errors;
        self.seconds += other.seconds;
        self.squares += other.squares;
    }

    /// What was added since `earlier`; `None` if the counters were reset.
    pub(super) fn since(self, earlier: Self) -> Option<Self> {
        Some(Self {
            requests: self.requests.checked_sub(earlier.requests)?,
            errors: self.errors.saturating_sub(earlier.errors),
            seconds: (self.seconds - earlier.seconds).max(0.0),
            squares: (self.squares - earlier.squares).max(0.0),
        })
    }

    pub(super) fn latency(self) -> f64 {
        self.seconds / self.count()
    }

    fn error_rate(self) -> f64 {
        (self.errors as f64 / self.count()).min(1.0)
    }

    fn variance(self) -> f64 {
        (self.squares / self.count() - self.latency().powi(2)).max(0.0)
    }

    fn count(self) -> f64 {
        self.requests.max(1) as f64
    }
}

/// The requests of both groups in one period.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Pair {
    pub(super) from: Sample,
    pub(super) to: Sample,
}

impl Pair {
    fn and(mut self, other: Self) -> Self {
        self.from.add(other.from);
        self.to.add(other.to);
        self
    }
}

/// What all proxies report in one round.
#[derive(Debug, Default)]
pub(super) struct Round {
    /// The requests since the previous round.
    pub(super) added: Pair,
    /// All that the old group has ever served: the baseline while it gets too few requests.
    pub(super) history: Sample,
    /// A proxy has no healthy server in the new group.
    pub(super) unavailable: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) enum Verdict {
    #[default]
    Observe,
    Wait(String),
    Pass,
    Fail(String),
}

/// The evidence of one step.
#[derive(Debug, Default)]
pub(super) struct CanaryAnalysis {
    pub(super) total: Pair,
    recent: VecDeque<(Duration, Pair)>,
    last_available: Duration,
}

impl CanaryAnalysis {
    pub(super) fn judge(
        &mut self,
        criteria: &Criteria,
        percent: u8,
        elapsed: Duration,
        round: &Round,
    ) -> Verdict {
        self.total = self.total.and(round.added);
        self.recent.retain(|(at, _)| *at + RECENT > elapsed);
        self.recent.push_back((elapsed, round.added));
        let recent = self
            .recent
            .iter()
            .fold(Pair::default(), |sum, (_, pair)| sum.and(*pair));
        let enough = |sample: &Sample| sample.requests >= criteria.requests_min;
        let [total, recent] = [self.total, recent].map(|pair| {
            let old = [pair.from, self.total.from]
                .into_iter()
                .find(enough)
                .unwrap_or(round.history);
            [
                errors(criteria, old, pair.to),
                latency(criteria, old, pair.to),
            ]
        });
        if let Some(excess) = total
            .iter()
            .chain(&recent)
            .flatten()
            .find(|excess| excess.significant)
        {
            return Verdict::Fail(excess.text.clone());
        }
        if round.unavailable {
            let reason = "the new group has no healthy server".to_owned();
            return if elapsed >= self.last_available + UNAVAILABLE_MAX {
                Verdict::Fail(reason)
            } else {
                Verdict::Wait(reason)
            };
        }
        self.last_available = elapsed;
        let Pair { from, to } = self.total;
        if elapsed < criteria.duration {
            Verdict::Observe
        } else if !enough(&to) || (percent < 100 && !enough(&from)) {
            Verdict::Wait(format!(
                "too little traffic to judge: the new group has served {} requests and the old one {}; {} are needed",
                to.requests, from.requests, criteria.requests_min
            ))
        } else if let Some(excess) = total.iter().flatten().next() {
            Verdict::Wait(format!("not yet conclusive: {}", excess.text))
        } else {
            Verdict::Pass
        }
    }
}

/// The new group is outside a margin.
struct Excess {
    significant: bool,
    text: String,
}

fn errors(criteria: &Criteria, old: Sample, new: Sample) -> Option<Excess> {
    let (base, rate) = (old.error_rate(), new.error_rate());
    let allowed = base + criteria.error_margin;
    // The old group's rate is an estimate too.
    let limit = allowed + 2.0 * (base * (1.0 - base) / old.count()).sqrt();
    // The Chernoff bound of the binomial tail, which also holds for a handful of requests.
    let term = |seen: f64, expected: f64| {
        if seen > 0.0 {
            seen * (seen / expected).ln()
        } else {
            0.0
        }
    };
    let chance = (-new.count() * (term(rate, limit) + term(1.0 - rate, 1.0 - limit))).exp();
    (rate > allowed).then(|| Excess {
        significant: rate > limit && chance < CHANCE_MAX,
        text: format!(
            "the new group had {:.1}% errors in {} requests, the old one {:.1}%",
            rate * 100.0,
            new.requests,
            base * 100.0
        ),
    })
}

fn latency(criteria: &Criteria, old: Sample, new: Sample) -> Option<Excess> {
    let excess = new.latency() - old.latency() - criteria.latency_margin.as_secs_f64();
    // A few requests can all be slow by chance, so the new group is assumed to vary at least as much as the old.
    let error =
        (new.variance().max(old.variance()) / new.count() + old.variance() / old.count()).sqrt();
    (excess > 0.0 && old.requests > 0).then(|| Excess {
        significant: new.requests.min(old.requests) >= TIMED_MIN && excess > DEVIATIONS_MAX * error,
        text: format!(
            "the new group had a mean latency of {:.0} ms in {} requests, the old one {:.0} ms",
            new.latency() * 1e3,
            new.requests,
            old.latency() * 1e3
        ),
    })
}
