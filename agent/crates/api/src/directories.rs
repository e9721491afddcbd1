//! `/v1/directories`: the replicated directories of all nodes.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Json;
use axum::body::{Body, BodyDataStream, Bytes};
use axum::extract::State;
use axum::http::StatusCode;
use basic_agent_cluster::operations::AuditLog;
use basic_agent_cluster::stores::directories::operate::{Command, Operator};
use basic_agent_types::{Attribution, BACKUP_TYPE};
use basic_directories::{Directories, DirectoryReport, FilesRestored, Kept};
use futures_util::StreamExt as _;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::caller::Caller;
use crate::extract::{Named, Params};
use crate::limits::transfer;
use crate::problem::{Problem, Reply};

/// The longest pause within an upload.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone)]
struct Context {
    operator: Arc<Operator>,
    audit: AuditLog,
    transfers: Arc<Semaphore>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct Filter {
    /// Only paths that start with this.
    prefix: Option<String>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct Restore {
    /// Also replace files that were changed or deleted since the backup.
    #[serde(default)]
    overwrite: bool,
    /// How many milliseconds ago the rollback began. Files that were added since then stay.
    #[serde(default)]
    elapsed_ms: u64,
    by: Option<String>,
    why: Option<String>,
}

/// A request body as a blocking reader.
struct Upload {
    body: BodyDataStream,
    runtime: Handle,
    rest: Bytes,
}

/// The routes. All but the status respond with 409 on a node without directories.
pub fn routes(
    operator: Arc<Operator>,
    audit: AuditLog,
    transfers: Arc<Semaphore>,
) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(status))
        .routes(routes!(verify))
        .routes(routes!(repair))
        .routes(routes!(restore))
        .routes(routes!(list_kept))
        .routes(routes!(restore_kept, discard_kept))
        .with_state(Context {
            operator,
            audit,
            transfers,
        })
}

/// Shows the replicated directories of every node.
#[utoipa::path(get, path = "/v1/directories", responses((status = 200, body = DirectoryReport)))]
async fn status(State(context): State<Context>) -> Reply<DirectoryReport> {
    Ok(Json(context.operator.run(&Command::Status).await))
}

/// Reads every file on every node, and compares the nodes.
#[utoipa::path(post, path = "/v1/directories/verify", responses((status = 200, body = DirectoryReport)))]
async fn verify(State(context): State<Context>, caller: Caller) -> Reply<DirectoryReport> {
    caller.require_verified_admin("verifying directories")?;
    let _permit = transfer(&context.transfers)?;
    context.run(Command::Verify).await
}

/// Fetches corrupt and missing files again, and then verifies.
#[utoipa::path(post, path = "/v1/directories/repair", params(Attribution), responses((status = 200, body = DirectoryReport)))]
async fn repair(
    State(context): State<Context>,
    Params(words): Params<Attribution>,
    caller: Caller,
) -> Reply<DirectoryReport> {
    let _permit = transfer(&context.transfers)?;
    context
        .record("directories-repair", &caller, words, json!({}))
        .await?;
    context.run(Command::Repair).await
}

/// Lists the newest versions in `conflicts` or in the `trash`.
#[utoipa::path(get, path = "/v1/directories/kept/{kind}", params(("kind" = String, Path), Filter),
    responses((status = 200, body = DirectoryReport)))]
async fn list_kept(
    State(context): State<Context>,
    Named(kind): Named<Kept>,
    Params(filter): Params<Filter>,
    caller: Caller,
) -> Reply<DirectoryReport> {
    caller.require_verified_admin("listing the app's files")?;
    context
        .run(Command::List(kind, filter.prefix.unwrap_or_default()))
        .await
}

/// Makes a kept version the current one.
#[utoipa::path(post, path = "/v1/directories/kept/{kind}/{id}", params(("kind" = String, Path), ("id" = String, Path), Attribution),
    responses((status = 200, body = DirectoryReport)))]
async fn restore_kept(
    State(context): State<Context>,
    Named((kind, id)): Named<(Kept, String)>,
    Params(words): Params<Attribution>,
    caller: Caller,
) -> Reply<DirectoryReport> {
    let number = parse_id(&id)?;
    let request = json!({ "kind": kind, "id": id });
    context
        .record("directories-put-back", &caller, words, request)
        .await?;
    let report = require_change(context.run(Command::Restore(kind, number)).await?)?;
    // One node has a single version, but any node may be the only one with some files of a mass deletion.
    let is_mass_deletion = report.nodes.iter().map(|node| node.changed).sum::<u64>() > 1;
    let lacking = context.operator.lacking(&report);
    if is_mass_deletion && !lacking.is_empty() {
        let detail = format!(
            "some files were restored, but the trash of {} may have more",
            lacking.join(", ")
        );
        let next = "repeat the command with the same id once every node runs";
        return Err(Problem::new(StatusCode::CONFLICT, detail).with_next(next));
    }
    // This ends the warning about the deletion.
    context
        .operator
        .run(&Command::Discard(kind, Some(number)))
        .await;
    Ok(report)
}

/// Deletes a kept version, or with the id `all` every one of its kind.
#[utoipa::path(delete, path = "/v1/directories/kept/{kind}/{id}", params(("kind" = String, Path), ("id" = String, Path), Attribution),
    responses((status = 200, body = DirectoryReport)))]
async fn discard_kept(
    State(context): State<Context>,
    Named((kind, id)): Named<(Kept, String)>,
    Params(words): Params<Attribution>,
    caller: Caller,
) -> Reply<DirectoryReport> {
    let only = (id != "all").then(|| parse_id(&id)).transpose()?;
    let request = json!({ "kind": kind, "id": id });
    context
        .record("directories-discard", &caller, words, request)
        .await?;
    let report = context.run(Command::Discard(kind, only)).await?;
    if only.is_some() {
        require_change(report)
    } else {
        Ok(report)
    }
}

/// Restores the files attachment of a backup.
#[utoipa::path(post, path = "/v1/directories/restore", params(Restore),
    request_body(content_type = BACKUP_TYPE, content = String), responses((status = 200, body = FilesRestored)))]
async fn restore(
    State(context): State<Context>,
    Params(Restore {
        overwrite,
        elapsed_ms,
        by,
        why,
    }): Params<Restore>,
    caller: Caller,
    body: Body,
) -> Reply<FilesRestored> {
    let received = Instant::now();
    let (directories, permit) = (context.own()?.clone(), transfer(&context.transfers)?);
    let (words, request) = (Attribution { by, why }, json!({ "overwrite": overwrite }));
    context
        .record("directories-restore", &caller, words, request)
        .await?;
    let upload = Upload {
        body: body.into_data_stream(),
        runtime: Handle::current(),
        rest: Bytes::new(),
    };
    let restoring = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        let elapsed = Duration::from_millis(elapsed_ms) + received.elapsed();
        directories.restore_after(elapsed, upload, overwrite)
    });
    restoring.await?.map(Json).map_err(|error| {
        Problem::bad_request(format!("cannot read the backup's files: {error}"))
            .with_code("corrupt-backup")
    })
}

impl Context {
    fn own(&self) -> Result<&Directories, Problem> {
        self.operator.directories().ok_or_else(|| {
            Problem::conflict(
                "not-configured",
                "[app] directories is not set on this node",
            )
            .with_next("set it and restart the agent, or use another node")
        })
    }

    async fn run(&self, command: Command) -> Reply<DirectoryReport> {
        self.own()?;
        Ok(Json(self.operator.run(&command).await))
    }

    /// Authorizes a change, and writes it to the audit log.
    async fn record(
        &self,
        action: &str,
        caller: &Caller,
        words: Attribution,
        request: Value,
    ) -> Result<(), Problem> {
        self.own()?;
        caller.require_verified_admin("changing the app's files")?;
        let actor = caller.actor(words.by, words.why)?;
        Ok(self.audit.note(action, &actor, request).await?)
    }
}

fn parse_id(id: &str) -> Result<u64, Problem> {
    id.parse()
        .map_err(|_| Problem::bad_request("the id of a kept version is a number"))
}

fn require_change(report: Json<DirectoryReport>) -> Reply<DirectoryReport> {
    if report.nodes.iter().any(|node| node.changed > 0) {
        return Ok(report);
    }
    let failed =
        (report.nodes.iter()).find_map(|it| Some(format!("{}: {}", it.node, it.error.as_ref()?)));
    Err(match failed {
        Some(detail) => Problem::new(
            StatusCode::CONFLICT,
            format!("nothing was changed; {detail}"),
        ),
        None => Problem::new(
            StatusCode::NOT_FOUND,
            "no node keeps a version with this id",
        ),
    })
}

impl Read for Upload {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            let next = async { timeout(UPLOAD_TIMEOUT, self.body.next()).await };
            match self.runtime.block_on(next)? {
                Some(chunk) => self.rest = chunk.map_err(io::Error::other)?,
                None => return Ok(0),
            }
        }
        let length = bytes.len().min(self.rest.len());
        bytes[..length].copy_from_slice(&self.rest.split_to(length));
        Ok(length)
    }
}
