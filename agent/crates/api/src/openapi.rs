//! `GET /openapi.json`: the handlers' annotations, plus what all operations share.

use axum::Router;
use axum::body::Bytes;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use basic_agent_types::problem::{MEDIA_TYPE, ProblemDetails};
use serde_json::{Value, json};
use utoipa::OpenApi;
use utoipa_axum::router::OpenApiRouter;

#[derive(OpenApi)]
#[openapi(
    info(title = "Basic Agent", description = "The HTTP API of one agent."),
    components(schemas(ProblemDetails))
)]
struct Base;

/// Adds the route that describes the others.
pub(super) fn documented(routes: OpenApiRouter) -> Router {
    let (router, document) = OpenApiRouter::with_openapi(Base::openapi())
        .merge(routes)
        .split_for_parts();
    let text = Bytes::from(complete(json!(document)).to_string());
    router.route(
        "/openapi.json",
        get(([(CONTENT_TYPE, "application/json")], text)),
    )
}

fn complete(mut document: Value) -> Value {
    document["components"]["responses"]["Problem"] = json!({
        "description": "An error (RFC 9457).",
        "content": { MEDIA_TYPE: { "schema": { "$ref": "#/components/schemas/ProblemDetails" } } },
    });
    document["components"]["securitySchemes"]["token"] =
        json!({ "type": "http", "scheme": "bearer" });
    for (path, item) in members(&mut document["paths"]) {
        let words: Vec<_> = path
            .split(|c: char| !c.is_alphanumeric())
            .filter(|word| !["", "v1"].contains(word))
            .collect();
        for (method, operation) in members(item).filter(|(_, member)| member.is_object()) {
            // Handler names are not unique, and may change.
            operation["operationId"] = json!(format!("{method}_{}", words.join("_")));
            operation["tags"] = json!([words.first().unwrap_or(&"dashboard")]);
            crate::access::policy::describe(method, path, operation);
            for (_, response) in members(&mut operation["responses"]) {
                if response["description"].as_str().is_none_or(str::is_empty) {
                    response["description"] = json!("Success.");
                }
            }
            operation["responses"]["default"] = json!({ "$ref": "#/components/responses/Problem" });
        }
    }
    document
}

fn members(object: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    object.as_object_mut().into_iter().flatten()
}
