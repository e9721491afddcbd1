//! Stand-ins for the services around Basic Server: one process, with each service under `/NAME`.
//!
//! Each keeps its rows in memory and applies a task id once. `GET /` shows what they have.

use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::io::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use basic_tests::harness::layout::NodeLayout;
use basic_tests::harness::process::spawn_detached;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::Mutex;

use crate::failure::Failure;

const SERVICES: [(&str, &str); 8] = [
    ("unified-auth", "auth/sync/user"),
    ("user-service", "users/sync"),
    ("ai-service", "ai/sync/user"),
    ("ai-service-2", "ai/sync/user"),
    ("resume-service", "resume/sync/user"),
    ("company-service", "company/sync/user"),
    ("job-service", "job/sync/user"),
    ("basic-server", "auth/sync/user"),
];

/// All services, and the name of the one that a route belongs to.
type Shared = State<(Arc<Mutex<BTreeMap<&'static str, Service>>>, &'static str)>;

#[derive(Default, Serialize)]
struct Service {
    /// By `entity/id`.
    rows: BTreeMap<String, Value>,
    /// The number of tasks applied, by event type.
    applied: BTreeMap<String, u64>,
    discarded: u64,
    #[serde(skip)]
    seen: HashSet<String>,
    #[serde(skip)]
    versions: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Task {
    task_id: String,
    event_type: String,
    version: Option<String>,
    data: Value,
}

#[derive(Deserialize)]
struct Batch {
    tasks: Vec<Task>,
}

#[derive(Deserialize)]
struct UserQuery {
    user_id: String,
}

/// The stand-ins take the last of the first node's ports.
pub(crate) fn address(first: &NodeLayout) -> SocketAddr {
    SocketAddr::new(first.peer().ip(), first.peer().port() + 9)
}

/// Starts the stand-ins, and gives every node a sink for each.
pub(crate) fn start(cluster: &mut crate::state::State) -> Result<(), Failure> {
    let (first, mut processes) = cluster.node(1)?;
    let address = address(&first);
    std::net::TcpListener::bind(address).with_context(|| format!("the services need {address}"))?;
    for node in cluster.layout.iter() {
        let mut file = File::options().append(true).open(node.config_file())?;
        for (name, _) in SERVICES {
            writeln!(file, "\n[sinks.{name}]\nurl = \"http://{address}/{name}\"")?;
        }
    }
    let mut command = std::process::Command::new(std::env::current_exe()?);
    command.args(["services", &address.to_string()]);
    processes.services = Some(spawn_detached(
        &mut command,
        &cluster.layout.directory().join("services.log"),
    )?);
    cluster.set_processes(&first, processes);
    cluster.save()
}

pub(crate) async fn serve(address: SocketAddr) -> Result<(), Failure> {
    let services = Arc::new(Mutex::new(
        SERVICES.map(|(name, _)| (name, Service::default())).into(),
    ));
    let mut router = Router::new()
        .route(
            "/health",
            get(async || Json(json!({ "status": "healthy" }))),
        )
        .route(
            "/",
            get(async |State((all, _)): Shared| Json(json!(*all.lock().await))),
        );
    for (name, path) in SERVICES {
        let service = Router::new()
            .route(
                &format!("/{path}"),
                post(|shared, Json(task)| apply(shared, vec![task])),
            )
            .route(
                &format!("/{path}/batch"),
                post(|shared, Json(Batch { tasks })| apply(shared, tasks)),
            )
            .route("/users/{id}", get(|shared, Path(id)| user(shared, id)))
            .route(
                "/auth/user",
                get(|shared, Query(UserQuery { user_id })| user(shared, user_id)),
            );
        router = router.nest(
            &format!("/{name}/api/v1"),
            service.with_state((services.clone(), name)),
        );
    }
    let listener = tokio::net::TcpListener::bind(address)
        .await
        .with_context(|| format!("cannot listen on {address}"))?;
    Ok(axum::serve(listener, router.with_state((services, ""))).await?)
}

async fn apply(State((all, name)): Shared, tasks: Vec<Task>) -> Json<Value> {
    let mut all = all.lock().await;
    let service = all.entry(name).or_default();
    for Task {
        task_id,
        event_type,
        version,
        data,
    } in tasks
    {
        let (entity, kind) = event_type.split_once('.').unwrap_or_default();
        let key = format!(
            "{entity}/{}",
            data[entity]["id"].to_string().trim_matches('"')
        );
        let is_stale = version.is_some() && version.as_ref() < service.versions.get(&key);
        if is_stale || !service.seen.insert(task_id) {
            service.discarded += 1;
            continue;
        }
        service
            .versions
            .extend(version.map(|version| (key.clone(), version)));
        match kind {
            "deleted" => service.rows.remove(&key),
            _ => service.rows.insert(key, data[entity].clone()),
        };
        *service.applied.entry(event_type).or_default() += 1;
    }
    Json(json!({ "success": true }))
}

async fn user(
    State((all, name)): Shared,
    id: String,
) -> Result<Json<Value>, (StatusCode, &'static str)> {
    let all = all.lock().await;
    let user = all[name]
        .rows
        .get(&format!("user/{id}"))
        // The published unified-auth finds only active users.
        .filter(|user| name != "unified-auth" || user.get("status").is_none_or(|it| it == "active"))
        .ok_or((StatusCode::NOT_FOUND, "User not found"))?;
    Ok(Json(json!({ "status": "success", "data": user })))
}
