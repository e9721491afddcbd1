//! Waits until a restarted agent runs a further server that `configure` has added.

use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use basic_agent_cluster::client::local;
use basic_agent_config::Config;
use basic_agent_types::database::DatabaseStatus;
use basic_agent_types::safety::Safety;
use basic_database_types::{Report, State};

use super::waiting::Waiting;
use crate::error::{Error, Result};
use crate::systemd::failure;
use crate::{Operator, block_on, shown};

const START_MAX: Duration = Duration::from_secs(120);
/// The agent may have found the plain server still running, and then tries again only after its backoff.
const FAILURE_MAX: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, PartialEq)]
enum Progress {
    Done,
    Pending(String),
    Failing(String),
}

/// The agent was started at `began`. On the source, this returns once the data is the cluster's.
pub(crate) fn wait(
    settings: &Config,
    name: &str,
    is_source: bool,
    began: SystemTime,
    output: &mut dyn Operator,
) -> Result<()> {
    let started = Instant::now();
    let mut waiting = Waiting::new(started);
    let mut fine_at = started;
    loop {
        let status = block_on(local::status_of(settings))?;
        let safety = block_on(local::safety_of(settings))?;
        let database = safety.as_ref().and_then(|all| status_in(all, name));
        let progress = match status.zip(database) {
            Some((status, database)) => judge(&database.report, &status.own_id, is_source),
            None => {
                failure::check(began)?;
                Progress::Pending("the agent does not respond".to_owned())
            }
        };
        let subject = match progress {
            Progress::Done => return Ok(()),
            Progress::Pending(subject) => {
                fine_at = Instant::now();
                subject
            }
            Progress::Failing(subject) => subject,
        };
        if fine_at.elapsed() > FAILURE_MAX || started.elapsed() > START_MAX {
            return Err(Error::Failed(format!(
                "the agent cannot run the database {name}: {}\n  next: `journalctl -u basic-agent` says more",
                shown(&subject)
            )));
        } else if waiting.is_report_due(Instant::now()) {
            output.remark(&format!(
                "waiting for the database {name}: {}",
                shown(&subject)
            ));
        }
        sleep(POLL_INTERVAL);
    }
}

/// The state of the added server with this name.
pub fn status_in<'a>(safety: &'a Safety, name: &str) -> Option<&'a DatabaseStatus> {
    match name {
        crate::configure::redis::NAME => safety.redis.as_ref(),
        name => safety.databases.get(name),
    }
}

fn judge(report: &Report, own_id: &str, is_source: bool) -> Progress {
    let Some(own) = report.nodes.iter().find(|node| node.node == own_id) else {
        return Progress::Pending("it has no state yet".to_owned());
    };
    let subject = match own.problems.first() {
        Some(problem) => format!("it is {}: {problem}", own.state),
        None => format!("it is {}", own.state),
    };
    // Once another node has a copy, that may take the role, and have rows that the source lacks.
    let has_copy = || {
        let mut others = report.nodes.iter().filter(|node| node.node != own_id);
        others.any(|node| node.caught_up)
    };
    match own.state {
        State::Ready => Progress::Done,
        _ if is_source && has_copy() => Progress::Done,
        State::Unavailable => Progress::Failing(subject),
        State::Starting => Progress::Pending(subject),
        _ if is_source => Progress::Pending(subject),
        // The agent has read this host's data directory, and waits for the source.
        _ => Progress::Done,
    }
}

#[cfg(test)]
mod tests {
    use basic_database_types::NodeReport;

    use super::*;

    fn judged(own: State, has_copy: bool, is_source: bool) -> Progress {
        let node = |name: &str, state, caught_up| NodeReport {
            node: name.to_owned(),
            state,
            caught_up,
            ..NodeReport::default()
        };
        let report = Report {
            nodes: vec![node("n1", own, false), node("n2", State::Ready, has_copy)],
            ..Report::default()
        };
        judge(&report, "n1", is_source)
    }

    #[test]
    fn only_the_source_must_serve() {
        assert_eq!(judged(State::Waiting, false, false), Progress::Done);
        let waiting = judged(State::Waiting, false, true);
        assert!(matches!(waiting, Progress::Pending(_)));
        assert_eq!(judged(State::Ready, false, true), Progress::Done);
    }

    #[test]
    fn a_failure_undoes_nothing_once_another_node_has_a_copy() {
        for is_source in [false, true] {
            let failed = judged(State::Unavailable, false, is_source);
            assert!(matches!(failed, Progress::Failing(_)));
        }
        assert_eq!(judged(State::Unavailable, true, true), Progress::Done);
    }
}
