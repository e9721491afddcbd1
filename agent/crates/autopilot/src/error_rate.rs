//! Counts the apps' 5xx responses, and reports a rate that lasts.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_agent_api_types::exact::{Finding, Kind};
use basic_agent_control::instrumentation::{Encoder, Monitored};
use basic_balancer::{Balancer, EndpointSnapshot};
use basic_os::pace;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

const INTERVAL: Duration = Duration::from_secs(10);
/// The finding needs `BAD_INTERVALS` among the last `INTERVALS`, and no good one.
const INTERVALS: usize = 4;
const BAD_INTERVALS: usize = 3;
/// A smaller share of 5xx responses is normal for many apps.
const PERCENT_MIN: u64 = 5;
/// Fewer errors than this may be chance, unless they are all that there is.
const ERRORS_MIN: u64 = 3;

/// A count of responses.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Responses {
    pub(crate) all: u64,
    pub(crate) errors: u64,
}

/// What this node's proxy has seen lately.
#[derive(Debug)]
pub struct ErrorRate {
    node: String,
    recent: Mutex<VecDeque<Responses>>,
}

impl Responses {
    pub(crate) fn of(endpoint: &EndpointSnapshot) -> Self {
        Self {
            all: endpoint.answered,
            errors: endpoint.errors,
        }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            all: self.all.saturating_add(other.all),
            errors: self.errors.saturating_add(other.errors),
        }
    }

    pub(crate) fn since(self, earlier: Self) -> Self {
        Self {
            all: self.all.saturating_sub(earlier.all),
            errors: self.errors.saturating_sub(earlier.errors),
        }
    }

    /// Whether there are more errors than chance explains.
    pub(crate) fn has_many_errors(self) -> bool {
        self.errors >= ERRORS_MIN
    }

    /// Whether more of them are errors than is normal for an app.
    pub(crate) fn are_failing(self) -> bool {
        self.has_many_errors() && self.percent() >= PERCENT_MIN
    }

    /// The one with the greater share of errors.
    pub(crate) fn worse(self, other: Self) -> Self {
        std::cmp::max_by_key(self, other, |it| it.percent())
    }

    /// Judges the responses of a new version by those of the old one.
    pub(crate) fn compare_with(self, before: Self) -> Result<(), String> {
        if !self.is_worse_than(before) {
            return Ok(());
        }
        Err(format!(
            "{} of the new version's {} responses were 5xx, against {} of {} before",
            self.errors, self.all, before.errors, before.all
        ))
    }

    /// Whether clearly more of these failed than of `before`.
    fn is_worse_than(self, before: Self) -> bool {
        let is_evidence = self.errors >= ERRORS_MIN.min(self.all);
        let usual = before.percent();
        is_evidence && self.percent() >= usual + PERCENT_MIN.max(usual / 2)
    }

    fn percent(self) -> u64 {
        self.errors.saturating_mul(100) / self.all.max(1)
    }
}

impl ErrorRate {
    /// Returns the monitor and its task.
    pub fn new(node: &str, balancer: Balancer) -> (Arc<Self>, impl Future<Output = ()> + use<>) {
        let this = Arc::new(Self {
            node: node.to_owned(),
            recent: Mutex::default(),
        });
        (this.clone(), async move {
            let mut before = Responses::default();
            loop {
                pace::tick(INTERVAL).await;
                let endpoints = balancer.snapshot(Instant::now());
                let total = endpoints
                    .iter()
                    .map(Responses::of)
                    .fold(Responses::default(), Responses::plus);
                let mut recent = this.recent.lock();
                recent.push_front(total.since(before));
                recent.truncate(INTERVALS);
                before = total;
            }
        })
    }
}

/// The sum of the intervals, if their errors have lasted.
fn lasting(recent: &VecDeque<Responses>) -> Option<Responses> {
    let used = recent.iter().filter(|it| it.all > 0);
    let bad = Vec::from_iter(used.take_while(|it| it.percent() >= PERCENT_MIN).copied());
    (bad.len() >= BAD_INTERVALS)
        .then(|| bad.into_iter().fold(Responses::default(), Responses::plus))
}

impl Monitored for ErrorRate {
    fn exact_findings(&self) -> Vec<Finding> {
        let finding = |responses: Responses| {
            Finding::warning(
                Kind::AppErrors,
                format!(
                    "the app responds to {} % of the requests with 5xx",
                    responses.percent()
                ),
            )
            .about(&self.node)
            .cause("the app, or something that it depends on, fails")
            .evidence(format!(
                "{} of the last {} responses to the proxy on {}",
                responses.errors, responses.all, self.node
            ))
            .next(
                "`basic-agent proxy` shows on which nodes, and `basic-agent logs --source app` why",
            )
        };
        Vec::from_iter(lasting(&self.recent.lock()).map(finding))
    }

    fn metrics(&self, _: &mut Encoder<'_>) -> fmt::Result {
        Ok(())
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
        assert!(count(3, 10).is_worse_than(count(0, 0)));
        assert!(count(1, 1).is_worse_than(count(0, 50)));
        assert!(count(50, 100).is_worse_than(count(10, 100)));
        assert!(!count(0, 0).is_worse_than(count(0, 0)));
        assert!(!count(2, 10).is_worse_than(count(0, 50)));
        assert!(!count(12, 100).is_worse_than(count(10, 100)));
        assert!(!count(100, 100).is_worse_than(count(100, 100)));
    }

    #[test]
    fn only_errors_that_last_are_reported() {
        let errors =
            |recent: &[Responses]| Some(lasting(&recent.iter().copied().collect())?.errors);
        let bad = count(2, 10);
        assert_eq!(errors(&[bad, count(0, 0), bad, bad]), Some(6));
        assert_eq!(errors(&[bad, bad]), None);
        assert_eq!(errors(&[count(0, 10), bad, bad, bad]), None);
    }
}
