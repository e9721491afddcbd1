//! The proxy's load-balancing strategy and endpoint status.

use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use basic_balancer::metrics::RouteCounters;
use basic_balancer::{Admission, EndpointSnapshot, Refusal, SpreadRule, Strategy};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::Api;
use super::data;
use super::operations::{BODY_MAX, actor, decode, words_of};
use super::problem::Problem;
use super::server::ClientAddress;
use basic_agent_control::operations::{StrategyChoice, StrategyError, StrategyOrder, StrategyText};

/// The proxy, as `/v1/proxy` and `/v1/status` show it.
#[derive(Serialize)]
pub(super) struct Proxy {
    listen: String,
    requests: u64,
    failed: u64,
    retried: u64,
    /// How requests are spread now.
    strategy: &'static str,
    /// What requests have in common that ip-hash brings to the same server.
    hash: String,
    /// Who is asked before all others.
    prefer: &'static str,
    /// Who decided on that for all nodes; `null` where the agent's own configuration holds.
    decision: Option<StrategyOrder>,
    endpoints: Vec<Endpoint>,
    /// Paths that have rules of their own, by configuration or decision.
    routes: Vec<Route>,
}

#[derive(Serialize)]
struct Route {
    path: String,
    /// How its requests are spread now; `null`: as all others.
    strategy: Option<&'static str>,
    /// What they are hashed by; `null`: as all others.
    hash: Option<String>,
    /// Who decided on that for all nodes; `null` where the agent's own configuration holds.
    decision: Option<StrategyOrder>,
    /// `null` where this agent's configuration does not have the path: they count for one above it that it has.
    answers: Option<u64>,
    /// Answers with a status of 500 and above.
    errors: Option<u64>,
}

#[derive(Serialize)]
struct Endpoint {
    id: String,
    target: String,
    admission: &'static str,
    weight: u32,
    /// How much of what its weight gives it, in percent: less for some seconds after it came back.
    share_percent: u64,
    in_flight: u64,
    requests: u64,
    failures: u64,
    /// Answers with a status of 500 and above.
    errors: u64,
    /// Until the head of an answer, lately; peaks count more.
    latency_ms: Option<f64>,
    ejected: bool,
    ejected_because: Option<String>,
    ejected_for_ms: Option<u64>,
    last_error: Option<String>,
}

/// `{"strategy","hash","prefer","path","why","by"}`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Order {
    strategy: Option<String>,
    hash: Option<String>,
    prefer: Option<String>,
    path: Option<String>,
    why: Option<String>,
    by: Option<String>,
}

/// `GET /v1/proxy`.
pub(super) async fn proxy(State(api): State<Api>) -> Response {
    let endpoints = api.balancer.snapshot(Instant::now());
    Json(Proxy::new(&api, &endpoints)).into_response()
}

/// `PUT /v1/proxy/strategy`: for the proxies of all nodes, and all requests or those to a path; `null` gives each back
/// what it is configured to.
pub(super) async fn strategy(
    State(api): State<Api>,
    Extension(client): Extension<ClientAddress>,
    body: Body,
) -> Result<Response, Problem> {
    let order: Order = decode(&data::collect(body, BODY_MAX).await?)?;
    let choice = choice(order.strategy, order.hash, order.prefer)?;
    let path = order.path.as_deref();
    let actor = actor(&words_of(order.why, order.by), client)?;
    let decided = api.strategies.decide(path, choice, &actor).await;
    let changed = decided.map_err(undecided)?;
    let rule = path.and_then(|path| api.strategies.routes().rule(path));
    let own = rule.and_then(|rule| rule.strategy);
    Ok(Json(json!({
        "strategy": own.unwrap_or(api.balancer.strategy()).name(),
        "result": if changed { "done" } else { "unchanged" },
    }))
    .into_response())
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
        StrategyError::Record(error) => data::record_failed(error),
        StrategyError::TooManyPaths => Problem::new(StatusCode::CONFLICT, error.to_string())
            .with_next(
                "`basic-agent strategy` lists them; `basic-agent strategy default --path PATH` removes one",
            ),
        error => Problem::bad_request(error.to_string()),
    }
}

impl Proxy {
    pub(super) fn new(api: &Api, endpoints: &[EndpointSnapshot]) -> Self {
        // A store that cannot be read has other ways to say so.
        let mut decided = api.strategies.decided().unwrap_or_default();
        let mut rules = api.strategies.routes().rules();
        rules.sort_by(|a, b| a.path.cmp(&b.path));
        let routes = rules.into_iter().map(|rule| {
            let decision = decided.paths.remove(&rule.path);
            Route::new(rule, decision, &api.proxy.routes)
        });
        Self {
            listen: api.proxy_address.to_string(),
            requests: api.proxy.requests.value(),
            failed: api.proxy.failed.value() + api.proxy.no_endpoint.value(),
            retried: api.proxy.retries.value(),
            strategy: api.balancer.strategy().name(),
            hash: api.strategies.routes().hash().to_string(),
            prefer: api.balancer.preference().name(),
            endpoints: endpoints.iter().map(Endpoint::from).collect(),
            routes: routes.collect(),
            decision: decided.all,
        }
    }
}

impl Route {
    fn new(rule: SpreadRule, decision: Option<StrategyOrder>, counted: &[RouteCounters]) -> Self {
        let mut counted = counted.iter();
        let counted = counted.find(|counted| counted.rule.path == rule.path);
        Self {
            path: rule.path,
            strategy: rule.strategy.map(Strategy::name),
            hash: rule.hash.map(|hash| hash.to_string()),
            decision,
            answers: counted.map(|counted| counted.answers.count()),
            errors: counted.map(|counted| counted.answers.errors()),
        }
    }
}

impl From<&EndpointSnapshot> for Endpoint {
    fn from(known: &EndpointSnapshot) -> Self {
        Self {
            id: known.endpoint.id.as_str().to_owned(),
            target: known.endpoint.target.to_string(),
            admission: match known.endpoint.admission {
                Admission::Accepting => "accepting",
                Admission::Draining => "draining",
                Admission::Refusing(Refusal::Unhealthy) => "unhealthy",
                Admission::Refusing(Refusal::Unreachable) => "unreachable",
                Admission::Refusing(Refusal::CatchingUp) => "catching-up",
                Admission::Refusing(Refusal::Returning) => "returning",
                Admission::Refusing(Refusal::Administrative) => "taken-out",
            },
            weight: known.endpoint.weight,
            share_percent: known.share,
            in_flight: known.in_flight,
            requests: known.picked,
            failures: known.failures,
            errors: known.errors,
            latency_ms: known.latency.map(|latency| latency.as_secs_f64() * 1e3),
            ejected: known.ejected_for.is_some(),
            ejected_because: known.ejected_because.map(|reason| reason.to_string()),
            ejected_for_ms: known.ejected_for.map(milliseconds),
            last_error: known.last_error.clone(),
        }
    }
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
