//! `sync task put|get|list`: submits and inspects sync tasks.
//!
//! The exit code is 0 if the agent responded, whatever the task's outcome; `get --json` shows its status.

use std::io;

use basic_agent_types::sinks::AnyTaskStatus;
use basic_agent_types::tasks::{Status, TaskAccepted, TaskList, TaskView};
use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser};
use clap::{Args, Subcommand};

use super::CliError;
use super::client::{Client, Target};
use super::data::ReadArgs;
use super::document::read_document;
use super::flags::{ClientArgs, FormatArgs};
use super::output::{Colour, Output};
use super::table::{Cell, Table};

#[derive(Debug, Subcommand)]
pub(super) enum TaskAction {
    /// Submit a task and print its id.
    Put(Put),
    /// Show a task and the status of each target.
    Get(Get),
    /// List the tasks that the agent has accepted, the newest first.
    List(List),
}

#[derive(Debug, Args)]
pub(super) struct Put {
    /// A file with a ServiceSyncTask or a ClusterSyncTask, such as {"target_nodes":["n2"],"data_type":"user","data":{"id":1}}, or - for
    /// standard input.
    #[arg(value_name = "FILE", default_value = "-")]
    file: String,
    /// local accepts the task once this node has it. By default, a second node must have it on disk too.
    #[arg(long, value_name = "local")]
    acks: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Args)]
pub(super) struct Get {
    /// The id of the task.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    id: String,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Args)]
pub(super) struct List {
    /// Only tasks of this status.
    #[arg(long, value_parser = PossibleValuesParser::new(Status::ALL.map(Status::as_str)))]
    status: Option<String>,
    /// Maximum number of tasks, newest first.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
}

impl TaskAction {
    /// How to find the agent.
    pub(super) fn client(&self) -> &ClientArgs {
        match self {
            Self::Put(put) => &put.client,
            Self::Get(get) => &get.client,
            Self::List(list) => &list.client,
        }
    }

    pub(super) async fn execute(
        self,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        match self {
            Self::Put(put) => put.execute(client, output).await,
            Self::Get(get) => get.execute(client, output).await,
            Self::List(list) => list.execute(client, output).await,
        }
    }
}

impl Put {
    async fn execute(self, client: &Client, output: &mut Output) -> Result<(), CliError> {
        let task = match self.file.as_str() {
            "-" => read_document("-", io::stdin())?,
            file => read_document(&format!("@{file}"), io::stdin())?,
        };
        let target = Target::new("/v1/sync/tasks").optional("acks", self.acks.as_deref());
        let response = client.post(target, task).await?;
        if self.format.json {
            return output.document(&response.body);
        }
        let task: TaskAccepted = response.json()?;
        let id = &task.task_id;
        output.text(&format!("{id}\n"))?;
        output.remark(&task.status);
        Ok(())
    }
}

impl Get {
    async fn execute(self, client: &Client, output: &mut Output) -> Result<(), CliError> {
        let target = Target::new("/v1/sync/tasks").segment(&self.id);
        let response = self.read.client(client).get(target).await?;
        if self.format.json {
            return output.document(&response.body);
        }
        let mut targets = Table::new(&["TARGET", "STATUS", "AT", "REASON"]);
        let task = match response.json()? {
            AnyTaskStatus::Cluster(task) => task,
            AnyTaskStatus::Service(task) => {
                for (name, target) in task.targets {
                    targets.row(vec![
                        Cell::new(name),
                        status(Some(&target.status)),
                        Cell::optional(target.at),
                        Cell::optional(target.reason),
                    ]);
                }
                return output.text(&format!("{}\n\n{}", task.status, targets.render(output)));
            }
        };
        for (name, target) in &task.told.targets {
            targets.row(vec![
                Cell::new(name),
                status(serde_json::json!(target.status).as_str()),
                Cell::optional(target.at.as_ref()),
                Cell::optional(target.reason.as_ref()),
            ]);
        }
        let text = [table(&[&task]), targets].map(|table| table.render(output));
        output.text(&text.join("\n"))
    }
}

impl List {
    async fn execute(self, client: &Client, output: &mut Output) -> Result<(), CliError> {
        let target = Target::new("/v1/sync/tasks")
            .parameter("limit", &self.limit.to_string())
            .optional("status", self.status.as_deref());
        let response = client.get(target).await?;
        if self.format.json {
            return output.document(&response.body);
        }
        let tasks: TaskList = response.json()?;
        let text = match tasks.items.is_empty() {
            true => "there are no such tasks on this node\n".to_owned(),
            false => table(&tasks.items.iter().collect::<Vec<_>>()).render(output),
        };
        output.text(&text)
    }
}

fn table(tasks: &[&TaskView]) -> Table {
    let columns = [
        "TASK", "STATUS", "DOCUMENT", "PRIORITY", "ATTEMPTS", "ACCEPTED", "FINISHED", "NEXT",
        "ERROR",
    ];
    let mut table = Table::new(&columns);
    for view in tasks {
        let task = &view.told;
        table.row(vec![
            Cell::new(&view.task_id),
            status(Some(task.status.as_str())),
            Cell::new(format!("{}/{}", task.collection, task.key)),
            Cell::new(task.priority.to_string()),
            Cell::new(task.attempts.to_string()),
            Cell::new(&task.accepted_at),
            Cell::optional(task.finished_at.as_ref()),
            Cell::optional(view.next_attempt_at.as_ref()),
            Cell::optional(task.error.as_ref()),
        ]);
    }
    table
}

fn status(status: Option<&str>) -> Cell {
    let colour = match status {
        Some("completed" | "confirmed") => Some(Colour::Good),
        Some("retrying") => Some(Colour::Doubtful),
        Some("failed") => Some(Colour::Bad),
        _ => None,
    };
    Cell::optional(status).painted(colour)
}
