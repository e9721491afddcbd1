//! Log queries.

use std::time::{SystemTime, UNIX_EPOCH};

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use basic_agent_observe::logs::{Logs, QueryError, Search, parse_cursor};
use basic_agent_types::logs::{LogPage, LogQuery};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::extract::Params;
use crate::problem::{Problem, Reply};

const LIMIT_DEFAULT: usize = 200;
const LIMIT_MAX: usize = 10_000;
const GREP_BYTES_MAX: usize = 1024;

/// The routes.
pub fn routes(logs: Logs) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(search))
        .with_state(logs)
}

/// Searches the agents' and the apps' logs.
#[utoipa::path(get, path = "/v1/logs", params(LogQuery), responses((status = 200, body = LogPage)))]
async fn search(State(logs): State<Logs>, Params(query): Params<LogQuery>) -> Reply<LogPage> {
    let limit = query.limit.unwrap_or(LIMIT_DEFAULT);
    if !(1..=LIMIT_MAX).contains(&limit) {
        return Err(Problem::bad_request(format!(
            "limit must be a number from 1 to {LIMIT_MAX}"
        )));
    }
    if query
        .grep
        .as_ref()
        .is_some_and(|grep| grep.len() > GREP_BYTES_MAX)
    {
        return Err(Problem::bad_request(format!(
            "grep exceeds {GREP_BYTES_MAX} bytes"
        )));
    }
    let cursor = |text: String| {
        parse_cursor(&text)
            .ok_or_else(|| Problem::bad_request("after must be the cursor of an earlier response"))
    };
    let search = Search {
        since: query.since.as_deref().map(time).transpose()?,
        until: query.until.as_deref().map(time).transpose()?,
        after: query.after.map(cursor).transpose()?,
        grep: query.grep,
        level: query.level.unwrap_or_default(),
        source: query.source,
        limit,
    };
    let page = logs.query(&search, query.node.as_deref(), query.all).await;
    page.map(Json).map_err(|error| match error {
        QueryError::Pattern(_) => {
            Problem::bad_request(error.to_string()).with_code("invalid-pattern")
        }
        QueryError::UnknownNode(_) => Problem::new(StatusCode::NOT_FOUND, error.to_string()),
    })
}

fn time(text: &str) -> Result<SystemTime, Problem> {
    let time = crate::events::moment(text, SystemTime::now());
    time.map(|time| time.max(UNIX_EPOCH)).map_err(|_| {
        Problem::bad_request(
            "since and until take an age such as 10m, or a timestamp such as 2026-01-31T12:00:00Z",
        )
    })
}
