//! Waits until all targets have a task's write on disk, or further waiting is pointless.

use std::time::{Duration, SystemTime};

use basic_agent_cluster::outbound::retry::Failure;
use basic_agent_types::tasks::TargetStatus;
use basic_membership::NodeId;
use basic_os::backoff::Backoff;
use basic_sync::model::Dot;
use basic_sync::protocol::Status;
use tokio::time::{Instant, sleep, sleep_until};

use super::progress::{self, Known, Progress};
use super::record::{Record, moment};
use super::shared::Shared;

/// Delay before the first status refresh. It doubles until it reaches the replica's own reporting
/// interval.
const BACKOFF_MIN: Duration = Duration::from_millis(1);
/// How often the replica publishes its status without being asked.
const STATUS_INTERVAL: Duration = Duration::from_millis(50);
/// How often to poll targets that the replica has no direct link to.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of targets listed in an error.
const LISTED_MAX: usize = 8;

/// Waits until all targets have the write on their disks.
pub(super) async fn confirmed(
    shared: &Shared,
    id: &str,
    record: &Record,
    write: Dot,
) -> Result<(), (Failure, String)> {
    let targets = record.told.targets.iter();
    let unconfirmed = targets.filter(|(_, target)| target.status != TargetStatus::Confirmed);
    // Names that are not valid node ids can only come from a record written by another version.
    let mut waiting: Vec<NodeId> = unconfirmed
        .filter_map(|(name, _)| name.parse().ok())
        .collect();
    let mut status = shared.replica.status();
    let mut members = shared.cluster.watch();
    let deadline = Instant::now() + shared.config.task_timeout;
    let mut backoff = Backoff::new(BACKOFF_MIN, STATUS_INTERVAL);
    let mut poll_at = Instant::now();
    loop {
        status.mark_unchanged();
        members.mark_unchanged();
        let round = check_targets(shared, id, &mut waiting, write);
        let is_indirect = round.is_indirect;
        if let Some(result) = round.result() {
            return result;
        }
        if is_indirect && poll_at <= Instant::now() {
            shared.replica.call_roll(write).await;
            poll_at = Instant::now() + POLL_INTERVAL;
        }
        tokio::select! {
            changed = status.changed() => if changed.is_err() {
                // The replica has stopped, so the agent is about to stop too.
                std::future::pending::<()>().await;
            },
            Ok(()) = members.changed() => {}
            () = sleep(backoff.delay()), if backoff.delay() < STATUS_INTERVAL => {
                backoff.double();
                shared.replica.refresh_status().await;
            }
            () = sleep_until(poll_at), if is_indirect => {}
            () = sleep_until(deadline) => {
                let limit = humantime::format_duration(shared.config.task_timeout);
                let names = names(&waiting);
                return Err((Failure::Passing, format!("{names}: not confirmed within {limit}")));
            }
        }
    }
}

/// The result of checking the targets once.
#[derive(Debug, Default)]
struct Round {
    awaited: usize,
    /// An awaited target has no direct link and must be polled.
    is_indirect: bool,
    down: Vec<String>,
    gone: Vec<String>,
}

impl Round {
    /// The attempt's result, or `None` while it is worth waiting.
    fn result(self) -> Option<Result<(), (Failure, String)>> {
        let Round {
            awaited,
            down,
            gone,
            ..
        } = self;
        let list = |reasons: &[String]| {
            let more = reasons.len().saturating_sub(LISTED_MAX);
            let listed = reasons[..reasons.len() - more].join("; ");
            match more {
                0 => listed,
                more => format!("{listed}; and {more} more"),
            }
        };
        match (awaited, down.is_empty(), gone.is_empty()) {
            (1.., _, _) => None,
            (0, true, true) => Some(Ok(())),
            (0, false, true) => Some(Err((Failure::Passing, list(&down)))),
            (0, _, false) => Some(Err((Failure::Lasting, list(&[gone, down].concat())))),
        }
    }
}

/// Checks the unconfirmed targets, removes those that have confirmed from `waiting`, and updates
/// the task table.
fn check_targets(shared: &Shared, id: &str, waiting: &mut Vec<NodeId>, write: Dot) -> Round {
    let status = shared.replica.status().borrow().clone();
    let mut round = Round::default();
    let mut table = shared.table();
    waiting.retain(|target| {
        let progress = match *target == shared.own {
            true => Progress::Confirmed,
            false => progress::of(target, write, &status, || {
                Known::of(target, &shared.cluster)
            }),
        };
        let reason = match &progress {
            Progress::Confirmed => {
                table.confirmed(id, target.as_str(), &moment(SystemTime::now()));
                return false;
            }
            Progress::Awaited => None,
            Progress::Down(reason) | Progress::Gone(reason) => Some(reason.as_str()),
        };
        table.explain(id, target.as_str(), reason);
        match &progress {
            Progress::Down(reason) => round.down.push(format!("{target}: {reason}")),
            Progress::Gone(reason) => round.gone.push(format!("{target}: {reason}")),
            _ => {
                round.awaited += 1;
                round.is_indirect = round.is_indirect || is_indirect(target, &status);
            }
        }
        true
    });
    round
}

/// Whether the replica knows a target but has no direct link to it, as in a large cluster.
fn is_indirect(target: &NodeId, status: &Status) -> bool {
    let mut peers = status.peers.iter();
    peers.any(|peer| !peer.near && peer.peer.as_str() == target.as_str())
}

fn names(nodes: &[NodeId]) -> String {
    let names = nodes.iter().take(LISTED_MAX).map(NodeId::as_str);
    names.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(awaited: usize, down: &[&str], gone: &[&str]) -> Round {
        let list = |reasons: &[&str]| reasons.iter().map(|reason| (*reason).to_owned()).collect();
        Round {
            awaited,
            is_indirect: false,
            down: list(down),
            gone: list(gone),
        }
    }

    #[test]
    fn an_attempt_ends_when_no_target_is_awaited() {
        assert_eq!(round(0, &[], &[]).result(), Some(Ok(())));
        assert_eq!(round(1, &["n2: away"], &["n3: gone"]).result(), None);
        let passing = Err((Failure::Passing, "n2: away".to_owned()));
        assert_eq!(round(0, &["n2: away"], &[]).result(), Some(passing));
        // No retry could complete the task.
        let lasting = Err((Failure::Lasting, "n3: gone; n2: away".to_owned()));
        assert_eq!(
            round(0, &["n2: away"], &["n3: gone"]).result(),
            Some(lasting)
        );
    }

    #[test]
    fn an_error_names_a_few_targets_and_counts_the_rest() {
        let Some(Err((_, reason))) = round(0, &["x"; 20], &[]).result() else {
            panic!("it has failed");
        };
        assert_eq!(reason, "x; x; x; x; x; x; x; x; and 12 more");
    }
}
