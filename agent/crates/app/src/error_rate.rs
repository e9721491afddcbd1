//! Counts the apps' 5xx responses, and reports a rate that lasts.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_types::finding::{Finding, Kind};
use basic_balancer::Balancer;
use basic_os::pace;
use parking_lot::Mutex;

use crate::responses::Responses;

const INTERVAL: Duration = Duration::from_secs(10);
/// The finding needs `BAD_INTERVALS` among the last `INTERVALS`, and no good one.
const INTERVALS: usize = 4;
const BAD_INTERVALS: usize = 3;

/// What this node's proxy has seen lately.
#[derive(Debug)]
pub struct ErrorRate {
    node: String,
    recent: Mutex<VecDeque<Responses>>,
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
    let used = recent.iter().filter(|responses| responses.all > 0);
    let bad = Vec::from_iter(
        used.take_while(|interval| interval.has_high_error_rate())
            .copied(),
    );
    (bad.len() >= BAD_INTERVALS)
        .then(|| bad.into_iter().fold(Responses::default(), Responses::plus))
}

impl Monitored for ErrorRate {
    fn findings(&self) -> Vec<Finding> {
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
    fn only_errors_that_last_are_reported() {
        let errors =
            |recent: &[Responses]| Some(lasting(&recent.iter().copied().collect())?.errors);
        let bad = count(2, 10);
        assert_eq!(errors(&[bad, count(0, 0), bad, bad]), Some(6));
        assert_eq!(errors(&[bad, bad]), None);
        assert_eq!(errors(&[count(0, 10), bad, bad, bad]), None);
    }
}
