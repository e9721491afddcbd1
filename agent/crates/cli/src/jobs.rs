//! `jobs`: the jobs, their history, and a run on demand.

use basic_agent_config::{Environment, Printable};
use basic_agent_types::Attribution;
use basic_agent_types::jobs::{JobList, JobRun, JobStarted};
use clap::{Args, Subcommand};
use serde_json::json;

use crate::client::{Client, Target};
use crate::flags::{ClientArgs, FormatArgs};
use crate::output::Output;
use crate::table::{Cell, Table};
use crate::user::user;
use crate::{CliError, block_on};

/// Flags of `jobs`.
#[derive(Debug, Args)]
#[command(mut_args = |arg| arg.global(true))]
pub(super) struct Jobs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the jobs, each with its last run (the default).
    List,
    /// List the last runs of a job.
    History {
        /// The job.
        name: String,
    },
    /// Start a job on the writer now. It does not wait for the end.
    Run {
        /// The job.
        name: String,
        /// The reason, for the audit log.
        #[arg(long, value_name = "TEXT")]
        why: Option<String>,
    },
}

impl Jobs {
    pub(super) fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let (client, jobs) = (
            Client::new(self.client.api(environment)?),
            Target::new("/v1/jobs"),
        );
        block_on(async {
            if let Some(Action::Run { name, why }) = self.action {
                let body = json!(Attribution { by: user(), why }).to_string();
                let response = client
                    .post(jobs.segment(&name).segment("run"), body.into())
                    .await?;
                let JobStarted { node, .. } = response.json()?;
                return match self.format.json {
                    true => output.document(&response.body),
                    false => output.text(&format!("started on {}\n", Printable::plain(&node))),
                };
            }
            let mut list: JobList = client.get(jobs).await?.json()?;
            let Some(Action::History { name }) = self.action else {
                return match self.format.json {
                    true => output.document(json!(list).to_string().as_bytes()),
                    false => output.text(&overview(list, output)),
                };
            };
            list.jobs.retain(|job| job.name == name);
            let job = list.jobs.pop().ok_or_else(|| {
                CliError::Agent("there is no such job; `basic-agent jobs` lists them".into())
            })?;
            match self.format.json {
                true => output.document(json!(job).to_string().as_bytes()),
                false => output.text(&history(job.runs, output)),
            }
        })
    }
}

fn overview(list: JobList, output: &Output) -> String {
    if list.jobs.is_empty() {
        return "no jobs; add [jobs.NAME] to this node's settings\n".to_owned();
    }
    let mut table = Table::new(&["JOB", "SCHEDULE", "NEXT", "LAST START", "NODE", "OUTCOME"]);
    for job in list.jobs {
        let last = job.runs.first();
        table.row(vec![
            Cell::new(&job.name),
            Cell::new(job.schedule.map_or("always".to_owned(), |schedule| {
                format!("{schedule} ({})", job.time_zone)
            })),
            Cell::optional(job.next_due),
            Cell::optional(last.map(|run| &run.started)),
            Cell::optional(last.map(|run| &run.node)),
            Cell::optional(last.map(outcome)),
        ]);
    }
    table.render(output)
}

fn history(runs: Vec<JobRun>, output: &Output) -> String {
    let mut table = Table::new(&["DUE", "STARTED", "ENDED", "NODE", "OUTCOME"]);
    for run in runs {
        let outcome = Cell::new(outcome(&run));
        table.row(vec![
            Cell::optional(run.due),
            Cell::new(run.started),
            Cell::optional(run.ended),
            Cell::new(run.node),
            outcome,
        ]);
    }
    table.render(output)
}

fn outcome(run: &JobRun) -> String {
    let name = json!(run.outcome).as_str().unwrap_or_default().to_owned();
    match run.exit_code {
        Some(code @ 1..) => format!("{name} (code {code})"),
        _ => name,
    }
}
