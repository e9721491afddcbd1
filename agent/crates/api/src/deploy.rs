//! Deployments of the app.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use basic_agent_mirror::node::Mirror;
use basic_agent_release::deploy::{DeployError, Deployments};
use basic_agent_types::deploy::{Deployment, DeploymentList, NewDeployment};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::caller::Caller;
use crate::extract::JsonBody;
use crate::problem::{Problem, Reply};

#[derive(Clone)]
struct Parts {
    deployments: Arc<Deployments>,
    mirror: Option<Arc<Mirror>>,
}

/// The routes.
pub fn routes(deployments: Arc<Deployments>, mirror: Option<Arc<Mirror>>) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(list_deployments, start_deployment))
        .with_state(Parts {
            deployments,
            mirror,
        })
}

/// Lists the deployments, with their progress.
#[utoipa::path(get, path = "/v1/deployments", responses((status = 200, body = DeploymentList)))]
async fn list_deployments(State(Parts { deployments, .. }): State<Parts>) -> Reply<DeploymentList> {
    Ok(Json(deployments.list()?))
}

/// Starts a deployment, which this agent coordinates in the background, or decides about a paused one.
#[utoipa::path(post, path = "/v1/deployments", request_body = NewDeployment, responses((status = 202, body = Deployment)))]
async fn start_deployment(
    State(Parts {
        deployments,
        mirror,
    }): State<Parts>,
    caller: Caller,
    JsonBody(mut new): JsonBody<NewDeployment>,
) -> Result<(StatusCode, Json<Deployment>), Problem> {
    caller.require_verified_admin("a deployment")?;
    let chosen = [new.version.is_some(), new.rollback, new.resume];
    if chosen.into_iter().filter(|it| *it).count() != 1 {
        return Err(Problem::bad_request(
            "give either version, rollback or continue",
        ));
    } else if new.pause && new.version.is_none() {
        return Err(Problem::bad_request("pause needs a version"));
    }
    let actor = caller.actor(new.by.take(), new.why.take())?;
    if let Some(mirror) = mirror
        && let Err(error) = mirror.flush_before_deployment().await
    {
        if !new.rollback {
            return Err(DeployError::Unfit(format!(
                "the writer's last changes would be lost: {error}"
            ))
            .into());
        }
        tracing::warn!(%error, "a rollback goes on without the writer's last changes");
    }
    let started = deployments.start(new, actor).await?;
    Ok((StatusCode::ACCEPTED, Json(started)))
}

impl From<DeployError> for Problem {
    fn from(error: DeployError) -> Self {
        let detail = format!("nothing was deployed: {error}");
        match error {
            DeployError::Invalid(_) => Self::bad_request(detail),
            DeployError::Busy(_) => Self::conflict("deployment-running", detail)
                .with_next("`basic-agent deploy --list` shows it"),
            DeployError::Paused(_) => Self::conflict("deployment-running", detail)
                .with_next("run `basic-agent deploy --continue`, or `basic-agent deploy --rollback`"),
            DeployError::ChangedByHand(_) => Self::conflict("changed-by-hand", detail).with_next(
                "make those changes part of a version, and repeat the command with --overwrite; each node then saves the files that it overwrites. If the app itself writes a file, add its path to [app] dismiss",
            ),
            DeployError::LosesSlots(refusal) => {
                Self::conflict("deployment-refused", detail).with_next(refusal.next)
            }
            DeployError::Unfit(_) => Self::conflict("deployment-refused", detail),
            DeployError::Record(error) => error.into(),
        }
    }
}
