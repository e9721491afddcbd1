//! `apps`, `backup list` and `scaling`.

use basic_agent_cluster::os::resources::bytes;
use basic_agent_config::{Environment, Printable};
use basic_agent_types::autopilot::{AppList, BackupReport, Phase, ScalingAdvice, ServiceKind};
use clap::Args;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::client::{Client, Target};
use crate::flags::{ClientArgs, FormatArgs};
use crate::output::Output;
use crate::table::{Cell, Table};
use crate::{CliError, block_on};

/// Flags of a command that prints one resource.
#[derive(Debug, Args)]
pub(super) struct Show {
    #[command(flatten)]
    pub(super) client: ClientArgs,
    #[command(flatten)]
    pub(super) format: FormatArgs,
}

impl Show {
    pub(super) fn execute<T: DeserializeOwned>(
        self,
        path: &'static str,
        render: fn(T, &Output) -> String,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let client = Client::new(self.client.api(environment)?);
        block_on(async {
            let response = client.get(Target::new(path)).await?;
            if self.format.json {
                return output.document(&response.body);
            }
            output.text(&render(response.json()?, output))
        })
    }
}

pub(super) fn apps(apps: AppList, output: &Output) -> String {
    let mut table = Table::new(&["NODE", "STATE", "SERVING", "PID", "RESTARTS", "ERROR"]);
    for app in apps.nodes {
        // A process that has been healthy once stays `running`.
        let described =
            (apps.services.iter()).find(|it| it.node == app.node && it.kind == ServiceKind::App);
        let state = match described.map(|it| it.phase) {
            Some(phase @ (Phase::Busy | Phase::Failing)) if app.pid.is_some() => json!(phase),
            _ => json!(app.state),
        };
        table.row(vec![
            Cell::new(&app.node),
            Cell::optional(state.as_str()),
            Cell::new(if app.serving { "yes" } else { "no" }),
            Cell::optional(app.pid.map(|pid| pid.to_string())),
            Cell::new(app.restarts.to_string()),
            Cell::optional(app.failure()),
        ]);
    }
    let text = table.render(output);
    let mut services = apps.services;
    services.retain(|service| service.kind != ServiceKind::App);
    if services.is_empty() {
        return text;
    }
    let mut table = Table::new(&[
        "NODE", "SERVICE", "UNIT", "RUNS ON", "STATE", "PID", "RESTARTS", "ERROR",
    ]);
    for service in services {
        table.row(vec![
            Cell::new(&service.node),
            Cell::new(&service.name),
            Cell::optional(service.unit.as_deref()),
            Cell::new(if service.on_writer { "writer" } else { "all" }),
            Cell::optional(json!(service.phase).as_str()),
            Cell::optional(service.pid.map(|pid| pid.to_string())),
            Cell::new(service.restarts.to_string()),
            Cell::optional(service.failure()),
        ]);
    }
    format!("{text}\n{}", table.render(output))
}

pub(super) fn backups(schedule: BackupReport, output: &Output) -> String {
    let mut table = Table::new(&["FILE", "TAKEN", "SIZE", "OMITS"]);
    for kept in schedule.files {
        let omitted = match kept.omitted {
            Some(omitted) if omitted.is_empty() => "nothing".to_owned(),
            Some(omitted) => omitted.join("; "),
            None => "unknown".to_owned(),
        };
        let file = kept.file;
        table.row(
            [file.name, file.taken, bytes(file.bytes), omitted]
                .map(Cell::new)
                .into(),
        );
    }
    let failure = schedule
        .error
        .map(|error| format!("the latest attempt failed: {}\n", Printable::plain(&error)));
    let mut text = table.render(output);
    for span in schedule.restorable.iter().flatten() {
        let (from, until) = (Printable::plain(&span.from), Printable::plain(&span.until));
        text.extend([format!("restore --at: any second from {from} to {until}\n")]);
    }
    if schedule.restorable.is_some_and(|spans| spans.is_empty()) {
        text += "restore --at: no moment can be restored yet\n";
    }
    text + &failure.unwrap_or_default()
}

pub(super) fn scaling(advice: ScalingAdvice, _: &Output) -> String {
    let count = advice
        .recommended
        .map_or("unknown".to_owned(), |count| count.to_string());
    let mut text = format!("running nodes: {}\nrecommended:   {count}\n", advice.nodes);
    text.extend(
        advice
            .reasons
            .iter()
            .map(|reason| format!("  {}\n", Printable::plain(reason))),
    );
    text
}
