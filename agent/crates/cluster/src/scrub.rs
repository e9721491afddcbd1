//! Periodic background verification of all replicas.
//!
//! Replication does not detect later changes caused by a disk fault, a restored file or a bug. Storage systems such
//! as Ceph and ZFS scrub for that reason. The first live member by name compares all members as `sync verify` does,
//! digests first. It reports the result in the log, `status` findings and metrics until the next run. It repairs
//! nothing, because an operator may have to choose the correct copy. A manual verification counts as a run.
//!
//! An incomplete run can only raise the reported number of differences. While there are differences, runs are more
//! frequent, so that a repair from any node clears the finding.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use basic_membership::{Cluster, MemberState, Members};
use basic_sync::net::{Handle, Repair, Report, VerifyError, VerifyOptions};
use parking_lot::Mutex;
use tokio::time::sleep;
use tracing::{info, warn};

/// Delay before the first run, unless the interval is shorter. Agents that restart daily must still
/// scrub.
const FIRST_AFTER: Duration = Duration::from_secs(3600);
/// The time limit of a run. Keys that it does not reach are skipped.
const LIMIT: Duration = Duration::from_secs(3600);

/// Maximum delay before the next run while there are differences.
const SOON: Duration = Duration::from_secs(300);

/// The result of the last comparison, if this node ran it. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Scrub {
    last: Arc<Mutex<Option<Scrubbed>>>,
}

/// What a comparison found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scrubbed {
    /// When it ended.
    pub at: SystemTime,
    /// How many keys differ.
    pub differing: u64,
}

impl Scrub {
    /// The last comparison; `None` if another node runs them or none has run yet.
    pub fn last(&self) -> Option<Scrubbed> {
        let last = self.last.lock();
        last.clone()
    }

    /// Compares the replicas every `interval`. Zero disables scrubbing.
    pub async fn run(self, interval: Duration, cluster: Cluster, replica: Handle) {
        if interval.is_zero() {
            return std::future::pending().await;
        }
        sleep(interval.min(FIRST_AFTER)).await;
        loop {
            if !is_first(&cluster.members()) {
                self.keep(None);
            } else if let Some(report) = compare(&replica).await {
                self.keep(after(self.last(), &report));
            }
            let differs = self.last().is_some_and(|last| last.differing > 0);
            sleep(if differs {
                interval.min(SOON)
            } else {
                interval
            })
            .await;
        }
    }

    /// Updates the last result, if this node has one, from a manually requested comparison.
    pub fn learn(&self, report: &Report) {
        if let last @ Some(_) = self.last() {
            self.keep(after(last, report));
        }
    }

    fn keep(&self, found: Option<Scrubbed>) {
        *self.last.lock() = found;
    }
}

/// Merges a report into the last result. An incomplete run can only raise the count.
fn after(last: Option<Scrubbed>, report: &Report) -> Option<Scrubbed> {
    let found = Scrubbed {
        at: SystemTime::now(),
        differing: report.differing - report.mended.min(report.differing),
    };
    let known = last.as_ref().map_or(0, |last| last.differing);
    if is_conclusive(report) || found.differing > known {
        Some(found)
    } else {
        last
    }
}

/// Whether all nodes took part to the end, and every key was compared conclusively.
fn is_conclusive(report: &Report) -> bool {
    let all = report.nodes.iter().all(|node| node.failed.is_none());
    all && report.complete && report.undecided == 0
}

async fn compare(replica: &Handle) -> Option<Report> {
    let options = VerifyOptions {
        deep: false,
        repair: Repair::No,
        limit: LIMIT,
    };
    let report = match replica.verify(options).await {
        Ok(report) => report,
        Err(error @ VerifyError::Own(_)) => {
            warn!(%error, "this node's data cannot be compared with that of others");
            return None;
        }
        Err(error) => {
            info!(%error, "data verification did not run; retrying at the next interval");
            return None;
        }
    };
    let missed = report.nodes.iter().filter(|node| node.failed.is_some());
    let missed: Vec<String> = missed.map(|node| node.node.to_string()).collect();
    let (differing, took_ms) = (report.differing, report.took.as_millis());
    if differing > 0 {
        warn!(
            differing,
            ?missed,
            took_ms,
            "nodes hold different data; see `basic-agent sync verify`"
        );
    } else if is_conclusive(&report) {
        info!(took_ms, "data verification found no differences");
    } else {
        let undecided = report.undecided;
        warn!(
            ?missed,
            undecided, took_ms, "data verification was incomplete; it found no differences"
        );
    }
    Some(report)
}

/// Whether this node is the first by name of those that take part.
fn is_first(members: &Members) -> bool {
    let taking_part = members
        .iter()
        .filter(|member| member.live && member.state == MemberState::Active);
    let first = taking_part.min_by(|one, other| one.id.as_str().cmp(other.id.as_str()));
    first.is_some_and(|member| member.is_self)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(differing: u64, repaired: u64, complete: bool) -> Report {
        Report {
            nodes: Vec::new(),
            complete,
            findings: Vec::new(),
            differing,
            undecided: 0,
            undecided_keys: Vec::new(),
            in_flight: 0,
            mended: repaired,
            took: Duration::ZERO,
        }
    }

    #[test]
    fn only_a_complete_comparison_clears_the_alarm() {
        let scrub = Scrub::default();
        let differing = || scrub.last().map(|last| last.differing);
        scrub.learn(&report(2, 0, true));
        assert_eq!(differing(), None, "another node reports it");
        scrub.keep(after(None, &report(0, 0, false)));
        assert_eq!(differing(), None, "nothing is known yet");
        scrub.keep(after(None, &report(2, 0, true)));
        for (next, known) in [
            (report(0, 0, false), 2),
            (report(3, 0, false), 3),
            (report(3, 2, true), 1),
            (report(0, 0, true), 0),
        ] {
            scrub.learn(&next);
            assert_eq!(differing(), Some(known));
        }
    }
}
