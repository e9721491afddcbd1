//! Counts of responses, and the rules by which their errors fail a new version. No IO.
//!
//! Rollouts and gray releases both compare a new version with a baseline, and differ in their [`Baseline`]. The other
//! half of their judgement, whether the app starts or crashes, is in `basic_agent_types::condition`. A traffic
//! split has a significance test instead, because its operator sets the margins.

use basic_balancer::EndpointSnapshot;
use serde::{Deserialize, Serialize};

/// A smaller share of 5xx responses is normal for many apps.
const PERCENT_MIN: u64 = 5;
/// Fewer errors than this may be chance, unless they are all that there is.
const ERRORS_MIN: u64 = 3;
/// Errors needed to fail against other nodes, and by how much their rate must exceed twice that of those nodes.
const NODE_ERRORS_MIN: u64 = 5;
const NODE_RATE_MARGIN: f64 = 0.03;

/// A count of responses. Agents send it to each other.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Responses {
    /// Those with any status.
    pub all: u64,
    /// Those with a 5xx status.
    pub errors: u64,
}

/// The responses with which those of a new version are compared.
#[derive(Clone, Copy, Debug)]
pub enum Baseline {
    /// The old version's, before a rollout. The share of errors must have risen by 5 percentage points, and by half.
    Before(Responses),
    /// The other nodes', during a gray release. Every proxy judges every second for as long as the release lasts, so
    /// more errors are needed.
    OtherNodes(Responses),
}

impl Responses {
    /// All that an endpoint has returned to this node's proxy.
    pub fn of(endpoint: &EndpointSnapshot) -> Self {
        Self {
            all: endpoint.answered,
            errors: endpoint.errors,
        }
    }

    /// The sum of both counts.
    pub fn plus(self, other: Self) -> Self {
        Self {
            all: self.all.saturating_add(other.all),
            errors: self.errors.saturating_add(other.errors),
        }
    }

    /// What was added since `earlier`.
    pub fn since(self, earlier: Self) -> Self {
        Self {
            all: self.all.saturating_sub(earlier.all),
            errors: self.errors.saturating_sub(earlier.errors),
        }
    }

    /// The share of errors, rounded down.
    pub fn percent(self) -> u64 {
        self.errors.saturating_mul(100) / self.all.max(1)
    }

    /// Whether there are more errors than chance explains.
    pub fn has_many_errors(self) -> bool {
        self.errors >= ERRORS_MIN
    }

    /// Whether the share of errors is greater than is normal for an app, however few they are.
    pub fn has_high_error_rate(self) -> bool {
        self.percent() >= PERCENT_MIN
    }

    /// Whether the errors are many, and their share is high.
    pub fn are_failing(self) -> bool {
        self.has_many_errors() && self.has_high_error_rate()
    }

    /// The one with the greater share of errors.
    pub fn worse(self, other: Self) -> Self {
        std::cmp::max_by_key(self, other, |responses| responses.percent())
    }

    /// Judges the responses of a new version. Returns the evidence if clearly more of them are errors.
    pub fn regression(self, baseline: Baseline) -> Option<String> {
        let Self { all, errors } = self;
        match baseline {
            Baseline::Before(before) => {
                let usual = before.percent();
                let is_worse = errors >= ERRORS_MIN.min(all)
                    && self.percent() >= usual + PERCENT_MIN.max(usual / 2);
                is_worse.then(|| {
                    format!(
                        "{errors} of the new version's {all} responses were 5xx, against {} of {} before",
                        before.errors, before.all
                    )
                })
            }
            Baseline::OtherNodes(others) => {
                let is_worse = errors >= NODE_ERRORS_MIN
                    && self.rate() > 2.0 * others.rate() + NODE_RATE_MARGIN;
                is_worse.then(|| {
                    format!(
                        "{errors} of {all} responses were errors, against {} of {} on other nodes",
                        others.errors, others.all
                    )
                })
            }
        }
    }

    fn rate(self) -> f64 {
        self.errors as f64 / self.all.max(1) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(errors: u64, all: u64) -> Responses {
        Responses { all, errors }
    }

    #[test]
    fn a_new_version_is_judged_against_the_old() {
        let fails = |new: Responses, old| new.regression(Baseline::Before(old)).is_some();
        assert!(fails(count(3, 10), count(0, 0)));
        assert!(fails(count(1, 1), count(0, 50)));
        assert!(fails(count(50, 100), count(10, 100)));
        assert!(!fails(count(0, 0), count(0, 0)));
        assert!(!fails(count(2, 10), count(0, 50)));
        assert!(!fails(count(12, 100), count(10, 100)));
        assert!(!fails(count(100, 100), count(100, 100)));
    }

    #[test]
    fn a_gray_release_needs_five_errors_and_over_twice_the_rate_of_the_other_nodes() {
        let fails = |new: Responses, old| new.regression(Baseline::OtherNodes(old)).is_some();
        assert!(fails(count(5, 100), count(0, 0)));
        assert!(fails(count(24, 100), count(10, 100)));
        assert!(!fails(count(4, 4), count(0, 100)));
        assert!(!fails(count(5, 200), count(0, 100)));
        assert!(!fails(count(22, 100), count(10, 100)));
    }
}
