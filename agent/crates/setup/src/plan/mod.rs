//! Derives a node's settings from its running app. Nothing here changes the host until `apply` asks for it.
//!
//! - `observe`, `client`, `configuration`: look at the app.
//! - `health`, `launch`, `database`, `databases`, `redis`, `directories`, `recipe`: each decides its settings. `server` and `account` talk to a database server.
//! - `group`, `crontab`: the app's workers, timers, sibling services and crontab lines.
//! - `stores`: the services whose data cannot be replicated, and that stay on this host.
//! - `compose`: all of that for a Compose project.
//! - `follow`: for `join` and `init --recover`, fits the cluster's settings to this host instead.
//! - `added_server`: a further server that `configure` adds to a running cluster.
//! - `public`: adds the site's own addresses and its web server.
//! - `inventory`: shows what those settings leave out.
//! - `mirror`: turns the mirror on, and says what it copies.
//! - [`snapshot`]: all of these read the host only through the facts of `basic_os::host`, which it collects.
//! - `decisions`: what was decided, and why.

mod account;
pub(crate) mod added_redis;
pub(crate) mod added_server;
mod client;
mod compose;
mod configuration;
mod crontab;
mod database;
mod databases;
mod decisions;
mod directories;
mod follow;
mod group;
pub(crate) mod health;
pub(crate) mod inventory;
pub(crate) mod launch;
mod listen;
mod mirror;
mod observe;
pub(crate) mod public;
mod recipe;
mod redis;
mod server;
mod server_variables;
pub mod snapshot;
mod stores;

use std::path::{Path, PathBuf};

use basic_agent_backup::restore::{Purpose, Recovery};
use basic_agent_cluster::settings::choices::Choices;
use basic_agent_config::{Config, FlagValue, KEYS, SET};
use basic_agent_mirror::coverage::{Inspector, is_dismissed};
use basic_agent_mirror::inspect::app::Hidden;
use basic_agent_mirror::inspect::containers;
use basic_agent_mirror::inspect::neighbors::Neighbor;
use basic_agent_mirror::inspect::service::Service;
use basic_database_types::DatabaseUrl;

use crate::error::{Error, Result, about, refuse};
use crate::node::{NO_DATABASE, NewNode, flag, quoted};
use crate::systemd::units;
pub(crate) use account::AgentAccount;
pub(crate) use client::Client;
pub(crate) use compose::servers::administrator_in;
pub(crate) use decisions::Plan;
use group::Group;
use observe::Observed;
use recipe::Recipe;
pub(crate) use redis::LocalRedis;

/// What the operator has asked for.
pub struct Request {
    pub file: PathBuf,
    pub flags: Vec<FlagValue>,
    pub is_service: bool,
    pub is_public: bool,
    pub is_confirmed: bool,
    pub checks: bool,
    pub origin: Origin,
    /// For `join`, a node that has responded.
    pub contact: Option<crate::reach::Contact>,
    /// For `init`, the settings that `uninstall` has kept.
    pub kept: Option<crate::uninstall::Kept>,
}

/// Where the settings come from.
pub enum Origin {
    /// `init`.
    App,
    /// `join`.
    Cluster(Box<Choices>),
    /// `init --recover`.
    Backup(Box<Recovery>),
}

/// Decides the settings of the node. Changes nothing.
///
/// The plan may have obstacles, and then lacks some settings.
pub(crate) fn decide(request: &Request) -> Result<(Plan, NewNode)> {
    let mut plan = match &request.origin {
        Origin::App => first_node(request)?,
        Origin::Cluster(choices) => follow::plan(request, choices)?,
        Origin::Backup(recovery) => follow::plan(request, &recovery.choices)?,
    };
    if let Some(kept) = &request.kept {
        kept.merge_into(&mut plan)?;
    }
    let mut node = node_of(request, &mut plan)?;
    if mirror::decide(&mut plan, request, &node) {
        node = node_of(request, &mut plan)?;
    }
    if node.settings.compose.is_some() && matches!(request.origin, Origin::App) {
        plan.attempt(|_| check_project(&node));
    }
    Ok((plan, node))
}

/// The plan's settings, overridden by the flags.
fn node_of(request: &Request, plan: &mut Plan) -> Result<NewNode> {
    let mut flags = request.flags.clone();
    // A URL without a user only says which database is meant. The plan has it with the agent's account.
    let is_completed = |value: &str| {
        let url = DatabaseUrl::parse_location(value).ok();
        let lacks_user = url.is_some_and(|url| url.endpoint().is_some_and(|it| it.user.is_empty()));
        lacks_user && plan.get("database", "url").is_some()
    };
    flags.retain(|it| {
        it.flag != "--database" || it.value != NO_DATABASE && !is_completed(&it.value)
    });
    flags.retain(|it| {
        it.flag != SET || it.value.strip_prefix("redis.url=") != Some(redis::NO_REDIS)
    });
    let node = NewNode::plan_from(
        request.file.clone(),
        Some(&plan.settings.to_string()),
        flags,
    );
    if node.is_err() {
        // A setting that is missing because of them is no news.
        std::mem::take(&mut plan.obstacles).check()?;
    }
    node
}

/// Refuses data that the takeover would lose, because it creates the containers anew, or that a failover would.
fn check_project(node: &NewNode) -> Result<()> {
    let mut inspector = Inspector::of(node.settings.clone());
    let findings = match inspector.sample() {
        Ok(()) => inspector.project.obstacles,
        Err(error @ Hidden::Engine(_)) => {
            let what = format!(
                "it is unknown whether the containers hold data outside their volumes, because {error}"
            );
            return Err(refuse(what, "check the engine, and repeat the command"));
        }
        // The app runs outside the project, so none of its containers is created anew.
        Err(_) => Vec::new(),
    };
    let mut left = findings
        .into_iter()
        .filter(|it| !is_dismissed(it, &node.settings.dismiss));
    let Some(finding) = left.next() else {
        return Ok(());
    };
    let subject = quoted(finding.subject.as_deref().unwrap_or_default().as_ref());
    Err(refuse(
        format!("{}: {}", finding.fact, finding.evidence),
        format!(
            "{}. If the app can lose it, give --set app.dismiss={subject}",
            finding.next
        ),
    ))
}

fn first_node(request: &Request) -> Result<Plan> {
    let mut plan = Plan::new(request)?;
    let mut client = request.client(None)?;
    let unit = request.unit(None);
    let mut observed = Observed::of(&client, unit.as_deref(), &plan.scans);
    // Without its proxy, Docker publishes a port on which no process listens.
    let is_contained = match &observed {
        Err(Hidden::NotRunning) => unit.is_none() && client.get("/").is_ok(),
        other => matches!(other, Err(Hidden::Container)),
    };
    if is_contained {
        if compose::decide(&mut plan, request, &mut client)? {
            return Ok(plan);
        }
        check_container(request)?;
    }
    if health::decide_host(&mut plan, request, &mut client, observed.as_ref().ok()) {
        observed = Observed::of(&client, unit.as_deref(), &plan.scans);
    }
    let mut observed = match observed {
        Ok(observed) => Some(observed),
        Err(hidden) => {
            let has_state = request.has("database.url") || request.has("app.directories");
            if !has_state || hidden == Hidden::NotRunning {
                return Err(not_inspected(&client.url.to_string(), &hidden));
            }
            plan.note(format!("the app was not inspected, because {hidden}. Only what the flags name is replicated"));
            None
        }
    };
    let recipe = Recipe::of(observed.as_ref(), &client);
    if let Some(observed) = &observed {
        plan.describe(observed);
        plan.attempt(|plan| launch::decide(plan, request, observed));
    } else if !request.has("app.unit") && !request.has("app.command") {
        plan.note(
            "the agent cannot stop the app on the standbys without --app-unit or `-- COMMAND`",
        );
    }
    plan.attempt(|plan| health::decide(plan, request, &client, &recipe));
    let group = observed
        .as_ref()
        .map(|it| Group::around(&plan, it, &client));
    if let Some(group) = &group {
        observed = observed.map(|it| it.with(group.workers(request), &plan.scans));
    }
    let has_redis = match &observed {
        Some(observed) => {
            plan.attempt(|plan| redis::decide(plan, request, observed)) != Some(false)
        }
        None => false,
    };
    decide_placement(&mut plan, request, &recipe, observed.as_ref(), has_redis);
    plan.attempt(|plan| database::decide(plan, request, observed.as_ref()));
    if let Some(observed) = &observed {
        health::check_strength(&mut plan, request, &client, observed);
    }
    if let Some((observed, group)) = observed.as_ref().zip(group) {
        let is_apps = |neighbor: &_| group.owns(neighbor, observed);
        plan.attempt(|plan| stores::decide(plan, request, &[observed], &is_apps));
        let siblings = plan.attempt(|plan| group.decide(plan, request, observed));
        let siblings = siblings.unwrap_or_default();
        if !has_redis {
            plan.attempt(|plan| redis::decide_for_services(plan, request, &siblings));
        }
        let programs = Vec::from_iter([observed].into_iter().chain(&siblings));
        databases::decide(&mut plan, request, &programs);
        // After a refusal, it is unknown which servers and services the agent would run.
        if plan.obstacles.is_empty() {
            let is_apps = |neighbor: &Neighbor| {
                let user = neighbor.app.user();
                !neighbor.is_infrastructure && programs.iter().any(|it| it.app.user() == user)
            };
            plan.attempt(|plan| stores::decide(plan, request, &programs, &is_apps));
            plan.attempt(|plan| stores::decide_servers(plan, request, &programs));
        }
        plan.attempt(|plan| directories::decide(plan, request, observed, &siblings, &recipe));
        if observed.app.front.is_none() && !request.has("proxy.buffer_request_bodies") {
            plan.set("proxy", "buffer_request_bodies", true);
            plan.found(
                "uploads",
                "buffered by the proxy",
                "the proxy connects to the app directly, and keeps slow clients from it",
            );
        }
    }
    recipe.apply(&mut plan, request);
    Ok(plan)
}

/// Refuses an app in a container of no Compose project, where the flags could leave its data out.
fn check_container(request: &Request) -> Result<()> {
    const NEXT: &str = "describe the app and its servers in a Compose project, start that with root's engine, and give a published port with --app";
    let is_covered = |service: Service| match service.is_sql() {
        true => request.value("database.topology") == Some("shared"),
        false => service == Service::Redis && request.has("redis.url"),
    };
    let mut servers = containers::servers().into_iter();
    if let Some((service, process)) = servers
        .find(|(service, process)| !is_covered(*service) && !request.dismisses(&process.name))
    {
        let what = format!(
            "the app runs in a container, and may keep its data in the {service} server of another, {process}"
        );
        return Err(refuse(
            what,
            format!(
                "{NEXT}. If the app does not use that server, give --set app.dismiss={}",
                process.name
            ),
        ));
    }
    let has_sqlite = request
        .value("database.url")
        .is_some_and(|url| url.starts_with("sqlite:"));
    let can_stop = request.has("app.unit") || request.has("app.command");
    if has_sqlite && !can_stop && request.value("database.topology") != Some("per-node") {
        return Err(refuse(
            "only the writer may have the SQLite file open, and the agent cannot stop the app's container",
            NEXT,
        ));
    }
    Ok(())
}

/// What an app holds in memory cannot be seen, so only a recipe or the operator can say that it may run twice.
fn decide_placement(
    plan: &mut Plan,
    request: &Request,
    recipe: &Recipe,
    observed: Option<&Observed>,
    has_redis: bool,
) {
    let has_sqlite = observed
        .is_some_and(|it| !it.files.databases.is_empty() || !it.files.idle_databases.is_empty());
    let (run_on, why) = match (request.value("app.run_on"), recipe.runs_on_all()) {
        (Some(given), _) => (given, "as given".to_owned()),
        (None, Some(name)) if !has_redis && !has_sqlite => {
            ("all", format!("the recipe for {name} allows it"))
        }
        _ => (
            "writer",
            "it may keep state in memory; if it does not, give --run-on all".to_owned(),
        ),
    };
    plan.set("app", "run_on", run_on);
    plan.found_placement(why);
}

fn not_inspected(url: &str, hidden: &Hidden) -> Error {
    const FLAGS: &str = "name its state with --database URL (or none) and --directory DIR";
    let next = match hidden {
        Hidden::NotRunning => "start the app, or give its address with --app URL".to_owned(),
        Hidden::Remote => {
            "run this on the app's host, or give its local address with --app URL".to_owned()
        }
        Hidden::Permission => format!("use sudo, or {FLAGS}"),
        Hidden::Behind(_) => format!(
            "give the systemd unit of the app or of PHP-FPM with --app-unit UNIT, or the app's own address with --app URL, or {FLAGS}"
        ),
        Hidden::Container => format!(
            "run it in a Compose project with root's engine, and give a published port with --app. Or, if all its data is in files or on another host, {FLAGS}, by this host's paths"
        ),
        _ => format!("{FLAGS}, by this host's paths"),
    };
    refuse(
        format!("the state of the app at {url} is unknown: {hidden}"),
        next,
    )
}

impl Request {
    pub(crate) fn recovery(&self) -> Option<&Recovery> {
        match &self.origin {
            Origin::Backup(recovery) => Some(recovery),
            _ => None,
        }
    }

    pub(crate) fn purpose(&self) -> Option<Purpose> {
        self.recovery().map(|recovery| recovery.purpose)
    }

    /// What the flags give for a key such as `app.url`.
    pub(crate) fn value(&self, key: &str) -> Option<&str> {
        let named = KEYS
            .iter()
            .find(|it| key.split_once('.') == Some((it.id().table, it.id().name)));
        let own_flag = named.and_then(|it| it.flag());
        self.flags
            .iter()
            .rev()
            .find_map(|given| match &*given.flag {
                SET => given.value.strip_prefix(key)?.strip_prefix('='),
                flag => (Some(flag) == own_flag).then_some(&*given.value),
            })
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.value(key).is_some()
    }

    /// Whether `--set app.dismiss` names a unit, a crontab or an address, which is then left alone.
    pub(crate) fn dismisses(&self, subject: impl AsRef<Path>) -> bool {
        let mut entries = self
            .value("app.dismiss")
            .unwrap_or_default()
            .split(',')
            .map(str::trim);
        entries.any(|entry| !entry.is_empty() && subject.as_ref().starts_with(entry))
    }

    /// A client of the app, with the flags that say how to reach it.
    fn client(&self, otherwise: Option<&str>) -> Result<Client> {
        let keys = ["app.tls_ca", "app.probe_host", "app.probe_headers"];
        let given = keys
            .iter()
            .filter_map(|key| Some(flag(SET, format!("{key}={}", self.value(key)?))));
        let url = self
            .value("app.url")
            .or(otherwise)
            .map(|url| flag("--app-url", url));
        Client::new(&Config::of_flags(given.chain(url).collect())?.config)
    }

    fn unit(&self, otherwise: Option<&str>) -> Option<String> {
        self.value("app.unit").or(otherwise).map(units::full_name)
    }
}
