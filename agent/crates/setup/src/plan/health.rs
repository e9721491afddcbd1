//! Finds a request that tells whether the app works.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use basic_agent_config::AppConfig;
use basic_os::host::listing::entries;
use basic_os::host::process::Process;
use basic_os::host::sockets::Address;
use http::StatusCode;

use super::client::Client;
use super::decisions::Plan;
use super::observe::Observed;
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
const STRONGER: &str = "give a path that queries it with --app-health";
const NAMES_MAX: usize = 8;
const MISSING: &str = "/basic-agent-no-such-page";

/// Chooses the `Host` header of the probes, if the app does not accept its own address there. Returns whether it has.
pub(super) fn decide_host(
    plan: &mut Plan,
    request: &Request,
    client: &mut Client,
    observed: Option<&Observed>,
) -> bool {
    let Some(observed) = observed.filter(|_| !request.has("app.probe_host")) else {
        return false;
    };
    let front = observed.app.front.as_ref();
    let needs_name = front.is_some_and(|it| it.needs_name);
    let unnamed = if needs_name {
        Reception::Rejected
    } else {
        reception(client)
    };
    if unnamed == Reception::Works {
        return false;
    }
    let mut names = front.map(|it| it.names.clone()).unwrap_or_default();
    if !needs_name {
        names.extend(observed.configuration.host_names());
        names.truncate(NAMES_MAX);
        names.extend(
            ["localhost".to_owned()]
                .into_iter()
                .chain(crate::id::host_name()),
        );
    }
    try_names(plan, client, &names, unnamed)
}

/// Like [`decide_host`], with the names to try.
pub(super) fn decide_host_by(
    plan: &mut Plan,
    request: &Request,
    client: &mut Client,
    names: Vec<String>,
) {
    if !request.has("app.probe_host") {
        let unnamed = reception(client);
        if unnamed != Reception::Works {
            try_names(plan, client, &names, unnamed);
        }
    }
}

/// What the app makes of a `Host` header, from worst to best.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Reception {
    /// Django responds to an unknown name with 400, Rails with 403, and nginx may close the connection.
    Rejected,
    /// An app that chooses its settings by the name finds none. It may also fail under every name.
    Fails,
    Works,
}

fn reception(client: &Client) -> Reception {
    match client.get("/").map(|it| it.status.as_u16()) {
        Err(_) | Ok(400 | 403 | 421) => Reception::Rejected,
        Ok(500..) => Reception::Fails,
        Ok(_) => Reception::Works,
    }
}

/// Chooses the first of the best names, if that does better than `best`, the reception without a name.
fn try_names(plan: &mut Plan, client: &mut Client, names: &[String], mut best: Reception) -> bool {
    let mut chosen = None;
    for name in names.iter().take(2 * NAMES_MAX) {
        if best == Reception::Works {
            break;
        }
        client.set_host(Some(name));
        let reception = reception(client);
        if reception > best {
            (best, chosen) = (reception, Some(name.as_str()));
        }
    }
    client.set_host(chosen);
    if let Some(name) = chosen {
        plan.set("app", "probe_host", name);
        plan.found("host", name, "the app is reached only by name");
    }
    chosen.is_some()
}

/// The URL of a health check of the service that the app calls at `address`.
pub(super) fn of_service(address: &Address) -> Option<String> {
    let &Address::Ip(address) = address else {
        return None;
    };
    let loopback = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), address.port());
    // Another host's copy has the same address only on loopback.
    let base = format!(
        "http://{}",
        if address.ip().is_loopback() {
            address
        } else {
            loopback
        }
    );
    let client = Client::of_service(&base).ok()?;
    for path in PATHS.into_iter().chain(["/"]) {
        if client.get(path).ok()?.status.is_success() {
            return Some(format!("{base}{path}"));
        }
    }
    None
}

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
    if let Some(path) = usual_path(client, recipe.health()) {
        plan.set("app", "health", path);
        plan.found("health", format!("GET {path}"), "it succeeds");
        return Ok(());
    }
    let status = client.get("/").map_err(silent)?.status;
    if status.is_server_error() {
        let what = format!("no health check of the app is known: GET / returns {status}");
        return Err(refuse(
            what,
            "repair the app, give its host name with --set app.probe_host=NAME, or give a path with --app-health",
        ));
    }
    if matches!(status.as_u16(), 400 | 421) {
        return Err(refuse(
            format!("no health check of the app is known: it rejects GET / with {status}"),
            "give a host name that it accepts with --set app.probe_host=NAME, or a path with --app-health",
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
        verdict(status, "the app has no usual health path"),
    );
    Ok(())
}

/// The first of the `preferred` path and the usual ones that succeeds.
pub(crate) fn usual_path<'a>(client: &Client, preferred: Option<&'a str>) -> Option<&'a str> {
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
    preferred.into_iter().chain(usual).find(works)
}

/// Whether the health check of `app` passes through `client`.
pub(crate) fn passes(client: &Client, app: &AppConfig) -> bool {
    client
        .get(app.health.as_str())
        .is_ok_and(|it| app.probe_options().accepts(it.status))
}

/// The plan's reason for a health check with this response, which was chosen for `cause`.
pub(crate) fn verdict(status: StatusCode, cause: &str) -> String {
    if status.is_success() {
        format!("it returns {status}, and {cause}")
    } else {
        format!(
            "it returns {status}, and {cause}. That is a weak check, which passes even if the app cannot use its database; {STRONGER}"
        )
    }
}

/// Notes a health check that the database server takes no part in.
///
/// A server's threads wake up for each query, which /proc counts. Other clients can only make a check look stronger.
pub(super) fn check_strength(
    plan: &mut Plan,
    request: &Request,
    client: &Client,
    observed: &Observed,
) {
    let path = request
        .value("app.health")
        .or(plan.get("app", "health"))
        .map(str::to_owned);
    let servers = Vec::from_iter(
        observed
            .servers
            .iter()
            .filter(|it| it.service.is_sql())
            .map(|it| it.process.pid),
    );
    let Some(path) =
        path.filter(|_| !servers.is_empty() && plan.get("database", "data_dir").is_some())
    else {
        return;
    };
    let look = || Ok(passes_without_query(client, &path, &servers));
    if basic_os::host::facts::observe(format_args!("weak-check {path}"), look) == Ok(true) {
        plan.note(format!("the health check GET {path} is weak: it passes without a query, so also on a host whose app cannot use the database; {STRONGER}"));
    }
}

fn passes_without_query(client: &Client, path: &str, servers: &[u32]) -> bool {
    const REQUESTS: u64 = 20;
    let before = wake_ups(servers);
    let began = Instant::now();
    let succeeds = |_: &u64| {
        began.elapsed() < Duration::from_secs(3)
            && client.get(path).is_ok_and(|it| it.status.is_success())
    };
    let sent = (0..REQUESTS).take_while(succeeds).count() as u64;
    let increase = |(thread, count): (PathBuf, u64)| {
        count.saturating_sub(before.get(&thread).copied().unwrap_or(0))
    };
    let woken: u64 = wake_ups(servers).into_iter().map(increase).sum();
    // A redirect has been called weak already.
    sent == REQUESTS && !before.is_empty() && woken < sent
}

/// How often each thread of these servers has waited.
fn wake_ups(servers: &[u32]) -> BTreeMap<PathBuf, u64> {
    let all = Process::all();
    let processes = servers.iter().flat_map(|it| Process::family(*it, &all));
    let threads = processes.flat_map(|it| entries(format!("/proc/{}/task", it.pid).as_ref()));
    let count = |thread: PathBuf| {
        let status = basic_os::host::files::kernel_text(thread.join("status").to_str()?).ok()??;
        let value = status
            .lines()
            .find_map(|it| it.strip_prefix("voluntary_ctxt_switches:"))?;
        Some((thread, value.trim().parse().ok()?))
    };
    threads.filter_map(count).collect()
}
