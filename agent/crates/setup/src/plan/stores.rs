//! The local services whose data the agent cannot replicate. Each becomes a `[stores.NAME]`, and stays on this host.
//!
//! Left alone, each host would have such a service of its own, or none, and the data would scatter.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use basic_agent_mirror::inspect::app::{App, Usage};
use basic_agent_mirror::inspect::containers;
use basic_agent_mirror::inspect::neighbors::{self, Neighbor};
use basic_agent_mirror::inspect::service::{Server, Service};
use basic_database_types::DatabaseUrl;
use basic_membership::Identity;
use basic_os::host::facts::observe;
use basic_os::host::files::{self, Format};
use basic_os::host::names::{self, file_name};
use basic_os::host::process::Process;
use basic_os::host::sockets::{self, Address};
use toml_edit::{Array, Item, Table};

use super::decisions::Plan;
use super::observe::Observed;
use super::{Error, NO_DATABASE, Request, Result, redis, refuse, units};
use crate::error::SetupError;

const FAMILY: &str = "stores";
/// The ports of web servers and mail relays. Every host runs its own, and their open files are no data of the app.
const SHARED_PORTS: [u16; 5] = [25, 80, 443, 465, 587];
const PATHS_MAX: usize = 16;
/// The id of a first node that has none, as on a host that is named `localhost`.
const FIRST_ID: &str = "n1";

/// A service with data, at one of its addresses.
struct Store {
    /// Its product, its unit or its program.
    title: String,
    address: Address,
    unit: Option<String>,
    /// Whether the other hosts can do without its package. A database server's also brings the clients.
    has_own_package: bool,
    /// The files that it has open for writing.
    files: BTreeSet<PathBuf>,
    why: String,
}

/// What tells a store from a service that the agent can run, or that needs no care.
#[derive(Clone, Copy)]
struct Evidence {
    /// It is known to keep data.
    is_product: bool,
    /// The app calls it, and not only the web server.
    is_called: bool,
    /// It has a file open for writing that is no log, lock or SQLite database.
    has_data_file: bool,
    has_sqlite_file: bool,
    /// It would become one of `[services]`, whose SQLite files are replicated.
    can_be_run: bool,
}

impl Evidence {
    /// One of the app's own programs is no store, because a deployment must reach it.
    fn means_store(self, is_apps: impl FnOnce() -> bool) -> bool {
        let has_data = self.has_data_file || self.has_sqlite_file && !self.can_be_run;
        self.is_product || self.is_called && has_data && !is_apps()
    }
}

/// `init`: plans the stores among the programs that one of `programs` calls. `is_apps` tells the app's own.
pub(super) fn decide(
    plan: &mut Plan,
    request: &Request,
    programs: &[&Observed],
    is_apps: &dyn Fn(&Neighbor) -> bool,
) -> Result<()> {
    let known = Vec::from_iter(programs.iter().map(|program| &program.app));
    for program in programs {
        let called = addresses_of(program);
        let upstreams = program.app.called(&Usage::default());
        for address in BTreeSet::from_iter(called.iter().chain(&upstreams)) {
            let is_shared =
                matches!(address, Address::Ip(own) if SHARED_PORTS.contains(&own.port()));
            if is_shared || is_kept(plan, address) || server_at(program, address).is_some() {
                continue;
            }
            let found = neighbors::find(std::slice::from_ref(address), &[], &known);
            let store = found.first().and_then(|neighbor| {
                Store::of_neighbor(neighbor, address, called.contains(address), is_apps)
            });
            if let Some(store) = store {
                keep(plan, request, programs, store)?;
            }
        }
    }
    Ok(())
}

/// `init`: plans the database servers and Redis servers that one of `programs` uses, and that no other setting covers.
pub(super) fn decide_servers(
    plan: &mut Plan,
    request: &Request,
    programs: &[&Observed],
) -> Result<()> {
    let has_no_database = request.value("database.url") == Some(NO_DATABASE);
    for program in programs {
        for address in addresses_of(program) {
            let Some(server) = server_at(program, &address) else {
                decide_container(plan, request, program, &address)?;
                continue;
            };
            let is_socket = !matches!(address, Address::Ip(_));
            let why = match server.service {
                _ if has_setting(plan, request, server) => continue,
                Service::Redis if is_redis_left_alone(request) || moves_with_app(plan, server) => {
                    continue;
                }
                Service::Redis => "the agent does not run this Redis server",
                // The operator has said that no database is to be replicated.
                service if service.is_sql() && is_socket && has_no_database => {
                    plan.note(format!("the app reaches {service} at {address}, which the agent neither replicates nor forwards, so the app lacks that data on every other host"));
                    continue;
                }
                Service::Mongo => "the agent cannot replicate MongoDB",
                _ => {
                    "the agent replicates a further server only beside a first one with topology primary"
                }
            };
            keep_server(plan, request, server, &address, why)?;
        }
    }
    check_dependents(plan)
}

/// Plans a database server or a Redis server whose container publishes this address.
fn decide_container(
    plan: &mut Plan,
    request: &Request,
    program: &Observed,
    address: &Address,
) -> Result<()> {
    let urls = program.configuration.urls();
    let mut endpoints = urls.iter().filter_map(DatabaseUrl::endpoint);
    let is_there = |port| matches!(address, Address::Ip(own) if own.port() == port);
    let mut redis_urls = program.configuration.redis_urls();
    let service = match endpoints.find(|endpoint| is_there(endpoint.port)) {
        Some(endpoint) if endpoint.is_postgres => Some(Service::Postgres),
        Some(_) => Some(Service::Mysql),
        None if redis_urls.any(|url| redis::address_in(url).as_ref() == Some(address)) => {
            Some(Service::Redis)
        }
        None => Service::usually_at(address),
    };
    let title = match service {
        _ if is_named(plan, request, address) || is_kept(plan, address) => return Ok(()),
        Some(Service::Postgres) => "postgres",
        Some(Service::Mysql) => "mysql",
        Some(Service::Redis) if !is_redis_left_alone(request) => "redis",
        _ => return Ok(()),
    };
    // A pooler or a tunnel at such an address has no data, in a container or not.
    let found = neighbors::find(std::slice::from_ref(address), &[], &[&program.app]);
    if found.first().is_none_or(Neighbor::can_be_inspected)
        || (containers::servers().iter()).all(|(contained, _)| Some(*contained) != service)
    {
        return Ok(());
    }
    let store = Store {
        title: title.to_owned(),
        address: address.clone(),
        unit: None,
        has_own_package: false,
        files: BTreeSet::new(),
        why: "the agent cannot take over a server in a container".to_owned(),
    };
    keep(plan, request, &[], store)
}

/// Whether the server is a part of the app, of one of its services, or of a supervisor such as supervisord.
pub(super) fn moves_with_app(plan: &Plan, server: &Server) -> bool {
    let Some(unit) = units::unit_of(&server.process) else {
        return false;
    };
    let is_foreign = |it: &Process| {
        it.name != server.process.name && !["sh", "bash", "dash"].contains(&&*it.name)
    };
    plan.service_units.contains(&unit)
        || App::of_unit(&unit, &Process::all()).is_some_and(|app| app.family.iter().any(is_foreign))
}

/// The operator has said that the app can lose the data in Redis.
fn is_redis_left_alone(request: &Request) -> bool {
    request.value("redis.url") == Some(redis::NO_REDIS)
}

/// Plans a database server as a store. `why` says why it is not replicated.
pub(super) fn keep_server(
    plan: &mut Plan,
    request: &Request,
    server: &Server,
    address: &Address,
    why: &str,
) -> Result<()> {
    let unit = units::unit_of(&server.process);
    let app = (unit.as_deref()).and_then(|unit| App::of_unit(unit, &Process::all()));
    let store = Store {
        title: server.process.name.clone(),
        address: address.clone(),
        has_own_package: server.service == Service::Mongo,
        files: app.as_ref().map(open_files).unwrap_or_default(),
        why: why.to_owned(),
        unit,
    };
    keep(plan, request, &[], store)
}

/// `join` and `init --recover`: refuses a second copy on this host.
pub(super) fn follow(plan: &mut Plan, request: &Request) -> Result<()> {
    for (name, store) in plan.named_tables(FAMILY) {
        let text = |key| store.get(key).and_then(Item::as_str);
        let keeper = text("node").unwrap_or_default();
        if request.recovery().is_some() {
            let own = ensure_own_id(plan, request)?;
            plan.set(&table_of(&name), "node", own);
            plan.note(format!("the data of the store {name} was only on {keeper}, and is in no backup of the agent. This host keeps that store from now on, so install it here, and restore it from a backup of your own"));
        } else if own_id(plan, request)?.as_deref() == Some(keeper) {
            plan.note(format!("this host has the id {keeper}, so it must run the store {name}. The agent copies none of its data"));
        } else {
            plan.attempt(|_| refuse_copy(&name, &store));
            let what = format!("{name}, forwarded to {keeper}");
            plan.found("store", what, "only that host has its data");
        }
    }
    Ok(())
}

/// Whether a store of the plan has the port of this address.
pub(super) fn is_kept(plan: &Plan, address: &Address) -> bool {
    let stores = plan.named_tables(FAMILY);
    let mut ports = stores.iter().flat_map(|(_, store)| ports_of(store));
    ports.any(|port| matches!(address, Address::Ip(own) if own.port() == port))
}

/// The name of the plan's store that has this unit.
pub(super) fn with_unit(plan: &Plan, unit: &str) -> Option<String> {
    let mut stores = plan.named_tables(FAMILY).into_iter();
    let found = stores.find(|(_, store)| store.get("unit").and_then(Item::as_str) == Some(unit));
    found.map(|(name, _)| name)
}

/// The files and directories of the plan's stores.
pub(super) fn paths(plan: &Plan) -> Vec<PathBuf> {
    let stores = plan.named_tables(FAMILY);
    let paths = stores.iter().flat_map(|(_, store)| list(store, "paths"));
    paths.map(PathBuf::from).collect()
}

impl Store {
    fn of_neighbor(
        neighbor: &Neighbor,
        address: &Address,
        is_called: bool,
        is_apps: &dyn Fn(&Neighbor) -> bool,
    ) -> Option<Self> {
        let product = neighbor.store_product();
        let is_visible = neighbor.can_be_inspected();
        // The system's own services are reached through socket files, and many have a file open.
        let is_called = is_called && matches!(address, Address::Ip(_));
        let files = if is_visible && (is_called || product.is_some()) {
            open_files(&neighbor.app)
        } else {
            BTreeSet::new()
        };
        let is_sqlite = |path: &&PathBuf| files::format(path) == Some(Format::Sqlite);
        let data = Vec::from_iter(files.iter().filter(|path| is_data(path)));
        let evidence = Evidence {
            is_product: product.is_some(),
            is_called,
            has_data_file: !data.iter().all(is_sqlite),
            has_sqlite_file: data.iter().any(is_sqlite),
            can_be_run: neighbor.unit.is_some() && !neighbor.is_infrastructure,
        };
        if !evidence.means_store(|| is_apps(neighbor)) {
            return None;
        }
        // The unit of a published port is the container engine's.
        let unit = neighbor.unit.clone().filter(|_| is_visible);
        let stem = unit
            .as_deref()
            .map(|unit| unit.trim_end_matches(".service"));
        Some(Self {
            title: (stem.or(product).unwrap_or(&neighbor.app.main.name)).to_owned(),
            address: address.clone(),
            has_own_package: true,
            why: match product {
                Some(product) => format!("the agent cannot replicate {product}"),
                None => format!(
                    "the app calls it, and it keeps {} open for writing",
                    data.first()?.display()
                ),
            },
            unit,
            files,
        })
    }
}

fn keep(plan: &mut Plan, request: &Request, programs: &[&Observed], store: Store) -> Result<()> {
    let Store { title, unit, .. } = &store;
    // The name `localhost` may lead to either family.
    let on_loopback = |port| [format!("127.0.0.1:{port}"), format!("[::1]:{port}")];
    let is_dismissed = request.dismisses(store.address.to_string())
        || matches!(store.address, Address::Ip(own) if on_loopback(own.port()).iter().any(|it| request.dismisses(it)))
        || unit.as_ref().is_some_and(|unit| request.dismisses(unit));
    let used = match &store.address {
        _ if is_dismissed || is_kept(plan, &store.address) => return Ok(()),
        Address::Ip(used) if used.ip().is_loopback() => *used,
        // All hosts reach the same store at this host's own address.
        Address::Ip(_) => return Ok(()),
        // The store would take every forwarded client of its socket for root.
        socket => {
            return Err(refuse(
                format!(
                    "the app reaches {title} at {socket}, which the agent can neither replicate nor forward, so its data would be split among the hosts"
                ),
                format!(
                    "let the app use a port on 127.0.0.1, and the plan keeps the store on this host. If each host may have a copy of its own, give --set app.dismiss={socket}"
                ),
            ));
        }
    };
    let node = ensure_own_id(plan, request)?;
    let name = unit.as_deref().and_then(|unit| with_unit(plan, unit));
    let name = name.or_else(|| plan.free_name(FAMILY, title));
    let name = name.ok_or_else(|| refuse("the app has too many stores", "dismiss some"))?;
    let table = table_of(&name);
    let mut addresses = BTreeSet::from_iter(list(plan.table(&table), "addresses"));
    let listening = listeners(used.port()).into_iter();
    let loopback = listening.filter(|own| own.ip().is_loopback());
    addresses.extend(loopback.chain([used]).map(|own| own.to_string()));
    plan.set(&table, "node", &node);
    plan.set(&table, "addresses", Array::from_iter(addresses));
    if let Some(unit) = unit {
        plan.set(&table, "unit", unit);
        if let Some(package) = package_of(unit).filter(|_| store.has_own_package) {
            plan.set(&table, "package", package);
        }
    }
    let roots = programs.iter().flat_map(|program| program.roots.iter());
    let roots = Vec::from_iter(roots.map(|root| root.path.as_path()));
    let places = places_of(&store.files, &roots);
    if !places.is_empty() {
        let texts = places.into_iter().filter_map(Path::to_str);
        plan.set(&table, "paths", Array::from_iter(texts));
    }
    plan.found(
        "store",
        format!("{name} at {used} stays on this host, and the other nodes forward that port here"),
        &store.why,
    );
    plan.note(format!("the store {name} is in no backup. While {node} is down, the requests that need it fail, and its data is gone if that host is lost. If each host may have a copy of its own, give --set app.dismiss={used}"));
    Ok(())
}

/// systemd would not start such a unit on a host without the store, or would start a second copy there.
fn check_dependents(plan: &Plan) -> Result<()> {
    let services = plan.named_tables("services");
    let services = services.iter();
    let own = services.filter_map(|(_, service)| service.get("unit")?.as_str());
    let own = Vec::from_iter(own.chain(plan.get("app", "unit")));
    for (name, store) in plan.named_tables(FAMILY) {
        let Some(unit) = store.get("unit").and_then(Item::as_str) else {
            continue;
        };
        let dependents = ["RequiredBy", "BoundBy"].map(|name| units::property(unit, name));
        let mut dependents = dependents.iter().flat_map(|list| list.split_whitespace());
        if let Some(dependent) = dependents.find(|dependent| own.contains(dependent)) {
            return Err(refuse(
                format!("{dependent} requires {unit}, and the store {name} runs only on this host"),
                format!(
                    "in {dependent}, name it only in After=, and run `systemctl daemon-reload`"
                ),
            ));
        }
    }
    Ok(())
}

fn refuse_copy(name: &str, store: &Table) -> Result<()> {
    let text = |key| store.get(key).and_then(Item::as_str);
    let state = |unit: &str| units::property(unit, "UnitFileState");
    // Debian starts an instance such as `postgresql@17-main` through the unit of its template's name.
    let is_enabled = |unit: &&str| match (state(unit).as_str(), unit.split_once('@')) {
        ("enabled-runtime", Some((name, _))) => state(&format!("{name}.service")) == "enabled",
        (own, _) => own == "enabled",
    };
    let taken = ports_of(store).find(|port| !listeners(*port).is_empty());
    let what = match (taken, text("unit").filter(is_enabled)) {
        (Some(port), _) => format!("a program of this host listens on port {port}"),
        (None, Some(unit)) => format!("{unit} starts at boot on this host"),
        (None, None) => return Ok(()),
    };
    let keeper = text("node").unwrap_or_default();
    Err(refuse(
        format!("{what}, and a second copy would split the data of the store {name} on {keeper}"),
        "move any data that only this copy has to that store, and then stop the copy, and mask its unit",
    ))
}

/// The addresses of this host to which a program was connected, or that its configuration names.
fn addresses_of(program: &Observed) -> BTreeSet<Address> {
    let connections = program.usage.connections.iter();
    let local = connections.filter(|connection| connection.is_local);
    let seen = local.map(|connection| &connection.address);
    let seen = seen.chain(&program.usage.peers).cloned();
    seen.chain(program.configuration.loopback_addresses().map(Address::Ip))
        .collect()
}

fn server_at<'a>(program: &'a Observed, address: &Address) -> Option<&'a Server> {
    program.servers.iter().find(|server| server.is_at(address))
}

/// Whether it is the server of `[database]`, of `[redis]`, or of one of `[databases.NAME]`.
fn has_setting(plan: &Plan, request: &Request, server: &Server) -> bool {
    let mut data_dirs = super::databases::data_dirs(plan);
    let others = ["database", "redis"].map(|table| plan.get(table, "data_dir"));
    data_dirs.extend(others.into_iter().flatten().map(str::to_owned));
    (server.addresses.iter()).any(|address| is_named(plan, request, address))
        || (server.process.directory())
            .is_some_and(|own| data_dirs.iter().any(|known| own == Path::new(known)))
}

/// Whether the URL of one of those tables has this address.
fn is_named(plan: &Plan, request: &Request, address: &Address) -> bool {
    let given = [request.value("database.url"), plan.get("database", "url")];
    let urls = given.into_iter().flatten();
    let urls = Vec::from_iter(urls.filter_map(|url| DatabaseUrl::parse_location(url).ok()));
    let mut first = urls.iter().filter_map(DatabaseUrl::endpoint);
    let given = [request.value("redis.url"), plan.get("redis", "url")];
    let mut redis = given.into_iter().flatten().filter_map(redis::address_in);
    match address {
        Address::Ip(own) => {
            super::databases::ports(plan).contains(&own.port())
                || first.any(|url| url.port == own.port())
                || redis.any(|named| matches!(named, Address::Ip(it) if it.port() == own.port()))
        }
        Address::Unix(path) => first.any(|url| path.starts_with(url.host)),
    }
}

fn open_files(app: &App) -> BTreeSet<PathBuf> {
    let mut usage = Usage::default();
    app.sample(&Server::all(&sockets::streams()), &mut usage);
    usage.files
}

fn is_data(file: &Path) -> bool {
    let is_transient = ["/var/spool", "/var/tmp"]
        .iter()
        .any(|tree| file.starts_with(tree));
    let mut directories = file.ancestors().skip(1).map(file_name);
    !is_transient
        && !file.starts_with("/tmp")
        && !directories.any(names::is_disposable_name)
        && !names::is_lock(file)
        && !names::is_disposable_file(file)
}

/// The directories of a store's files. If one also holds a root of the app, or is shared, only the file counts.
fn places_of<'a>(files: &'a BTreeSet<PathBuf>, roots: &[&Path]) -> Vec<&'a Path> {
    let is_own = |directory: &&Path| {
        !names::is_shared(directory) && !roots.iter().any(|root| root.starts_with(directory))
    };
    let place = |file: &'a PathBuf| file.parent().filter(is_own).unwrap_or(file);
    let all = BTreeSet::from_iter(files.iter().map(place));
    let is_outermost = |path: &&Path| !path.ancestors().skip(1).any(|above| all.contains(above));
    let outermost = all.iter().copied().filter(is_outermost);
    outermost.take(PATHS_MAX).collect()
}

/// Without a result, the other hosts get the package, and leave its service disabled.
fn package_of(unit: &str) -> Option<String> {
    let fragment = units::property(unit, "FragmentPath");
    if !units::is_packaged(&fragment) {
        return None;
    }
    // A package may name the file below either /lib or /usr/lib.
    let pattern = format!("*/systemd/system/{}", file_name(fragment.as_ref()));
    let look = || Ok(units::run(&["dpkg-query", "--search", &pattern]).ok());
    let listed = observe(format_args!("package {unit}"), look).ok()??;
    Some(listed.split_once(':')?.0.to_owned())
}

fn listeners(port: u16) -> Vec<SocketAddr> {
    let addresses = sockets::tcp_listeners().map(|(address, _)| address);
    addresses.filter(|address| address.port() == port).collect()
}

fn own_id(plan: &Plan, request: &Request) -> Result<Option<String>> {
    if let Some(id) = request.value("node.id").or(plan.get("node", "id")) {
        return Ok(Some(id.to_owned()));
    }
    let persisted = Identity::persisted(&plan.data_dir);
    let persisted = persisted.map_err(|error| Error::from(SetupError::Identity(error)))?;
    Ok(persisted.map(|(id, _)| id.to_string()))
}

/// The settings name the keeping node, so it cannot get a random id at its first start.
fn ensure_own_id(plan: &mut Plan, request: &Request) -> Result<String> {
    Ok(own_id(plan, request)?.unwrap_or_else(|| {
        plan.set("node", "id", FIRST_ID);
        FIRST_ID.to_owned()
    }))
}

fn table_of(name: &str) -> String {
    format!("{FAMILY}.{name}")
}

fn list(store: &Table, key: &str) -> Vec<String> {
    let items = store
        .get(key)
        .and_then(Item::as_array)
        .into_iter()
        .flatten();
    let texts = items.filter_map(|item| item.as_str());
    texts.map(str::to_owned).collect()
}

fn ports_of(store: &Table) -> impl Iterator<Item = u16> + use<> {
    let addresses = list(store, "addresses").into_iter();
    addresses.filter_map(|text| Some(text.parse::<SocketAddr>().ok()?.port()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_is_a_known_product_or_a_foreign_program_with_data_that_the_app_calls() {
        let plain = Evidence {
            is_product: false,
            is_called: true,
            has_data_file: false,
            has_sqlite_file: false,
            can_be_run: true,
        };
        let check = |change: fn(&mut Evidence)| {
            let mut evidence = plain;
            change(&mut evidence);
            [false, true].map(|is_apps| evidence.means_store(|| is_apps))
        };
        assert_eq!(check(|_| {}), [false, false]);
        assert_eq!(check(|own| own.is_product = true), [true, true]);
        assert_eq!(check(|own| own.has_data_file = true), [true, false]);
        assert_eq!(check(|own| own.has_sqlite_file = true), [false, false]);
        assert_eq!(
            check(|own| (own.has_sqlite_file, own.can_be_run) = (true, false)),
            [true, false]
        );
        assert_eq!(
            check(|own| (own.has_data_file, own.is_called) = (true, false)),
            [false, false]
        );
    }

    #[test]
    fn a_queue_a_lock_and_a_temporary_file_are_no_data() {
        assert!(is_data("/var/lib/pairs/pairs.dat".as_ref()));
        for file in [
            "/var/lib/postfix/master.lock",
            "/var/spool/postfix/incoming/1",
            "/tmp/upload",
            "/tmp/api/upload",
            "/var/cache/api/index.bin",
            "/var/log/api/requests",
            "/srv/api/cache/index.bin",
            "/srv/api/logs/2027/requests.txt",
        ] {
            assert!(!is_data(file.as_ref()), "{file}");
        }
    }

    #[test]
    fn the_places_of_a_store_never_cover_a_directory_of_the_app() {
        let files = [
            "/srv/pairs.dat",
            "/srv/shop/pairs.dat",
            "/var/lib/graph/journal/1",
            "/var/lib/graph/nodes",
        ];
        let files = files.map(PathBuf::from).into();
        assert_eq!(
            places_of(&files, &["/srv/shop/uploads".as_ref()]),
            ["/srv/pairs.dat", "/srv/shop/pairs.dat", "/var/lib/graph"].map(Path::new)
        );
    }
}
