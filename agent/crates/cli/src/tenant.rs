//! `tenant`: shows tenants' usage and sets their limits.

use std::time::Duration;

use basic_agent_cluster::client::{Client, Target};
use basic_agent_config::Environment;
use basic_agent_types::access::{Tenant, TenantList, TenantStatus};
use bytesize::ByteSize;
use clap::{Args, Subcommand};
use serde_json::json;

use super::CliError;
use super::access::attributed;
use super::flags::{ClientArgs, FormatArgs};
use super::output::Output;
use super::table::{Cell, Table};

/// The agent counts documents by scanning them.
const SCAN_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Debug, Args)]
#[command(mut_args = |arg| arg.global(true))]
pub(super) struct Tenants {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the tenants with their usage and limits.
    List,
    /// Change a tenant's limits. `none` removes a limit; omitted limits stay as they are.
    Set(Set),
}

#[derive(Debug, Args)]
struct Set {
    /// The tenant.
    name: Tenant,
    /// The number of documents.
    #[arg(long, value_name = "N", value_parser = limit)]
    documents_max: Option<Limit>,
    /// The total size of documents and shared files, such as 100MiB.
    #[arg(long, value_name = "SIZE", value_parser = limit)]
    bytes_max: Option<Limit>,
    /// The request rate on each node.
    #[arg(long, value_name = "N", value_parser = limit)]
    requests_per_second: Option<Limit>,
    /// Open watches on each node.
    #[arg(long, value_name = "N", value_parser = limit)]
    watches_max: Option<Limit>,
    /// The reason, for the audit log.
    #[arg(long, value_name = "TEXT")]
    why: Option<String>,
}

/// `None` is unlimited.
type Limit = Option<u64>;

impl Tenants {
    pub(super) async fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let client = Client::new(self.client.api(environment)?).with_timeout(SCAN_TIMEOUT);
        let tenants = Target::new("/v1/tenants");
        let (items, response) = match self.action {
            Action::List => {
                let response = client.get(tenants).await?;
                (response.json::<TenantList>()?.items, response)
            }
            Action::Set(set) => {
                let target = tenants.segment(set.name.as_str());
                let TenantStatus { mut limits, .. } = client.get(target.clone()).await?.json()?;
                for (limit, new) in [
                    (&mut limits.documents_max, set.documents_max),
                    (&mut limits.bytes_max, set.bytes_max),
                    (&mut limits.requests_per_second, set.requests_per_second),
                    (&mut limits.watches_max, set.watches_max),
                ] {
                    *limit = new.unwrap_or(*limit);
                }
                let body = json!(limits).to_string();
                let response = client.put(attributed(target, set.why), body.into()).await?;
                (vec![response.json()?], response)
            }
        };
        if self.format.json {
            return output.document(&response.body);
        }
        output.text(&table(items).render(output))
    }
}

fn limit(text: &str) -> Result<Limit, &'static str> {
    match text.parse() {
        _ if text == "none" => Ok(None),
        // A fraction would be rounded down to 0, which blocks the tenant.
        Ok(ByteSize(number)) if number > 0 || text == "0" => Ok(Some(number)),
        _ => Err("expected a whole number, a size such as 100MiB, or none"),
    }
}

fn table(tenants: Vec<TenantStatus>) -> Table {
    let mut table = Table::new(&[
        "TENANT",
        "DOCUMENTS",
        "MAX",
        "SIZE",
        "MAX",
        "MAX REQUESTS/S",
        "MAX WATCHES",
    ]);
    let count = |number: Limit| Cell::optional(number.map(|number| number.to_string()));
    let size = |bytes: Limit| Cell::optional(bytes.map(|bytes| ByteSize(bytes).to_string()));
    for tenant in tenants {
        table.row(vec![
            Cell::new(tenant.name.as_str()),
            count(Some(tenant.documents)),
            count(tenant.limits.documents_max),
            size(Some(tenant.bytes)),
            size(tenant.limits.bytes_max),
            count(tenant.limits.requests_per_second),
            count(tenant.limits.watches_max),
        ]);
    }
    table
}
