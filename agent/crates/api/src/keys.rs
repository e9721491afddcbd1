//! Lists, rotates and retires cluster keys.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use basic_agent_cluster::keys::{Keys, RetireError, RotateError, Way};
use basic_agent_types::keys::{
    InstalledKey, KeyHolder, KeyRetirement, KeyRing, KeyRotation, RetiredKey,
};
use basic_agent_types::{Attribution, rfc3339_of_ms};
use basic_membership::{Cluster, KeyId, NodeId};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::caller::Caller;
use super::extract::{JsonBody, Named, Params};
use super::operations::DecisionQuery;
use super::problem::Problem;

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(list))
        .routes(routes!(rotate))
        .routes(routes!(retire))
}

/// Lists the key ids and the members that have them.
#[utoipa::path(get, path = "/v1/keys", responses((status = 200, body = KeyRing)))]
async fn list(State(keys): State<Keys>, State(cluster): State<Cluster>) -> Json<KeyRing> {
    let ring = keys.ring();
    let in_use = ring.in_use().id;
    let installed = ring.installed().map(|key| InstalledKey {
        id: key.id.to_string(),
        created: (key.created_ms > 0).then(|| rfc3339_of_ms(key.created_ms)),
        in_use: key.id == in_use,
    });
    let retired = ring.retired().iter().map(|(id, at_ms)| RetiredKey {
        id: id.to_string(),
        at: rfc3339_of_ms(*at_ms),
    });
    let members = keys.members().into_iter().map(|member| KeyHolder {
        id: member.id.to_string(),
        state: member.state.as_str().into(),
        live: member.live,
        in_use: member.keys.first().map(KeyId::to_string),
        installed: member.keys.iter().map(KeyId::to_string).collect(),
    });
    Json(KeyRing {
        own_id: cluster.identity().id.to_string(),
        in_use: in_use.to_string(),
        newest: ring.newest().id.to_string(),
        keys: installed.collect(),
        retired: retired.collect(),
        members: members.collect(),
    })
}

/// Starts a rotation to a new key.
#[utoipa::path(post, path = "/v1/keys/rotate", request_body = Option<Attribution>,
    responses((status = 202, body = KeyRotation)))]
async fn rotate(
    State(keys): State<Keys>,
    caller: Caller,
    JsonBody(Attribution { by, why }): JsonBody<Attribution>,
) -> Result<Response, Problem> {
    let actor = caller.actor(by, why)?;
    let rotation = keys.rotate(&actor).await.map_err(not_rotated)?;
    let body = KeyRotation {
        id: rotation.id.to_string(),
        previous: rotation.previous.to_string(),
    };
    Ok((StatusCode::ACCEPTED, Json(body)).into_response())
}

/// Stops accepting a key on all nodes.
#[utoipa::path(post, path = "/v1/keys/{id}/retire", params(("id" = String, Path), DecisionQuery),
    request_body = Option<Attribution>, responses((status = 200, body = KeyRetirement)))]
async fn retire(
    State(keys): State<Keys>,
    Named(id): Named<String>,
    Params(query): Params<DecisionQuery>,
    caller: Caller,
    JsonBody(Attribution { by, why }): JsonBody<Attribution>,
) -> Result<Response, Problem> {
    let id: KeyId = id
        .parse()
        .map_err(|error: basic_membership::KeyIdError| Problem::bad_request(error.to_string()))?;
    let actor = caller.actor(by, why)?;
    let retired = keys.retire(id, query.force, &actor).await;
    retired.map_err(not_retired)?;
    Ok(Json(KeyRetirement {
        id: id.to_string(),
        retired: true,
    })
    .into_response())
}

fn not_rotated(error: RotateError) -> Problem {
    let next = match error {
        RotateError::UnderWay {
            ref waiting, way, ..
        } => next_step(waiting, way),
        RotateError::Full { .. } => {
            "`basic-agent keys list`, then `basic-agent keys retire ID`".to_owned()
        }
        RotateError::Record(error) => return error.into(),
        RotateError::Secret(_) | RotateError::Random(_) => return Problem::internal(&error),
    };
    Problem::conflict("rotation-blocked", error.to_string()).with_next(next)
}

fn not_retired(error: RetireError) -> Problem {
    let detail = error.to_string();
    match error {
        RetireError::Unknown { .. } => {
            Problem::new(StatusCode::NOT_FOUND, detail).with_next("`basic-agent keys list`")
        }
        RetireError::InUse { .. } => {
            Problem::conflict("key-in-use", detail).with_next("`basic-agent keys rotate`")
        }
        RetireError::Needed { members, way, .. } => {
            Problem::conflict("key-needed", detail).with_next(next_step(&members, way))
        }
        RetireError::Away { .. } => Problem::conflict("members-away", detail).with_next(
            "start them so that they install the newer key, or retire it with --force and run `basic-agent join` on them with a new token",
        ),
        RetireError::Record(error) => error.into(),
    }
}

/// The suggested next step for members that lack a key: which nodes, and which command.
fn next_step(members: &[NodeId], way: Way) -> String {
    let names: Vec<&str> = members.iter().map(NodeId::as_str).collect();
    let names = names.join(", ");
    match way {
        Way::Recorded => format!(
            "the key reaches {names} automatically; if it does not, check `basic-agent status` and the agent's log on {names}, or use `basic-agent remove` for a node that will not be repaired"
        ),
        Way::ByHand => format!(
            "this node got the key from its configuration or a token, so it is not sent to {names} automatically: run `basic-agent token` here, then `basic-agent join` with that token on {names}"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_rotation_names_the_member_and_the_remedy() {
        let way = |way| {
            let waiting = vec!["n3".parse().unwrap()];
            let problem = not_rotated(RotateError::UnderWay {
                id: "00000001".parse().unwrap(),
                waiting,
                way,
            });
            format!("{problem:?}")
        };
        let recorded = way(Way::Recorded);
        assert!(recorded.contains("log on n3"), "{recorded}");
        let by_hand = way(Way::ByHand);
        assert!(by_hand.contains("with that token on n3"), "{by_hand}");
    }
}
