//! `audit`: who decided what, when, from where and why.

use basic_agent_types::audit::{AuditEntry, AuditPage};
use clap::Args;
use serde_json::Value;

use super::CliError;
use super::client::{Client, Target};
use super::flags::{ClientArgs, FormatArgs};
use super::output::Output;
use super::table::{Cell, Table};

/// Flags of `audit`.
#[derive(Debug, Args)]
pub(super) struct Audit {
    #[command(flatten)]
    pub(super) client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
    /// Only decisions about this node.
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Maximum number of records, newest first.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
}

impl Audit {
    pub(super) async fn execute(
        self,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let target = Target::new("/v1/audit")
            .parameter("limit", &self.limit.to_string())
            .optional("node", self.node.as_deref());
        let response = client.get(target).await?;
        if self.format.json {
            return output.document(&response.body);
        }
        let records: AuditPage = response.json()?;
        if records.items.is_empty() {
            return output.text("no decision is recorded\n");
        }
        let text = table(&records.items).render(output);
        output.text(&text)
    }
}

fn table(records: &[AuditEntry]) -> Table {
    let mut table = Table::new(&["AT", "NODE", "ACTION", "CHANGED", "BY", "FROM", "ON", "WHY"]);
    for record in records {
        table.row(vec![
            Cell::new(&record.order.at),
            Cell::new(&record.node),
            Cell::new(&record.action),
            Cell::optional(changed(&record.before, &record.after)),
            Cell::new(&record.order.by),
            Cell::new(&record.order.from),
            Cell::new(&record.order.on),
            Cell::optional(record.order.why.as_ref()),
        ]);
    }
    table
}

/// The fields that differ, such as `weight 100 -> 300`. A path override's changes follow its path.
fn changed(before: &Value, after: &Value) -> Option<String> {
    let fields = after.as_object()?.iter();
    // A server's registration time is the same as the entry's own time.
    let fields = fields.filter(|(name, _)| *name != "registered");
    let fields = fields.filter_map(|(name, now)| {
        let was = before.get(name).unwrap_or(&Value::Null);
        (was != now).then(|| match before {
            // An entry without a previous state reports progress.
            Value::Null => format!("{name} {}", plain(now)),
            _ => format!("{name} {} -> {}", plain(was), plain(now)),
        })
    });
    let fields: Vec<String> = fields.collect();
    let path = after["path"].as_str();
    let path = path.filter(|path| before["path"] == *path);
    let path = path.map_or_else(String::new, |path| format!("{path}: "));
    (!fields.is_empty()).then(|| path + &fields.join(", "))
}

fn plain(value: &Value) -> String {
    match value {
        Value::Null => "none".to_owned(),
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
