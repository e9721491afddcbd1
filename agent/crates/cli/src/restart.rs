//! `restart`: restarts supervised apps and their services one node at a time.

use std::time::Duration;

use basic_agent_config::Printable;
use basic_agent_config::durations::parse_duration;
use basic_agent_release::rollout::Kind;
use basic_agent_release::rollout::command::{Next, Sequence};
use basic_agent_types::autopilot::{
    AppList, AppProcess, AppProcesses, Phase, ProcessState, ServiceKind,
};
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
    /// How long waiting for another node's restart, draining, starting and returning to rotation may each take on a node. An app that runs only on the writer drains for 5 s at most.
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
        let mut apps: AppList = client.get(Target::new("/v1/apps")).await?.json()?;
        if self.rolling {
            // A node that is likely to fail comes first, so that the restart halts before it costs capacity.
            apps.nodes
                .sort_by_key(|app| (app.state == ProcessState::Running, app.serving));
            self.nodes = apps.nodes.iter().map(|app| app.node.clone()).collect();
            self.leave_out_unsupervised(&apps, output);
        }
        let timeout_ms = self.timeout.as_millis().try_into().unwrap_or(u32::MAX);
        let client =
            client.with_timeout(4 * Duration::from_millis(timeout_ms.into()) + RESPONSE_MARGIN);
        let request = self
            .change
            .body(json!({ "timeout_ms": timeout_ms, "force": self.force }));
        let mut restarted = AppProcesses::default();
        let mut remaining = self.nodes.as_slice();
        let mut failure = None;
        let mut sequence = Sequence::new(Kind::Restart, self.nodes.clone());
        while let Next::Call(node, _) = &sequence.advance() {
            remaining = &remaining[1..];
            let name = Printable::plain(node);
            let is_stopped = |app: &AppProcess| app.state == ProcessState::Stopped;
            let parts = restarted_parts(&apps, node);
            if !parts.is_empty() {
                output.remark(format!(
                    "restarting {} on {name}",
                    Printable::plain(&parts.join(", "))
                ));
            }
            let target = Target::new("/v1/apps").segment(node).segment("restart");
            let response = client.post(target, request.clone()).await;
            sequence.returned(response.as_ref().map(drop).map_err(ToString::to_string));
            match response.and_then(|response| response.json::<AppProcess>()) {
                Ok(app) if is_stopped(&app) => {
                    output.remark(format!("{name} is a standby, and has no app to restart"));
                }
                Ok(app) => restarted.nodes.push(app),
                Err(error) => failure = Some(error),
            }
        }
        if let Some(error) = failure {
            if !remaining.is_empty() {
                output.remark(format!(
                    "halted; not restarted: {}",
                    Printable::plain(&remaining.join(", "))
                ));
            }
            return Err(error.into());
        }
        if self.change.format.json {
            return output.document(json!(restarted).to_string().as_bytes());
        }
        let list = AppList {
            nodes: restarted.nodes,
            ..AppList::default()
        };
        output.text(&crate::autopilot::apps(list, output))
    }

    /// A witness must not halt a rolling restart. If no node launches anything, the agent's refusal explains that.
    fn leave_out_unsupervised(&mut self, apps: &AppList, output: &mut Output) {
        let launches_nothing = |app: &&AppProcess| {
            app.state == ProcessState::Unsupervised
                && !apps.services.iter().any(|it| it.node == app.node)
        };
        let idle = Vec::from_iter(apps.nodes.iter().filter(launches_nothing));
        if idle.len() == apps.nodes.len() {
            return;
        }
        for app in idle {
            let name = Printable::plain(&app.node);
            output.remark(format!(
                "{name} is left out, because its agent launches nothing"
            ));
            self.nodes.retain(|node| *node != app.node);
        }
    }
}

/// The names of what a restart replaces on a node.
fn restarted_parts<'a>(apps: &'a AppList, node: &str) -> Vec<&'a str> {
    let has_none = |app: &AppProcess| {
        app.node == node
            && matches!(
                app.state,
                ProcessState::Stopped | ProcessState::Unsupervised
            )
    };
    let services = apps.services.iter().filter(|service| {
        service.node == node
            && service.kind != ServiceKind::App
            && !matches!(service.phase, Phase::Stopped | Phase::Scheduled)
    });
    let app = (!apps.nodes.iter().any(has_none)).then_some("the app");
    app.into_iter()
        .chain(services.map(|service| service.name.as_str()))
        .collect()
}
