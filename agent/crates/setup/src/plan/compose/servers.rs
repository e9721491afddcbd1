//! Finds the database servers and Redis among a project's containers, and refuses the state that cannot be replicated.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use basic_agent_app::compose::Compose;
use basic_agent_app::compose::engine::Container;
use basic_agent_app::compose::server::{Kind, SUBDIRECTORY};
use basic_agent_mirror::inspect::service::Service;
use basic_database::versions;
use basic_database_types::DatabaseUrl;
use basic_os::host::files::{PathFacts as _, secret_text};
use basic_os::host::names::STATEFUL;
use basic_os::host::process::Process;
use basic_os::host::sockets::{self, Address};
use percent_encoding::percent_decode_str;

use super::slots::{self, Candidate, Preference, Slot};
use super::{Found, Plan, Request, Result, refusal, refuse};
use crate::containers::{ProjectTakeover, command_line};
use crate::plan::redis::{NO_REDIS, PASSWORD_FILE, VERSION_MIN};
use crate::plan::server::LocalServer;
use crate::plan::{AgentAccount, NO_DATABASE, account};
use crate::{Error, block_on};

/// The relay's port on the host, where the project may publish the usual one.
const REDIS_PORT: u16 = 9479;
/// These log in with the container's own variables, as the images' entry scripts do.
const POSTGRES_CLIENT: &str = r#"export PGPASSWORD="${POSTGRES_PASSWORD:-$(cat "${POSTGRES_PASSWORD_FILE:-/dev/null}")}"
user=${POSTGRES_USER:-$(cat "${POSTGRES_USER_FILE:-/dev/null}")}
exec psql -XqAtw -vON_ERROR_STOP=1 -vVERBOSITY=terse --port="$0" --username="${user:-postgres}" --dbname=postgres"#;
const MYSQL_CLIENT: &str = r#"file=${MARIADB_ROOT_PASSWORD_FILE:-${MYSQL_ROOT_PASSWORD_FILE:-/dev/null}}
export MYSQL_PWD="${MARIADB_ROOT_PASSWORD:-${MYSQL_ROOT_PASSWORD:-$(cat "$file")}}"
exec "$(command -v mariadb || command -v mysql)" -NBr --user=root"#;
const SERVER_VERSION: &str = r#"exec "$(command -v mariadbd || command -v mysqld)" --version"#;
/// The agent's own account can drop itself. Its password is the first line of the input, and in no command line.
const PASSWORD_FIRST: &str = r#"{ printf '%s\n' "$(cat "$0")"; cat; } | "$@""#;
const OWN_MYSQL_CLIENT: &str = r#"read -r MYSQL_PWD; export MYSQL_PWD
exec "$(command -v mariadb || command -v mysql)" -NBr --host=127.0.0.1 --port="$1" --user="$0""#;

struct Running<'a> {
    name: &'a str,
    container: &'a Container,
    kind: Kind,
    process: Process,
    port: u16,
}

/// Returns the services whose servers the agent will run.
pub(super) fn decide<'a>(
    plan: &mut Plan,
    request: &Request,
    found: &'a Found,
    app: &str,
) -> Result<Vec<&'a str>> {
    let all = Process::all();
    let mut servers: Vec<Running<'a>> = Vec::new();
    for (name, container) in &found.running {
        let family = Process::family(container.state.pid.cast_unsigned(), &all);
        let service = found.service(name);
        let server = family
            .iter()
            .find_map(|process| Some((kind_of(process)?, *process)));
        let is_stateful = |word: &&&str| {
            service.product().contains(**word)
                || family.iter().any(|it| it.name.starts_with(**word))
        };
        let obstacle = match (server, STATEFUL.iter().find(is_stateful)) {
            (None, None) => continue,
            _ if request.dismisses(name) => {
                plan.note(format!("the data of {name} is not replicated, so it starts empty or outdated after a failover"));
                continue;
            }
            (_, Some(product)) => format!("{product} keeps data that the agent cannot replicate"),
            (Some((kind, process)), None) => {
                let is_other_redis =
                    |it: &&Running<'_>| it.kind == Kind::Redis && kind == Kind::Redis;
                let Some(first) = servers.iter().find(is_other_redis) else {
                    let port = kind.port(service);
                    servers.push(Running {
                        name,
                        container,
                        kind,
                        process: process.clone(),
                        port,
                    });
                    continue;
                };
                format!(
                    "the agent replicates one such server, and {} is another",
                    first.name
                )
            }
        };
        let next = format!(
            "move it to a host that all nodes use. If the app can lose all of its data at any time, give --set app.dismiss={name}"
        );
        return Err(refuse(
            format!("the service {name} would lose its data in a failover: {obstacle}"),
            next,
        ));
    }
    let slots = assign_slots(request, found, app, &servers)?;
    let has_several = slots.len() > 1;
    for server in &servers {
        let slot = slots.get(server.name);
        let decided = check(server, request, found).and_then(|()| {
            plan.attempt(|_| check_settings_files(server, found));
            match slot {
                Some(slot) => decide_database(plan, request, found, server, slot, has_several),
                None => decide_redis(plan, request, found, server),
            }
        });
        decided.map_err(|error| match error {
            Error::Refused { what, next } if has_several && slot.is_some() => refuse(
                what,
                format!(
                    "{next}. If the app can lose all data of {0} at any time, give --set app.dismiss={0}",
                    server.name
                ),
            ),
            other => other,
        })?;
    }
    if !servers.is_empty() {
        plan.note("a script that copies a server's files, such as dump.rdb, will no longer work; use `basic-agent backup`, or a dump over a connection");
    }
    Ok(servers.iter().map(|it| it.name).collect())
}

fn assign_slots<'a>(
    request: &Request,
    found: &Found,
    app: &str,
    servers: &[Running<'a>],
) -> Result<BTreeMap<&'a str, Slot>> {
    let needed = found.project.dependencies(app);
    let databases = servers.iter().filter(|it| it.kind != Kind::Redis);
    let candidates = Vec::from_iter(databases.map(|server| Candidate {
        service: server.name,
        is_postgres: server.kind == Kind::Postgres,
        database: named_database(server.container),
        is_needed: needed.contains(server.name),
    }));
    let given = given_url(request, "database");
    let given = given.as_ref().and_then(DatabaseUrl::endpoint);
    let preference = Preference {
        service: request.value("database.container"),
        is_postgres: given.map(|it| it.is_postgres),
        database: given.map(|it| it.name),
    };
    let ports = found.project.services.values().flat_map(|it| &it.ports);
    let published = ports.filter_map(|it| it.port()).collect();
    slots::assign(&candidates, &preference, &published)
}

/// The database that the image's entry script has created.
fn named_database(container: &Container) -> Option<&str> {
    let names = ["POSTGRES_DB", "MARIADB_DATABASE", "MYSQL_DATABASE"];
    names
        .into_iter()
        .find_map(|it| container.config.variable(it))
}

/// The `url` that the flags give for a table.
fn given_url(request: &Request, table: &str) -> Option<DatabaseUrl> {
    DatabaseUrl::parse_location(request.value(&format!("{table}.url"))?).ok()
}

fn kind_of(process: &Process) -> Option<Kind> {
    match Service::of_program(&process.name)? {
        Service::Postgres => Some(Kind::Postgres),
        Service::Mysql => Some(Kind::Mysql),
        Service::Redis => Some(Kind::Redis),
        _ => None,
    }
}

fn check(server: &Running<'_>, request: &Request, found: &Found) -> Result<()> {
    let Running {
        name,
        container,
        kind,
        port,
        ..
    } = *server;
    let service = found.service(name);
    let image = block_on(found.compose.engine.image(&container.image))?.map_err(refusal)?;
    let listens = |it: &sockets::Socket| {
        it.is_listening && matches!(it.local, Some(Address::Ip(it)) if it.port() == port)
    };
    let is_left_out = match kind {
        Kind::Redis => request.value("redis.url") == Some(NO_REDIS),
        _ => {
            request.value("database.url") == Some(NO_DATABASE)
                || request
                    .value("database.topology")
                    .is_some_and(|it| it != "primary")
        }
    };
    let (cause, next) = if is_left_out {
        (
            "the flags leave it out, and each host would have data of its own".to_owned(),
            "remove those flags",
        )
    } else if kind
        .start(service, &image.unwrap_or_default().config.cmd)
        .is_none()
    {
        let next = "give it a service of its own, with an image like the official one, and only the server's options as its command";
        (
            "its container runs a script or another program before it".to_owned(),
            next,
        )
    } else if service.network_mode.is_some() || service.replicas() > 1 {
        (
            "it has a network_mode, or replicas".to_owned(),
            "remove those",
        )
    } else if !sockets::tcp_of(container.state.pid).iter().any(listens) {
        (
            format!("it does not listen on port {port}"),
            "wait until it has started, or give its port in its command",
        )
    } else {
        return Ok(());
    };
    Err(refuse(
        format!("the server in the container {name} cannot be taken over, because {cause}"),
        next,
    ))
}

/// The host's path of the data, and whether the project names its volume. Both engines and Redis work in that directory.
fn place_of(server: &Running<'_>, found: &Found) -> Result<(Option<PathBuf>, bool)> {
    let inside = server.process.directory().unwrap_or_default();
    let mount = server.container.mount_of(&inside);
    let volumes = &found.service(server.name).volumes;
    let named = volumes.iter().find(|it| {
        mount.is_some_and(|mount| mount.destination == it.target) && !it.source.is_empty()
    });
    let path = server.container.host_path(&inside);
    let is_remote =
        named.is_some_and(|it| it.r#type == "volume" && !found.volumes.contains_key(&it.source));
    if is_remote
        || path
            .as_deref()
            .is_some_and(crate::plan::directories::is_on_network)
    {
        let what = format!(
            "the data of {} is in a volume with a driver or options, or on another host",
            server.name
        );
        return Err(refuse(
            what,
            "move it to a plain volume or a directory of this host",
        ));
    }
    let mut mounts = server.container.mounts.iter();
    if let Some(inner) = mounts.find(|it| {
        it.destination.starts_with(&inside) && it.destination != inside && it.source.is_directory()
    }) {
        let what = format!(
            "{} has a second mount inside its data, {}",
            server.name,
            inner.destination.display()
        );
        return Err(refuse(what, "keep all of its data in one volume"));
    }
    Ok((path, named.is_some()))
}

fn decide_database(
    plan: &mut Plan,
    request: &Request,
    found: &Found,
    server: &Running<'_>,
    slot: &Slot,
    has_several: bool,
) -> Result<()> {
    let name = server.name;
    let table = slot.table();
    let (Some(place), true) = place_of(server, found)? else {
        let inside = server.process.directory().unwrap_or_default();
        let what = format!(
            "the data of {name}, {}, is in an anonymous volume or in none, which `compose down` loses",
            inside.display()
        );
        return Err(refuse(
            what,
            "dump the database, mount a named volume there, and load the dump",
        ));
    };
    let is_postgres = server.kind == Kind::Postgres;
    plan.set(&table, "topology", "primary");
    plan.set(&table, "container", name);
    plan.set_path(&table, "data_dir", &place.join(SUBDIRECTORY))?;
    let service = if is_postgres {
        Service::Postgres
    } else {
        Service::Mysql
    };
    let role = match slot.name {
        Some(_) => format!("as [{table}]"),
        None => "with topology primary".to_owned(),
    };
    plan.found(
        "database",
        format!("{service} from the image of {name}, {role}"),
        format!("its data is in {}", place.display()),
    );
    let client = administrator_in(&found.compose, name, is_postgres, server.port);
    let mut local =
        LocalServer::in_container(service, server.process.clone(), slot.port, client.clone());
    local.set_table(table.clone());
    // One of several servers may be a copy of another. Without a login, the server cannot be asked.
    if has_several && account::run(&client, "SELECT 1").is_ok() {
        local.check_version()?;
        if local.follows_another()? {
            return Err(refuse(
                format!("the server in the container {name} replicates another server"),
                "remove that service, because the agent keeps copies of its own on the other hosts",
            ));
        }
    } else if has_several {
        plan.note(format!("the server in the container {name} cannot be asked whether it replicates another one, because its variables give no login. If it does, remove that service first"));
    }
    let url = local.url("USER", "NAME").replace('@', ":PASSWORD@");
    let login = match slot.name {
        Some(_) => format!("give one with --set {table}.url={url}"),
        None => format!("give one with --database {url}"),
    };
    let given = given_url(request, &table);
    let given = given.as_ref().and_then(DatabaseUrl::endpoint);
    if given.is_some_and(|it| !it.user.is_empty()) {
        return Ok(());
    } else if given.is_some() && slot.name.is_some() {
        let what = format!("the URL for {name} has no administrator's login");
        return Err(refuse(what, login));
    }
    let named = named_database(server.container);
    let is_random = ["MARIADB_RANDOM_ROOT_PASSWORD", "MYSQL_RANDOM_ROOT_PASSWORD"]
        .iter()
        .any(|it| {
            server
                .container
                .config
                .variable(it)
                .is_some_and(|it| !it.is_empty())
        });
    if let Err(cause) = account::run(&client, "SELECT 1") {
        if let Some(database) = given.map(|it| it.name).or(named).filter(|_| is_random) {
            return plan_account_without_login(plan, found, name, slot, &local, database);
        }
        let what = format!("the variables of {name} give no administrator's login: {cause}");
        return Err(refuse(what, login));
    }
    local.check_version()?;
    let database = match (given, named) {
        (Some(given), _) => given.name.to_owned(),
        (None, Some(name)) if name != "postgres" => name.to_owned(),
        _ if slot.name.is_none() => local.database_of(None)?,
        _ => local.any_database_of(None).map_err(|error| match error {
            Error::Refused { .. } => {
                refuse(format!("the server {name} has no database"), "create one")
            }
            other => other,
        })?,
    };
    local.plan_account(plan, &database)
}

/// For a MySQL or MariaDB whose root password was made at random, and is known to nobody.
fn plan_account_without_login(
    plan: &mut Plan,
    found: &Found,
    service: &str,
    slot: &Slot,
    local: &LocalServer,
    database: &str,
) -> Result<()> {
    // The output is like `mysqld  Ver 8.4.3 for Linux`.
    let asking = ["exec", "-T", service, "sh", "-c", SERVER_VERSION];
    let version = block_on(found.compose.run(false, &asking))?.map_err(refusal)?;
    let version = version
        .split_once(" Ver ")
        .map_or(&*version, |(_, rest)| rest);
    versions::require_mysql(version).map_err(|error| refuse(error.message, error.next))?;
    let password = account::new_password()?;
    // The server cannot be asked which names are taken.
    let name = format!("basic_agent_{}", jiff::Timestamp::now().as_second());
    let table = slot.table();
    let file = format!("{table}.password");
    plan.set(&table, "url", local.url(&name, database));
    plan.keep_secret(&table, "password_file", &file, password.clone())?;
    let file = plan.data_dir.join(file).display().to_string();
    let port = Kind::Mysql.port(found.service(service)).to_string();
    let inner = [
        "exec",
        "-T",
        service,
        "sh",
        "-c",
        OWN_MYSQL_CLIENT,
        &name,
        &port,
    ];
    let mut client = ["sh", "-c", PASSWORD_FIRST, &file]
        .map(str::to_owned)
        .to_vec();
    client.extend(command_line(&found.compose, &inner));
    plan.accounts.push(AgentAccount {
        name,
        password,
        is_postgres: false,
        client,
        port: slot.port,
        is_created_at_start: true,
    });
    let project = plan.project.get_or_insert_with(ProjectTakeover::default);
    match &slot.name {
        Some(name) => project.creates_further_accounts.extend([name.clone()]),
        None => project.creates_account = true,
    }
    plan.note(format!("the variables of {service} give no administrator's login, so its server is started once more to create the agent's account. The site is down a few seconds longer, and root's password stays as it is"));
    Ok(())
}

/// A command that runs statements as the administrator of the database server in a service's container.
pub(crate) fn administrator_in(
    compose: &Compose,
    service: &str,
    is_postgres: bool,
    port: u16,
) -> Vec<String> {
    let script = if is_postgres {
        POSTGRES_CLIENT
    } else {
        MYSQL_CLIENT
    };
    command_line(
        compose,
        &["exec", "-T", service, "sh", "-c", script, &port.to_string()],
    )
}

/// Refuses a server whose entry script has written its settings. The agent runs the server from its image without that
/// script, so every other host would lack them.
fn check_settings_files(server: &Running<'_>, found: &Found) -> Result<()> {
    let Running {
        name, container, ..
    } = *server;
    let image = block_on(found.compose.engine.image(&container.image))?.map_err(refusal)?;
    let command =
        (found.service(name).command.clone()).unwrap_or(image.unwrap_or_default().config.cmd);
    let mut changed = block_on(found.compose.engine.changes(&container.id))?.map_err(refusal)?;
    changed.retain(|path| container.mount_of(path).is_none() && is_settings_file(path, &command));
    if changed.is_empty() {
        return Ok(());
    }
    let files = Vec::from_iter(changed.iter().map(|it| it.display().to_string())).join(", ");
    Err(refuse(
        format!(
            "the container {name} has written its server's settings since it was created, and the other hosts would lack them: {files}"
        ),
        "build those files into the image, or mount them from the project's directory",
    ))
}

/// The engine lists a changed file together with the directories above it.
fn is_settings_file(path: &Path, command: &[String]) -> bool {
    let mut named = command.iter().flat_map(|word| word.split([' ', '=']));
    match path.extension().and_then(|it| it.to_str()) {
        Some("conf" | "cnf" | "acl") if path.starts_with("/etc") => {
            path != Path::new("/etc/resolv.conf")
        }
        None | Some("pid" | "sock" | "log" | "lock") => false,
        Some(_) => named.any(|word| Path::new(word) == path),
    }
}

fn decide_redis(
    plan: &mut Plan,
    request: &Request,
    found: &Found,
    server: &Running<'_>,
) -> Result<()> {
    let name = server.name;
    let data_dir = match place_of(server, found)? {
        (Some(place), true) => place.join(SUBDIRECTORY),
        (place, _) => {
            // Its container's own files can be reached only while that runs.
            let origins = &mut plan
                .project
                .get_or_insert_with(ProjectTakeover::default)
                .origins;
            match place {
                Some(place) => drop(origins.insert(name.to_owned(), place)),
                None => plan.note(format!("{name} has no volume, so it starts empty, as when its container is created anew")),
            }
            plan.data_dir.join("redis")
        }
    };
    plan.set("redis", "url", format!("redis://127.0.0.1:{REDIS_PORT}"));
    plan.set("redis", "container", name);
    plan.set_path("redis", "data_dir", &data_dir)?;
    plan.found(
        "redis",
        format!("from the image of {name}"),
        format!("its data will be in {}", data_dir.display()),
    );

    let mut access = basic_redis::Config {
        host: server
            .container
            .addresses()
            .first()
            .map(ToString::to_string)
            .unwrap_or_default(),
        port: server.port,
        password_file: request.value("redis.password_file").map(PathBuf::from),
        ..basic_redis::Config::default()
    };
    let mut passwords = redis_passwords(found, server);
    let info = loop {
        match block_on(access.call(&["INFO"]))? {
            Ok(info) => break info,
            Err(_) if access.password_file.is_none() && !passwords.is_empty() => {
                access.password = passwords.pop();
            }
            Err(error) => {
                return Err(refuse(
                    format!("cannot log in to {name}: {error}"),
                    "give its password with --set redis.password_file=FILE",
                ));
            }
        }
    };
    let field = |name: &str| {
        info.lines()
            .find_map(|it| it.strip_prefix(name))
            .unwrap_or_default()
    };
    let version = field("redis_version:")
        .split('.')
        .next()
        .and_then(|it| it.parse().ok());
    if version < Some(VERSION_MIN) || field("cluster_enabled:") == "1" || field("role:") != "master"
    {
        let what =
            format!("{name} is older than version {VERSION_MIN}, in cluster mode, or a replica");
        return Err(refuse(what, "use one current server"));
    }
    match access.password {
        Some(password) => plan.keep_secret("redis", "password_file", PASSWORD_FILE, password),
        None => Ok(()),
    }
}

/// The texts of the project that may be its password.
fn redis_passwords(found: &Found, server: &Running<'_>) -> Vec<String> {
    let command = found
        .service(server.name)
        .command
        .clone()
        .unwrap_or_default();
    let file = command
        .iter()
        .find(|it| it.ends_with(".conf"))
        .and_then(|it| server.container.host_path(it.as_ref()));
    let text = file.as_deref().map(secret_text).unwrap_or_default();
    let words = Vec::from_iter(
        text.split_whitespace()
            .chain(command.iter().flat_map(|it| it.split_whitespace())),
    );
    let named = words
        .windows(2)
        .filter(|pair| pair[0].ends_with("requirepass"));
    let mut passwords =
        Vec::from_iter(named.map(|pair| pair[1].trim_matches(['"', '\'']).to_owned()));
    for (name, value) in found.running.values().flat_map(|it| it.config.variables()) {
        let login = value
            .strip_prefix("redis://")
            .and_then(|it| it.rsplit_once('@')?.0.split_once(':'));
        passwords
            .extend(login.map(|(_, it)| percent_decode_str(it).decode_utf8_lossy().into_owned()));
        passwords.extend(
            (name.contains("PASS") && (name.contains("REDIS") || name.contains("VALKEY")))
                .then(|| value.to_owned()),
        );
    }
    passwords.sort();
    passwords.dedup();
    passwords
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_written_file_matters_if_the_server_reads_its_settings_from_it() {
        let command = [
            "postgres",
            "-c",
            "hba_file=/opt/rules.txt",
            "-k",
            "/run/postgresql",
        ]
        .map(str::to_owned);
        let matters = |path: &str| is_settings_file(path.as_ref(), &command);
        assert!(matters("/opt/rules.txt") && matters("/etc/mysql/conf.d/tuned.cnf"));
        for other in [
            "/etc",
            "/etc/resolv.conf",
            "/run/postgresql",
            "/run/mysqld/mysqld.pid",
            "/tmp/a.conf",
        ] {
            assert!(!matters(other), "{other}");
        }
    }
}
