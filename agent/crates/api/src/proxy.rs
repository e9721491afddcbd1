//! The proxy's status and load-balancing strategy.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use basic_agent_cluster::operations::{Strategies, StrategyChoice, StrategyError, StrategyText};
use basic_agent_observe::monitor::Monitor;
use basic_agent_types::proxy::{Proxy, SetStrategy, StrategySet};
use basic_balancer::Balancer;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::caller::Caller;
use super::extract::{collect, decode};
use super::problem::{Problem, Reply};

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(proxy))
        .routes(routes!(strategy))
}

/// Returns this node's proxy and its endpoints.
#[utoipa::path(get, path = "/v1/proxy", responses((status = 200, body = Proxy)))]
async fn proxy(State(monitor): State<Monitor>) -> Json<Proxy> {
    Json(monitor.proxy())
}

/// Sets the strategy of all proxies.
#[utoipa::path(put, path = "/v1/proxy/strategy", request_body = SetStrategy,
    responses((status = 200, body = StrategySet)))]
async fn strategy(
    State(strategies): State<Strategies>,
    State(balancer): State<Balancer>,
    caller: Caller,
    body: Body,
) -> Reply<StrategySet> {
    // Not `JsonBody`: a forgotten body must not remove the override.
    let request: SetStrategy = decode(&collect(body, 16 * 1024).await?)?;
    let choice = choice(request.strategy, request.hash, request.prefer)?;
    let path = request.path.as_deref();
    let actor = caller.actor(request.by, request.why)?;
    let changed = strategies
        .decide(path, choice, &actor)
        .await
        .map_err(undecided)?;
    let own = path.and_then(|path| strategies.routes().rule(path)?.strategy);
    Ok(Json(StrategySet {
        strategy: own.unwrap_or(balancer.strategy()).name().into(),
        result: if changed { "done" } else { "unchanged" }.into(),
    }))
}

fn choice(
    strategy: Option<String>,
    hash: Option<String>,
    prefer: Option<String>,
) -> Result<Option<StrategyChoice>, Problem> {
    let Some(strategy) = strategy else {
        if hash.is_some() || prefer.is_some() {
            return Err(Problem::bad_request(
                "a hash key or preference requires a strategy: specify one, or omit them",
            ));
        }
        return Ok(None);
    };
    let text = StrategyText {
        strategy,
        hash,
        prefer,
    };
    let choice = StrategyChoice::try_from(text);
    choice
        .map(Some)
        .map_err(|error| Problem::bad_request(error.to_string()))
}

fn undecided(error: StrategyError) -> Problem {
    match error {
        StrategyError::Record(error) => error.into(),
        StrategyError::TooManyPaths => Problem::new(StatusCode::CONFLICT, error.to_string())
            .with_next(
                "`basic-agent strategy` lists them; `basic-agent strategy default --path PATH` removes one",
            ),
        error => Problem::bad_request(error.to_string()),
    }
}
