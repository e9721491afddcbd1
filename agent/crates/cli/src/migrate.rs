//! `migrate`: gradual migrations, blue-green switches and fixed traffic splits.

use std::time::Duration;

use basic_agent_config::durations::parse_duration;
use basic_agent_config::{Environment, Printable};
use basic_agent_types::migration::{
    MigrationStart, MigrationState, MigrationStatus, MigrationSwitch,
};
use clap::{Args, Subcommand};
use serde_json::json;

use crate::CliError;
use crate::client::{Client, Response, Target};
use crate::flags::{ChangeArgs, ClientArgs, FormatArgs};
use crate::output::Output;
use crate::table::{Cell, Table};

const PATH: &str = "/v1/migration";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Subcommand)]
pub(super) enum Migrate {
    /// Move traffic to a group in steps, and roll back if its errors or latency are worse.
    Start(Start),
    /// Show the split and how the groups compare.
    Status {
        /// Wait until the migration ends; exit with 1 if it was aborted.
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        client: ClientArgs,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Pass the current step without waiting.
    Promote {
        /// Pass all remaining steps.
        #[arg(long)]
        full: bool,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// End the migration and return all traffic to the old group.
    Abort(ChangeArgs),
    /// Switch traffic to a group at once (blue-green), or back.
    Switch {
        /// The group: a label such as color=green, or ids such as n1,n2.
        #[arg(long, value_name = "GROUP", required_unless_present = "back")]
        to: Option<String>,
        /// The other group [default: the one that has all traffic, or all other servers]
        #[arg(long, value_name = "GROUP")]
        from: Option<String>,
        /// The share of the --to group [default: 100]
        #[arg(long, value_name = "N")]
        percent: Option<u8>,
        /// Return all traffic to the old group.
        #[arg(long, conflicts_with_all = ["to", "from", "percent"])]
        back: bool,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Remove the split, so that all servers receive traffic.
    Clear(ChangeArgs),
}

#[derive(Debug, Args)]
pub(super) struct Start {
    /// The new group: a label such as version=2, or ids such as n1,n2. A leading ! selects all others.
    #[arg(long, value_name = "GROUP")]
    to: String,
    /// The old group [default: the one that has all traffic, or all other servers]
    #[arg(long, value_name = "GROUP")]
    from: Option<String>,
    /// The new group's share at each step [default: 5,50,100]
    #[arg(long, value_name = "PERCENT", value_delimiter = ',')]
    steps: Option<Vec<u8>>,
    /// The minimum duration of a step [default: 1m]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    step_duration: Option<Duration>,
    /// Requests that each group must serve before a step passes [default: 50]
    #[arg(long, value_name = "N")]
    requests_min: Option<u64>,
    /// Percentage points by which the new group's error rate may be higher [default: 1]
    #[arg(long, value_name = "PERCENT")]
    error_margin: Option<f64>,
    /// By how much the new group's mean latency may be higher [default: 100ms]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    latency_margin: Option<Duration>,
    #[command(flatten)]
    change: ChangeArgs,
}

impl Migrate {
    pub(super) async fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let (path, change, body) = match self {
            Self::Status {
                wait,
                client,
                format,
            } => {
                let client = Client::new(client.api(environment)?);
                return status(&client, wait, format, output).await;
            }
            Self::Start(start) => {
                let millis =
                    |duration: Duration| duration.as_millis().try_into().unwrap_or(u64::MAX);
                let request = MigrationStart {
                    to: start.to,
                    from: start.from,
                    steps: start.steps,
                    step_duration_ms: start.step_duration.map(millis),
                    requests_min: start.requests_min,
                    error_margin_percent: start.error_margin,
                    latency_margin_ms: start.latency_margin.map(millis),
                    ..MigrationStart::default()
                };
                (PATH, start.change, json!(request))
            }
            Self::Switch {
                to,
                from,
                percent,
                back,
                change,
            } => {
                let request = MigrationSwitch {
                    to,
                    from,
                    percent,
                    back,
                    ..MigrationSwitch::default()
                };
                ("/v1/migration/switch", change, json!(request))
            }
            Self::Promote { full, change } => {
                ("/v1/migration/promote", change, json!({"full": full}))
            }
            Self::Abort(change) => ("/v1/migration/abort", change, json!({})),
            Self::Clear(change) => ("/v1/migration/clear", change, json!({})),
        };
        let client = Client::new(change.client.api(environment)?);
        let response = client.post(Target::new(path), change.body(body)).await?;
        print(&response, change.format, output)
    }
}

async fn status(
    client: &Client,
    wait: bool,
    format: FormatArgs,
    output: &mut Output,
) -> Result<(), CliError> {
    let mut shown = None;
    loop {
        let response = client.get(Target::new(PATH)).await?;
        let Some(migration) = response
            .json::<MigrationStatus>()?
            .migration
            .filter(|_| wait)
        else {
            return print(&response, format, output);
        };
        if !migration.state.is_active() {
            print(&response, format, output)?;
            let reverted = migration.state == MigrationState::Aborted || migration.percent == 0;
            return if reverted {
                Err(CliError::Attention)
            } else {
                Ok(())
            };
        }
        let stage = (migration.state, migration.percent);
        if shown.replace(stage) != Some(stage) {
            output.remark(format!(
                "{}%: {}",
                migration.percent,
                Printable::plain(&migration.message)
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn print(response: &Response, format: FormatArgs, output: &mut Output) -> Result<(), CliError> {
    if format.json {
        return output.document(&response.body);
    }
    let Some(migration) = response.json::<MigrationStatus>()?.migration else {
        return output.text("traffic is not split\n");
    };
    let mut table = Table::new(&["GROUP", "SHARE", "REQUESTS", "ERRORS", "LATENCY", "SERVERS"]);
    for (group, percent) in [
        (migration.from, 100_u8.saturating_sub(migration.percent)),
        (migration.to, migration.percent),
    ] {
        let measured = |text: String| Cell::optional((group.requests > 0).then_some(text));
        table.row(vec![
            Cell::new(&group.selector),
            Cell::new(format!("{percent}%")),
            measured(group.requests.to_string()),
            measured(group.errors.to_string()),
            measured(format!("{:.1} ms", group.latency_ms)),
            Cell::new(group.servers.join(",")),
        ]);
    }
    let state = format!("{:?}", migration.state).to_lowercase();
    output.text(&format!(
        "{state}: {}\n{}",
        Printable::plain(&migration.message),
        table.render(output)
    ))?;
    for node in migration.unconfirmed {
        output.remark(format!(
            "{} has not confirmed this split; it may be unreachable",
            Printable::plain(&node)
        ));
    }
    Ok(())
}
