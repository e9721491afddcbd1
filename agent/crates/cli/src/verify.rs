//! `sync verify` and `sync repair`: compare and repair the replicas.
//!
//! The agent does the work, and the command prints its report. The exit code is 1 unless all replicas are known to
//! match, because a node that was not compared may differ. etcd's `endpoint hashkv` behaves the same way.

use std::fmt::Write as _;
use std::io::{self, IsTerminal as _};
use std::time::Duration;

use basic_agent_types::Attribution;
use basic_agent_types::sinks::SinkRepair;
use basic_agent_types::verify::{DifferingKey, Hold, KeyName, Verification, VerificationProgress};
use clap::Args;
use serde_json::json;
use tokio::time::sleep;

use super::CliError;
use super::client::{Client, ClientError, Response, Target};
use super::flags::{ClientArgs, FormatArgs};
use super::output::{Colour, Output, shown};
use super::sinks;
use super::table::{Cell, Table};
use super::time::{SLACK, as_parameter, span};
use super::user::user;

/// The interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// Longest value that a table shows, in characters; `--json` has more of it.
const VALUE_MAX: usize = 60;

/// Flags of `sync verify`.
#[derive(Debug, Args)]
pub(super) struct Verify {
    #[command(flatten)]
    pub(super) client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
    /// Also check each node's indexes and digest.
    #[arg(long)]
    deep: bool,
    /// Compare the receiver of this sink with its source, instead of the nodes.
    #[arg(long, value_name = "NAME", conflicts_with = "deep")]
    target: Option<String>,
    /// Compare the linked data of this link's two clusters, instead of the nodes.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["deep", "target"])]
    link: Option<String>,
    /// Time limit; an incomplete comparison is reported.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = basic_agent_config::durations::parse_duration)]
    timeout: Duration,
}

/// Flags of `sync repair`.
#[derive(Debug, Args)]
pub(super) struct Repair {
    #[command(flatten)]
    pub(super) client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
    /// Only show the plan (the default).
    #[arg(long, conflicts_with = "apply")]
    dry_run: bool,
    /// Apply the repair. The plan is recomputed from the current data.
    #[arg(long)]
    apply: bool,
    /// Proceed even if some nodes are unavailable. Their data might have changed the result.
    #[arg(long, requires = "apply")]
    partial: bool,
    /// Repair the receiver of this sink, instead of the nodes.
    #[arg(long, value_name = "NAME", conflicts_with = "partial")]
    target: Option<String>,
    /// The reason, for the audit log.
    #[arg(long, value_name = "TEXT")]
    why: Option<String>,
    /// The operator's name, for the audit log [default: $USER or $LOGNAME]
    #[arg(long, value_name = "NAME")]
    by: Option<String>,
    /// Time limit; unfinished repairs are reported.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = basic_agent_config::durations::parse_duration)]
    timeout: Duration,
}

impl Verify {
    pub(super) async fn execute(
        self,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        if let Some(name) = &self.link {
            return super::link::verify(name, self.timeout, self.format, client, output).await;
        }
        if let Some(name) = &self.target {
            let request = SinkRepair::default();
            return sinks::verify(name, request, self.timeout, self.format, client, output).await;
        }
        let target = Target::new("/v1/sync/verify")
            .parameter("timeout", &as_parameter(self.timeout))
            .optional("deep", self.deep.then_some("true"));
        let response = send(client, target, "{}".to_owned(), self.timeout, output).await?;
        show(&response, self.format, false, output)
    }
}

impl Repair {
    pub(super) async fn execute(
        self,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        if let Some(name) = &self.target {
            let request = SinkRepair {
                apply: self.apply,
                by: self.by.or_else(user),
                why: self.why,
            };
            return sinks::verify(name, request, self.timeout, self.format, client, output).await;
        }
        let target = Target::new("/v1/sync/repair")
            .parameter("timeout", &as_parameter(self.timeout))
            .optional("dry_run", self.apply.then_some("false"))
            .optional("partial", self.partial.then_some("true"));
        let body = json!(Attribution {
            by: self.by.or_else(user),
            why: self.why
        });
        let response = send(client, target, body.to_string(), self.timeout, output).await?;
        show(&response, self.format, true, output)
    }
}

/// Sends the request, and shows its progress on a terminal.
async fn send(
    client: &Client,
    target: Target,
    body: String,
    limit: Duration,
    output: &mut Output,
) -> Result<Response, CliError> {
    let long_timeout = client.with_timeout(limit.saturating_add(SLACK));
    let response = long_timeout.post(target, body.into());
    tokio::pin!(response);
    let watched = io::stderr().is_terminal();
    loop {
        tokio::select! {
            response = &mut response => return Ok(response?),
            () = sleep(PROGRESS_INTERVAL), if watched => {
                if let Ok(VerificationProgress { documents: Some(documents), differing, .. }) = progress(client).await {
                    let differing = differing.unwrap_or(0);
                    output.remark(format!("{documents} documents compared, {differing} differ"));
                }
            }
        }
    }
}

async fn progress(client: &Client) -> Result<VerificationProgress, ClientError> {
    client.get(Target::new("/v1/sync/verify")).await?.json()
}

fn show(
    response: &Response,
    format: FormatArgs,
    repair: bool,
    output: &mut Output,
) -> Result<(), CliError> {
    let report: Verification = response.json()?;
    if format.json {
        output.document(&response.body)?;
    } else {
        let mut text = nodes(&report).render(output);
        if !report.differences.is_empty() {
            let table = differences(&report).render(output);
            let _ = write!(text, "\n{table}");
        }
        if repair && !report.differences.is_empty() {
            let table = remedies(&report).render(output);
            let _ = write!(text, "\n{table}");
        }
        let _ = write!(text, "\n{}", describe(&report, repair));
        output.text(&text)?;
    }
    match report.equal {
        true => Ok(()),
        false => Err(CliError::Attention),
    }
}

fn nodes(report: &Verification) -> Table {
    let mut table = Table::new(&["NODE", "COMPARED", "DOCUMENTS", "TABLES"]);
    for node in &report.nodes {
        let (compared, colour) = match node.compared {
            true => ("yes", Colour::Good),
            false => ("no", Colour::Bad),
        };
        let (tables, tables_colour) = match (node.faulty, node.digest_right) {
            (0, _) if node.rows == 0 => ("-".to_owned(), None),
            (0, Some(true)) => (format!("{} rows, ok", node.rows), Some(Colour::Good)),
            (0, _) => (format!("{} rows, digest not checked", node.rows), None),
            (faulty, _) => (format!("{faulty} faults"), Some(Colour::Bad)),
        };
        table.row(vec![
            Cell::new(&node.id),
            Cell::new(compared).painted(Some(colour)),
            Cell::new(node.documents.to_string()),
            Cell::new(tables).painted(tables_colour),
        ]);
    }
    table
}

fn differences(report: &Verification) -> Table {
    let mut table = Table::new(&["KEY", "PART", "NODE", "HOLDS"]);
    for one in &report.differences {
        for part in &one.parts {
            let name = part.name.as_ref().map(|name| format!(" {name}"));
            let name = format!("{}{}", part.part, name.unwrap_or_default());
            for hold in &part.holds {
                table.row(vec![
                    Cell::new(full_name(&one.key)),
                    Cell::new(&name),
                    Cell::new(&hold.node),
                    Cell::new(held(hold)),
                ]);
            }
        }
    }
    table
}

fn held(hold: &Hold) -> String {
    let version = hold.version.as_ref();
    let at = version.map_or_else(String::new, |version| format!(" at {version}"));
    match &hold.value {
        Some(value) if value.chars().count() > VALUE_MAX => {
            let begin: String = value.chars().take(VALUE_MAX).collect();
            format!("{begin}…{at}")
        }
        Some(value) => format!("{value}{at}"),
        None => format!("({}){at}", hold.state),
    }
}

fn remedies(report: &Verification) -> Table {
    let mut table = Table::new(&["KEY", "CHANGED ON", "BECAUSE", "OUTCOME"]);
    for one in &report.differences {
        let Some(remedy) = &one.remedy else { continue };
        let colour = match remedy.outcome.as_str() {
            "mended" => Some(Colour::Good),
            "planned" => None,
            _ => Some(Colour::Bad),
        };
        table.row(vec![
            Cell::new(full_name(&one.key)),
            Cell::new(remedy.nodes.join(", ")),
            Cell::new(reason(one)),
            Cell::new(&remedy.outcome).painted(colour),
        ]);
    }
    table
}

fn reason(one: &DifferingKey) -> &'static str {
    let reason = one
        .remedy
        .as_ref()
        .and_then(|remedy| remedy.reason.as_deref());
    match reason {
        Some("merged") => "it lacks writes that others have",
        Some("sound") => "its copy is corrupt",
        Some("majority") => "most nodes hold a different copy of the same write",
        Some("forgotten") => {
            "it was deleted, or most nodes have lost it: delete it (`data delete`) or write it again (`data put`)"
        }
        Some("hash") => "two copies of one write, and no majority: the choice is arbitrary",
        _ => "no node has a readable copy",
    }
}

/// Describes the result in sentences.
fn describe(report: &Verification, repair: bool) -> String {
    let mut text = String::new();
    for node in report.nodes.iter().filter(|node| !node.compared) {
        let reason = node.error.as_deref().unwrap_or("it could not be queried");
        let _ = writeln!(
            text,
            "{} was not compared: {}",
            shown(&node.id),
            shown(reason)
        );
    }
    for node in report.nodes.iter().filter(|node| node.faulty > 0) {
        let faults = node.faults.iter().take(3).map(|fault| {
            let name = fault.collection.clone().zip(fault.key.clone());
            let key = name
                .map(|(collection, key)| format!(" {}", full_name(&KeyName { collection, key })));
            let write = fault.write.as_ref().map(|write| format!(" write {write}"));
            let position = fault
                .position
                .map(|position| format!(" position {position}"));
            let about = [key, write, position].into_iter().flatten();
            shown(&format!("{}{}", fault.kind, about.collect::<String>()))
        });
        let faults: Vec<String> = faults.collect();
        let _ = writeln!(
            text,
            "{} has {} faults in its own tables: {}{}",
            shown(&node.id),
            node.faulty,
            faults.join("; "),
            if node.faulty > 3 { "; …" } else { "" }
        );
    }
    for node in report.nodes.iter().filter(|node| node.mended > 0) {
        let _ = writeln!(
            text,
            "{}: repair attempted for {} faults in its tables",
            shown(&node.id),
            node.mended
        );
    }
    if report.undecided > 0 {
        let keys = report.undecided_keys.iter().take(3).map(full_name);
        let keys: Vec<String> = keys.map(|key| shown(&key)).collect();
        let _ = writeln!(
            text,
            "{} keys cannot be verified yet because a node has not caught up: {}; check `basic-agent sync status` and retry once it has",
            report.undecided,
            keys.join(", ")
        );
    }
    if report.in_flight > 0 {
        let _ = writeln!(
            text,
            "{} keys had writes in flight and do not count as differences",
            report.in_flight
        );
    }
    if !report.complete {
        text.push_str("timed out before everything was compared; increase --timeout\n");
    }
    let listed = u64::try_from(report.differences.len()).unwrap_or(u64::MAX);
    if report.differing > listed {
        let _ = writeln!(
            text,
            "{} more keys differ than are listed",
            report.differing - listed
        );
    }
    let compared = report.nodes.iter().filter(|node| node.compared).count();
    let documents = report.nodes.first().map_or(0, |node| node.documents);
    let outcome = match (report.differing, report.mended) {
        (0, _) => "no key differs".to_owned(),
        (differing, 0) => format!("{differing} keys differ"),
        (differing, repaired) => {
            format!("{differing} keys differed, {repaired} of them were repaired")
        }
    };
    let _ = writeln!(
        text,
        "{documents} documents on {compared} of {} nodes compared in {}: {outcome}",
        report.nodes.len(),
        span(report.took_ms)
    );
    let planned = report.mended == 0
        && (report.differing > 0 || report.nodes.iter().any(|node| node.faulty > 0));
    match (repair, planned) {
        (false, true) => text.push_str("`basic-agent sync repair` shows a repair plan\n"),
        (true, true) => {
            text.push_str(
                "nothing was changed; `basic-agent sync repair --apply` applies the plan\n",
            );
        }
        _ => {}
    }
    text
}

fn full_name(key: &KeyName) -> String {
    format!("{}/{}", key.collection, key.key)
}
