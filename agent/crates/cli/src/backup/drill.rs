//! `backup drill`: asks the cluster to restore its newest backup on trial.

use std::time::Duration;

use basic_agent_app::database_server::launcher;
use basic_agent_backup::drill::{self, Outcome, Plan};
use basic_agent_config::Environment;
use basic_agent_types::safety::Drill as Report;
use bytes::Bytes;
use clap::Args;

use crate::autopilot::Show;
use crate::client::{Client, Target};
use crate::output::{Output, shown};
use crate::time::span;
use crate::{CliError, block_on};

/// The agent ends a drill before that.
pub(super) const TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Flags of `backup drill`.
#[derive(Debug, Args)]
pub(super) struct Drill {
    /// Do the work, for the agent that has started this process.
    #[arg(long, hide = true)]
    worker: bool,
    #[command(flatten)]
    pub(super) show: Show,
}

impl Drill {
    pub(super) fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        if self.worker {
            return work(output);
        }
        let client = Client::new(self.show.client.api(environment)?).with_timeout(TIMEOUT);
        let request = client.post(Target::new("/v1/backups/drill"), Bytes::from_static(b"{}"));
        let response = block_on(async { Ok(request.await?) })?;
        let report: Report = response.json()?;
        if self.show.format.json {
            output.document(&response.body)?;
        } else {
            output.text(&describe(&report))?;
        }
        report.error.map_or(Ok(()), |_| Err(CliError::Attention))
    }
}

fn work(output: &mut Output) -> Result<(), CliError> {
    let plan = std::env::var(Plan::VARIABLE).unwrap_or_default();
    let plan: Plan = serde_json::from_str(&plan)
        .map_err(|_| CliError::Agent("--worker is only for the agent's own use".into()))?;
    let outcome = block_on(async { Ok(drill::work(plan, launcher()).await) })?;
    let json = serde_json::json!(outcome);
    output.text(&format!("\n{}{json}\n", Outcome::PREFIX))
}

pub(super) fn describe(report: &Report) -> String {
    let node = shown(&report.node);
    let time = span(report.duration_ms);
    let verdict = match &report.error {
        None => format!("the drill passed on {node}, in {time}\n"),
        Some(error) => format!(
            "THE DRILL FAILED on {node}, after {time}: {}\n",
            shown(error)
        ),
    };
    let checked = report.checked.iter().map(|it| shown(it) + "\n");
    checked.chain([verdict]).collect()
}
