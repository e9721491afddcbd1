//! `leave`: asks the agent to take its node out of the cluster, and waits until it is gone.

use std::time::Duration;

use basic_agent_types::Attribution;
use basic_agent_types::members::{Leaving, Members};
use basic_agent_types::status::Status;
use clap::Args;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::CliError;
use super::client::{Client, ClientError, Target};
use super::flags::ClientArgs;
use super::output::Output;
use super::user::user;

/// How often to check whether the agent has stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long an agent may take to stop once its requests have ended.
const STOP_MAX: Duration = Duration::from_secs(60);

/// Flags of `leave`.
#[derive(Debug, Args)]
pub(super) struct Leave {
    #[command(flatten)]
    pub(super) client: ClientArgs,
    /// The reason, for the audit log.
    #[arg(long, value_name = "TEXT")]
    why: Option<String>,
    /// The operator's name, for the audit log [default: $USER or $LOGNAME]
    #[arg(long, value_name = "NAME")]
    by: Option<String>,
    /// How long to wait for requests in flight and for the agent to stop [default: its shutdown_timeout plus 60s]
    #[arg(long, value_name = "DURATION", value_parser = basic_agent_config::durations::parse_duration)]
    pub(super) timeout: Option<Duration>,
    /// Print JSON.
    #[arg(long)]
    pub(super) json: bool,
}

impl Leave {
    pub(super) async fn execute(
        self,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let members: Members = client.get(Target::new("/v1/members")).await?.json()?;
        let node = Some(members.own_id)
            .filter(|id| !id.is_empty())
            .ok_or(ClientError::Incomplete { field: "self" })?;
        let target = Target::new("/v1/members").segment(&node);
        let by = self.by.clone().or_else(user);
        let words = json!(Attribution { by, why: self.why }).to_string();
        let response: Leaving = match client.delete_with(target, words.into()).await {
            Ok(response) => response.json().unwrap_or_default(),
            // The agent may stop before its response is complete. The wait below confirms that.
            Err(ClientError::Broken { .. }) => Leaving::default(),
            Err(error) => return Err(error.into()),
        };
        let shutdown = Duration::from_millis(response.shutdown_timeout_ms);
        let limit = self.timeout.unwrap_or(shutdown + STOP_MAX);
        output.remark(format_args!("{node} was asked to leave"));
        let cut = Self::wait_until_gone(client, &node, limit, output).await?;
        if self.json {
            let mut result = json!({ "id": node, "left": true });
            if cut {
                result["requests_cut"] = true.into();
            }
            output.document(result.to_string().as_bytes())?;
        } else {
            output.text(&format!(
                "{node} has left the cluster; its agent has stopped\n"
            ))?;
        }
        if cut {
            output.remark(format_args!("requests still in flight were aborted; raise [proxy] shutdown_timeout to wait longer"));
            return Err(CliError::Attention);
        }
        Ok(())
    }

    /// Returns whether the agent cut off requests.
    async fn wait_until_gone(
        client: &Client,
        node: &str,
        limit: Duration,
        output: &mut Output,
    ) -> Result<bool, CliError> {
        let started = Instant::now();
        let mut last_state = String::new();
        let mut cut = false;
        while started.elapsed() < limit {
            match client.get(Target::new("/v1/status")).await {
                Err(ClientError::Unreachable { .. }) => return Ok(cut),
                Ok(response) => {
                    let status = response.json::<Status>().unwrap_or_default();
                    cut |= status.requests_cut;
                    let state = status.state;
                    // The final state is printed with the result.
                    if !["", "left", &last_state].contains(&state.as_str()) {
                        output.remark(format_args!(
                            "{node} is {}",
                            basic_agent_config::Printable::plain(&state)
                        ));
                        last_state = state;
                    }
                }
                // The agent is shutting down.
                Err(_) => {}
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(CliError::StillThere {
            node: node.to_owned(),
            waited: limit,
        })
    }
}
