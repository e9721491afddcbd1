//! `members`: who is in the cluster, as this agent sees it.

use std::time::SystemTime;

use basic_agent_types::members::{Member, Members as List};
use clap::Args;

use super::CliError;
use super::client::{Client, Target};
use super::flags::{ClientArgs, FormatArgs};
use super::output::{Colour, Output};
use super::table::{Cell, Table};
use super::time::age_of;

/// Flags of `members`.
#[derive(Debug, Args)]
pub(super) struct Members {
    #[command(flatten)]
    pub(super) client: ClientArgs,
    /// Only this member.
    #[arg(value_name = "NODE", conflicts_with = "state")]
    node: Option<String>,
    /// Only members in these states, such as suspect,failed.
    #[arg(long, value_name = "STATE", value_delimiter = ',')]
    state: Vec<String>,
    #[command(flatten)]
    format: FormatArgs,
    #[command(flatten)]
    istio: crate::istio::Istio,
}

impl Members {
    pub(super) async fn execute(
        self,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        if self.istio.format.is_some() {
            return self.istio.execute(client, output).await;
        }
        let target = Target::new("/v1/members");
        let states = self.state.join(",");
        let target = match &self.node {
            Some(node) => target.segment(node),
            None if states.is_empty() => target,
            None => target.parameter("state", &states),
        };
        let response = client.get(target).await?;
        if self.format.json {
            return output.document(&response.body);
        }
        let members = match self.node {
            Some(_) => List {
                own_id: String::new(),
                members: vec![response.json()?],
            },
            None => response.json()?,
        };
        let table = table(&members, SystemTime::now());
        let text = table.render(output);
        output.text(&text)
    }
}

/// The colour that a state of a member has.
pub(super) fn state_colour(state: &str) -> Option<Colour> {
    match state {
        "active" => Some(Colour::Good),
        "failed" => Some(Colour::Bad),
        "left" | "removed" => Some(Colour::Faint),
        _ => Some(Colour::Doubtful),
    }
}

fn table(members: &List, now: SystemTime) -> Table {
    let mut table = Table::new(&[
        "ID",
        "KIND",
        "STATE",
        "FOR",
        "APP",
        "WEIGHT",
        "PEER",
        "API",
        "APP ADDRESS",
        "LABELS",
    ]);
    for member in &members.members {
        let is_own = member.id == members.own_id;
        let id = &member.id;
        let state = &member.state;
        // For an agent that is down, the app's health is only its last report, so it is not shown.
        let is_gone = member.live == Some(false) && member.agent;
        let app_report = (!is_gone).then_some(&member.app);
        let (app, app_colour) = match app_report.and_then(|app| app.healthy) {
            Some(true) => ("healthy", Some(Colour::Good)),
            Some(false) => ("unhealthy", Some(Colour::Bad)),
            None => ("-", None),
        };
        let app = match app_report.and_then(|app| app.by.as_ref()) {
            Some(by) => format!("{app}, says {by}"),
            None => app.to_owned(),
        };
        // Show the contacted agent's own view in addition to what the member reports.
        let (app, app_colour) = match member.reachable.ok {
            Some(false) if !is_gone => (format!("{app}, unreachable"), Some(Colour::Bad)),
            _ => (app, app_colour),
        };
        let doubt = match member.phi {
            Some(phi) if state == "suspect" => format!("{state}, phi {phi:.1}"),
            _ => state.to_owned(),
        };

        table.row(vec![
            Cell::new(if is_own {
                format!("{id} *")
            } else {
                id.to_owned()
            }),
            Cell::new(kind(member.agent)),
            Cell::new(doubt).painted(state_colour(state)),
            Cell::optional(age_of(&member.since, now)),
            Cell::new(app).painted(app_colour),
            Cell::new(member.weight.to_string()),
            Cell::optional(member.addresses.peer.as_ref()),
            Cell::optional(member.addresses.api.as_ref()),
            Cell::optional(member.addresses.app.as_ref()),
            Cell::optional(labels(member)),
        ]);
    }
    table
}

/// Whether a member is a node with an agent, or a server that was registered.
fn kind(agent: bool) -> &'static str {
    if agent { "node" } else { "server" }
}

fn labels(member: &Member) -> Option<String> {
    let labels = Some(&member.labels).filter(|labels| !labels.is_empty())?;
    let texts = labels.iter().map(|(name, value)| format!("{name}={value}"));
    Some(texts.collect::<Vec<_>>().join(","))
}
