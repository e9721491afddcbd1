//! `/v1/database`: the application's database.
//!
//! Rows hold password hashes, so everything but the status is for loopback clients only. Each change
//! is written to the audit record before it starts, without row values.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{FromRequestParts, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::routing::{get, post};
use axum::{Json, Router};
use basic_sql::{
    Code, Conflict, Conflicts, Database, Outcome, Plan, Report, Resolution, Verification,
};
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use tokio::time::timeout;

use super::extract::{Named, Params};
use super::operations::{BODY_MAX, actor, decode, words_of};
use super::problem::Problem;
use super::server::ClientAddress;
use super::{Api, backup, data};

/// How long an upload may stand still.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(60);

type Reply<T> = Result<Json<T>, Problem>;

/// A request by an administrator to an agent with a database.
pub(super) struct Admin {
    api: Api,
    client: ClientAddress,
    pub(super) database: Database,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Writer {
    node: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Page {
    after: Option<String>,
}

#[derive(Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case", deny_unknown_fields)]
enum Resolve {
    Discard {},
    Restore {
        set: Option<BTreeMap<String, Option<String>>>,
    },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SchemaApply {
    from: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Repair {
    dry_run: Option<bool>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Adopt {
    #[serde(default)]
    as_source: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Restore {
    #[serde(default)]
    delete_newer: bool,
    by: Option<String>,
    why: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NoFields {}

pub(super) fn routes() -> Router<Api> {
    Router::new()
        .route("/v1/database", get(status))
        .route("/v1/database/plan", get(plan))
        .route("/v1/database/writer", get(status).put(writer))
        .route("/v1/database/conflicts", get(conflicts))
        .route("/v1/database/conflicts/{id}", get(conflict).post(resolve))
        .route("/v1/database/schema/diff", get(schema_diff))
        .route("/v1/database/schema/apply", post(schema_apply))
        .route("/v1/database/verify", post(verify))
        .route("/v1/database/repair", post(repair))
        .route("/v1/database/adopt", post(adopt))
        .route("/v1/database/uninstall", post(uninstall))
        .route("/v1/database/restore", post(restore))
}

pub(super) fn report(api: &Api) -> Report {
    api.database().map(Database::report).unwrap_or_default()
}

async fn status(State(api): State<Api>) -> Json<Report> {
    Json(report(&api))
}

async fn plan(admin: Admin) -> Reply<Plan> {
    Ok(Json(admin.database.plan().await?))
}

async fn writer(admin: Admin, body: Body) -> Reply<Report> {
    let Writer { node } = admin.audited("database-writer", body).await?;
    admin.database.set_writer(&node).await?;
    Ok(Json(admin.database.report()))
}

async fn conflicts(admin: Admin, Params(page): Params<Page>) -> Reply<Conflicts> {
    Ok(Json(
        admin
            .database
            .conflicts(page.after.unwrap_or_default())
            .await?,
    ))
}

async fn conflict(admin: Admin, Named(id): Named<String>) -> Reply<Conflict> {
    Ok(Json(admin.database.conflict(id).await?))
}

async fn resolve(admin: Admin, Named(id): Named<String>, body: Body) -> Reply<Outcome> {
    let resolution = match admin.audited("database-resolve", body).await? {
        Resolve::Discard {} => Resolution::Discard,
        Resolve::Restore { set } => Resolution::Restore(set.unwrap_or_default()),
    };
    Ok(Json(admin.database.resolve(id, resolution).await?))
}

async fn schema_diff(admin: Admin) -> Json<Verification> {
    Json(admin.database.schema_diff().await)
}

async fn schema_apply(admin: Admin, body: Body) -> Reply<Outcome> {
    let SchemaApply { from } = admin.audited("database-schema-apply", body).await?;
    Ok(Json(admin.database.schema_apply(&from).await?))
}

async fn verify(admin: Admin) -> Json<Verification> {
    Json(admin.database.verify().await)
}

async fn repair(admin: Admin, Params(query): Params<Repair>, body: Body) -> Reply<Outcome> {
    let apply = query.dry_run == Some(false);
    if apply {
        let NoFields {} = admin.audited("database-repair", body).await?;
    }
    Ok(Json(admin.database.repair(apply).await?))
}

async fn adopt(admin: Admin, body: Body) -> Reply<Outcome> {
    let Adopt { as_source } = admin.audited("database-adopt", body).await?;
    Ok(Json(admin.database.adopt(as_source).await?))
}

async fn uninstall(admin: Admin, body: Body) -> Reply<Outcome> {
    let NoFields {} = admin.audited("database-uninstall", body).await?;
    Ok(Json(admin.database.uninstall().await?))
}

/// The body is the attachment of a backup. One that breaks off lacks its end marker and is refused.
async fn restore(admin: Admin, Params(query): Params<Restore>, body: Body) -> Reply<Outcome> {
    let _permit = backup::transfer(&admin.api.transfers)?;
    admin
        .record(
            "database-restore",
            query.by,
            query.why,
            json!({ "delete_newer": query.delete_newer }),
        )
        .await?;
    let chunks = stream::unfold(body.into_data_stream(), |mut body| async {
        Some((
            timeout(UPLOAD_TIMEOUT, body.next()).await.ok()??.ok()?,
            body,
        ))
    });
    Ok(Json(
        admin.database.restore(chunks, query.delete_newer).await?,
    ))
}

impl Admin {
    pub(super) fn new(api: &Api, client: ClientAddress) -> Result<Self, Problem> {
        let Some(database) = api.database().cloned() else {
            let problem = Problem::new(
                StatusCode::CONFLICT,
                "no database is configured on this node",
            );
            return Err(problem
                .with_code("not-configured")
                .with_next("set [database] url and restart the agent"));
        };
        if !client.0.ip().to_canonical().is_loopback() {
            let problem = Problem::new(
                StatusCode::FORBIDDEN,
                "database rows and commands are for loopback clients only",
            );
            return Err(problem
                .with_code("forbidden")
                .with_next("run the command on the agent's host, against 127.0.0.1"));
        }
        Ok(Self {
            api: api.clone(),
            client,
            database,
        })
    }

    /// Decodes a request, which may also have `by` and `why`, and records it.
    async fn audited<T: DeserializeOwned>(&self, action: &str, body: Body) -> Result<T, Problem> {
        let bytes = data::collect(body, BODY_MAX).await?;
        let mut fields: Map<_, _> = if bytes.is_empty() {
            Map::new()
        } else {
            decode(&bytes)?
        };
        let [by, why] = ["by", "why"].map(|name| Some(fields.remove(name)?.as_str()?.to_owned()));
        let request = decode(json!(fields).to_string().as_bytes())?;
        fields.remove("set");
        self.record(action, by, why, fields.into()).await?;
        Ok(request)
    }

    async fn record(
        &self,
        action: &str,
        by: Option<String>,
        why: Option<String>,
        request: Value,
    ) -> Result<(), Problem> {
        let actor = actor(&words_of(why, by), self.client)?;
        self.api
            .operations
            .audit()
            .note(action, &actor, request)
            .await
            .map_err(data::record_failed)
    }
}

impl FromRequestParts<Api> for Admin {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, Problem> {
        let client = parts
            .extensions
            .get()
            .ok_or_else(|| Problem::bad_request("the client is unknown"))?;
        Self::new(api, *client)
    }
}

impl From<basic_sql::Error> for Problem {
    fn from(error: basic_sql::Error) -> Self {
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
