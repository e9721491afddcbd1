//! `join --detect` and `init --recover`: take the cluster's settings, and fit them to this host.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use basic_agent_backup::restore::{Purpose, Recovery};
use basic_agent_cluster::generation::Generation;
use basic_agent_cluster::settings::choices::{self, Choices};
use basic_agent_cluster::settings::rehearsal;
use basic_agent_config::{KEYS_FILE_NAME, REHEARSAL_LABEL, VERSION_FILE_NAME};
use basic_agent_mirror::inspect::account::Account;
use basic_agent_mirror::inspect::app::Hidden;
use basic_agent_mirror::inspect::service::Server;
use basic_database_types::DatabaseUrl;
use basic_os::host::files::{PathFacts as _, secret_text};
use basic_os::host::names::file_name;
use basic_os::host::units::is_user_manager;
use basic_os::host::{sockets, system};
use toml_edit::{DocumentMut, InlineTable, Item};

use super::database::{Used, used_servers};
use super::decisions::{Plan, as_text};
use super::directories::is_on_network;
use super::group::Group;
use super::launch::{self, ENVIRONMENT_FILE};
use super::observe::Observed;
use super::server::{LocalServer, PASSWORD_FILE};
use super::{Error, Request, Result, compose, databases, not_inspected, redis, refuse, units};
use crate::public::proxy_mode::Moved;

/// A joining node takes every other table.
const OWN_TABLES: [&str; 3] = ["node", "peer", "api"];
const OWN_KEYS: [(&str, &str); 2] = [("app", "advertise"), ("app", "weight")];
const AS_CLUSTER: &str = "as in the cluster";

/// Translates the member's paths into this host's.
struct Paths(BTreeMap<PathBuf, PathBuf>);

pub(super) fn plan(request: &Request, choices: &Choices) -> Result<Plan> {
    let mut plan = Plan::new(request)?;
    if request.value("node.witness") == Some("true") {
        return Err(refuse(
            "a witness has no app to detect",
            "join without --detect",
        ));
    }
    copy_settings(&mut plan, choices, request.recovery())?;
    let is_rehearsal = request.purpose() == Some(Purpose::Rehearsal)
        || request.recovery().is_none() && is_rehearsal(choices);
    if is_rehearsal {
        // The tables that are removed below name keys and credentials, of which a rehearsal gets no copy.
        rehearsal::remove_outward_files(&mut plan.settings);
    }
    if request
        .recovery()
        .is_some_and(|it| it.purpose == Purpose::Rehearsal && !it.with_secrets)
    {
        withhold_secrets(&mut plan);
    }
    copy_files(&mut plan, choices)?;
    // A relay keeps the addresses of this host's own server.
    for table in ["database", "redis"] {
        if let Some(table) = plan.settings.get_mut(table).and_then(Item::as_table_mut) {
            table.remove("listen");
        }
    }
    let paths = match plan.get("compose", "directory") {
        Some(_) => follow_project(&mut plan, request, choices)?,
        None => follow_app(&mut plan, request, choices)?,
    };
    plan.attempt(|plan| check_data_is_own(plan, request, choices));
    plan.attempt(|plan| super::stores::follow(plan, request));
    plan.found_placement(AS_CLUSTER);
    // The units and the crontab lines are known by now, so they are still disabled.
    if is_rehearsal {
        rehearse(&mut plan);
    }
    for (file, digest) in &choices.digests {
        let own = paths.translate(file);
        if choices::digest(&own).as_ref() != Some(digest) {
            plan.note(difference(&plan.settings, &own));
        }
    }
    Ok(plan)
}

/// What it means that one of the app's settings files is not the cluster's.
fn difference(settings: &toml_edit::Table, file: &Path) -> String {
    let deliveries = settings.get("files").and_then(Item::as_table_like);
    let shared = deliveries.and_then(|deliveries| {
        let is_its = |item: &Item| item.get("path").and_then(Item::as_str) == file.to_str();
        deliveries.iter().find(|(_, item)| is_its(item))
    });
    let consequence = match shared {
        Some((id, _)) => format!(
            "It is the shared file {id}, so the agent replaces it if `basic-agent config set` has stored a version. Otherwise copy it to this host, or the app may fail here after a failover"
        ),
        None => "The app needs the same database password and secret keys on every host, or it fails here after a failover".to_owned(),
    };
    format!(
        "{} is missing here, or differs from the cluster's. {consequence}",
        file.display()
    )
}

/// Fits the launch and the data of an app that runs on the host itself.
fn follow_app(plan: &mut Plan, request: &Request, choices: &Choices) -> Result<Paths> {
    let mut client = request.client(plan.get("app", "url"))?;
    client.set_host(
        request
            .value("app.probe_host")
            .or(plan.get("app", "probe_host")),
    );
    // The unit of a user's own systemd is named after a number, which may differ between the hosts.
    if plan.get("app", "unit").is_some_and(is_user_manager)
        && let Some(account) = plan.get("app", "user").and_then(Account::find)
    {
        plan.set("app", "unit", format!("user@{}.service", account.user));
    }
    let unit = request.unit(plan.get("app", "unit").filter(|unit| units::exists(unit)));
    let observed = match Observed::of(&client, unit.as_deref(), &plan.scans) {
        Ok(observed) => Some(observed),
        Err(hidden @ Hidden::Permission) => {
            return Err(not_inspected(&client.url.to_string(), &hidden));
        }
        Err(hidden) => {
            plan.found("app", "not inspected", hidden);
            None
        }
    };
    let here = observed
        .as_ref()
        .map(|it| it.configuration.paths())
        .unwrap_or_default();
    let paths = Paths::new(&choices.installation.paths, &here);
    observed.iter().for_each(|observed| plan.describe(observed));
    // An app whose site is not set up here yet, as under PHP-FPM, shows few of its files.
    for file in &choices.installation.configuration {
        let own = paths.translate(file);
        if !plan.installation.configuration.contains(&own) {
            plan.installation.configuration.push(own);
        }
    }
    let code = choices.installation.code.iter();
    plan.installation.code = code.map(|path| paths.translate(path)).collect();
    plan.attempt(|plan| follow_launch(plan, request, observed.as_ref(), unit));
    let group = match &observed {
        Some(observed) => Group::around(plan, observed, &client),
        None => Group::recorded(plan),
    };
    plan.attempt(|plan| group.follow(plan, request));
    follow_directories(plan, &paths)?;
    plan.attempt(|plan| follow_database(plan, request, observed.as_ref(), &paths));
    plan.attempt(|plan| databases::follow(plan, request, AS_CLUSTER));
    plan.attempt(|plan| redis::follow(plan, request, AS_CLUSTER));
    Ok(paths)
}

fn follow_project(plan: &mut Plan, request: &Request, choices: &Choices) -> Result<Paths> {
    let here = compose::follow::plan(plan, request)?;
    // The names of the host's users mean nothing in a container.
    plan.owners.clear();
    let paths = Paths::new(&choices.installation.paths, &here);
    follow_directories(plan, &paths)?;
    for table in ["database", "redis"] {
        let theirs = plan
            .get(table, "data_dir")
            .filter(|_| plan.get(table, "container").is_some());
        if let Some(own) = theirs.map(|it| paths.translate(it.as_ref())) {
            plan.found(table, own.display(), AS_CLUSTER);
            plan.set_path(table, "data_dir", &own)?;
        }
    }
    for table in compose::follow::further_tables(plan) {
        let own = paths.translate(plan.get(&table, "data_dir").unwrap_or_default().as_ref());
        plan.found("database", own.display(), AS_CLUSTER);
        plan.set_path(&table, "data_dir", &own)?;
        plan.set(&table, "auto_adopt", request.recovery().is_none());
        plan.table(&table).remove("listen");
    }
    if plan.get("database", "container").is_some() {
        plan.set("database", "auto_adopt", request.recovery().is_none());
    } else {
        follow_database(plan, request, None, &paths)?;
    }
    Ok(paths)
}

fn is_rehearsal(choices: &Choices) -> bool {
    let settings = choices.settings.parse::<DocumentMut>().unwrap_or_default();
    let labels = settings.get("node").and_then(|node| node.get("labels"));
    labels.is_some_and(|labels| labels.get(REHEARSAL_LABEL).is_some())
}

/// The app's variables and files hold the keys to mail, payments and other services.
fn withhold_secrets(plan: &mut Plan) {
    plan.secrets
        .retain(|(path, _)| !path.ends_with(ENVIRONMENT_FILE));
    rehearsal::remove_app_secrets(&mut plan.settings);
    plan.note("the app gets neither the cluster's variables nor its shared files, so that it cannot act in production's name. Give it this host's own with --set app.environment_file=FILE, or the cluster's with --with-secrets");
}

fn rehearse(plan: &mut Plan) {
    rehearsal::restrict(&mut plan.settings);
    plan.set(
        "node",
        "labels",
        InlineTable::from_iter([(REHEARSAL_LABEL, "true")]),
    );
    plan.note("a rehearsal has no backups, workers, timers, jobs, sinks, alert receivers, hooks or certificate orders. Credentials in the database, or in files that this host has already, still work, so keep the app from sending mail or taking payments");
}

fn copy_settings(plan: &mut Plan, choices: &Choices, recovery: Option<&Recovery>) -> Result<()> {
    let purpose = recovery.map(|recovery| recovery.purpose);
    let is_recovery = purpose.is_some();
    plan.settings = choices
        .document()
        .map_err(|error| Error::Failed(error.to_string()))?;
    if let Some(recovery) = recovery
        && let Some(moved) = Moved::of(recovery)?
    {
        for note in moved.convert_settings(&mut plan.settings)? {
            plan.note(note);
        }
    }
    // A directory for backups may be that host's own, and a bucket is of no use without its key.
    let shares_backups = plan.get("backup", "url").is_some() && !choices.files.is_empty();
    plan.settings.retain(|name, item| {
        let is_shared = !OWN_TABLES.contains(&name) && (name != "backup" || shares_backups);
        item.is_table() && (is_shared || is_recovery)
    });
    for (key, value) in choices.access() {
        plan.set("api", key, value);
    }
    if is_recovery {
        if plan.get("peer", "tls_cert").is_some() {
            plan.note("the lost node had a certificate of its own for other nodes; give a new one with --set peer.tls_cert, tls_key and tls_ca");
        }
        let proxy = plan.settings.get("proxy");
        if purpose != Some(Purpose::Rehearsal)
            && proxy.is_some_and(|it| it.get("domains").is_some())
        {
            plan.note("certificates are not recovered, and HTTPS fails until new ones are issued. Point [proxy] domains to this host, then run `basic-agent certificates --renew DOMAIN`");
        }
        plan.settings.remove("peer");
        plan.table("node").retain(|key, _| key == "cluster");
    }
    plan.installation = choices.installation.clone();
    plan.owners = choices.owners.clone();
    for (table, key) in OWN_KEYS {
        plan.table(table).remove(key);
    }
    for (table, key) in [
        ("proxy", "listen"),
        ("proxy", "http_listen"),
        ("proxy", "https_listen"),
        ("api", "probe_listen"),
    ] {
        if let Some(listen) = plan.get(table, key).and_then(|it| it.parse().ok()) {
            plan.set(table, key, crate::node::listen_for(listen).to_string());
        }
    }
    let api: Option<SocketAddr> = plan.get("api", "listen").and_then(|it| it.parse().ok());
    if let Some(api) = api.filter(|it| !system::has_address(it.ip())) {
        plan.set("api", "listen", format!("127.0.0.1:{}", api.port()));
        plan.note(format!(
            "this host lacks the API's address {api}, so the API is on loopback; give --api-listen"
        ));
    }
    if let Some(purpose) = purpose {
        let mut generation = choices.generation.next(SystemTime::now());
        generation.is_rehearsal = purpose == Purpose::Rehearsal;
        plan.secrets
            .push((Generation::file_in(&plan.data_dir), generation.to_file()));
    }
    if let Some(keys) = &choices.keys {
        let path = plan.data_dir.join(KEYS_FILE_NAME);
        plan.secrets.push((path, keys.clone()));
    }
    if let Some(version) = &choices.version {
        let path = plan.data_dir.join(VERSION_FILE_NAME);
        plan.secrets.push((path, version.clone()));
        let how = if purpose == Some(Purpose::Rehearsal) {
            "the cluster runs it; a rehearsal does not install it"
        } else {
            "[deploy] update installs it before the app starts"
        };
        plan.found("version", version, how);
    }
    if let Some(password) = &choices.password {
        plan.keep_secret("database", "password_file", PASSWORD_FILE, password.clone())?;
    }
    if let Some(variables) = &choices.environment {
        // A shared file may be delivered to that place, so a host that has the same file goes on using it.
        let named = plan.get("app", "environment_file");
        let own = named.map(Path::new).filter(|path| path.is_regular_file());
        let is_here = own.is_some_and(|path| secret_text(path) == *variables);
        if is_here && purpose.is_none() {
            return Ok(());
        }
        plan.keep_secret(
            "app",
            "environment_file",
            ENVIRONMENT_FILE,
            variables.clone(),
        )?;
    }
    Ok(())
}

/// Plans a copy in the data directory of each key or certificate that this host lacks.
fn copy_files(plan: &mut Plan, choices: &Choices) -> Result<()> {
    let mut settings = std::mem::take(&mut plan.settings);
    for (table, item) in settings.iter_mut() {
        for item in (item.as_table_mut().into_iter()).flat_map(choices::named_files) {
            let named = item.as_str().unwrap_or_default();
            let path = Path::new(named);
            let own = Some(secret_text(path)).filter(|text| !text.is_empty());
            let is_planned = plan.secrets.iter().any(|(planned, _)| planned == path);
            // This host's own certificate may be newer, but the backups need their one key.
            let is_here =
                |content| own.is_some() && table != "backup" || own.as_ref() == Some(content);
            let Some(content) = (choices.files.get(named)).filter(|it| !is_planned && !is_here(it))
            else {
                continue;
            };
            // The file may be a numbered copy already.
            let name = file_name(path).trim_start_matches(|c: char| c.is_ascii_digit() || c == '-');
            let name = format!("{}-{name}", plan.secrets.len());
            let copy = plan.data_dir.join(name);
            plan.found(
                "file",
                copy.display(),
                format!("a copy of the cluster's {named}"),
            );
            *item = toml_edit::value(as_text(&copy)?);
            plan.secrets.push((copy, content.clone()));
        }
    }
    plan.settings = settings;
    Ok(())
}

fn follow_launch(
    plan: &mut Plan,
    request: &Request,
    observed: Option<&Observed>,
    unit: Option<String>,
) -> Result<()> {
    let app = plan.table("app").clone();
    let is_given = request.has("app.unit") || request.has("app.command");
    if !is_given && !app.contains_key("unit") && !app.contains_key("command") {
        return Ok(());
    }
    if let Some(observed) = observed {
        // The cluster's directory and variables stay, because the jobs need them. Those of an app that the agent launches
        // by its command are replaced by what this host's app has.
        plan.table("app")
            .retain(|key, _| !matches!(key, "unit" | "command"));
        if let Some(unit) = unit.filter(|_| !request.has("app.command")) {
            plan.found("unit", &unit, "the app runs in it");
            plan.set("app", "unit", unit);
            return Ok(());
        }
        return launch::decide(plan, request, observed);
    }
    let missing = |what: String| {
        let next = "install the app as on the other hosts; or start it, and give its address with --app; or give --app-unit or `-- COMMAND`";
        Err(refuse(format!("this host lacks {what}"), next))
    };
    let user = app
        .get("user")
        .and_then(Item::as_str)
        .or(plan.installation.user.as_deref());
    if let Some(user) =
        user.filter(|user| Account::find(user).is_none() && !request.has("app.user"))
    {
        return missing(format!("the app's user {user}"));
    }
    if is_given {
        plan.table("app")
            .retain(|key, _| !matches!(key, "unit" | "command"));
    } else if let Some(name) = app.get("unit").and_then(Item::as_str) {
        if unit.is_none() {
            return missing(format!("the app's unit {name}"));
        }
        plan.found("unit", name, AS_CLUSTER);
    } else {
        let directory = Path::new(app.get("working_dir").and_then(Item::as_str).unwrap_or("."));
        let word = |place: usize| {
            app["command"]
                .get(place)
                .and_then(Item::as_str)
                .unwrap_or_default()
        };
        let program = word(if word(2).starts_with("umask ") { 3 } else { 0 });
        if !directory.is_directory() {
            return missing(format!("the app's directory {}", directory.display()));
        } else if !system::has_program(program) && !directory.join(program).is_regular_file() {
            return missing(format!("the app's program {program}"));
        }
        plan.found("command", program, AS_CLUSTER);
    }
    Ok(())
}

fn follow_directories(plan: &mut Plan, paths: &Paths) -> Result<()> {
    let mut named = InlineTable::new();
    for (name, path) in directories(plan) {
        let own = paths.translate(&path);
        plan.found("directory", own.display(), AS_CLUSTER);
        named.insert(name, as_text(&own)?.into());
    }
    if !named.is_empty() {
        plan.set("app", "directories", named);
    }
    Ok(())
}

fn directories(plan: &Plan) -> Vec<(String, PathBuf)> {
    let all = crate::configure::edits::directories(&plan.settings);
    all.into_iter()
        .map(|(name, path)| (name, path.into()))
        .collect()
}

fn follow_database(
    plan: &mut Plan,
    request: &Request,
    observed: Option<&Observed>,
    paths: &Paths,
) -> Result<()> {
    let topology = plan
        .get("database", "topology")
        .unwrap_or("primary")
        .to_owned();
    let url = plan
        .get("database", "url")
        .and_then(|url| DatabaseUrl::parse_location(url).ok());
    let Some(url) = url.filter(|_| topology != "shared") else {
        return Ok(());
    };
    // A recovered node has the only copy.
    plan.set("database", "auto_adopt", request.recovery().is_none());
    let Some(endpoint) = url.endpoint() else {
        let own = paths.translate(url.sqlite_path().unwrap_or_default().as_ref());
        plan.found(
            "database",
            format!("SQLite in {}, with topology {topology}", own.display()),
            AS_CLUSTER,
        );
        plan.set("database", "url", format!("sqlite:{}", as_text(&own)?));
        return Ok(());
    };
    let given = request
        .value("database.url")
        .and_then(|url| DatabaseUrl::parse_location(url).ok());
    let given = given.as_ref().and_then(DatabaseUrl::endpoint);
    let usual = Used::of(
        given.unwrap_or(endpoint),
        &Server::all(&sockets::streams()),
        AS_CLUSTER,
    );
    let mut seen = observed
        .filter(|_| given.is_none())
        .map(used_servers)
        .unwrap_or_default();
    let further = databases::ports(plan);
    seen.retain(|it| {
        it.service == usual.service && it.port().is_none_or(|port| !further.contains(&port))
    });
    let used = seen.pop().unwrap_or(usual);
    plan.found(
        "database",
        format!(
            "{} on {} at {}, with topology {topology}",
            endpoint.name, used.service, used.address
        ),
        AS_CLUSTER,
    );
    if topology == "per-node" {
        return match given.filter(|given| !given.user.is_empty()) {
            Some(_) => Ok(()),
            // The dump names the lost node's account as the owner of the agent's tables.
            None if request.recovery().is_some() => {
                LocalServer::of(&used)?.plan_named_account(plan, endpoint.name, endpoint.user)
            }
            None => LocalServer::of(&used)?.plan_account(plan, endpoint.name),
        };
    }
    if used.server.is_none() {
        if given.is_some_and(|given| given.user.is_empty()) {
            let what = format!("no database server runs at {}", used.address);
            return Err(refuse(
                what,
                "start it, or leave out --database to take the cluster's address",
            ));
        }
        let data_dir = request
            .value("database.data_dir")
            .or(plan.get("database", "data_dir"));
        plan.server_units = units::of_server(data_dir.unwrap_or_default().as_ref(), None);
        return Ok(());
    }
    // The account comes with the copy, or with the server that a recovery creates.
    let mut server = LocalServer::of(&used)?;
    if let Ok(Some(password)) = url.password() {
        plan.keep_secret("database", "password_file", PASSWORD_FILE, password)?;
    }
    plan.set("database", "url", server.url(endpoint.user, endpoint.name));
    plan.table("database").remove("socket");
    server.take_over(plan)
}

/// This node's data is about to be set aside, so it must not be a member's.
fn check_data_is_own(plan: &Plan, request: &Request, choices: &Choices) -> Result<()> {
    let value = |key: &str| {
        request
            .value(&format!("database.{key}"))
            .or(plan.get("database", key))
    };
    let database = value("data_dir").or(value("url").and_then(|url| url.strip_prefix("sqlite:")));
    let listed = request
        .value("app.directories")
        .map(|list| list.split(',').filter_map(|it| it.rsplit('=').next()));
    let directories = match listed {
        Some(listed) => listed.map(PathBuf::from).collect(),
        None => Vec::from_iter(directories(plan).into_iter().map(|(_, path)| path)),
    };
    let redis = request
        .value("redis.data_dir")
        .or(plan.get("redis", "data_dir"));
    for path in directories
        .into_iter()
        .chain(database.into_iter().chain(redis).map(PathBuf::from))
        .chain(databases::data_dirs(plan).into_iter().map(PathBuf::from))
    {
        if is_on_network(&path)
            || choices::identity(&path).is_some_and(|own| choices.identities.contains(&own))
        {
            let what = format!("{} is, or may be, another node's too", path.display());
            return Err(refuse(
                what,
                "give this node paths of its own with --directory NAME=PATH, --database, --database-dir and --set redis.data_dir",
            ));
        }
    }
    Ok(())
}

impl Paths {
    /// Pairs the paths that both apps have under one name, such as their working directories.
    fn new(theirs: &BTreeMap<String, PathBuf>, ours: &BTreeMap<String, PathBuf>) -> Self {
        let pairs = theirs
            .iter()
            .filter_map(|(name, theirs)| Some((&**theirs, &**ours.get(name)?)));
        let with_parents = pairs.flat_map(|(theirs, ours)| {
            let parents = theirs
                .parent()
                .zip(ours.parent())
                .filter(|_| ours.is_regular_file());
            parents.into_iter().chain([(theirs, ours)])
        });
        Self(
            with_parents
                .map(|(theirs, ours)| (theirs.to_owned(), ours.to_owned()))
                .collect(),
        )
    }

    fn translate(&self, path: &Path) -> PathBuf {
        let translated = path.ancestors().find_map(|above| {
            let rest = path.strip_prefix(above).ok()?;
            Some(PathBuf::from_iter(self.0.get(above)?.iter().chain(rest)))
        });
        translated.unwrap_or_else(|| path.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_note_on_a_shared_file_says_that_the_agent_may_replace_it() {
        let text = "[files.\"agent/app.env\"]\npath = \"/etc/shop.env\"";
        let settings = text.parse::<DocumentMut>().unwrap();
        let note = |file: &str| difference(&settings, file.as_ref());
        assert!(note("/etc/shop.env").contains("the shared file agent/app.env"));
        assert!(!note("/etc/shop.conf").contains("shared"));
    }

    #[test]
    fn the_longest_known_path_is_replaced() {
        let paths = |pairs: [(&str, &str); 2]| {
            pairs
                .map(|(name, path)| (name.to_owned(), path.into()))
                .into()
        };
        let theirs = paths([("", "/srv/a"), ("--data", "/srv/a/data")]);
        let paths = Paths::new(&theirs, &paths([("", "/srv/b"), ("--data", "/mnt/data")]));
        for (theirs, ours) in [
            ("/srv/a/up", "/srv/b/up"),
            ("/srv/a/data", "/mnt/data"),
            ("/srv/ab", "/srv/ab"),
        ] {
            assert_eq!(paths.translate(theirs.as_ref()).to_str(), Some(ours));
        }
    }
}
