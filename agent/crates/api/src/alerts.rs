//! Alerts, silences, and the findings of all nodes.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use basic_agent_config::{Hint, nearest};
use basic_agent_observe::alerts::{Alerts, SilenceError};
use basic_agent_types::Attribution;
use basic_agent_types::alerts::{
    Alert, AlertList, AlertReceiverStatus, AlertRules, ClusterFindings, NewSilence, Silence,
};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::caller::Caller;
use crate::extract::{JsonBody, Named};
use crate::problem::{Problem, Reply};

/// The routes.
pub fn routes(alerts: Alerts) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(list))
        .routes(routes!(findings))
        .routes(routes!(rules))
        .routes(routes!(silence))
        .routes(routes!(unsilence))
        .routes(routes!(test_receiver))
        .with_state(alerts)
}

/// Lists the cluster's alerts, silences and receivers.
#[utoipa::path(get, path = "/v1/alerts", responses((status = 200, body = AlertList)))]
async fn list(State(alerts): State<Alerts>) -> Json<AlertList> {
    Json(alerts.list().await)
}

/// Lists the findings of all nodes.
#[utoipa::path(get, path = "/v1/findings", responses((status = 200, body = ClusterFindings)))]
async fn findings(State(alerts): State<Alerts>) -> Json<ClusterFindings> {
    Json(alerts.cluster_findings().await)
}

/// Lists what this node monitors.
#[utoipa::path(get, path = "/v1/alerts/rules", responses((status = 200, body = AlertRules)))]
async fn rules(State(alerts): State<Alerts>) -> Json<AlertRules> {
    Json(alerts.rules())
}

/// Suppresses the notifications of matching alerts.
#[utoipa::path(post, path = "/v1/alerts/silences", request_body = NewSilence, responses((status = 201, body = Silence)))]
async fn silence(
    State(alerts): State<Alerts>,
    caller: Caller,
    JsonBody(new): JsonBody<NewSilence>,
) -> Result<(StatusCode, Json<Silence>), Problem> {
    let actor = caller.actor(new.by.as_deref(), new.reason.as_deref())?;
    if let Some(name) = &new.name {
        check_name(&alerts, name).await?;
    }
    Ok((
        StatusCode::CREATED,
        Json(alerts.silences().create(new, &actor).await?),
    ))
}

async fn check_name(alerts: &Alerts, name: &str) -> Result<(), Problem> {
    let rules = alerts.rules().rules;
    let names = || rules.iter().map(|rule| rule.name.as_str());
    // An alert may come from a rule or a kind that only another node has.
    let has_name = |alert: &Alert| alert.name == name;
    if names().any(|known| known == name) || alerts.list().await.alerts.iter().any(has_name) {
        return Ok(());
    }
    let hint = nearest(name, names()).map_or(Hint::None, |name| Hint::Nearest(name.to_owned()));
    Err(Problem::bad_request(format!(
        "no alert has this name; `basic-agent status --coverage` lists them{hint}"
    )))
}

/// Ends a silence.
#[utoipa::path(
    delete, path = "/v1/alerts/silences/{id}", params(("id" = String, Path)),
    request_body = Option<Attribution>, responses((status = 200, body = Silence))
)]
async fn unsilence(
    State(alerts): State<Alerts>,
    Named(id): Named<String>,
    caller: Caller,
    JsonBody(Attribution { by, why }): JsonBody<Attribution>,
) -> Reply<Silence> {
    Ok(Json(
        alerts
            .silences()
            .remove(&id, &caller.actor(by, why)?)
            .await?,
    ))
}

/// Sends a test notification to one of this node's receivers.
#[utoipa::path(
    post, path = "/v1/alerts/receivers/{name}/test", params(("name" = String, Path)),
    responses((status = 200, body = AlertReceiverStatus))
)]
async fn test_receiver(
    State(alerts): State<Alerts>,
    Named(name): Named<String>,
) -> Reply<AlertReceiverStatus> {
    match alerts.test(&name).await {
        None => Err(Problem::new(
            StatusCode::NOT_FOUND,
            "this node has no such [alert_receivers.NAME]",
        )),
        Some(AlertReceiverStatus {
            error: Some(error), ..
        }) => Err(Problem::new(StatusCode::BAD_GATEWAY, error).with_code("receiver-failed")),
        Some(status) => Ok(Json(status)),
    }
}

impl From<SilenceError> for Problem {
    fn from(error: SilenceError) -> Self {
        let status = match error {
            SilenceError::Duration | SilenceError::Node(_) => StatusCode::BAD_REQUEST,
            SilenceError::TooMany => StatusCode::CONFLICT,
            SilenceError::NotFound => StatusCode::NOT_FOUND,
            SilenceError::Records(error) => return error.into(),
        };
        Self::new(status, error.to_string())
    }
}
