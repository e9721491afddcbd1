//! `configure --add-database`: inspects the further server on a host whose agent is running.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;

use basic_agent_config::Config;
use basic_agent_mirror::inspect::service::{Server, Service};
use basic_database_types::DatabaseUrl;
use basic_os::host::process::Process;
use basic_os::host::sockets::{self, Address};

use super::account::{self, AgentAccount};
use super::database::{self, Used};
use super::databases::{self, free_name, table_of};
use super::decisions::Plan;
use super::server::LocalServer;
use super::{Error, Origin, Request, Result, about, refuse};
use crate::configure::edits::{self, Edit};
use crate::systemd::service::CONFIG;

pub(super) const AS_GIVEN: &str = "as given";

/// What it takes for this host's agent to run the server.
#[derive(Clone, Default)]
pub(crate) struct AddedServer {
    /// These set the keys of its table.
    pub(crate) edits: Vec<Edit>,
    /// The file for the password of the agent's account.
    pub(crate) password_file: PathBuf,
    /// Only the source creates the account. The other hosts get it with their copies.
    pub(crate) account: Option<AgentAccount>,
    pub(crate) units: Vec<String>,
    /// The server's process, if it has no unit.
    pub(crate) processes: Vec<Process>,
    pub(crate) notes: Vec<String>,
}

/// The server that the operator has named.
#[derive(Debug, PartialEq)]
pub(crate) struct Target {
    pub(crate) address: Address,
    /// The database that backups cover, if it was given.
    database: Option<String>,
    /// The engine, if a URL has named it.
    service: Option<Service>,
}

impl Target {
    /// Reads a port, an address with a port, the path of a socket, or a URL.
    pub(crate) fn parse(given: &str) -> Result<Self> {
        let at = |address| Self {
            address,
            database: None,
            service: None,
        };
        if given.starts_with('/') {
            return Ok(at(Address::Unix(given.into())));
        } else if let Ok(port) = given.parse::<u16>() {
            return Ok(at(Address::Ip(([127, 0, 0, 1], port).into())));
        } else if let Ok(address) = given.parse::<SocketAddr>() {
            return Ok(at(Address::Ip(address)));
        }
        let url = DatabaseUrl::parse_location(given).ok();
        let endpoint = url.as_ref().and_then(DatabaseUrl::endpoint);
        match endpoint.filter(|endpoint| endpoint.user.is_empty()) {
            Some(endpoint) => {
                let used = Used::of(endpoint, &[], AS_GIVEN);
                Ok(Self {
                    database: Some(endpoint.name.to_owned()),
                    address: used.address,
                    service: Some(used.service),
                })
            }
            // The text may hold a password.
            None => Err(refuse(
                "--add-database takes the server's address, or a URL without an account",
                "write it like 127.0.0.1:5432, or like postgres://127.0.0.1:5432/NAME",
            )),
        }
    }
}

/// Plans the takeover of the server whose data becomes the cluster's. Returns the name of its table too.
pub(crate) fn source(target: &Target, settings: &Config) -> Result<(String, AddedServer)> {
    let address = &target.address;
    let servers = Server::all(&sockets::streams());
    let service = servers
        .iter()
        .find(|server| server.service.is_sql() && server.is_at(address))
        .map(|server| server.service);
    let used = service.map(|service| Used::at(service, address.clone(), &servers, AS_GIVEN));
    let Some(used) = used.filter(|used| used.server.is_some()) else {
        return Err(refuse(
            format!(
                "no PostgreSQL, MySQL, MariaDB or Redis server of this host listens at {address}"
            ),
            "start the server, or correct the address. It must not run in a container, or behind a pooler",
        ));
    };
    if let Some(named) = target.service.filter(|named| *named != used.service) {
        return Err(refuse(
            format!(
                "the URL is one of {named}, but the server at {address} is {}",
                used.service
            ),
            "correct the URL's scheme or its port",
        ));
    }
    let mut server = LocalServer::of(&used)?;
    let database = match &target.database {
        Some(given) => given.clone(),
        None => server.database_of(None).map_err(|error| {
            let url = server.url("", "NAME");
            with_advice(
                error,
                format!(
                    "root must be able to log in as an administrator without a password. If the server has several databases, name the one to back up with --add-database {url}"
                ),
            )
        })?,
    };
    let name = free_name(
        &database,
        &Vec::from_iter(settings.databases.keys().cloned()),
    );
    server.set_table(table_of(&name));
    let mut plan = empty_plan(settings)?;
    database::run_by_agent(&mut plan, &request(), &mut server, &used, None)
        .and_then(|()| server.plan_account(&mut plan, &database))
        .map_err(without_flags)?;
    let added = finish(plan, &name);
    Ok((name, added))
}

/// Fits the source's `table` to this host, as `join` does.
pub(crate) fn copy(name: &str, table: &[Edit], settings: &Config) -> Result<AddedServer> {
    let mut plan = empty_plan(settings)?;
    edits::apply(&mut plan.settings, table)?;
    databases::follow(&mut plan, &request(), AS_GIVEN).map_err(without_flags)?;
    let table = table_of(name);
    let file = format!("{table}.password");
    plan.keep_secret(&table, "password_file", &file, String::new())?;
    Ok(finish(plan, name))
}

/// The PostgreSQL extensions that the server's databases use. The agent's account does not exist yet.
pub(crate) fn extensions(account: &AgentAccount) -> Result<BTreeSet<String>> {
    const DATABASES: &str =
        "SELECT datname FROM pg_database WHERE datallowconn AND NOT datistemplate";
    const EXTENSIONS: &str = "SELECT extname FROM pg_extension WHERE extname <> 'plpgsql'";
    let mut names = BTreeSet::new();
    if !account.is_postgres {
        return Ok(names);
    }
    let databases = account::run(&account.client, DATABASES).map_err(Error::Failed)?;
    for database in databases.lines() {
        let escaped = database.replace('\\', r"\\").replace('\'', r"\'");
        let mut client = account.client.clone();
        client.push(format!("--dbname=dbname='{escaped}'"));
        let rows = account::run(&client, EXTENSIONS).map_err(Error::Failed)?;
        names.extend(rows.lines().map(str::to_owned));
    }
    Ok(names)
}

pub(super) fn empty_plan(settings: &Config) -> Result<Plan> {
    let data_dir = &settings.node.data_dir;
    let data_dir = std::path::absolute(data_dir).map_err(about(data_dir))?;
    Ok(Plan::empty(data_dir, true))
}

/// The decisions are those of a set-up without flags.
pub(super) fn request() -> Request {
    Request {
        file: CONFIG.into(),
        flags: Vec::new(),
        is_service: true,
        is_public: false,
        is_confirmed: false,
        checks: true,
        origin: Origin::App,
        contact: None,
        kept: None,
    }
}

fn finish(mut plan: Plan, name: &str) -> AddedServer {
    let password_file = plan.get(&table_of(name), "password_file");
    AddedServer {
        edits: edits::difference(&Default::default(), &plan.settings),
        password_file: password_file.unwrap_or_default().into(),
        notes: plan.notes().to_vec(),
        account: plan.accounts.pop(),
        units: plan.server_units,
        processes: plan.processes,
    }
}

/// A refusal's usual advice names flags of `init`.
pub(super) fn without_flags(error: Error) -> Error {
    let next = "correct that, or point the app on all hosts to one server elsewhere";
    with_advice(error, next.to_owned())
}

fn with_advice(error: Error, next: String) -> Error {
    match error {
        Error::Refused { what, .. } => refuse(what, next),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_named_as_status_names_it_or_by_its_port() {
        for (given, address) in [
            ("5433", "127.0.0.1:5433"),
            ("127.0.0.1:5433", "127.0.0.1:5433"),
            ("[::1]:5432", "[::1]:5432"),
            ("/run/mysqld/mysqld.sock", "/run/mysqld/mysqld.sock"),
        ] {
            let target = Target::parse(given).unwrap();
            assert_eq!(target.address.to_string(), address);
            assert_eq!(target.database, None);
        }
    }

    #[test]
    fn a_refusal_does_not_repeat_a_password() {
        for given in [
            "postgres://me:secret@127.0.0.1/a",
            "sqlite:/secret",
            "secret",
        ] {
            let error = Target::parse(given).unwrap_err().to_string();
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
