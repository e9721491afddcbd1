//! `reload`: applies the agent's changed configuration file.

use basic_agent_config::{Environment, Printable};
use basic_agent_types::settings::SettingsStatus;
use clap::Args;
use serde_json::json;

use crate::CliError;
use crate::client::{Client, Target};
use crate::flags::ChangeArgs;
use crate::output::Output;

#[derive(Debug, Args)]
pub(super) struct Reload {
    #[command(flatten)]
    change: ChangeArgs,
}

impl Reload {
    pub(super) async fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let client = Client::new(self.change.client.api(environment)?);
        let response = client
            .post(
                Target::new("/v1/settings/reload"),
                self.change.body(json!({})),
            )
            .await?;
        if self.change.format.json {
            return output.document(&response.body);
        }
        let status: SettingsStatus = response.json()?;
        if status.applied.is_empty() {
            output.text("the settings in force are unchanged\n")?;
        }
        for (label, keys) in [
            ("applied", status.applied),
            ("needs a restart", status.restart_required),
            ("overrides the cluster-wide value", status.overridden),
        ] {
            for key in keys {
                output.text(&format!("{label}: {}\n", Printable::plain(&key)))?;
            }
        }
        Ok(())
    }
}
