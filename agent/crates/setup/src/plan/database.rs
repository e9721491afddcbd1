//! Chooses the database to replicate, and its topology.

use std::net::SocketAddr;
use std::path::PathBuf;

use basic_agent_mirror::inspect::service::{Server, Service};
use basic_database_types::{DatabaseUrl, Endpoint};
use basic_os::host::files::PathFacts as _;
use basic_os::host::sockets::Address;
use basic_os::host::{sockets, system};

use super::decisions::{Plan, as_text};
use super::observe::Observed;
use super::server::LocalServer;
use super::{NO_DATABASE, Request, Result, refuse};

const NAME_IT: &str = "name the one to replicate with --database sqlite:PATH, postgres://127.0.0.1:PORT/NAME or mysql://127.0.0.1:PORT/NAME, or give --database none";

/// A server that the app uses.
pub(super) struct Used {
    pub(super) service: Service,
    pub(super) address: Address,
    /// `None` if it is not on this host, or not visible.
    pub(super) server: Option<Server>,
    why: &'static str,
}

pub(super) fn decide(
    plan: &mut Plan,
    request: &Request,
    observed: Option<&Observed>,
) -> Result<()> {
    match (request.value("database.url"), observed) {
        (Some(NO_DATABASE), _) | (None, None) => Ok(()),
        (Some(given), _) => decide_given(plan, request, given, observed),
        (None, Some(observed)) => detect(plan, request, observed),
    }
}

fn detect(plan: &mut Plan, request: &Request, observed: &Observed) -> Result<()> {
    let mut used = used_servers(observed);
    if used.len() > 1 {
        used.retain(|it| !request.dismisses(it.address.to_string()));
    }
    let files = &observed.files;
    // The others become further servers, which only topology `primary` can have.
    let can_have_several = used.iter().all(|it| it.server.is_some())
        && request
            .value("database.topology")
            .is_none_or(|topology| topology == "primary");
    // SQLite files beside a server are replicated with their directories, if only the writer can write them.
    let can_have_files = can_have_several && plan.get("app", "run_on") == Some("writer");
    let has_both = !used.is_empty() && !files.databases.is_empty();
    if used.len() > 1 && !can_have_several || has_both && !can_have_files {
        let servers = used
            .iter()
            .map(|it| format!("{} at {}", it.service, it.address));
        let all = servers.chain(
            files
                .databases
                .iter()
                .map(|path| path.display().to_string()),
        );
        let what = format!(
            "the app has several databases, and they cannot all be replicated: {}",
            Vec::from_iter(all).join(", ")
        );
        return Err(refuse(what, NAME_IT));
    } else if let Some(used) = used.iter().min_by_key(|it| (it.port(), &it.address)) {
        return decide_server(plan, request, used, None, Some(observed));
    }
    // The others are replicated with their directories.
    let size = |path: &&PathBuf| path.stat().map_or(0, |it| it.size);
    if let Some(path) = files.databases.iter().rev().max_by_key(size) {
        return decide_sqlite(
            plan,
            request,
            as_text(path)?,
            "the app has it open, or has written to it",
        );
    }
    if let [used] = &selected_servers(observed)[..] {
        return decide_server(plan, request, used, None, Some(observed));
    }
    if let Some(server) = observed
        .servers
        .iter()
        .find(|server| LocalServer::may_be_used(server))
    {
        let what = format!(
            "it is unknown whether the app uses the database server on this host, {}",
            server.process
        );
        return Err(refuse(what, NAME_IT));
    }
    match files.idle_databases.iter().rev().max_by_key(size) {
        Some(path) => decide_sqlite(plan, request, as_text(path)?, "it is among the app's files"),
        None => {
            plan.found(
                "database",
                "none",
                "the app was not seen to use one; otherwise give --database",
            );
            Ok(())
        }
    }
}

/// The servers that the app was connected to, or else those that its configuration names.
pub(super) fn used_servers(observed: &Observed) -> Vec<Used> {
    let connections = observed
        .usage
        .connections
        .iter()
        .filter(|it| it.service.is_sql());
    let mut used: Vec<_> = connections
        .map(|it| {
            Used::at(
                it.service,
                it.address.clone(),
                &observed.servers,
                "the app connects to it",
            )
        })
        .collect();
    if used.is_empty() && observed.files.databases.is_empty() {
        let urls = observed.configuration.urls();
        let named = urls.iter().filter_map(DatabaseUrl::endpoint);
        used.extend(
            named.map(|it| Used::of(it, &observed.servers, "the app's configuration names it")),
        );
    }
    let pid = |it: &Used| it.server.as_ref().map(|server| server.process.pid);
    used.sort_by_key(pid);
    used.dedup_by(|one, other| {
        one.address == other.address || pid(one).is_some() && pid(one) == pid(other)
    });
    used
}

/// If this host has several servers, those that a program is connected to, or that its configuration names.
pub(super) fn local_servers(observed: &Observed) -> Vec<Used> {
    if observed
        .servers
        .iter()
        .filter(|it| it.service.is_sql())
        .count()
        < 2
    {
        return Vec::new();
    }
    let mut used = used_servers(observed);
    let urls = observed.configuration.urls();
    let named = urls.iter().filter_map(DatabaseUrl::endpoint);
    used.extend(
        named.map(|it| Used::of(it, &observed.servers, "the app's configuration names it")),
    );
    used.retain(|it| it.server.is_some());
    used
}

/// The servers with a database that the app's configuration selects without a URL. PHP connects too briefly to be seen.
fn selected_servers(observed: &Observed) -> Vec<Used> {
    let configuration = &observed.configuration;
    let used = |server: &Server| {
        // For a client of MySQL, `localhost` means the socket file.
        let has_port = configuration.mentions("127.0.0.1")
            || server.service == Service::Postgres && configuration.mentions("localhost");
        let addresses = server
            .addresses
            .iter()
            .filter(|it| matches!(it, Address::Ip(_)) == has_port);
        let address = match addresses.min()?.clone() {
            Address::Ip(address) => Address::Ip(([127, 0, 0, 1], address.port()).into()),
            socket => socket,
        };
        Some(Used::at(
            server.service,
            address,
            &observed.servers,
            "the app's configuration names it",
        ))
    };
    let servers = observed.servers.iter().filter(|it| it.service.is_sql());
    let candidates = servers
        .filter(|it| LocalServer::may_be_used(it))
        .filter_map(used);
    candidates
        .filter(|it| LocalServer::is_selected(it, configuration))
        .collect()
}

fn decide_given(
    plan: &mut Plan,
    request: &Request,
    given: &str,
    observed: Option<&Observed>,
) -> Result<()> {
    // The settings report an invalid URL, without its password.
    let Ok(url) = DatabaseUrl::parse_location(given) else {
        return Ok(());
    };
    let Some(endpoint) = url.endpoint() else {
        return decide_sqlite(
            plan,
            request,
            url.sqlite_path().unwrap_or_default(),
            "as given",
        );
    };
    if request.value("database.topology") == Some("shared") {
        return Ok(());
    }
    let mut used = Used::of(endpoint, &Server::all(&sockets::streams()), "as given");
    // How the app itself reaches that server decides whether the relay can take its place.
    let seen = observed.map(used_servers).unwrap_or_default();
    if let Some(seen) = seen.into_iter().find(|it| {
        used.server
            .as_ref()
            .is_some_and(|own| own.is_at(&it.address))
    }) {
        used.address = seen.address;
    }
    decide_server(plan, request, &used, Some(endpoint), observed)
}

pub(super) fn decide_sqlite(
    plan: &mut Plan,
    request: &Request,
    path: &str,
    why: &str,
) -> Result<()> {
    // By pages, only one node can have the database open.
    let usual = if plan.get("app", "run_on") == Some("all") {
        "per-node"
    } else {
        "primary"
    };
    let topology = request.value("database.topology").unwrap_or(usual);
    plan.set("database", "url", format!("sqlite:{path}"));
    plan.set("database", "topology", topology);
    plan.found(
        "database",
        format!("SQLite in {path}, with topology {topology}"),
        why,
    );
    Ok(())
}

fn decide_server(
    plan: &mut Plan,
    request: &Request,
    used: &Used,
    given: Option<Endpoint<'_>>,
    observed: Option<&Observed>,
) -> Result<()> {
    let mut server = LocalServer::of(used)?;
    let topology = request.value("database.topology").unwrap_or("primary");
    let name = match given {
        Some(given) => given.name.to_owned(),
        None => server.database_of(observed.map(|it| &it.configuration))?,
    };
    plan.found(
        "database",
        format!(
            "{name} on {} at {}, with topology {topology}",
            used.service, used.address
        ),
        used.why,
    );
    plan.set("database", "topology", topology);
    if topology == "primary" {
        run_by_agent(plan, request, &mut server, used, observed)?;
    } else if topology == "per-node" {
        // Scripts and drivers assume consecutive ids, and the fenced writer makes the stride needless.
        plan.set("database", "id_stride", false);
    }
    match given.filter(|given| !given.user.is_empty()) {
        Some(_) => Ok(()),
        None => server.plan_account(plan, &name),
    }
}

/// Plans topology `primary` for a server that `observed` uses.
pub(super) fn run_by_agent(
    plan: &mut Plan,
    request: &Request,
    server: &mut LocalServer,
    used: &Used,
    observed: Option<&Observed>,
) -> Result<()> {
    // Only root can connect under another account.
    let passes_accounts = match request.value("database.peer_authentication") {
        Some(given) => given == "true",
        None => system::is_root(),
    };
    if matches!(used.address, Address::Unix(_)) && !passes_accounts {
        server.check_socket_login(observed.and_then(|it| it.account.as_ref()))?;
    }
    server.take_over(plan)?;
    if passes_accounts && plan.get(server.table(), "socket").is_some() {
        plan.set(server.table(), "peer_authentication", true);
    }
    server.note_changed_logins(plan, passes_accounts)
}

impl Used {
    /// The lowest port of its server.
    pub(super) fn port(&self) -> Option<u16> {
        let addresses = self.server.iter().flat_map(|server| &server.addresses);
        let port = |address: &Address| match address {
            Address::Ip(address) => Some(address.port()),
            _ => None,
        };
        addresses.filter_map(port).min()
    }

    pub(super) fn at(
        service: Service,
        address: Address,
        servers: &[Server],
        why: &'static str,
    ) -> Self {
        let is_local = match &address {
            Address::Ip(address) => system::has_address(address.ip()),
            _ => true,
        };
        let server = servers
            .iter()
            .find(|it| is_local && it.is_at(&address))
            .cloned();
        Self {
            service,
            address,
            server,
            why,
        }
    }

    pub(super) fn of(endpoint: Endpoint<'_>, servers: &[Server], why: &'static str) -> Self {
        let service = if endpoint.is_postgres {
            Service::Postgres
        } else {
            Service::Mysql
        };
        let address = match endpoint.host.starts_with('/') {
            true if endpoint.is_postgres => {
                Address::Unix(format!("{}/.s.PGSQL.{}", endpoint.host, endpoint.port).into())
            }
            true => Address::Unix(endpoint.host.into()),
            false => {
                let resolved = system::resolve(endpoint.host, endpoint.port);
                // A name that does not resolve is no address of this host, and neither is this one.
                let unknown = SocketAddr::from(([192, 0, 2, 0], endpoint.port));
                Address::Ip(resolved.into_iter().min().unwrap_or(unknown))
            }
        };
        Self::at(service, address, servers, why)
    }
}
