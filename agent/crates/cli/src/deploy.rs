//! `deploy`: starts a deployment and shows its progress, or lists the deployments.

use std::time::Duration;

use basic_agent_api_types::deploy::{Deployment, DeploymentList, DeploymentState};
use basic_agent_config::Environment;
use clap::Args;
use serde_json::json;

use crate::CliError;
use crate::client::{Client, Target};
use crate::flags::ChangeArgs;
use crate::output::{Output, shown};
use crate::table::{Cell, Table};

const PATH: &str = "/v1/deployments";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The agent first asks every node whether it is fit.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Flags of `deploy`.
#[derive(Debug, Args)]
pub(super) struct Deploy {
    /// The version, which `[deploy] update` gets as its last argument.
    #[arg(id = "release", value_name = "VERSION", required_unless_present_any = ["rollback", "list"])]
    version: Option<String>,
    /// Return to the version before the current one, without a migration.
    #[arg(long, conflicts_with_all = ["release", "list"])]
    rollback: bool,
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
        let request = self
            .change
            .body(json!({ "version": self.version, "rollback": self.rollback }));
        let response = client
            .with_timeout(START_TIMEOUT)
            .post(Target::new(PATH), request)
            .await?;
        let deployment = follow(&client, response.json()?, output).await?;
        if is_json {
            output.document(json!(deployment).to_string().as_bytes())?;
        } else {
            output.text(&outcome(&deployment))?;
        }
        (deployment.state == DeploymentState::Succeeded)
            .then_some(())
            .ok_or(CliError::Attention)
    }
}

/// Prints each step, and returns the deployment once it has ended.
async fn follow(
    client: &Client,
    mut deployment: Deployment,
    output: &mut Output,
) -> Result<Deployment, CliError> {
    let mut printed = 0;
    loop {
        for step in deployment.steps.iter().skip(printed) {
            output.remark(shown(&step.text));
        }
        printed = deployment.steps.len();
        if !deployment.state.is_active() {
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

fn outcome(deployment: &Deployment) -> String {
    let version = &deployment.version;
    if deployment.state == DeploymentState::Succeeded {
        return format!("{} is deployed\n", shown(version));
    }
    let cause = deployment.error.as_deref().unwrap_or("it was interrupted");
    let mut lines = vec![format!("{version} is not deployed: {cause}")];
    lines.push(match (&deployment.previous, deployment.state) {
        (Some(previous), DeploymentState::RolledBack) => format!("{previous} is back on every node"),
        (Some(previous), _) => format!("the nodes return to {previous}; `basic-agent status` names those that cannot"),
        (None, _) if deployment.held.is_empty() => "there is no earlier deployment to return to; deploy a version that works".to_owned(),
        (None, _) => format!(
            "there is no earlier deployment to return to. The old code serves on the other nodes, and {} stays out of rotation until you deploy a version that works",
            deployment.held.join(", ")
        ),
    });
    lines.extend(deployment.migrated_at.iter().map(|moment| {
        format!("the migration has run, at least in part, and the data was not rolled back. It began at {moment}; `basic-agent restore --at` that moment would undo it, and every write since")
    }));
    lines.push("`basic-agent logs --all --source deploy` has the scripts' output".to_owned());
    lines.iter().map(|line| shown(line) + "\n").collect()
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
            Cell::optional(json!(deployment.state).as_str()),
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
