//! Lists the members, or returns one.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use basic_agent_observe::monitor::Monitor;
use basic_agent_types::members::{Member, Members};
use basic_membership::MemberState;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::extract::{Named, Params};
use super::problem::{Problem, Reply};

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct ListQuery {
    /// States, separated by commas.
    state: Option<String>,
}

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(list))
        .routes(routes!(one))
}

/// Lists the members.
#[utoipa::path(get, path = "/v1/members", params(ListQuery), responses((status = 200, body = Members)))]
async fn list(State(monitor): State<Monitor>, Params(query): Params<ListQuery>) -> Reply<Members> {
    let states = states(query.state.as_deref())?;
    let mut list = monitor.members();
    list.members
        .retain(|member| states.is_empty() || states.contains(&member.state.as_str()));
    Ok(Json(list))
}

/// Returns one member.
#[utoipa::path(get, path = "/v1/members/{id}", params(("id" = String, Path)),
    responses((status = 200, body = Member)))]
async fn one(State(monitor): State<Monitor>, Named(id): Named<String>) -> Reply<Member> {
    let mut members = monitor.members().members.into_iter();
    let found = members.find(|member| member.id == id);
    found.map(Json).ok_or_else(|| not_a_member(&id))
}

/// Parses the requested states. An empty list means all.
fn states(names: Option<&str>) -> Result<Vec<&'static str>, Problem> {
    let names = names.unwrap_or_default().split(',').map(str::trim);
    let names = names.filter(|name| !name.is_empty());
    let known = MemberState::ALL.map(MemberState::as_str);
    let state = |name: &str| {
        let found = known.into_iter().find(|state| *state == name);
        found.ok_or_else(|| {
            let name: String = name.chars().take(64).collect();
            let known = known.join(", ");
            Problem::bad_request(format!(
                "unknown member state \"{name}\"; valid states are {known}"
            ))
        })
    };
    names.map(state).collect()
}

fn not_a_member(id: &str) -> Problem {
    let id: String = id.chars().take(64).collect();
    Problem::new(
        StatusCode::NOT_FOUND,
        format!("unknown member \"{id}\"; GET /v1/members lists the members"),
    )
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse;

    use super::*;

    #[test]
    fn the_member_list_is_filtered_by_state_if_one_is_given() {
        assert_eq!(states(None).ok(), Some(Vec::new()));
        assert_eq!(
            states(Some("active, catching-up")).ok(),
            Some(vec!["active", "catching-up"])
        );
        let refused = states(Some("active,activ")).unwrap_err();
        assert_eq!(refused.into_response().status(), StatusCode::BAD_REQUEST);
    }
}
