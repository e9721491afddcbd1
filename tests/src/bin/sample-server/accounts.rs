//! Users: register, log in, list.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use basic_tests::sql::is_duplicate;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::routes::Server;

/// The maximum number of rows in a list, as in Basic Server, which has no pagination.
const ROWS_MAX: usize = 10;
const TOKEN_LIFETIME: Duration = Duration::from_secs(24 * 3600);

const SELECT: &str = "SELECT CONCAT(id, ''), username, email, phone, created_at FROM users";

type Failure = (StatusCode, Json<Value>);

#[derive(Deserialize)]
pub(crate) struct Registration {
    username: String,
    email: String,
    password: String,
    #[serde(default)]
    phone: String,
}

#[derive(Deserialize)]
pub(crate) struct Login {
    username: String,
    password: String,
}

pub(crate) async fn register(
    State(server): State<Arc<Server>>,
    Json(new): Json<Registration>,
) -> Result<Json<Value>, Failure> {
    if new.username.is_empty() || new.email.is_empty() || new.password.is_empty() {
        return Err(failure(
            StatusCode::BAD_REQUEST,
            "Username, email and password are required",
        ));
    }
    let hash = password_hash(&new.username, &new.password);
    let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    let insert = "INSERT INTO users (username, email, phone, password_hash, created_at) \
                  VALUES (?, ?, ?, ?, ?)";
    let values = [new.username.as_str(), &new.email, &new.phone, &hash, &now];
    server
        .database
        .query(insert, &values)
        .await
        .map_err(database_failure)?;
    Ok(Json(
        json!({ "status": "success", "message": "User registered" }),
    ))
}

pub(crate) async fn login(
    State(server): State<Arc<Server>>,
    Json(login): Json<Login>,
) -> Result<Json<Value>, Failure> {
    let hash = password_hash(&login.username, &login.password);
    let filter = "WHERE username = ? AND password_hash = ?";
    let user = select(&server, filter, &[&login.username, &hash])
        .await?
        .pop();
    let user =
        user.ok_or_else(|| failure(StatusCode::UNAUTHORIZED, "Invalid username or password"))?;
    let expires = humantime::format_rfc3339_seconds(SystemTime::now() + TOKEN_LIFETIME);
    let claims = format!("{}.{expires}", user["id"]);
    let key = blake3::derive_key("basic-tests sample-server token key", hash.as_bytes());
    let token = format!("{claims}.{}", blake3::keyed_hash(&key, claims.as_bytes()));
    Ok(Json(
        json!({ "success": true, "token": token, "user": user }),
    ))
}

pub(crate) async fn users(State(server): State<Arc<Server>>) -> Result<Json<Value>, Failure> {
    let users = select(&server, &format!("ORDER BY username LIMIT {ROWS_MAX}"), &[]).await?;
    Ok(Json(json!({ "users": users })))
}

/// The public fields of the users that `clause` selects.
async fn select(server: &Server, clause: &str, values: &[&str]) -> Result<Vec<Value>, Failure> {
    let rows = server
        .database
        .query(&format!("{SELECT} {clause}"), values)
        .await;
    let user = |row: Vec<String>| {
        json!({
            "id": row[0].parse::<i64>().ok(),
            "username": row[1],
            "email": row[2],
            "phone": row[3],
            "role": "user",
            "status": "active",
            "created_at": row[4],
        })
    };
    Ok(rows
        .map_err(database_failure)?
        .into_iter()
        .map(user)
        .collect())
}

fn database_failure(error: anyhow::Error) -> Failure {
    match is_duplicate(&error) {
        true => failure(StatusCode::CONFLICT, "User already exists"),
        false => failure(StatusCode::INTERNAL_SERVER_ERROR, &format!("{error:#}")),
    }
}

fn failure(status: StatusCode, message: &str) -> Failure {
    (status, Json(json!({ "error": message })))
}

/// A fast hash, unfit for real passwords. Basic Server spends 100 ms of CPU time here, which tests
/// simulate with `X-Sample-Delay`.
fn password_hash(username: &str, password: &str) -> String {
    let key = blake3::derive_key("basic-tests sample-server password", username.as_bytes());
    blake3::keyed_hash(&key, password.as_bytes()).to_string()
}
