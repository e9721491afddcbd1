//! Links between clusters.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use basic_agent_delivery::links::{LinkError, Links};
use basic_agent_types::Attribution;
use basic_agent_types::links::{
    LinkAdd, LinkInvitation, LinkInvite, LinkList, LinkPromote, LinkResume, LinkStatus,
    LinkVerification,
};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::caller::Caller;
use crate::extract::{JsonBody, Named, Params};
use crate::problem::{Problem, Reply};

/// Holds a token with a hundred names.
const BODY_MAX: usize = 64 << 10;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct VerifyQuery {
    /// How long to wait, such as `5s`.
    timeout: Option<String>,
}

/// The routes of links.
pub fn routes(links: Arc<Links>) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(invite_link))
        .routes(routes!(list_links, add_link))
        .routes(routes!(show_link, remove_link))
        .routes(routes!(pause_link))
        .routes(routes!(resume_link))
        .routes(routes!(promote_link))
        .routes(routes!(verify_link))
        .with_state(links)
}

/// Creates an invitation for another cluster.
#[utoipa::path(post, path = "/v1/link-invitations", request_body = LinkInvite, responses((status = 200, body = LinkInvitation)))]
async fn invite_link(
    State(links): State<Arc<Links>>,
    caller: Caller,
    JsonBody(body): JsonBody<LinkInvite, BODY_MAX>,
) -> Reply<LinkInvitation> {
    caller.require_verified_admin("inviting a cluster")?;
    let actor = caller.actor(body.by.as_deref(), body.why.as_deref())?;
    Ok(Json(links.invite(&body, &actor).await?))
}

/// Lists the links, with each linked cluster's health and lag.
#[utoipa::path(get, path = "/v1/links", responses((status = 200, body = LinkList)))]
async fn list_links(State(links): State<Arc<Links>>) -> Reply<LinkList> {
    Ok(Json(links.list()?))
}

/// Accepts an invitation.
#[utoipa::path(post, path = "/v1/links", request_body = LinkAdd, responses((status = 200, body = LinkStatus)))]
async fn add_link(
    State(links): State<Arc<Links>>,
    caller: Caller,
    JsonBody(body): JsonBody<LinkAdd, BODY_MAX>,
) -> Reply<LinkStatus> {
    caller.require_verified_admin("adding a link")?;
    let actor = caller.actor(body.by.as_deref(), body.why.as_deref())?;
    // A failed attempt is cleaned up even if the client has gone.
    Ok(Json(
        tokio::spawn(async move { links.add(&body, &actor).await }).await??,
    ))
}

/// Shows one link.
#[utoipa::path(get, path = "/v1/links/{name}", params(("name" = String, Path)), responses((status = 200, body = LinkStatus)))]
async fn show_link(
    State(links): State<Arc<Links>>,
    Named(name): Named<String>,
) -> Reply<LinkStatus> {
    Ok(Json(links.status(&name)?))
}

/// Removes a link and revokes its credential. Returns the remaining links.
#[utoipa::path(delete, path = "/v1/links/{name}", params(("name" = String, Path), Attribution), responses((status = 200, body = LinkList)))]
async fn remove_link(
    State(links): State<Arc<Links>>,
    Named(name): Named<String>,
    Params(Attribution { by, why }): Params<Attribution>,
    caller: Caller,
) -> Reply<LinkList> {
    links.remove(&name, &caller.actor(by, why)?).await?;
    Ok(Json(links.list()?))
}

/// Stops the transfer in both directions.
#[utoipa::path(post, path = "/v1/links/{name}/pause", params(("name" = String, Path)), request_body = Attribution, responses((status = 200, body = LinkStatus)))]
async fn pause_link(
    State(links): State<Arc<Links>>,
    Named(name): Named<String>,
    caller: Caller,
    JsonBody(Attribution { by, why }): JsonBody<Attribution>,
) -> Reply<LinkStatus> {
    Ok(Json(
        links
            .set_paused(&name, true, false, &caller.actor(by, why)?)
            .await?,
    ))
}

/// Resumes the transfer.
#[utoipa::path(post, path = "/v1/links/{name}/resume", params(("name" = String, Path)), request_body = LinkResume, responses((status = 200, body = LinkStatus)))]
async fn resume_link(
    State(links): State<Arc<Links>>,
    Named(name): Named<String>,
    caller: Caller,
    JsonBody(LinkResume { adopt, by, why }): JsonBody<LinkResume>,
) -> Reply<LinkStatus> {
    Ok(Json(
        links
            .set_paused(&name, false, adopt, &caller.actor(by, why)?)
            .await?,
    ))
}

/// Makes this cluster the primary.
#[utoipa::path(post, path = "/v1/links/{name}/promote", params(("name" = String, Path)), request_body = LinkPromote, responses((status = 200, body = LinkStatus)))]
async fn promote_link(
    State(links): State<Arc<Links>>,
    Named(name): Named<String>,
    caller: Caller,
    JsonBody(body): JsonBody<LinkPromote>,
) -> Reply<LinkStatus> {
    let actor = caller.actor(body.by.as_deref(), body.why.as_deref())?;
    Ok(Json(links.promote(&name, &body, &actor).await?))
}

/// Compares the linked data of both clusters.
#[utoipa::path(post, path = "/v1/links/{name}/verify", params(("name" = String, Path), VerifyQuery), responses((status = 200, body = LinkVerification)))]
async fn verify_link(
    State(links): State<Arc<Links>>,
    Named(name): Named<String>,
    Params(query): Params<VerifyQuery>,
) -> Reply<LinkVerification> {
    let limit = crate::verify::limit(query.timeout.as_deref())?;
    Ok(Json(links.verify(&name, limit).await?))
}

impl From<LinkError> for Problem {
    fn from(error: LinkError) -> Self {
        match error {
            LinkError::Record(error) => error.into(),
            LinkError::Invalid(rule) => Self::bad_request(rule),
            LinkError::Refused(cause) => Self::conflict("link-refused", cause),
            LinkError::Unavailable(cause) => Self::conflict("link-unavailable", cause),
            LinkError::NotFound(_) => Self::new(StatusCode::NOT_FOUND, error.to_string())
                .with_next("`basic-agent link status` lists the links"),
        }
    }
}
