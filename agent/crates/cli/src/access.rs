//! `access`: closes the API to local accounts, and creates, lists and revokes access tokens.

use basic_agent_cluster::client::{Client, Target};
use basic_agent_config::{Environment, Printable};
use basic_agent_types::access::{
    AccessIdentity, AccessPolicyOutcome, AccessToken, AccessTokens, NewToken, Role, Tenant,
};
use clap::{Args, Subcommand};
use serde_json::json;

use super::CliError;
use super::flags::{ClientArgs, FormatArgs};
use super::output::Output;
use super::table::{Cell, Table};

#[derive(Debug, Args)]
#[command(mut_args = |arg| arg.global(true))]
pub(super) struct Access {
    #[command(subcommand)]
    action: Action,
    /// The reason for a change, for the audit log.
    #[arg(long, value_name = "TEXT")]
    why: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Close the API of all nodes to their hosts' other accounts, as `[api] auth = "accounts"` does.
    Close,
    /// Undo `close`. A node whose own settings close its API stays closed.
    Open,
    /// Create a token and print it. With --tenant, it is restricted to that tenant.
    Create {
        /// Its name in the audit log.
        name: String,
        /// read, write or admin.
        #[arg(long)]
        role: Role,
        /// Its lifetime, such as 30d [default: unlimited]
        #[arg(long, value_name = "DURATION")]
        expires: Option<String>,
    },
    /// List the tokens, without their secrets.
    List,
    /// Revoke a token on all nodes, and end its open streams.
    Revoke {
        /// The token's name.
        name: String,
    },
    /// Show the name, role and tenant that the agent sees for this client.
    Whoami,
}

impl Access {
    pub(super) async fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let client = Client::new(self.client.api(environment)?);
        let tokens = Target::new("/v1/access/tokens");
        let response = match &self.action {
            Action::Close | Action::Open => {
                let target = attributed(Target::new("/v1/access/policy"), self.why);
                let body = json!({ "closed": matches!(self.action, Action::Close) });
                client.put(target, body.to_string().into()).await?
            }
            Action::Create {
                name,
                role,
                expires,
            } => {
                let new = NewToken {
                    name: name.clone(),
                    role: *role,
                    tenant: self.client.credentials.tenant(environment)?,
                    expires: expires.clone(),
                };
                client
                    .post(attributed(tokens, self.why), json!(new).to_string().into())
                    .await?
            }
            Action::List => client.get(tokens).await?,
            Action::Revoke { name } => {
                client
                    .delete(attributed(tokens.segment(name), self.why))
                    .await?
            }
            Action::Whoami => client.get(Target::new("/v1/access/self")).await?,
        };
        let is_json = self.format.json;
        if is_json {
            output.document(&response.body)?;
        }
        let line = match self.action {
            Action::Close => return report(&response.json()?, true, is_json, output),
            Action::Open => return report(&response.json()?, false, is_json, output),
            _ if is_json => return Ok(()),
            Action::Create { .. } => {
                output.remark("store this token now; it cannot be shown again");
                response.json::<AccessToken>()?.token.unwrap_or_default()
            }
            Action::List => return output.text(&table(response.json()?).render(output)),
            Action::Revoke { name } => format!("revoked {name}"),
            Action::Whoami => {
                let AccessIdentity { name, role, tenant } = response.json()?;
                let name = name.as_deref().unwrap_or("no token");
                match role {
                    Some(role) => format!(
                        "{name}: role {}, tenant {}",
                        role.as_str(),
                        scope(tenant.as_ref())
                    ),
                    None => format!("{name}: no access"),
                }
            }
        };
        output.text(&format!("{}\n", Printable::plain(&line)))
    }
}

/// Fails unless every node has followed.
fn report(
    outcome: &AccessPolicyOutcome,
    is_closing: bool,
    is_json: bool,
    output: &mut Output,
) -> Result<(), CliError> {
    for (label, nodes) in [
        ("closed", &outcome.closed),
        ("open", &outcome.open),
        (
            "not confirmed, because it is down or cut off",
            &outcome.unreachable,
        ),
    ] {
        if !is_json && !nodes.is_empty() {
            output.text(&format!(
                "{label}: {}\n",
                Printable::plain(&nodes.join(", "))
            ))?;
        }
    }
    if !is_closing && !outcome.closed.is_empty() {
        output.remark("a node stays closed while its own [api] auth is accounts or always");
    }
    let behind = if is_closing {
        &outcome.open
    } else {
        &outcome.closed
    };
    let is_done = behind.is_empty() && outcome.unreachable.is_empty();
    is_done.then_some(()).ok_or(CliError::Attention)
}

/// Adds the user's name and the reason, for the audit log.
pub(super) fn attributed(target: Target, why: Option<String>) -> Target {
    target
        .optional("by", super::user::user().as_deref())
        .optional("why", why.as_deref())
}

fn scope(tenant: Option<&Tenant>) -> &str {
    tenant.map_or("(all)", Tenant::as_str)
}

fn table(tokens: AccessTokens) -> Table {
    let mut table = Table::new(&["NAME", "ROLE", "TENANT", "CREATED", "EXPIRES"]);
    for token in tokens.items {
        table.row(vec![
            Cell::new(token.name),
            Cell::new(token.role.as_str()),
            Cell::new(scope(token.tenant.as_ref())),
            Cell::new(token.created),
            Cell::optional(token.expires),
        ]);
    }
    table
}
