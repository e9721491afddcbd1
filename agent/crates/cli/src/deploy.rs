//! `deploy`: starts a deployment and shows its progress, or lists the deployments.

use std::time::Duration;

use basic_agent_config::Environment;
use basic_agent_types::deploy::{Deployment, DeploymentList, DeploymentState};
use clap::Args;
use serde_json::json;

use crate::CliError;
use crate::client::{Client, Target};
use crate::flags::ChangeArgs;
use crate::output::{Output, shown};
use crate::table::{Cell, Table};

const PATH: &str = "/v1/deployments";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The agent first sends the mirror's last changes, and asks every node whether it is fit.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Flags of `deploy`.
#[derive(Debug, Args)]
pub(super) struct Deploy {
    /// The version, which `[deploy] update` gets as its last argument.
    #[arg(id = "release", value_name = "VERSION", required_unless_present_any = ["rollback", "resume", "list"])]
    version: Option<String>,
    /// Return to the version before the current one, without a migration; or take a paused deployment back.
    #[arg(long, conflicts_with_all = ["release", "list"])]
    rollback: bool,
    /// Stop after the first node, until --continue or --rollback.
    #[arg(long, conflicts_with_all = ["rollback", "resume", "list"])]
    pause: bool,
    /// Let a paused deployment update the other nodes.
    #[arg(id = "resume", long = "continue", conflicts_with_all = ["release", "rollback", "list"])]
    resume: bool,
    /// Go on although code was changed by hand since the last deployment. Each node saves what it overwrites.
    #[arg(long, conflicts_with_all = ["resume", "list"])]
    overwrite: bool,
    /// Move the writer although it has logical replication slots. The next writer lacks them, so their readers miss changes.
    #[arg(long, conflicts_with_all = ["resume", "list"])]
    lose_slots: bool,
    /// List the deployments.
    #[arg(long, conflicts_with = "release")]
    list: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

impl Deploy {
    pub(super) async fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let client = Client::new(self.change.client.api(environment)?);
        let is_json = self.change.format.json;
        if self.list {
            let response = client.get(Target::new(PATH)).await?;
            if is_json {
                return output.document(&response.body);
            }
            return output.text(&table(response.json()?).render(output));
        }
        let request = json!({
            "version": self.version,
            "rollback": self.rollback,
            "pause": self.pause,
            "continue": self.resume,
            "overwrite": self.overwrite,
        });
        let request = crate::handover::with_slot_loss(request, self.lose_slots);
        let response = client
            .with_timeout(START_TIMEOUT)
            .post(Target::new(PATH), self.change.body(request))
            .await?;
        let started: Deployment = response.json()?;
        let is_taken_back = self.rollback && started.is_paused;
        let deployment = follow(&client, started, self.pause, output).await?;
        if is_json {
            output.document(json!(deployment).to_string().as_bytes())?;
        } else {
            output.text(
                &outcome(&deployment)
                    .iter()
                    .map(|line| shown(line) + "\n")
                    .collect::<String>(),
            )?;
        }
        let is_as_asked = if is_taken_back {
            // Before a first deployment there is no version whose return the coordinator could wait for.
            let is_first = deployment.previous.is_none() && deployment.held.is_empty();
            deployment.state == DeploymentState::RolledBack || deployment.is_cancelled && is_first
        } else {
            deployment.state == DeploymentState::Succeeded || deployment.is_paused
        };
        is_as_asked.then_some(()).ok_or(CliError::Attention)
    }
}

/// Prints each new step, and returns the deployment once it has ended, or has paused if it `may_pause`.
async fn follow(
    client: &Client,
    mut deployment: Deployment,
    may_pause: bool,
    output: &mut Output,
) -> Result<Deployment, CliError> {
    let mut printed = if deployment.is_paused {
        deployment.steps.len()
    } else {
        0
    };
    loop {
        for step in deployment.steps.iter().skip(printed) {
            output.remark(shown(&step.text));
        }
        printed = deployment.steps.len();
        if !deployment.state.is_active() || may_pause && deployment.is_paused {
            return Ok(deployment);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let response = client.get(Target::new(PATH)).await.inspect_err(|_| {
            output.remark("the coordinator does not respond. If it has stopped, the nodes return to the previous version; `basic-agent deploy --list` on another node shows that. Repeat this command there");
        });
        let list: DeploymentList = response?.json()?;
        if let Some(now) = list.items.into_iter().find(|it| it.id == deployment.id) {
            deployment = now;
        }
    }
}

/// The lines that end the command.
fn outcome(deployment: &Deployment) -> Vec<String> {
    let version = &deployment.version;
    if deployment.is_paused {
        return vec![format!(
            "{version} runs on one node. `basic-agent deploy --continue` updates the others, and `basic-agent deploy --rollback` takes it back"
        )];
    } else if deployment.state == DeploymentState::Succeeded {
        let skipped = deployment.skipped.iter().map(|it| {
            format!(
                "{} was skipped, because it {}; it installs {version} before it serves again",
                it.node, it.reason
            )
        });
        return [format!("{version} is deployed")]
            .into_iter()
            .chain(skipped)
            .collect();
    }
    let cause = deployment.error.as_deref().unwrap_or("it was interrupted");
    let mut lines = vec![format!("{version} is not deployed: {cause}")];
    // The cause ends with the last line.
    if deployment.output.len() > 1 {
        lines.push("the script's last lines:".to_owned());
        lines.extend(deployment.output.iter().map(|line| format!("    {line}")));
    }
    lines.push(state_of_nodes(deployment));
    match &deployment.migrated_at {
        Some(time) if deployment.is_migrated => lines.push(format!(
            "the migration has run, and the data was not rolled back. That needs no action if the old version works with it. Only if it has destroyed data, consider `basic-agent restore --at {time}`, which also undoes every write since"
        )),
        Some(_) => lines.push(
            "the migration has not completed, and the data was not rolled back. Check what it has changed, correct it, and deploy again".to_owned(),
        ),
        None => {}
    }
    if !deployment.is_cancelled {
        lines.push("`basic-agent logs --all --source deploy` has the scripts' output".to_owned());
    }
    lines
}

/// What the nodes have after a failure.
fn state_of_nodes(deployment: &Deployment) -> String {
    match (&deployment.previous, deployment.state) {
        (Some(previous), DeploymentState::RolledBack) if !deployment.changed_by_hand.is_empty() => {
            format!(
                "the nodes that were updated have {previous} again. The changes by hand are still on {}, so the hosts may differ",
                deployment.changed_by_hand.join(", ")
            )
        }
        (Some(previous), DeploymentState::RolledBack) => {
            format!("{previous} is back on every node")
        }
        (Some(previous), _) => {
            format!("the nodes return to {previous}; `basic-agent status` names those that cannot")
        }
        (None, _) if deployment.held.is_empty() => {
            "there is no earlier deployment to return to, and no node is held out of rotation; remove the cause, and deploy again".to_owned()
        }
        (None, _) => format!(
            "there is no earlier deployment to return to. The old code serves on the other nodes, and {} stays out of rotation until you deploy a version that works",
            deployment.held.join(", ")
        ),
    }
}

fn table(list: DeploymentList) -> Table {
    let mut table = Table::new(&[
        "STARTED",
        "VERSION",
        "STATE",
        "BY",
        "MIGRATED AT",
        "DETAILS",
    ]);
    let current = list
        .items
        .iter()
        .position(|it| it.state == DeploymentState::Succeeded);
    for (index, deployment) in list.items.into_iter().enumerate() {
        let step = deployment
            .steps
            .last()
            .filter(|_| deployment.state != DeploymentState::Succeeded);
        let details = (Some(index) == current).then_some("current");
        table.row(vec![
            Cell::new(&deployment.started),
            Cell::new(&deployment.version),
            Cell::optional(
                deployment
                    .is_paused
                    .then_some("paused")
                    .or(json!(deployment.state).as_str()),
            ),
            Cell::new(&deployment.by),
            Cell::optional(deployment.migrated_at.as_ref()),
            Cell::optional(
                details
                    .or(deployment.error.as_deref())
                    .or(step.map(|it| it.text.as_str())),
            ),
        ]);
    }
    table
}
