//! `alerts` and `status --coverage`.

use basic_agent_config::Printable;
use basic_agent_types::alerts::{AlertList, AlertRules, AlertState, NewSilence, Silence};
use basic_agent_types::finding::Severity;
use clap::{Args, Subcommand};
use serde_json::json;

use super::CliError;
use super::client::{Client, Target};
use super::flags::{ClientArgs, FormatArgs};
use super::logs::report_unreachable;
use super::output::{Colour, Output};
use super::table::{Cell, Table};
use super::user::user;

/// Flags of `alerts`.
#[derive(Debug, Args)]
#[command(mut_args = |flag| flag.global(true))]
pub(super) struct Alerts {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    pub(super) client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the alerts, silences and receivers (the default).
    List,
    /// Suppress the notifications of matching alerts for a while.
    Silence {
        /// Only alerts of this kind, group or rule, such as member-failed.
        #[arg(required_unless_present_any = ["node", "all"])]
        name: Option<String>,
        /// Only alerts about this node.
        #[arg(long)]
        node: Option<String>,
        /// Every alert.
        #[arg(long, conflicts_with_all = ["name", "node"])]
        all: bool,
        /// How long the silence lasts.
        #[arg(long = "for", default_value = "2h")]
        duration: String,
        /// The reason, for the audit log.
        #[arg(long, value_name = "TEXT")]
        why: Option<String>,
    },
    /// End a silence early.
    Unsilence {
        /// The id that `alerts` shows.
        id: String,
    },
    /// Send a test notification.
    Test {
        /// The name of a receiver in this node's settings.
        receiver: String,
    },
}

impl Alerts {
    pub(super) async fn execute(
        self,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let silences = Target::new("/v1/alerts/silences");
        let (text, response) = match self.action.unwrap_or(Action::List) {
            Action::List => {
                let response = client.get(Target::new("/v1/alerts")).await?;
                (describe(&response.json()?, output), response)
            }
            Action::Silence {
                name,
                node,
                duration,
                why,
                ..
            } => {
                let new = NewSilence {
                    name,
                    node,
                    duration,
                    reason: why,
                    by: user(),
                };
                let response = client.post(silences, json!(new).to_string().into()).await?;
                (describe_silence(&response.json()?), response)
            }
            Action::Unsilence { id } => {
                let body = json!({"by": user()}).to_string().into();
                (
                    "the silence has ended".to_owned(),
                    client.delete_with(silences.segment(&id), body).await?,
                )
            }
            Action::Test { receiver } => {
                let target = Target::new("/v1/alerts/receivers")
                    .segment(&receiver)
                    .segment("test");
                (
                    "the receiver accepted the notification".to_owned(),
                    client.post(target, "{}".into()).await?,
                )
            }
        };
        output.document(if self.format.json {
            &response.body
        } else {
            text.as_bytes()
        })
    }
}

/// Lists what is monitored.
pub(super) async fn coverage(
    client: &Client,
    format: FormatArgs,
    output: &mut Output,
) -> Result<(), CliError> {
    let response = client.get(Target::new("/v1/alerts/rules")).await?;
    if format.json {
        return output.document(&response.body);
    }
    let mut table = Table::new(&["ALERT", "FOR", "CONDITION", "RUNBOOK"]);
    for rule in response.json::<AlertRules>()?.rules {
        let duration = if rule.enabled {
            rule.duration
        } else {
            "off".to_owned()
        };
        table.row(
            [rule.name, duration, rule.condition, rule.runbook]
                .map(Cell::new)
                .into(),
        );
    }
    output.text(&table.render(output))
}

fn describe(list: &AlertList, output: &mut Output) -> String {
    report_unreachable(&list.unreachable, output);
    let mut text = String::from(if list.alerts.is_empty() {
        "no alerts\n"
    } else {
        ""
    });
    for alert in &list.alerts {
        let (state, colour) = match (alert.state, alert.severity) {
            _ if alert.silenced_by.is_some() => ("silenced", Colour::Faint),
            (AlertState::Firing, Severity::Error) => ("firing (error)", Colour::Bad),
            (AlertState::Firing, Severity::Warning) => ("firing (warning)", Colour::Doubtful),
            _ => ("pending", Colour::Faint),
        };
        let node = alert.node.as_deref().unwrap_or("the cluster");
        text += &output.paint(Some(colour), state);
        text += &line(&format!(": {} on {node} since {}", alert.name, alert.since));
        text += &line(&format!("  {}", alert.summary));
        text += &line(&format!("  next: {}", alert.next));
    }
    text.push('\n');
    text.extend(list.silences.iter().map(describe_silence));
    for receiver in &list.receivers {
        let state = receiver.error.as_deref().unwrap_or("no errors");
        text += &line(&format!(
            "receiver {} ({}), notified by {}: {state}",
            receiver.name, receiver.format, receiver.node
        ));
    }
    if list.receivers.is_empty() {
        text += "nobody is notified; add [alert_receivers.NAME] to the settings\n";
    }
    text
}

fn describe_silence(
    Silence {
        id,
        name,
        node,
        until,
        reason,
    }: &Silence,
) -> String {
    let (name, node) = (
        name.as_deref().unwrap_or("all alerts"),
        node.as_deref().unwrap_or("any node"),
    );
    line(format!("silence {id}: {name} on {node} until {until}  {reason}").trim_end())
}

fn line(text: &str) -> String {
    format!("{}\n", Printable::plain(text))
}
