//! Finds a request that tells whether the app works.

use super::client::Client;
use super::decisions::Plan;
use super::recipe::Recipe;
use super::{Request, Result, refuse};

const PATHS: [&str; 12] = [
    "/health",
    "/healthz",
    "/api/health",
    "/api/healthz",
    "/-/health",
    "/healthcheck",
    "/_health",
    "/actuator/health",
    "/up",
    "/alive",
    "/ping",
    "/api/ping",
];
const MISSING: &str = "/basic-agent-no-such-page";

pub(super) fn decide(
    plan: &mut Plan,
    request: &Request,
    client: &Client,
    recipe: &Recipe,
) -> Result<()> {
    let url = &client.url;
    let silent = |error| {
        refuse(
            format!("the app at {url} does not respond: {error}"),
            "start it, or correct --app",
        )
    };
    let front = client.front_page().map_err(silent)?;
    if front.header("basic-node").is_some() {
        return Err(refuse(
            format!("{url} is an agent's proxy"),
            "give the app's own address with --app",
        ));
    }
    plan.front_page_works = !front.status.is_server_error();
    if request.has("app.health") || request.has("app.probe") {
        return Ok(());
    }
    // A single-page app serves its page at every path.
    let works = |path: &&str| client.get(path).is_ok_and(|it| it.status.is_success());
    let is_page = |path: &&str| {
        client.get(path).is_ok_and(|it| {
            it.header("content-type")
                .is_some_and(|kind| kind.starts_with("text/html"))
        })
    };
    let has_every_path = works(&MISSING);
    let usual = PATHS
        .into_iter()
        .filter(|path| !(has_every_path && is_page(path)));
    if let Some(path) = recipe.health().into_iter().chain(usual).find(works) {
        plan.set("app", "health", path);
        plan.found("health", format!("GET {path}"), "it succeeds");
        return Ok(());
    }
    let status = client.get("/").map_err(silent)?.status;
    if status.is_server_error() {
        let what = format!("no health check of the app is known: GET / returns {status}");
        return Err(refuse(
            what,
            "repair the app, or give a path with --app-health",
        ));
    }
    plan.set("app", "health", "/");
    if status.is_client_error() {
        let statuses = ["200-399", status.as_str()];
        plan.set(
            "app",
            "probe_statuses",
            toml_edit::Array::from_iter(statuses),
        );
    }
    // A page costs more than a health check, and is slow when the app is busy.
    plan.set("app", "probe_interval", "2s");
    plan.set("app", "probe_timeout", "5s");
    plan.found(
        "health",
        "GET /",
        format!("it returns {status}, and the app has no usual health path"),
    );
    Ok(())
}
