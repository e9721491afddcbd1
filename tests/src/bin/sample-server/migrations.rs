//! Migration scripts with the two patterns of Basic Server's that a replicated database must support.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde_json::{Value, json};

use crate::database::Database;
use crate::routes::Server;

/// Each script's name and statements. `{id}` stands for a generated key.
const SCRIPTS: [(&str, &[&str]); 2] = [
    (
        // It inserts parents, and then refers to them as 1, 2 and 3.
        "001_resumes",
        &[
            "CREATE TABLE categories (id {id}, name VARCHAR(40) NOT NULL)",
            "CREATE TABLE resumes (id {id}, category_id BIGINT NOT NULL, title VARCHAR(40), \
             FOREIGN KEY (category_id) REFERENCES categories (id))",
            "INSERT INTO categories (name) VALUES ('engineering'), ('design'), ('sales')",
            "INSERT INTO resumes (category_id, title) \
             VALUES (1, 'Developer'), (1, 'Developer'), (2, 'Designer'), (3, NULL)",
        ],
    ),
    (
        // The copy has no key.
        "002_resumes_backup",
        &["CREATE TABLE resumes_backup AS SELECT category_id, title FROM resumes"],
    ),
];

/// Runs the scripts that the database has not had yet, and lists them.
pub(crate) async fn migrate(State(server): State<Arc<Server>>) -> (StatusCode, Json<Value>) {
    match run_pending(&server.database).await {
        Ok(applied) => (StatusCode::OK, Json(json!({ "applied": applied }))),
        Err(error) => (
            StatusCode::INTERNAL_SERVER_ERROR,
            Json(json!({ "error": format!("{error:#}") })),
        ),
    }
}

async fn run_pending(database: &Database) -> anyhow::Result<Vec<&'static str>> {
    let create = "CREATE TABLE IF NOT EXISTS migrations (name VARCHAR(40) NOT NULL PRIMARY KEY)";
    database.query(create, &[]).await?;
    let done = database.query("SELECT name FROM migrations", &[]).await?;
    let mut applied = Vec::new();
    for (name, statements) in SCRIPTS {
        if done.iter().any(|row| row[0] == name) {
            continue;
        }
        for statement in statements {
            let statement = statement.replace("{id}", database.generated_key());
            database.query(&statement, &[]).await?;
        }
        let record = "INSERT INTO migrations VALUES (?)";
        database.query(record, &[name]).await?;
        applied.push(name);
    }
    Ok(applied)
}
