//! `sync exported`: lists and resolves writes quarantined after a node was offline for too long.
//!
//! By default the command lists them page by page. The agent applies a decision, and the exit code is 1 if a
//! collection rejected any write.

use std::time::Duration;

use basic_agent_types::quarantine::{
    ExportedAction, ExportedDecision, ExportedList, ExportedWrite, ResolveExported,
};
use clap::{ArgGroup, Args};
use serde_json::json;

use super::CliError;
use super::client::{Client, Target};
use super::flags::{ClientArgs, FormatArgs};
use super::output::{Output, shown};
use super::table::{Cell, Table};
use super::user::user;

/// How long the agent may take for a decision about all of them.
const TIMEOUT: Duration = Duration::from_secs(600);
/// Longest value that the table shows, in characters; `--json` has all of it.
const VALUE_MAX: usize = 60;

/// Flags of `sync exported`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("decision").args(["write", "drop"]))]
#[command(group = ArgGroup::new("which").args(["documents", "all"]).requires("decision"))]
pub(super) struct Exported {
    /// The documents to resolve, each as COLLECTION/KEY.
    #[arg(value_name = "COLLECTION/KEY")]
    documents: Vec<String>,
    /// Reapply the writes as new ones, on top of the current data, using the collection's merge policy.
    #[arg(long, requires = "which")]
    write: bool,
    /// Discard the writes.
    #[arg(long, requires = "which")]
    drop: bool,
    /// Select all quarantined writes.
    #[arg(long)]
    all: bool,
    /// The reason, for the audit log.
    #[arg(long, value_name = "TEXT")]
    why: Option<String>,
    /// The operator's name, for the audit log [default: $USER or $LOGNAME]
    #[arg(long, value_name = "NAME")]
    by: Option<String>,
    #[command(flatten)]
    pub(super) client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
}

impl Exported {
    pub(super) async fn execute(
        self,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        match self.write || self.drop {
            true => self.decide(client, output).await,
            false => self.list(client, output).await,
        }
    }

    async fn list(self, client: &Client, output: &mut Output) -> Result<(), CliError> {
        let mut from = None::<u64>;
        let mut all = Vec::new();
        loop {
            let from_text = from.map(|from| from.to_string());
            let target = Target::new("/v1/sync/exported").optional("from", from_text.as_deref());
            let response = client.get(target).await?;
            let page: ExportedList = response.json()?;
            if self.format.json {
                // Print one JSON document per page, as the agent sends them.
                output.document(&response.body)?;
            }
            // Ignore a cursor that does not advance, or the page would be requested forever.
            let next = page
                .next
                .filter(|next| from.is_none_or(|from| *next > from));
            let total = page.total;
            all.extend(page.items);
            match next {
                Some(next) => from = Some(next),
                None if self.format.json => return Ok(()),
                None if all.is_empty() => {
                    return output.text("no writes are quarantined on this node\n");
                }
                None => {
                    let table = table(&all).render(output);
                    return output.text(&format!(
                        "{table}\n{total} writes; --write COLLECTION/KEY reapplies them, --drop discards them, --all selects all\n"
                    ));
                }
            }
        }
    }

    async fn decide(self, client: &Client, output: &mut Output) -> Result<(), CliError> {
        let order = json!(ResolveExported {
            action: if self.write {
                ExportedAction::Write
            } else {
                ExportedAction::Drop
            },
            documents: self.documents.into_iter().collect(),
            all: self.all,
            by: self.by.or_else(user),
            why: self.why
        });
        let long_timeout = client.with_timeout(TIMEOUT);
        let target = Target::new("/v1/sync/exported");
        let response = long_timeout.post(target, order.to_string().into()).await?;
        let decided: ExportedDecision = response.json()?;
        if self.format.json {
            output.document(&response.body)?;
        } else {
            output.text(&format!(
                "{} writes reapplied, {} discarded, {} refused; {} are left\n",
                decided.written, decided.dropped, decided.refused, decided.left
            ))?;
            for one in &decided.refusals {
                let name = format!("{}/{}", one.collection, one.key);
                output.remark(format!("{}: {}", shown(&name), shown(&one.reason)));
            }
        }
        match decided.refused {
            0 => Ok(()),
            _ => Err(CliError::Attention),
        }
    }
}

fn table(all: &[ExportedWrite]) -> Table {
    let mut table = Table::new(&["NODE", "DOCUMENT", "DATE", "VALUE"]);
    for one in all {
        let replica: String = one.replica.chars().take(8).collect();
        let value = match (&one.value, one.op.as_str()) {
            (Some(value), _) => shortened(value.get()),
            (None, "delete") => "(deleted)".to_owned(),
            (None, _) => "-".to_owned(),
        };
        table.row(vec![
            Cell::new(one.node.clone().unwrap_or(replica)),
            Cell::new(format!("{}/{}", one.collection, one.key)),
            Cell::new(&one.date),
            Cell::new(value),
        ]);
    }
    table
}

fn shortened(value: &str) -> String {
    match value.char_indices().nth(VALUE_MAX) {
        Some((at, _)) => format!("{}…", &value[..at]),
        None => value.to_owned(),
    }
}
