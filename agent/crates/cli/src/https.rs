//! `certificates` and `maintenance`.

use basic_agent_api_types::https::{CertificateList, MaintenanceSet};
use basic_agent_config::{Environment, Printable};
use clap::Args;
use serde_json::json;

use crate::CliError;
use crate::client::{Client, Target};
use crate::flags::ChangeArgs;
use crate::output::Output;
use crate::table::{Cell, Table};

/// Flags of `certificates`.
#[derive(Debug, Args)]
pub(super) struct Certificates {
    #[command(flatten)]
    change: ChangeArgs,
    /// Order this domain's certificate now, without waiting for the result. It counts against the authority's limits.
    #[arg(long, value_name = "DOMAIN")]
    renew: Option<String>,
}

/// Flags of `maintenance`.
#[derive(Debug, Args)]
pub(super) struct Maintenance {
    #[command(flatten)]
    change: ChangeArgs,
    /// Whether the site is closed for maintenance.
    #[arg(value_name = "MODE", value_parser = ["on", "off"])]
    mode: String,
}

impl Certificates {
    pub(super) async fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let client = Client::new(self.change.client.api(environment)?);
        let target = Target::new("/v1/certificates");
        let response = match &self.renew {
            Some(domain) => {
                let target = target.segment(domain).segment("renew");
                client.post(target, self.change.body(json!({}))).await?
            }
            None => client.get(target).await?,
        };
        if self.change.format.json {
            return output.document(&response.body);
        }
        let mut table = Table::new(&["NAME", "EXPIRES", "NEXT ORDER", "ERROR"]);
        for item in response.json::<CertificateList>()?.items {
            let cells = [Some(item.name), item.expires, item.next_order, item.error];
            table.row(cells.into_iter().map(Cell::optional).collect());
        }
        let text = table.render(output);
        output.text(&text)
    }
}

impl Maintenance {
    pub(super) async fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let client = Client::new(self.change.client.api(environment)?);
        let body = self.change.body(json!({ "enabled": self.mode == "on" }));
        let response = client
            .put(Target::new("/v1/proxy/maintenance"), body)
            .await?;
        if self.change.format.json {
            return output.document(&response.body);
        }
        let unconfirmed = response.json::<MaintenanceSet>()?.unconfirmed.join(", ");
        let mut line = format!("the maintenance mode is {}", self.mode);
        if !unconfirmed.is_empty() {
            let nodes = Printable::plain(&unconfirmed);
            line +=
                &format!(", but not confirmed by {nodes}: down, cut off or of an older version");
        }
        output.line(&line)
    }
}
