//! `register`: adds a server without an agent to the cluster.
//!
//! The contacted agent validates and stores the registration. One agent then probes the server, and all route to it
//! once it is healthy. The command does not wait; `members` shows the probe result, and `remove` unregisters the
//! server.

use basic_agent_types::members::Member;
use clap::Args;
use serde_json::json;

use super::CliError;
use super::client::{Client, Target};
use super::flags::{ClientArgs, FormatArgs};
use super::output::Output;
use super::user::user;
use basic_agent_cluster::servers::Request;
use basic_agent_config::Printable;

/// Flags of `register`.
#[derive(Debug, Args)]
pub(super) struct Register {
    #[command(flatten)]
    pub(super) client: ClientArgs,
    /// A name for the server, distinct from all node ids.
    #[arg(value_name = "ID")]
    id: String,
    /// The server's address, which every agent must be able to reach.
    #[arg(long, value_name = "HOST:PORT")]
    address: String,
    /// The health check path [default: /health]
    #[arg(long, value_name = "PATH")]
    health: Option<String>,
    /// Its share of the load relative to the others, 0 to 65535 [default: 100]
    #[arg(long, value_name = "N")]
    weight: Option<u16>,
    /// A label of the server. May be repeated.
    #[arg(long = "label", value_name = "NAME=VALUE", value_parser = parse_label)]
    labels: Vec<(String, String)>,
    /// Replace a registration of this id at another address.
    #[arg(long)]
    replace: bool,
    /// The reason, for the audit log.
    #[arg(long, value_name = "TEXT")]
    why: Option<String>,
    /// The operator's name, for the audit log [default: $USER or $LOGNAME]
    #[arg(long, value_name = "NAME")]
    by: Option<String>,
    #[command(flatten)]
    format: FormatArgs,
}

/// A label is written without its equals sign.
#[derive(Debug, thiserror::Error)]
#[error("expected a label such as zone=a")]
struct LabelError;

fn parse_label(text: &str) -> Result<(String, String), LabelError> {
    let (name, value) = text.split_once('=').ok_or(LabelError)?;
    Ok((name.to_owned(), value.to_owned()))
}

impl Register {
    pub(super) async fn execute(
        self,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let labels = self.labels.into_iter();
        let request = Request {
            id: Some(self.id.clone()),
            address: Some(self.address.clone()),
            health: self.health,
            weight: self.weight.map(i64::from),
            labels: Some(labels.map(|(name, value)| (name, value.into())).collect()),
            why: self.why,
            by: self.by.or_else(user),
            ..Request::default()
        };
        let target = Target::new("/v1/members");
        let target = match self.replace {
            true => target.parameter("replace", "true"),
            false => target,
        };
        let response = client
            .post(target, json!(request).to_string().into())
            .await?;
        if self.format.json {
            return output.document(&response.body);
        }
        let server: Member = response.json()?;
        let state = server.state.as_str();
        let next = match state {
            "joining" => "; an agent is probing it, and it gets requests once it is healthy",
            _ => "",
        };
        output.text(&format!(
            "{} is registered at {}; its state is {}{next}\n",
            self.id,
            self.address,
            Printable::plain(state)
        ))
    }
}
