//! `handover`: moves the writer by a vote.

use std::time::Duration;

use basic_agent_api_types::jobs::HandedOver;
use basic_agent_config::{Environment, Printable};
use clap::Args;
use serde_json::json;

use crate::CliError;
use crate::client::{Client, Target};
use crate::flags::ChangeArgs;
use crate::output::Output;

/// The agent's own limits add up to two minutes: for the backup, the successor's backlog and the handover.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(150);

/// Flags of `handover`.
#[derive(Debug, Args)]
pub(super) struct Handover {
    /// The next writer [default: an in-sync standby]
    node: Option<String>,
    #[command(flatten)]
    change: ChangeArgs,
}

impl Handover {
    pub(super) async fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let client =
            Client::new(self.change.client.api(environment)?).with_timeout(RESPONSE_TIMEOUT);
        let body = self.change.body(json!({ "node": self.node }));
        let response = client
            .post(Target::new("/v1/writer/handover"), body)
            .await?;
        let done: HandedOver = response.json()?;
        if let Some(error) = &done.backup_error {
            output.remark(format_args!(
                "warning: the previous writer has not completed the continuous backup: {}. The new writer continues it; see `basic-agent status`",
                Printable::plain(error)
            ));
        }
        if self.change.format.json {
            return output.document(&response.body);
        }
        let when = if done.previous.as_ref() == Some(&done.writer) {
            "already"
        } else {
            "now"
        };
        output.text(&format!(
            "{} is {when} the writer\n",
            Printable::plain(&done.writer)
        ))
    }
}
