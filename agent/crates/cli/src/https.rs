//! `certificates` and `maintenance`.

use std::time::{Duration, Instant};

use basic_agent_config::{Environment, Printable};
use basic_agent_types::https::{CertificateList, DomainChanged, MaintenanceSet};
use clap::{Args, Subcommand};
use serde_json::json;

use crate::CliError;
use crate::client::{Client, Target};
use crate::flags::ChangeArgs;
use crate::output::Output;
use crate::table::{Cell, Table};

/// How long `certificates add` waits for the first certificate, and how often it looks.
const ORDER_WAIT: Duration = Duration::from_secs(90);
const ORDER_POLL: Duration = Duration::from_millis(500);

/// Flags of `certificates`.
#[derive(Debug, Args)]
#[command(mut_args = |arg| if arg.get_id() == "renew" { arg } else { arg.global(true) })]
pub(super) struct Certificates {
    #[command(subcommand)]
    action: Option<Command>,
    #[command(flatten)]
    change: ChangeArgs,
    /// Order this domain's certificate now, without waiting for the result. It counts against the authority's limits.
    #[arg(long, value_name = "DOMAIN")]
    renew: Option<String>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the certificates (the default).
    List,
    #[command(flatten)]
    Change(Action),
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Serve a domain over HTTPS on every node. This accepts the certificate authority's terms of service.
    Add {
        /// A name whose DNS records lead to the nodes.
        domain: String,
        /// Add it even if a node is down or cannot listen on ports 80 and 443.
        #[arg(long)]
        force: bool,
    },
    /// Stop serving and renewing a domain that was added.
    Remove {
        /// The domain.
        domain: String,
    },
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
        let response = match (&self.action, &self.renew) {
            (Some(_), Some(_)) => {
                return Err(CliError::Agent(
                    "--renew cannot be combined with list, add or remove".into(),
                ));
            }
            (Some(Command::Change(action)), None) => {
                return self.change(action, &client, output).await;
            }
            (None, Some(domain)) => {
                let target = target.segment(domain).segment("renew");
                client.post(target, self.change.body(json!({}))).await?
            }
            (Some(Command::List) | None, None) => client.get(target).await?,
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

    async fn change(
        &self,
        action: &Action,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let target = Target::new("/v1/certificates");
        let response = match action {
            Action::Add { domain, force } => {
                let body = self.change.body(json!({ "force": force }));
                client.put(target.segment(domain), body).await?
            }
            Action::Remove { domain } => {
                let body = self.change.body(json!({}));
                client.delete_with(target.segment(domain), body).await?
            }
        };
        if self.change.format.json {
            return output.document(&response.body);
        }
        let changed = response.json::<DomainChanged>()?;
        for warning in &changed.warnings {
            output.line(&Printable::plain(warning).to_string())?;
        }
        let domain = Printable::plain(&changed.domain);
        if matches!(action, Action::Remove { .. }) {
            return output.line(&format!("{domain} is removed"));
        }
        output.line(&format!("{domain} is added; waiting for its certificate"))?;
        match await_certificate(client, &changed.domain).await? {
            Ok(expires) => output.line(&format!(
                "its certificate expires at {}",
                Printable::plain(&expires)
            )),
            Err(cause) => {
                let cause = Printable::plain(&cause);
                let message = format!(
                    "{domain} has no certificate yet: {cause}. Its visitors are not redirected, and the cluster keeps \
                     trying; repeat this command to try at once"
                );
                Err(CliError::Agent(message.into()))
            }
        }
    }
}

/// The expiry of the domain's certificate, or why there is none.
async fn await_certificate(
    client: &Client,
    domain: &str,
) -> Result<Result<String, String>, CliError> {
    let deadline = Instant::now() + ORDER_WAIT;
    while Instant::now() < deadline {
        let response = client.get(Target::new("/v1/certificates")).await?;
        let items = response.json::<CertificateList>()?.items;
        let item = items.into_iter().find(|item| item.name == domain);
        if let Some(outcome) = item.and_then(|item| item.expires.map(Ok).or(item.error.map(Err))) {
            return Ok(outcome);
        }
        tokio::time::sleep(ORDER_POLL).await;
    }
    Ok(Err("the order has not finished".to_owned()))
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
            line += &format!(", but not confirmed by {nodes}: down or cut off");
        }
        output.line(&line)
    }
}
