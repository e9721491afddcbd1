//! The data of the dashboard's charts.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use basic_agent_config::durations::parse_duration;
use basic_agent_observe::series::{Series, WINDOW_MAX};
use basic_agent_types::series::{ClusterSeries, SeriesQuery};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::extract::Params;
use crate::problem::{Problem, Reply};

/// The routes.
pub fn routes(series: Series) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(read))
        .with_state(series)
}

/// Returns the recent traffic, errors, latency and replication lag of every node.
#[utoipa::path(get, path = "/v1/series", params(SeriesQuery), responses((status = 200, body = ClusterSeries)))]
async fn read(
    State(series): State<Series>,
    Params(query): Params<SeriesQuery>,
) -> Reply<ClusterSeries> {
    let window = duration(query.window.as_deref().unwrap_or("1h"))?;
    let step = duration(query.step.as_deref().unwrap_or("30s"))?;
    Ok(Json(series.query(window, step).await))
}

fn duration(text: &str) -> Result<Duration, Problem> {
    let duration = parse_duration(text)
        .ok()
        .filter(|duration| *duration <= WINDOW_MAX);
    duration.ok_or_else(|| Problem::bad_request("window and step take a duration of at most 1h"))
}
