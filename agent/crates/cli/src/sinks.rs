//! `sync targets`, `sync dead-letters`, `sync retry`, and `sync verify|repair --target`.

use std::time::Duration;

use basic_agent_config::Printable;
use basic_agent_types::sinks::{
    DeadLetter, DeadLetterList, SinkCount, SinkList, SinkPreview, SinkRepair, SinkReport,
    SinkVerdict,
};
use clap::{Args, Subcommand};
use serde_json::json;

use super::CliError;
use super::client::{Client, Response, Target};
use super::flags::{ChangeArgs, ClientArgs, FormatArgs};
use super::output::Output;
use super::table::{Cell, Table};
use super::time::{SLACK, as_parameter};

/// `test --key` and `forget` may read every row.
const SCAN_TIMEOUT: Duration = Duration::from_secs(3600);

#[derive(Debug, Subcommand)]
pub(super) enum SinkAction {
    /// Show and test the sinks, which deliver changes to services.
    #[command(mut_args = |arg| arg.global(true))]
    Targets {
        #[command(subcommand)]
        action: Option<TargetAction>,
        #[command(flatten)]
        common: ChangeArgs,
    },
    /// List, show, retry or drop what a sink could not deliver.
    #[command(mut_args = |arg| arg.global(true))]
    DeadLetters {
        #[command(subcommand)]
        action: Option<LetterAction>,
        #[command(flatten)]
        letters: Letters,
    },
    /// Try dead letters again, like `dead-letters retry`.
    Retry {
        /// The dead letter [default: all]
        id: Option<String>,
        #[command(flatten)]
        letters: Letters,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum TargetAction {
    /// Show each sink's owner, state and statistics (the default).
    List,
    /// Print the request for one row without sending it, and check the receiver's health.
    Test {
        /// The sink.
        name: String,
        /// The row's key [default: the first row]
        #[arg(long)]
        key: Option<String>,
    },
    /// Send every row again, with new task ids.
    Backfill {
        /// The sink.
        name: String,
    },
    /// Delete the position, ledger and dead letters of a sink that is no longer configured.
    Forget {
        /// The sink.
        name: String,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum LetterAction {
    /// List the dead letters (the default).
    List,
    /// Show one dead letter.
    Show {
        /// The dead letter.
        id: String,
    },
    /// Send the current state of their rows.
    Retry {
        /// The dead letter [default: all]
        id: Option<String>,
    },
    /// Discard dead letters.
    Drop {
        /// The dead letter.
        #[arg(required_unless_present = "all")]
        id: Option<String>,
        /// All of them, or all of --target.
        #[arg(long, conflicts_with = "id")]
        all: bool,
    },
}

#[derive(Debug, Args)]
pub(super) struct Letters {
    /// Only the dead letters of this sink.
    #[arg(long, value_name = "NAME")]
    target: Option<String>,
    #[command(flatten)]
    common: ChangeArgs,
}

impl SinkAction {
    pub(super) fn client(&self) -> &ClientArgs {
        match self {
            Self::Targets { common, .. } => &common.client,
            Self::DeadLetters { letters, .. } | Self::Retry { letters, .. } => {
                &letters.common.client
            }
        }
    }

    pub(super) async fn execute(
        self,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        match self {
            Self::Targets { action, common } => {
                action
                    .unwrap_or(TargetAction::List)
                    .execute(&common, client, output)
                    .await
            }
            Self::DeadLetters { action, letters } => {
                letters
                    .execute(action.unwrap_or(LetterAction::List), client, output)
                    .await
            }
            Self::Retry { id, letters } => {
                letters
                    .execute(LetterAction::Retry { id }, client, output)
                    .await
            }
        }
    }
}

impl TargetAction {
    async fn execute(
        self,
        common: &ChangeArgs,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let (scanning, body) = (client.with_timeout(SCAN_TIMEOUT), common.body(json!({})));
        let response = match &self {
            Self::List => client.get(Target::new("/v1/sync/targets")).await?,
            Self::Test { name, key } => {
                scanning
                    .post(
                        sink(name).segment("test"),
                        json!({ "key": key }).to_string().into(),
                    )
                    .await?
            }
            Self::Backfill { name } => client.post(sink(name).segment("backfill"), body).await?,
            Self::Forget { name } => scanning.delete_with(sink(name), body).await?,
        };
        match self {
            _ if common.format.json => output.document(&response.body),
            Self::List => output.text(&targets(response.json()?, output)),
            Self::Test { .. } => {
                let SinkPreview {
                    method,
                    url,
                    headers,
                    body,
                    health_error,
                } = response.json()?;
                let headers: String = headers
                    .iter()
                    .map(|(name, value)| format!("{name}: {value}\n"))
                    .collect();
                output.remark(health_error.as_deref().unwrap_or("the receiver is healthy"));
                output.text(&format!("{method} {url}\n{headers}\n{body}\n"))
            }
            Self::Backfill { .. } => {
                output.text("backfill queued; `basic-agent sync targets` shows its progress\n")
            }
            Self::Forget { .. } => count("records deleted", &response, output),
        }
    }
}

impl Letters {
    async fn execute(
        self,
        action: LetterAction,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let json = self.common.format.json;
        let (path, id, result) = match action {
            LetterAction::List => return self.list(client, output).await,
            LetterAction::Show { id } => {
                let letter: DeadLetter = client
                    .get(Target::new("/v1/sync/dead-letters").segment(&id))
                    .await?
                    .json()?;
                return output.text(&format!("{:#}\n", json!(letter)));
            }
            LetterAction::Retry { id } => {
                ("/v1/sync/dead-letters:retry", id, "dead letters queued")
            }
            LetterAction::Drop { id, .. } => {
                ("/v1/sync/dead-letters:drop", id, "dead letters dropped")
            }
        };
        let body = self.common.body(json!({ "id": id, "target": self.target }));
        let response = client.post(Target::new(path), body).await?;
        if json {
            output.document(&response.body)
        } else {
            count(result, &response, output)
        }
    }

    async fn list(&self, client: &Client, output: &mut Output) -> Result<(), CliError> {
        let mut all = DeadLetterList {
            items: Vec::new(),
            next: Some(String::new()),
        };
        while let Some(after) = all.next {
            let target = Target::new("/v1/sync/dead-letters")
                .parameter("limit", "1000")
                .parameter("after", &after)
                .optional("target", self.target.as_deref());
            let page: DeadLetterList = client.get(target).await?.json()?;
            all.items.extend(page.items);
            all.next = page.next;
        }
        if self.common.format.json {
            return output.document(json!(all).to_string().as_bytes());
        }
        if all.items.is_empty() {
            return output.text("there are no dead letters\n");
        }
        let mut table = Table::new(&["ID", "KEY", "EVENT", "FAILED", "ERROR"]);
        for letter in all.items {
            table.row(
                [
                    letter.id,
                    letter.key,
                    letter.event_type,
                    letter.failed_at,
                    letter.error,
                ]
                .map(Cell::new)
                .into(),
            );
        }
        output.text(&table.render(output))
    }
}

/// Verifies a sink, and repairs it if the request says so. Fails unless the receiver is known to match.
pub(super) async fn verify(
    name: &str,
    request: SinkRepair,
    timeout: Duration,
    format: FormatArgs,
    client: &Client,
    output: &mut Output,
) -> Result<(), CliError> {
    let target = sink(name)
        .segment("repair")
        .parameter("timeout", &as_parameter(timeout));
    let response = client
        .with_timeout(timeout.saturating_add(SLACK))
        .post(target, json!(request).to_string().into())
        .await?;
    let report: SinkReport = response.json()?;
    match format.json {
        true => output.document(&response.body)?,
        false => output.text(&verification(&report, output))?,
    }
    let found = &report.summary;
    let is_complete =
        found.verdict != SinkVerdict::Unverifiable && found.error.is_none() && found.pending == 0;
    if is_complete && report.repaired.unwrap_or(0) == found.differing {
        Ok(())
    } else {
        Err(CliError::Attention)
    }
}

fn verification(
    SinkReport {
        target,
        summary,
        differences,
        repaired,
    }: &SinkReport,
    output: &Output,
) -> String {
    if summary.verdict == SinkVerdict::Unverifiable {
        return format!(
            "{target} is unverifiable: it has no read_back. `basic-agent sync targets backfill {target}` sends every row again.\n"
        );
    }
    let mut table = Table::new(&["SERVICE", "KEY", "FIELD", "EXPECTED", "ACTUAL"]);
    for difference in differences {
        table.row(vec![
            Cell::new(target),
            Cell::new(&difference.key),
            Cell::optional(difference.field.as_ref()),
            Cell::new(difference.expected.to_string()),
            Cell::new(difference.actual.to_string()),
        ]);
    }
    let verdict = word(summary.verdict);
    let plan = (summary.differing > 0).then(|| {
        format!(
            "`basic-agent sync repair --target {target} --apply` sends the differing rows again"
        )
    });
    let lines = [
        (!differences.is_empty()).then(|| table.render(output)),
        Some(format!(
            "{target}: {verdict}; {} keys compared, {} differ, {} in flight",
            summary.checked, summary.differing, summary.pending
        )),
        summary
            .error
            .as_deref()
            .map(|error| format!("ended early: {}", Printable::plain(error))),
        repaired
            .map(|count| format!("keys repaired: {count}"))
            .or(plan),
    ];
    lines
        .into_iter()
        .flatten()
        .map(|line| line + "\n")
        .collect()
}

fn targets(sinks: SinkList, output: &Output) -> String {
    if sinks.items.is_empty() {
        return "no sink is configured; add [sinks.NAME] to the configuration\n".to_owned();
    }
    let mut table = Table::new(&[
        "TARGET", "SOURCE", "MODE", "OWNER", "STATE", "SENT", "RETRIES", "DEAD", "LAG", "ERROR",
    ]);
    for sink in sinks.items {
        table.row(vec![
            Cell::new(sink.name),
            Cell::new(sink.source),
            Cell::new(word(sink.mode)),
            Cell::optional(sink.owner),
            Cell::new(word(sink.state)),
            Cell::new(sink.success.to_string()),
            Cell::new(sink.retries.to_string()),
            Cell::new(sink.dead_letters.to_string()),
            Cell::new(format!("{:.0}s", sink.lag_seconds)),
            Cell::optional(sink.error),
        ]);
    }
    table.render(output)
}

fn count(what: &str, response: &Response, output: &mut Output) -> Result<(), CliError> {
    output.text(&format!(
        "{what}: {}\n",
        response.json::<SinkCount>()?.count
    ))
}

fn sink(name: &str) -> Target {
    Target::new("/v1/sync/targets").segment(name)
}

fn word(variant: impl serde::Serialize) -> String {
    std::fmt::from_fn(|f| variant.serialize(f)).to_string()
}
