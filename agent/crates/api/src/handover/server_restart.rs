//! Restarts a database server on all nodes, so that the writer's settings take effect without an outage.
//!
//! The standbys go first, so settings with which a server does not start stop nothing. The writer then lends its role to one of
//! them, restarts its own server, and takes the role back.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use basic_agent_types::database::{RestartServer, ServerRestarted};
use basic_agent_types::jobs::refuse_slot_loss;
use basic_database_types::{Code, Consent, Error, Primary as _};
use serde_json::json;
use tokio::time::{Instant, sleep};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Parts;
use crate::caller::Caller;
use crate::extract::JsonBody;
use crate::problem::Reply;

/// How long a node may take, after its server has restarted, until it could have the role.
const CANDIDACY_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn routes() -> OpenApiRouter<Parts> {
    OpenApiRouter::new().routes(routes!(restart_server))
}

/// Restarts a database server that the agent runs. On that server's writer it does so on all nodes, one at a time.
#[utoipa::path(post, path = "/v1/database/restart", request_body = RestartServer,
    responses((status = 200, body = ServerRestarted)))]
async fn restart_server(
    State(parts): State<Parts>,
    caller: Caller,
    JsonBody(request): JsonBody<RestartServer>,
) -> Reply<ServerRestarted> {
    caller.require_verified_admin("a restart of the database server")?;
    let actor = caller.actor(request.by, request.why)?;
    let details = json!({ "name": request.name });
    parts
        .audit
        .note("database-restart", &actor, details)
        .await?;
    // A client that goes away must not leave the role on another node.
    let restarting = tokio::spawn(async move { restart(&parts, request.name.as_deref()).await });
    let outcome = restarting.await;
    let nodes = outcome.map_err(|error| Error::new(Code::Other, error.to_string()))??;
    Ok(Json(ServerRestarted { nodes }))
}

async fn restart(parts: &Parts, name: Option<&str>) -> Result<Vec<String>, Error> {
    let own = parts.writer.node().to_owned();
    let server = parts.writer.databases().server(name)?;
    if !server.is_open_writer() {
        return server.restart_server().await.map(|()| vec![own]);
    }
    let has_successor = !server.successors().is_empty();
    if has_successor {
        refuse_slot_loss(&parts.writer.logical_slots())?;
    }
    if let Some(hosts) = &parts.hosts {
        let flushed = hosts.mirror.flush(None).await;
        flushed.map_err(|error| Error::new(Code::Redundancy, error.to_string()))?;
    }
    let mut nodes = parts.writer.databases().restart_on_others(name).await?;
    if has_successor && server.is_open_writer() {
        move_role(parts, name, None).await?;
    }
    server.restart_server().await?;
    if server.report().writer.as_ref() != Some(&own) {
        move_role(parts, name, Some(&own)).await?;
    }
    nodes.push(own);
    Ok(nodes)
}

/// Moves the server's role by a vote, to `wanted` or to the best standby.
async fn move_role(parts: &Parts, name: Option<&str>, wanted: Option<&str>) -> Result<(), Error> {
    let server = parts.writer.databases().server(name)?;
    let choose = || {
        if name.is_none() {
            return parts.writer.successor(wanted);
        }
        let mut able = server.successors().into_iter();
        let chosen = able.find(|node| wanted.is_none_or(|wanted| wanted == node));
        chosen.ok_or_else(|| Error::new(Code::Redundancy, "no standby can take the server's role"))
    };
    let deadline = Instant::now() + CANDIDACY_MAX;
    while choose().is_err() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    let node = choose()?;
    if name.is_some() {
        return server.change_writer(&node, Consent::Vote).await;
    }
    let previous = server.report().writer;
    parts.move_writer(previous, node).await.map(drop)
}
