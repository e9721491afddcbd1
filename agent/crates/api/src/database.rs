//! `/v1/database`: the application's database.
//!
//! Rows hold password hashes, so everything but the status needs an admin token or a loopback client. Each change
//! is written to the audit record before it starts, without row values.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::{FromRequestParts, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use basic_agent_cluster::operations::AuditLog;
use basic_agent_observe::monitor::Monitor;
use basic_agent_types::database::{
    Adopt, ApplySchema, Clashes, ConflictResolution, DatabaseStatus, ResolveConflict, SetWriter,
};
use basic_agent_types::jobs::refuse_slot_loss;
use basic_agent_types::{Attribution, BACKUP_TYPE};
use basic_database_types::{Code, Consent, Failover, Outcome, Override, Plan, Verification};
use basic_rows::{Conflict, Conflicts, Database, LostValues, Resolution};
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::caller::Caller;
use super::extract::{JsonBody, Named, Params};
use super::limits::transfer;
use super::problem::{Problem, Reply};

/// The idle timeout of an upload.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(60);

/// A request by an administrator to an agent with a database.
pub(super) struct Admin {
    audit: AuditLog,
    caller: Caller,
    pub(super) database: Database,
    /// The name of a further server.
    name: Option<String>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct Page {
    /// The `next` of the previous page.
    after: Option<String>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct Repair {
    dry_run: Option<bool>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct Restore {
    #[serde(default)]
    delete_newer: bool,
    /// Restore the whole database. One that has rows is refused, or with `delete_newer` saved and replaced.
    #[serde(default)]
    all: bool,
    by: Option<String>,
    why: Option<String>,
}

/// The parameters of each route that changes a writer.
#[derive(Clone, Copy, Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct WriterQuery {
    /// Override the voters if they cannot agree, which may discard acknowledged writes.
    #[serde(default)]
    lose_writes: bool,
}

impl WriterQuery {
    #[expect(clippy::disallowed_methods, reason = "the request is an operator's")]
    pub(super) fn consent(self) -> Consent {
        if self.lose_writes {
            Consent::Override(Override::by_operator())
        } else {
            Consent::Vote
        }
    }

    /// Refuses to move the role from `writer` to another `node` at the cost of these slots, unless writes may be lost too.
    pub(super) fn check_slots(
        self,
        slots: &[String],
        writer: Option<&str>,
        node: &str,
    ) -> Result<(), basic_database_types::Error> {
        if self.lose_writes || writer == Some(node) {
            return Ok(());
        }
        refuse_slot_loss(slots)
    }

    /// The request, for the audit record.
    pub(super) fn audited(self, node: &str) -> Value {
        let mut request = json!({ "node": node });
        if self.lose_writes {
            request["lose_writes"] = true.into();
        }
        request
    }

    /// Explains a change that only an override could have made.
    pub(super) fn problem(
        self,
        error: basic_database_types::Error,
        failover: &Failover,
    ) -> Problem {
        let is_blocked = !failover.fenced || !failover.waiting_for.is_empty();
        if self.lose_writes || error.code != Code::NoWriter || !is_blocked {
            return error.into();
        }
        let detail = format!(
            "the writer was not changed, because that may lose acknowledged writes: {error}"
        );
        Problem::conflict("may-lose-writes", detail).with_next(
            "restore the other nodes with their data, or the network. Only if that data is gone for good and the old writer is stopped, give up its writes with --lose-writes (?lose_writes=true in the API)",
        )
    }
}

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(status))
        .routes(routes!(plan))
        .routes(routes!(writer, set_writer))
        .routes(routes!(conflicts))
        .routes(routes!(conflict, resolve))
        .routes(routes!(clashes))
        .routes(routes!(overwritten, clear_overwritten))
        .routes(routes!(schema_diff))
        .routes(routes!(schema_apply))
        .routes(routes!(verify))
        .routes(routes!(repair))
        .routes(routes!(adopt))
        .routes(routes!(uninstall))
        .routes(routes!(restore))
}

/// Returns the status of every node's database.
#[utoipa::path(get, path = "/v1/database", responses((status = 200, body = DatabaseStatus)))]
async fn status(State(monitor): State<Monitor>) -> Json<DatabaseStatus> {
    Json(monitor.database_status())
}

/// Returns the status, which names the preferred writer.
#[utoipa::path(get, path = "/v1/database/writer", responses((status = 200, body = DatabaseStatus)))]
async fn writer(State(monitor): State<Monitor>) -> Json<DatabaseStatus> {
    Json(monitor.database_status())
}

/// Returns the grants that the agent needs and the SQL that it installs.
#[utoipa::path(get, path = "/v1/database/plan", responses((status = 200, body = Plan)))]
pub(super) async fn plan(admin: Admin) -> Reply<Plan> {
    Ok(Json(admin.database.plan().await?))
}

/// Sets the writer, by a vote unless `lose_writes` is given.
#[utoipa::path(put, path = "/v1/database/writer", params(WriterQuery), request_body = SetWriter,
    responses((status = 200, body = DatabaseStatus)))]
async fn set_writer(
    admin: Admin,
    State(api): State<Api>,
    Params(query): Params<WriterQuery>,
    JsonBody(request): JsonBody<SetWriter>,
) -> Reply<DatabaseStatus> {
    let is_own = request.node == api.cluster.identity().id.as_str();
    // The further servers follow this one's writer.
    let writer = admin.database.report().writer;
    query.check_slots(
        &api.0.databases.logical_slots(),
        writer.as_deref(),
        &request.node,
    )?;
    let node = request.node.clone();
    let status = change_writer(admin, query, request).await?;
    if let Some(redis) = api.0.redis.store().filter(|_| is_own) {
        redis.follow_override(query.consent());
    }
    let databases = &api.0.databases;
    databases.follow_override(&node, query.consent()).await?;
    Ok(status)
}

pub(super) async fn change_writer(
    admin: Admin,
    query: WriterQuery,
    request: SetWriter,
) -> Reply<DatabaseStatus> {
    let writer = admin.database.report().writer;
    query.check_slots(
        &admin.database.logical_slots(),
        writer.as_deref(),
        &request.node,
    )?;
    admin
        .record(
            "database-writer",
            request.by,
            request.why,
            query.audited(&request.node),
        )
        .await?;
    let changed = admin.database.change_writer(&request.node, query.consent());
    (changed.await).map_err(|error| query.problem(error, &admin.database.failover()))?;
    Ok(Json(DatabaseStatus::new(
        admin.database.report(),
        admin.database.failover(),
    )))
}

/// Lists the withheld rows.
#[utoipa::path(get, path = "/v1/database/conflicts", params(Page), responses((status = 200, body = Conflicts)))]
async fn conflicts(admin: Admin, Params(page): Params<Page>) -> Reply<Conflicts> {
    let after = page.after.unwrap_or_default();
    Ok(Json(admin.database.conflicts(after).await?))
}

/// Returns a withheld row.
#[utoipa::path(get, path = "/v1/database/conflicts/{id}", params(("id" = String, Path)),
    responses((status = 200, body = Conflict)))]
async fn conflict(admin: Admin, Named(id): Named<String>) -> Reply<Conflict> {
    Ok(Json(admin.database.conflict(id).await?))
}

/// Lists the rows and columns with which a withheld row clashes.
#[utoipa::path(get, path = "/v1/database/conflicts/{id}/clashes", params(("id" = String, Path)),
    responses((status = 200, body = Clashes)))]
async fn clashes(admin: Admin, Named(id): Named<String>) -> Reply<Clashes> {
    let mut clashes = Clashes::default();
    clashes.items = admin.database.clashes(id).await?;
    Ok(Json(clashes))
}

/// Discards or restores a withheld row.
#[utoipa::path(post, path = "/v1/database/conflicts/{id}", params(("id" = String, Path)),
    request_body = ResolveConflict, responses((status = 200, body = Outcome)))]
async fn resolve(
    admin: Admin,
    Named(id): Named<String>,
    JsonBody(request): JsonBody<ResolveConflict>,
) -> Reply<Outcome> {
    let resolution = match (request.action, request.set) {
        (ConflictResolution::Restore, set) => Resolution::Restore(set.unwrap_or_default()),
        (ConflictResolution::Discard, None) => Resolution::Discard,
        _ => return Err(Problem::bad_request("discard does not accept \"set\"")),
    };
    admin
        .record(
            "database-resolve",
            request.by,
            request.why,
            json!({ "action": request.action }),
        )
        .await?;
    Ok(Json(admin.database.resolve(id, resolution).await?))
}

/// Lists the values that merges on any node have discarded.
#[utoipa::path(get, path = "/v1/database/overwritten", responses((status = 200, body = LostValues)))]
async fn overwritten(admin: Admin) -> Reply<LostValues> {
    Ok(Json(admin.database.overwritten(false).await))
}

/// Deletes those values on every node, and returns them.
#[utoipa::path(post, path = "/v1/database/overwritten", request_body = Option<Attribution>,
    responses((status = 200, body = LostValues)))]
async fn clear_overwritten(
    admin: Admin,
    JsonBody(request): JsonBody<Attribution>,
) -> Reply<LostValues> {
    admin
        .record(
            "database-clear-overwritten",
            request.by,
            request.why,
            json!({}),
        )
        .await?;
    Ok(Json(admin.database.overwritten(true).await))
}

/// Compares the nodes' schemas.
#[utoipa::path(get, path = "/v1/database/schema/diff", responses((status = 200, body = Verification)))]
async fn schema_diff(admin: Admin) -> Reply<Verification> {
    Ok(Json(admin.database.schema_diff().await))
}

/// Rebuilds the changed tables on all nodes but one.
#[utoipa::path(post, path = "/v1/database/schema/apply", request_body = ApplySchema,
    responses((status = 200, body = Outcome)))]
async fn schema_apply(admin: Admin, JsonBody(request): JsonBody<ApplySchema>) -> Reply<Outcome> {
    let nodes = admin.database.report().nodes;
    if nodes.iter().all(|known| known.node != request.from) {
        let problem = Problem::new(StatusCode::NOT_FOUND, "the source node is not a member");
        return Err(problem.with_next("`basic-agent database status` lists the nodes"));
    }
    admin
        .record(
            "database-schema-apply",
            request.by,
            request.why,
            json!({ "from": request.from }),
        )
        .await?;
    Ok(Json(admin.database.schema_apply(&request.from).await?))
}

/// Compares the rows of all nodes.
#[utoipa::path(post, path = "/v1/database/verify", responses((status = 200, body = Verification)))]
pub(super) async fn verify(admin: Admin) -> Reply<Verification> {
    Ok(Json(admin.database.verify().await))
}

/// Lists the tables that differ from the replicated state, or rebuilds them with `dry_run=false`.
#[utoipa::path(post, path = "/v1/database/repair", params(Repair), request_body = Option<Attribution>,
    responses((status = 200, body = Outcome)))]
async fn repair(
    admin: Admin,
    Params(query): Params<Repair>,
    JsonBody(request): JsonBody<Attribution>,
) -> Reply<Outcome> {
    let apply = query.dry_run == Some(false);
    if apply {
        admin
            .record("database-repair", request.by, request.why, json!({}))
            .await?;
    }
    Ok(Json(admin.database.repair(apply).await?))
}

/// Resolves a database whose rows differ from the cluster's.
#[utoipa::path(post, path = "/v1/database/adopt", request_body = Option<Adopt>,
    responses((status = 200, body = Outcome)))]
pub(super) async fn adopt(admin: Admin, JsonBody(request): JsonBody<Adopt>) -> Reply<Outcome> {
    if !request.as_source && admin.database.report().nodes.len() == 1 {
        let problem = Problem::conflict("last-member", "there is no other node to copy from");
        return Err(problem.with_next("join a cluster first, or use --as-source"));
    }
    admin
        .record(
            "database-adopt",
            request.by,
            request.why,
            json!({ "as_source": request.as_source }),
        )
        .await?;
    Ok(Json(admin.database.adopt(request.as_source).await?))
}

/// Removes replication from this node's database.
#[utoipa::path(post, path = "/v1/database/uninstall", request_body = Option<Attribution>,
    responses((status = 200, body = Outcome)))]
async fn uninstall(admin: Admin, JsonBody(request): JsonBody<Attribution>) -> Reply<Outcome> {
    admin
        .record("database-uninstall", request.by, request.why, json!({}))
        .await?;
    Ok(Json(admin.database.uninstall().await?))
}

/// Restores the database attachment of a backup. A truncated one is rejected.
#[utoipa::path(post, path = "/v1/database/restore", params(Restore),
    request_body(content_type = BACKUP_TYPE, content = String), responses((status = 200, body = basic_database_types::Restored)))]
pub(super) async fn restore(
    admin: Admin,
    State(transfers): State<Arc<Semaphore>>,
    Params(query): Params<Restore>,
    body: Body,
) -> Reply<basic_database_types::Restored> {
    let _permit = transfer(&transfers)?;
    admin
        .record(
            "database-restore",
            query.by,
            query.why,
            json!({ "delete_newer": query.delete_newer, "all": query.all }),
        )
        .await?;
    let chunks = stream::unfold(body.into_data_stream(), |mut body| async {
        Some((
            timeout(UPLOAD_TIMEOUT, body.next()).await.ok()??.ok()?,
            body,
        ))
    });
    let mode = match (query.all, query.delete_newer) {
        (true, force) => basic_database_types::Restore::All { force },
        (false, delete_newer) => basic_database_types::Restore::RollBack { delete_newer },
    };
    Ok(Json(admin.database.restore_as(chunks, mode).await?))
}

impl FromRequestParts<Api> for Admin {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, Problem> {
        let caller = Caller::from_request_parts(parts, api).await?;
        let Some(database) = api.database().cloned() else {
            let problem = Problem::new(
                StatusCode::CONFLICT,
                "no database is configured on this node",
            );
            return Err(problem
                .with_code("not-configured")
                .with_next("set [database] url and restart the agent"));
        };
        Self::new(api, caller, database, None)
    }
}

impl Admin {
    pub(super) fn new(
        api: &Api,
        caller: Caller,
        database: Database,
        name: Option<&str>,
    ) -> Result<Self, Problem> {
        caller.require_verified_admin("access to database rows and commands")?;
        Ok(Self {
            audit: api.operations.audit().clone(),
            caller,
            database,
            name: name.map(str::to_owned),
        })
    }

    pub(super) async fn record(
        &self,
        action: &str,
        by: Option<String>,
        why: Option<String>,
        mut request: Value,
    ) -> Result<(), Problem> {
        if let Some(name) = &self.name {
            request["database"] = json!(name);
        }
        let actor = self.caller.actor(by, why)?;
        Ok(self.audit.note(action, &actor, request).await?)
    }
}

impl From<basic_database_types::Error> for Problem {
    fn from(error: basic_database_types::Error) -> Self {
        let status = match error.code {
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::Busy | Code::Connection | Code::Peer | Code::NoWriter => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            _ => StatusCode::CONFLICT,
        };
        Self::new(status, error.message)
            .with_code(error.code)
            .with_next(error.next)
    }
}
