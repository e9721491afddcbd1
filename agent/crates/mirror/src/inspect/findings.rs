//! The warnings about what the app's processes have open, and what all warnings of the inspection share.

use std::path::Path;

use basic_agent_cluster::advice;
use basic_agent_cluster::advice::with_dismissal;
use basic_agent_config::Config;
use basic_agent_types::finding::{Finding, Kind};
use basic_os::host::sockets::Address;

use super::service::{Connection, Service};

/// The subjects of the signs that an app expects to be alone. Other subjects are paths or addresses.
const CONFLICTS: &str = "conflicts";
pub(crate) const LOCKS: &str = "locks";
/// The subject of the finding about extended attributes.
pub(crate) const ATTRIBUTES: &str = "attributes";

pub(crate) fn database(settings: &Config, path: &Path) -> Finding {
    let shown = path.display();
    let next = match &settings.database {
        database if database.url.is_none() => {
            format!("set [database] url = \"sqlite:{shown}\" and topology = \"primary\"")
        }
        database if database.replicates_pages() => {
            "add its directory to [app] directories".to_owned()
        }
        database if database.sqlite_file().is_some() => {
            "set [database] topology = \"primary\", and add its directory to [app] directories"
                .to_owned()
        }
        _ => "move its tables to the database of [database] url".to_owned(),
    };
    unreplicated(format!("the app's SQLite database {shown}"))
        .subject(shown)
        .evidence("the app has opened it for writing, or it has changed since the app started")
        .next(next)
}

pub(crate) fn connection(settings: &Config, connection: &Connection) -> Option<Finding> {
    let Connection {
        service,
        address,
        is_local,
    } = connection;
    let finding = unreplicated(format!("the app's data in {connection}"));
    let finding = match (service.is_sql(), is_local) {
        // All nodes use the same server.
        (false, false) => return None,
        (_, true) if is_kept(settings, address) => return None,
        (false, true) if is_relayed(settings, connection) => return None,
        (false, true) if *service == Service::Redis && settings.redis.is_none() && settings.compose.is_none() => finding.next(format!(
            "run {} on the writer, whose data becomes the cluster's. Without a service, set [redis] url and data_dir on all nodes. Or point every node's app to one Redis server",
            advice::configure("--add-database", &advice::quoted(address.to_string().as_ref()))
        )),
        (false, true) if *service == Service::Redis => {
            finding.next("set [redis] url and data_dir on all nodes, or point every node's app to one Redis server")
        }
        (false, true) => finding.next(format!(
            "point every node's app to one {service} server{}",
            advice_for_store(settings, "mongodb", address)
        )),
        (true, _) if is_configured(settings, connection) => return None,
        (true, true) if settings.database.server.is_some() && settings.compose.is_none() => finding.next(format!(
            "run {} on the writer, whose data becomes the cluster's. Or point every node's app to one such server",
            advice::configure("--add-database", &advice::quoted(address.to_string().as_ref()))
        )),
        (true, true) if settings.database.url.is_some() => finding.next(format!(
            "point every node's app to one {service} server{}",
            advice_for_store(settings, "database", address)
        )),
        (true, true) => finding.next("set [database] url to it, with topology = \"primary\""),
        (true, false) => finding.next("if all nodes use it, set [database] url to it, with topology = \"shared\""),
    };
    Some(
        finding
            .subject(address)
            .evidence("the app has connected to it"),
    )
}

/// Whether one of `[stores.NAME]` has this address's port.
pub(crate) fn is_kept(settings: &Config, address: &Address) -> bool {
    matches!(address, Address::Ip(own) if settings.store_at(own.port()).is_some())
}

/// The end of a sentence that offers to keep a store on its host. It is empty for an address that cannot be forwarded.
pub(crate) fn advice_for_store(settings: &Config, name: &str, address: &Address) -> String {
    if !matches!(address, Address::Ip(own) if own.ip().is_loopback()) {
        return String::new();
    }
    let node = settings.node.id.as_ref().map_or("NODE", |id| id.as_str());
    let address = advice::quoted(address.to_string().as_ref());
    format!(
        ", or keep it on this host and forward its port from the others, with `sudo basic-agent configure --set stores.{name}.node={node} --set stores.{name}.addresses={address}`"
    )
}

pub(crate) fn is_relayed(settings: &Config, connection: &Connection) -> bool {
    (settings.redis.iter()).any(|redis| match &connection.address {
        Address::Ip(address) => address.port() == redis.url.port,
        Address::Unix(path) => redis.socket.as_ref() == Some(path),
    })
}

pub(crate) fn is_configured(settings: &Config, connection: &Connection) -> bool {
    let databases = settings.databases.values().chain([&settings.database]);
    databases
        .filter_map(|database| database.endpoint())
        .any(|own| leads_to(own.is_postgres, own.host, own.port, connection))
}

fn leads_to(is_postgres: bool, host: &str, own_port: u16, connection: &Connection) -> bool {
    // One server has both a socket file and a port, so only two ports can be compared.
    let has_same_port = match &connection.address {
        Address::Ip(address) if !host.starts_with('/') => address.port() == own_port,
        // PostgreSQL's socket is named for its port.
        Address::Unix(path) => {
            let port = basic_os::host::names::file_name(path).strip_prefix(".s.PGSQL.");
            port.is_none_or(|port| port.parse() == Ok(own_port))
        }
        _ => true,
    };
    is_postgres == (connection.service == Service::Postgres) && has_same_port
}

/// A sign that an app which runs on all nodes expects to be alone.
pub(crate) fn conflicts(directory: &str, count: u64) -> Finding {
    let evidence = format!(
        "{count} files in {directory} were changed on several nodes at once in the last day"
    );
    with_dismissal(alone().subject(CONFLICTS).evidence(evidence))
}

pub(crate) fn expects_to_be_alone(lock: &Path) -> Finding {
    let evidence = format!(
        "it uses {} as a lock, which other nodes do not see",
        lock.display()
    );
    alone().subject(LOCKS).evidence(evidence)
}

fn alone() -> Finding {
    Finding::warning(
        Kind::AppExpectsOneCopy,
        "the app runs on all nodes, but seems to expect to be alone",
    )
    .cause("its copies can accept changes that contradict each other")
    .next("set [app] run_on = \"writer\"")
}

pub(crate) fn open_store(path: &Path) -> Finding {
    let fact = format!(
        "the app's embedded store {} is not replicated reliably",
        path.display()
    );
    Finding::warning(Kind::StateNotReplicated, fact)
        .cause("its files are copied while they change, so a failover can lose its last writes or find it corrupt")
        .subject(path.display())
        .evidence("the app keeps it open for writing")
        .next("if the app can rebuild it, add it to [app] ignore; otherwise let the app use SQLite or a database server")
}

pub(crate) fn attributes(example: &Path) -> Finding {
    let finding = Finding::warning(
        Kind::StateNotReplicated,
        "the extended attributes of the app's files are not replicated",
    )
    .cause("other nodes and backups get only the files' content, owner, mode and time")
    .subject(ATTRIBUTES)
    .evidence(format!("{} has some", example.display()))
    .next("let the app keep that data in files or in its database");
    with_dismissal(finding)
}

pub(crate) fn unreplicated(what: String) -> Finding {
    Finding::warning(
        Kind::StateNotReplicated,
        format!("{what} is not replicated"),
    )
    .cause("no setting covers it, so other nodes and a failover do not have it")
}
