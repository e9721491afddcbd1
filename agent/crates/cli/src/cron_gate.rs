//! `cron-gate`: PAM runs this before each command of cron. It succeeds only on the writer.

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use basic_agent_config::{Environment, RunOn};
use basic_agent_types::jobs::WriterStatus;

use crate::CliError;
use crate::credentials::CredentialArgs;
use crate::installed::{Installed, POLL_INTERVAL};

/// How long a command waits for an election, and for the agent's start after a boot.
const WAIT_MAX: Duration = Duration::from_secs(120);

#[derive(Debug, PartialEq)]
enum Verdict {
    Run,
    Skip,
    Wait,
}

pub(super) fn execute(environment: &Environment, is_for_app: bool) -> Result<(), CliError> {
    let began = Instant::now();
    let is_booting = uptime().is_some_and(|time| time < WAIT_MAX);
    while began.elapsed() < WAIT_MAX {
        // After a boot, the agent's credentials may be missing as well as its API.
        let agent = Installed::open(&CredentialArgs::default(), environment);
        if let Ok(settings) = agent.as_ref().map(|agent| &agent.loaded.config) {
            if is_for_app && settings.run_on == RunOn::All {
                return Ok(());
            } else if !is_for_app && settings.node.is_rehearsal() {
                // A rehearsal must not act in production's name.
                break;
            }
        }
        let answer = agent.and_then(|agent| Ok((agent.writer()?, agent.others()?.0)));
        let answer = answer
            .as_ref()
            .ok()
            .map(|(status, node)| (status, node.as_str()));
        match decide(answer, is_booting) {
            Verdict::Run => return Ok(()),
            Verdict::Skip => break,
            Verdict::Wait => sleep(5 * POLL_INTERVAL),
        }
    }
    Err(CliError::Attention)
}

/// While the role moves, the command waits on every host, and runs on the one that gets it. An agent that does not respond
/// has a successor, which has run the command if this host becomes the writer later.
fn decide(answer: Option<(&WriterStatus, &str)>, is_booting: bool) -> Verdict {
    let Some((status, node)) = answer else {
        return if is_booting {
            Verdict::Wait
        } else {
            Verdict::Skip
        };
    };
    let accepts_writes =
        |writer: &String| WriterStatus::new(writer, status.status.clone()).is_writer;
    match &status.status.report.writer {
        _ if status.is_writer => Verdict::Run,
        Some(writer) if writer != node && accepts_writes(writer) => Verdict::Skip,
        _ => Verdict::Wait,
    }
}

fn uptime() -> Option<Duration> {
    let text = fs::read_to_string("/proc/uptime").ok()?;
    Some(Duration::from_secs(text.split('.').next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_runs_on_the_writer_and_waits_while_there_is_none() {
        for (writer, serving, verdict) in [
            (Some("n1"), true, Verdict::Run),
            (Some("n1"), false, Verdict::Wait),
            (None, false, Verdict::Wait),
            (Some("n2"), false, Verdict::Wait),
            (Some("n2"), true, Verdict::Skip),
        ] {
            let nodes =
                ["n1", "n2"].map(|node| serde_json::json!({"node": node, "serving": serving}));
            let report = serde_json::json!({"writer": writer, "nodes": nodes});
            let status = WriterStatus::new("n1", serde_json::from_value(report).unwrap());
            assert_eq!(decide(Some((&status, "n1")), false), verdict);
        }
        assert_eq!(decide(None, false), Verdict::Skip);
        assert_eq!(decide(None, true), Verdict::Wait);
    }
}
