//! `/v1/databases/{name}`: the servers of `[databases.NAME]`. Each route does what its namesake in `/v1/database` does.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::{FromRequestParts, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use basic_agent_cluster::stores::databases::{Server, advice_for};
use basic_agent_types::BACKUP_TYPE;
use basic_agent_types::database::{Adopt, DatabaseStatus, SetWriter};
use basic_agent_types::restore::ServerRollback;
use basic_database_types::{Outcome, Plan, Restored, Verification};
use tokio::sync::Semaphore;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::caller::Caller;
use super::database::{self, Admin, Restore, WriterQuery};
use super::extract::{JsonBody, Named, Params};
use super::problem::{Problem, Reply};

/// The server that a request's path names.
struct Further {
    name: String,
    server: Server,
    api: Api,
    caller: Caller,
}

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(list_databases))
        .routes(routes!(database_status))
        .routes(routes!(database_plan))
        .routes(routes!(set_database_writer))
        .routes(routes!(verify_database))
        .routes(routes!(adopt_database))
        .routes(routes!(restore_database))
        .routes(routes!(roll_back_database))
}

/// Returns the status of each further database server, by name.
#[utoipa::path(get, path = "/v1/databases", responses((status = 200, body = BTreeMap<String, DatabaseStatus>)))]
async fn list_databases(State(api): State<Api>) -> Json<BTreeMap<String, DatabaseStatus>> {
    Json(api.0.databases.statuses())
}

/// Returns the status of one further database server on every node.
#[utoipa::path(get, path = "/v1/databases/{name}", params(("name" = String, Path)),
    responses((status = 200, body = DatabaseStatus)))]
async fn database_status(further: Further) -> Json<DatabaseStatus> {
    Json(further.server.status())
}

/// Returns its tables, and what needs attention.
#[utoipa::path(get, path = "/v1/databases/{name}/plan", params(("name" = String, Path)),
    responses((status = 200, body = Plan)))]
async fn database_plan(further: Further) -> Reply<Plan> {
    further.respond(database::plan).await
}

/// Sets its writer, by a vote unless `lose_writes` is given.
#[utoipa::path(put, path = "/v1/databases/{name}/writer", params(("name" = String, Path), WriterQuery),
    request_body = SetWriter, responses((status = 200, body = DatabaseStatus)))]
async fn set_database_writer(
    further: Further,
    Params(query): Params<WriterQuery>,
    JsonBody(request): JsonBody<SetWriter>,
) -> Reply<DatabaseStatus> {
    let server = further.server.clone();
    let changed = further.respond(|admin| database::change_writer(admin, query, request));
    changed.await.map(|_| Json(server.status()))
}

/// Compares its rows on all nodes.
#[utoipa::path(post, path = "/v1/databases/{name}/verify", params(("name" = String, Path)),
    responses((status = 200, body = Verification)))]
async fn verify_database(further: Further) -> Reply<Verification> {
    further.respond(database::verify).await
}

/// Resolves a server whose data differs from the cluster's.
#[utoipa::path(post, path = "/v1/databases/{name}/adopt", params(("name" = String, Path)), request_body = Option<Adopt>,
    responses((status = 200, body = Outcome)))]
async fn adopt_database(further: Further, body: JsonBody<Adopt>) -> Reply<Outcome> {
    further.respond(|admin| database::adopt(admin, body)).await
}

/// Restores its dump from a backup. A truncated one is rejected.
#[utoipa::path(post, path = "/v1/databases/{name}/restore", params(("name" = String, Path), Restore),
    request_body(content_type = BACKUP_TYPE, content = String), responses((status = 200, body = Restored)))]
async fn restore_database(
    further: Further,
    transfers: State<Arc<Semaphore>>,
    query: Params<Restore>,
    body: Body,
) -> Reply<Restored> {
    let restore = |admin| database::restore(admin, transfers, query, body);
    further.respond(restore).await
}

/// Replaces its data with a directory that `restore --at` has replayed on this host.
#[utoipa::path(post, path = "/v1/databases/{name}/rollback", params(("name" = String, Path)), request_body = ServerRollback,
    responses((status = 200, body = Restored)))]
async fn roll_back_database(
    further: Further,
    JsonBody(request): JsonBody<ServerRollback>,
) -> Reply<Restored> {
    let primary = further.server.primary.clone();
    let roll_back = async move |admin: Admin| {
        primary.check_rollback(&request.replay)?;
        let mut restored = Restored::default();
        if !request.dry_run {
            let what = serde_json::json!({ "moment": request.moment });
            admin
                .record("database-restore", request.by, request.why, what)
                .await?;
            restored.saved = Some(primary.roll_back(&request.replay).await?);
        }
        Ok(Json(restored))
    };
    further.respond(roll_back).await
}

impl Further {
    /// Runs an administrator's request, and makes the advice of its failure name this server.
    async fn respond<T, F: Future<Output = Reply<T>>>(
        self,
        handle: impl FnOnce(Admin) -> F,
    ) -> Reply<T> {
        let name = self.name;
        let admin = Admin::new(&self.api, self.caller, self.server.database, Some(&name))?;
        let reply = handle(admin).await;
        reply.map_err(|problem| problem.map_next(|next| advice_for(&name, next)))
    }
}

impl FromRequestParts<Api> for Further {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, Problem> {
        let caller = Caller::from_request_parts(parts, api).await?;
        let Named(name) = Named::<String>::from_request_parts(parts, api).await?;
        let Some(server) = api.0.databases.get(&name).cloned() else {
            let problem = Problem::new(StatusCode::NOT_FOUND, "this node has no such database");
            return Err(problem.with_next(
                "`basic-agent status` lists the servers of [databases.NAME]; leave out the name for that of [database]",
            ));
        };
        Ok(Self {
            name,
            server,
            api: api.clone(),
            caller,
        })
    }
}
