//! `restart`: restarts supervised apps one node at a time.

use std::time::Duration;

use basic_agent_api_types::autopilot::{AppProcess, AppProcesses, ProcessState};
use basic_agent_config::Printable;
use basic_agent_config::durations::parse_duration;
use clap::Args;
use serde_json::json;

use crate::CliError;
use crate::client::{Client, Target};
use crate::flags::ChangeArgs;
use crate::output::Output;

/// Allows for the largest `[app] stop_timeout`.
const RESPONSE_MARGIN: Duration = Duration::from_secs(720);

/// Flags of `restart`.
#[derive(Debug, Args)]
pub(super) struct Restart {
    #[command(flatten)]
    pub(super) change: ChangeArgs,
    /// The nodes whose apps to restart.
    #[arg(value_name = "NODE", required_unless_present = "rolling")]
    nodes: Vec<String>,
    /// Restart the app of every node, beginning with those that do not serve.
    #[arg(long, conflicts_with = "nodes")]
    rolling: bool,
    /// How long draining, starting and returning to rotation may each take on a node.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = parse_duration)]
    timeout: Duration,
    /// Restart even the only node that accepts requests.
    #[arg(long)]
    force: bool,
}

impl Restart {
    pub(super) async fn execute(
        mut self,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let mut apps: AppProcesses = client.get(Target::new("/v1/apps")).await?.json()?;
        if self.rolling {
            // A node that is likely to fail comes first, so that the restart halts before it costs capacity.
            apps.nodes
                .sort_by_key(|app| (app.state == ProcessState::Running, app.serving));
            self.nodes = apps.nodes.iter().map(|app| app.node.clone()).collect();
        }
        let timeout_ms = self.timeout.as_millis().try_into().unwrap_or(u32::MAX);
        let client =
            client.with_timeout(3 * Duration::from_millis(timeout_ms.into()) + RESPONSE_MARGIN);
        let request = self
            .change
            .body(json!({ "timeout_ms": timeout_ms, "force": self.force }));
        let mut restarted = AppProcesses::default();
        for (index, node) in self.nodes.iter().enumerate() {
            let name = Printable::plain(node);
            let is_stopped = |app: &AppProcess| app.state == ProcessState::Stopped;
            if !(apps.nodes.iter()).any(|app| app.node == *node && is_stopped(app)) {
                output.remark(format!("restarting the app on {name}"));
            }
            let target = Target::new("/v1/apps").segment(node).segment("restart");
            let response = client.post(target, request.clone()).await;
            let remaining = self.nodes[index + 1..].join(", ");
            if response.is_err() && !remaining.is_empty() {
                output.remark(format!(
                    "halted; not restarted: {}",
                    Printable::plain(&remaining)
                ));
            }
            match response?.json::<AppProcess>()? {
                app if is_stopped(&app) => {
                    output.remark(format!("{name} is a standby, and has no app to restart"));
                }
                app => restarted.nodes.push(app),
            }
        }
        if self.change.format.json {
            return output.document(json!(restarted).to_string().as_bytes());
        }
        output.text(&crate::autopilot::apps(restarted, output))
    }
}
